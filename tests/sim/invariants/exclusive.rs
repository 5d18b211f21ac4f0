//! Invariant: at any moment, at most one pod per slot runs in the whole cluster.

use std::collections::BTreeMap;

use crate::host::Host;
use crate::ledger::Ledger;

pub const NAME: &str = "at most one pod runs per slot";

pub fn check(hosts: &[Host], ledger: &Ledger) -> Result<(), String> {
    let mut running = BTreeMap::new();
    for host in hosts {
        for pod in host.docker.running() {
            let Some(slot) = ledger.slots.get(&pod) else { continue };
            if let Some((other, there)) = running.insert(slot, (pod, host.name())) {
                return Err(format!("{NAME}: of slot {slot} {other} runs on {there}, and {pod} on {}", host.name()));
            }
        }
    }
    Ok(())
}
