//! The agent's optional ports. Once one is the agent's, no pod gets it, even while the agent is down: browsers hold
//! sessions for the UI's origin, and Prometheus sends its token to the kubelet's port.

use std::path::Path;

use skein_config::Config;
use skein_object::kinds::{POD, SERVICE};
use skein_state::store::{Entry, Snapshot};

/// The file in the data directory that holds the port that belongs to the UI.
pub const UI_FILE: &str = "ui-port";
/// The same for the kubelet's port.
pub const KUBELET_FILE: &str = "kubelet-port";
/// The file in which the data path records who has had the host's other ports.
pub const HISTORY_FILE: &str = "host-ports";

/// Makes each port the agent's for good, unless a pod has it. Returns those that the data path must leave alone.
pub fn reserve(config: &Config, snapshot: &Snapshot) -> Vec<u16> {
    let reserve = |name: &str, port: u16| {
        let (file, is_free) = (config.data.join(name), claimant(snapshot, &config.node_name, port).is_none());
        if is_free {
            record(&file, port);
        }
        (is_free || is_recorded(&file, port)).then_some(port)
    };
    let ports = [(UI_FILE, config.ui_port), (KUBELET_FILE, Some(config.kubelet_port).filter(|port| *port != 0))];
    ports.into_iter().filter_map(|(name, port)| reserve(name, port?)).collect()
}

/// Records in `file` that `port` is the agent's.
pub fn record(file: &Path, port: u16) {
    if !is_recorded(file, port)
        && let Err(error) = std::fs::write(file, format!("{port}\n"))
    {
        tracing::warn!(%error, "failed to record port {port} in {}", file.display());
    }
}

/// Returns whether `file` says that `port` is the agent's.
pub fn is_recorded(file: &Path, port: u16) -> bool {
    std::fs::read_to_string(file).is_ok_and(|text| text.trim().parse() == Ok(port))
}

/// Returns an object that is served on the host's `port`. It goes first even if its socket is not open yet, as after
/// a reboot.
pub fn claimant(snapshot: &Snapshot, node: &str, port: u16) -> Option<String> {
    let has = |entry: &Entry, text: &str| entry.mentions(text);
    let sets =
        |entry: &Entry, field: &str| [',', '}'].iter().any(|end| has(entry, &format!("\"{field}\":{port}{end}")));
    let pods = snapshot.on_node(node).filter(|entry| *entry.key.kind == POD && sets(entry, "hostPort"));
    let is_external = |entry: &Entry| has(entry, "\"LoadBalancer\"") || has(entry, "\"externalIPs\"");
    let services = snapshot.list(&SERVICE, None).filter(|entry| is_external(entry) && sets(entry, "port"));
    let gateways = snapshot.kinds().filter(|kind| kind.group == "gateway.networking.k8s.io" && kind.kind == "Gateway");
    let gateways = gateways.flat_map(|kind| snapshot.list(kind, None)).filter(|entry| sets(entry, "port"));
    // Every user may hear this, so it names no object.
    pods.chain(services).chain(gateways).next().map(|entry| format!("a {}", entry.key.kind.kind))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use skein_base::ids::{Revision, Uid};
    use skein_object::Key;

    use super::*;

    #[test]
    fn host_ports_and_load_balancers_keep_their_port() {
        let mut snapshot = Snapshot::default();
        let pod = json!({"nodeName": "n1", "containers": [{"ports": [{"hostPort": 7001}]}]});
        let balancer = json!({"type": "LoadBalancer", "ports": [{"port": 7002, "protocol": "TCP"}]});
        let internal = json!({"type": "ClusterIP", "ports": [{"port": 7003}]});
        for (kind, name, spec) in [(&POD, "a", pod), (&SERVICE, "b", balancer), (&SERVICE, "c", internal)] {
            let (key, revision) = (Key::new(kind, "default", name), Revision(snapshot.revision().0 + 1));
            let uid = Uid::derived(&[name.as_bytes()]).to_string();
            let entry =
                Entry::of(key.clone(), revision, &json!({"metadata": {"name": name, "uid": uid}, "spec": spec}));
            snapshot.publish(&key, Some(Arc::new(entry)), revision);
        }
        let claimed = |node| [7001, 7002, 7003, 700].map(|port| claimant(&snapshot, node, port).is_some());
        assert_eq!([claimed("n1"), claimed("n2")], [[true, true, false, false], [false, true, false, false]]);
    }
}
