//! The NetworkPolicy that keeps a service to its networks.

use serde_json::{Value, json};

use super::attachment::Attachment;
use super::ports::Port;
use crate::convert::context::{Context, Service};

/// Adds the policy of `owner`'s pods. It admits their networks, everybody on a published port, and the gateway.
pub(super) fn add(
    cx: &mut Context<'_>,
    owner: &Service<'_>,
    attachment: &Attachment<'_>,
    ports: &[Port<'_>],
    gateway_ports: &[u16],
) {
    let peers: Vec<_> = attachment.networks().iter().flat_map(|network| members(&network.label())).collect();
    let (mut ingress, mut egress) = (Vec::new(), Vec::new());
    // A rule without peers or ports would allow everything.
    if !peers.is_empty() {
        ingress.push(json!({ "from": peers }));
        egress.push(json!({ "to": peers }));
        egress.push(json!({ "to": [system_pod("kube-dns")], "ports": ranges(&[("TCP", 53), ("UDP", 53)]) }));
    }
    // A node can always reach its own pods, so a port on loopback needs no rule.
    let public: Vec<_> = ports.iter().filter(|port| !port.is_private()).map(|it| (it.protocol, it.target)).collect();
    if !public.is_empty() {
        ingress.push(json!({ "ports": ranges(&public) }));
    }
    if !gateway_ports.is_empty() && !peers.is_empty() {
        let ports: Vec<_> = gateway_ports.iter().map(|port| ("TCP", *port)).collect();
        ingress.push(json!({ "from": [system_pod("skein-gateway")], "ports": ranges(&ports) }));
    }
    let mut policy = cx.object("networking.k8s.io/v1", "NetworkPolicy", &owner.label, Some(owner));
    let types = if attachment.has_way_out() { &["Ingress"][..] } else { &["Ingress", "Egress"] };
    policy["spec"] = json!({ "podSelector": { "matchLabels": cx.selector(owner) }, "policyTypes": types });
    if !ingress.is_empty() {
        policy["spec"]["ingress"] = ingress.into();
    }
    if !egress.is_empty() && !attachment.has_way_out() {
        policy["spec"]["egress"] = egress.into();
    }
    cx.objects.push(policy);
}

/// Returns the peers on a network. Those of the own namespace count even if a tenant could not label it.
fn members(label: &str) -> [Value; 2] {
    let labels = json!({ label: "true" });
    [json!({ "podSelector": { "matchLabels": labels } }), peer(labels.clone(), labels)]
}

fn system_pod(app: &str) -> Value {
    peer(json!({ "kubernetes.io/metadata.name": "kube-system" }), json!({ "k8s-app": app }))
}

fn peer(namespace_labels: Value, pod_labels: Value) -> Value {
    let mut peer = Value::Null;
    peer["namespaceSelector"]["matchLabels"] = namespace_labels;
    peer["podSelector"]["matchLabels"] = pod_labels;
    peer
}

/// Returns a policy's list of ports, in which consecutive ones form a range.
fn ranges(ports: &[(&str, u16)]) -> Vec<Value> {
    let mut ranges = Vec::new();
    for protocol in ["TCP", "UDP"] {
        let mut numbers: Vec<u16> = ports.iter().filter(|port| port.0 == protocol).map(|port| port.1).collect();
        numbers.sort_unstable();
        for run in numbers.chunk_by(|low, high| high - low <= 1) {
            let (first, last) = (run[0], run[run.len() - 1]);
            let mut range = json!({ "protocol": protocol, "port": first });
            if last > first {
                range["endPort"] = last.into();
            }
            ranges.push(range);
        }
    }
    ranges
}
