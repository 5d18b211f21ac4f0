//! Validation of a pod's status address against its node's pod CIDR.
//!
//! A worker writes the status of its own pods. Without this check it could give a pod the address of another node's
//! pod, and so expose that pod through a Service or let it pass a NetworkPolicy.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use serde::Deserialize;

use skein_state::store::Entry;

/// A cache of pod CIDRs by node name.
#[derive(Default)]
pub struct PodRanges(BTreeMap<String, Option<Ipv4Net>>);

impl PodRanges {
    /// Returns whether a pod on `node` may have `address`. Any address is allowed while the Node or its CIDR is
    /// unknown.
    pub fn allow(&mut self, node: Option<&Arc<Entry>>, address: Ipv4Addr) -> bool {
        let range = node.and_then(|node| *self.0.entry(node.key.name.clone()).or_insert_with(|| range_of(node)));
        range.is_none_or(|range| range.contains(&address))
    }
}

/// Reads `spec.podCIDR`, which only trusted members write.
pub fn range_of(node: &Entry) -> Option<Ipv4Net> {
    #[derive(Deserialize)]
    struct Node {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        #[serde(rename = "podCIDR")]
        range: Ipv4Net,
    }
    Some(node.typed::<Node>()?.spec.range)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use skein_base::transport::Protocol;
    use skein_routing::fixtures::{node, pod, service_key, upsert, view, web, yaml_object};
    use skein_routing::policy::Policy;
    use skein_routing::{affected, endpoint_slices};
    use skein_state::reader::Reader;

    fn on_n2(name: &str, address: &str) -> Value {
        let mut pod = pod(name, address);
        pod["spec"]["nodeName"] = "n2".into();
        pod
    }

    #[test]
    fn an_address_outside_its_nodes_range_is_no_endpoint() {
        let mut on_host = on_n2("c", "192.0.2.2");
        on_host["spec"]["hostNetwork"] = true.into();
        let mut view = view([web(), on_n2("a", "10.240.2.5"), on_n2("b", "10.240.1.5"), on_host]);
        let registered = upsert(&mut view, node(2, json!({})));
        let slices = endpoint_slices(&view, &service_key("web"));
        let addresses: Vec<_> = slices[0]["endpoints"].as_array().unwrap().iter().map(|e| &e["addresses"][0]).collect();
        assert_eq!(addresses, ["10.240.2.5", "192.0.2.2"]);
        assert!(affected(&view, &registered).contains(&service_key("web")));
    }

    #[test]
    fn an_address_outside_its_nodes_range_is_no_peer_of_a_policy() {
        let friends = "podSelector: {}, policyTypes: [Ingress], ingress: [{from: [{podSelector: {}}]}]";
        let pods = [pod("db", "10.240.1.3"), on_n2("a", "10.240.2.5"), on_n2("b", "10.240.3.5")];
        let view = view([node(2, json!({})), yaml_object("NetworkPolicy", "p", friends)].into_iter().chain(pods));
        let own = "10.240.1.0/24".parse().unwrap();
        let policy = Reader::track(&view, |reader| Policy::of(reader, "n1", own, [10, 96, 0, 10].into())).0;
        let allows = |from: &str| policy.allows(Protocol::Tcp, from.parse().unwrap(), "10.240.1.3:80".parse().unwrap());
        assert_eq!(["10.240.2.5", "10.240.3.5"].map(allows), [true, false]);
    }
}
