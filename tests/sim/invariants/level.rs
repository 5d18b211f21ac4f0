//! Invariant: after a heal, every host is at the highest feature level that all support.

use crate::host::Host;

pub fn check(hosts: &[Host]) -> Result<(), String> {
    let lowest = hosts.iter().map(|host| host.level).min().unwrap_or(skein_base::features::FIRST_LEVEL);
    for host in hosts {
        let level = host.node.as_ref().map(skein_node::Node::level);
        if level != Some(lowest) {
            return Err(format!("levels rise: {} has {level:?}, all have {lowest}", host.name()));
        }
    }
    Ok(())
}
