//! The proxies in front of the gateway whose forwarding headers are believed.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use skein_object::kinds;
use skein_state::reader::{Reader, text};
use skein_topology::pod_address::PodRanges;
use skein_topology::settings::{ProxySource, Setting};

/// The addresses that the setting `trusted-proxies` names, as sorted ranges that do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedProxies(Vec<IpNet>);

impl TrustedProxies {
    /// Reads the setting, and the pods that it names.
    pub(super) fn read(reader: &Reader) -> Self {
        let sources = Setting::TrustedProxies.value(reader).and_then(|list| ProxySource::list(&list).ok());
        let ranges = sources.into_iter().flatten().flat_map(|source| match source {
            ProxySource::Range(range) => vec![range],
            ProxySource::Pods(namespace) => pod_addresses(reader, &namespace),
        });
        ranges.collect()
    }

    /// Returns whether `address` is a trusted proxy.
    pub fn contains(&self, address: IpAddr) -> bool {
        let after = self.0.partition_point(|range| range.network() <= address);
        self.0[..after].last().is_some_and(|range| range.contains(&address))
    }
}

impl FromIterator<IpNet> for TrustedProxies {
    fn from_iter<T: IntoIterator<Item = IpNet>>(ranges: T) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().map(|range| range.trunc()).collect();
        ranges.sort();
        ranges.dedup_by(|later, earlier| earlier.contains(&*later));
        Self(ranges)
    }
}

/// Returns the addresses of a namespace's pods. The address of a finished pod may have gone to another one, and a pod
/// on the host's network shares its address with everything on that host.
fn pod_addresses(reader: &Reader, namespace: &str) -> Vec<IpNet> {
    let mut ranges = PodRanges::default();
    let addresses = reader.in_namespace(&kinds::POD, namespace).into_iter().filter_map(|pod| {
        let (spec, status) = (pod.spec(), &pod.value["status"]);
        let address: Ipv4Addr = text(&status["podIP"]).parse().ok()?;
        let node = reader.get(&kinds::NODE, "", text(&spec["nodeName"]))?;
        let is_own = status["phase"] == "Running" && spec["hostNetwork"] != true && ranges.allow(Some(node), address);
        is_own.then(|| IpNet::from(IpAddr::V4(address)))
    });
    addresses.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use skein_routing::fixtures::{namespace, node, pod, view};
    use skein_topology::settings::NAMESPACE;

    use super::*;

    fn trusted(setting: &str, pods: Vec<Value>, addresses: &[&str]) -> Vec<bool> {
        let mut system = namespace(NAMESPACE);
        system["metadata"]["annotations"] = json!({Setting::TrustedProxies.annotation(): setting});
        let view = view([system, node(1, json!({}))].into_iter().chain(pods));
        let (proxies, _) = Reader::track(&view, TrustedProxies::read);
        addresses.iter().map(|address| proxies.contains(address.parse().unwrap())).collect()
    }

    #[test]
    fn nested_ranges_and_both_families_are_trusted() {
        let setting = "10.1.0.0/16, 10.0.0.0/8,192.0.2.7,2001:db8::/32";
        let addresses = ["10.2.0.1", "192.0.2.7", "2001:db8::1", "192.0.2.8", "9.0.0.1", "::1"];
        assert_eq!(trusted(setting, vec![], &addresses), [true, true, true, false, false, false]);
    }

    #[test]
    fn one_invalid_entry_trusts_nobody() {
        assert_eq!(trusted("10.0.0.0/8,proxy.lan", vec![], &["10.0.0.1"]), [false]);
    }

    #[test]
    fn only_running_pods_of_the_namespace_are_trusted() {
        let placed = |name, address, namespace: &str, phase: &str| {
            let mut pod = pod(name, address);
            (pod["metadata"]["namespace"], pod["spec"]["nodeName"]) = (namespace.into(), "n1".into());
            pod["status"]["phase"] = phase.into();
            pod
        };
        let pods = vec![
            placed("a", "10.240.1.2", "tunnel", "Running"),
            placed("b", "10.240.1.3", "tunnel", "Failed"),
            placed("c", "10.240.1.4", "shop", "Running"),
            placed("d", "10.240.2.5", "tunnel", "Running"),
        ];
        let addresses = ["10.240.1.2", "10.240.1.3", "10.240.1.4", "10.240.2.5"];
        assert_eq!(trusted("pods:tunnel", pods, &addresses), [true, false, false, false]);
    }
}
