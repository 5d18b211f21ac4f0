//! What is written into others' chains, by iptables.

use skein_io::iptables::{Rule, is_passage_missing, let_through};

use super::table::Config;

/// Lets pods through again if somebody has emptied the chain, as firewalld does at each reload.
pub(super) async fn mend(Config { bridge, tunnel, .. }: &Config) {
    if is_passage_missing(tunnel).await {
        for link in [bridge, tunnel] {
            let_through(link).await.ok();
        }
    }
}

/// Gives what pods send to the world the host's address where the table cannot, or stops doing so.
pub(super) async fn masquerade(Config { bridge, own_pods, pods, services, .. }: &Config, wanted: bool) {
    // A rule holds one `! -d` only, so the second goes in front of the first.
    for spec in [format!("! -d {pods} ! -o {bridge} -j MASQUERADE"), format!("-d {services} -j RETURN")] {
        let rule = Rule::new("nat", "POSTROUTING", &format!("-s {own_pods} {spec}"));
        if !wanted {
            rule.remove().await.ok();
        } else if let Err(error) = rule.ensure().await {
            tracing::warn!(%error, "pods may not reach the world");
        }
    }
}
