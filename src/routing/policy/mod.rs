//! NetworkPolicy evaluation: compiles policies into allowed addresses and ports for this node's pods.
//!
//! The result drives the firewall rules, and the proxy checks the connections that it carries against it. While any
//! policy exists, a local address that belongs to no known pod is blocked, so a pod is never exposed before its
//! policies are enforced.
//!
//! DNS and the gateway are not pods, but policies written for other clusters select them as pods. Each is therefore
//! treated as a pod in `kube-system`.

mod blocked_services;
mod builder;
mod isolation;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_base::transport::Protocol;

use crate::published::Targets;

pub use blocked_services::{BlockedServices, ServiceBlocker};
pub use isolation::{Admission, Isolation};
pub use skein_backup_policy::drill::SEALED_METRIC;

/// Pseudo address that represents any node's gateway. No packet has it as its source.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);

/// An inclusive range of IPv4 addresses.
pub type Span = (u32, u32);

/// The combined effect of all NetworkPolicies on one node's pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The node's pod CIDR, or `None` while the cluster has no policy.
    pub guarded: Option<Ipv4Net>,
    /// The rules of each local pod.
    pub pods: BTreeMap<Ipv4Addr, PodRules>,
    /// Address sets, each sorted and non-overlapping.
    pub peers: Vec<Vec<Span>>,
    /// The ingress rules of other nodes' pods, as they apply to local pods.
    #[serde(rename = "far")]
    pub remote: RemoteIngress,
    /// The scratch namespaces of the drills on this node, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sealed: BTreeMap<String, Seal>,
    /// The ports of local pods that see their clients' addresses, or `None` while the cluster publishes none. They are
    /// part of the policy so that a pod admits no client before they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<Targets>,
}

/// The scratch namespace of a [drill](skein_backup_policy::drill). Its pods reach each other and DNS, and not even their node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The original namespace, whose DNS names lead to the copy's Services.
    pub app: String,
    /// Its local pods.
    pub pods: Vec<Ipv4Addr>,
    /// The ClusterIPs of its Services.
    pub services: Vec<Ipv4Addr>,
}

/// Other nodes' ingress rules as they apply to local pods. Those nodes enforce them; this copy only lets
/// [`ServiceBlocker`] reject earlier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteIngress {
    /// The ingress rules of each remote pod that a policy selects.
    pods: BTreeMap<Ipv4Addr, Vec<AllowRule>>,
    /// Address sets for those rules, like [`Policy::peers`] but accurate only for local pods.
    peers: Vec<Vec<Span>>,
}

/// A pod's allowed traffic. `None` allows everything, because no policy selects the pod in that direction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRules {
    /// Allowed incoming traffic.
    pub ingress: Option<Vec<AllowRule>>,
    /// Allowed outgoing traffic.
    pub egress: Option<Vec<AllowRule>>,
}

/// A rule that allows traffic with a set of peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowRule {
    /// Index into [`Policy::peers`].
    pub peers: usize,
    /// Protocol number, first port and last port. `None` allows all.
    pub ports: Option<(u8, u16, u16)>,
}

impl AllowRule {
    /// Returns whether the rule allows a connection to `port` whose peer is `other`.
    fn matches(&self, peers: &[Vec<Span>], protocol: Protocol, other: Ipv4Addr, port: u16) -> bool {
        self.has_port(protocol, port) && contains(&peers[self.peers], other)
    }

    fn has_port(&self, protocol: Protocol, port: u16) -> bool {
        self.ports.is_none_or(|(number, first, last)| number == protocol.number() && (first..=last).contains(&port))
    }
}

impl Policy {
    /// Returns a copy without the rules of remote pods.
    pub fn local_only(&self) -> Self {
        Self {
            guarded: self.guarded,
            pods: self.pods.clone(),
            peers: self.peers.clone(),
            remote: RemoteIngress::default(),
            sealed: self.sealed.clone(),
            published: self.published.clone(),
        }
    }

    /// Returns whether a published port leads to `to`, a port of a local pod.
    pub fn is_published(&self, protocol: Protocol, to: SocketAddrV4) -> bool {
        self.published.as_ref().is_some_and(|targets| targets.contains(&(protocol, to)))
    }

    /// Returns the scratch namespace of a local pod, with its name.
    pub fn seal_of(&self, pod: Ipv4Addr) -> Option<(&String, &Seal)> {
        self.sealed.iter().find(|(_, seal)| seal.pods.contains(&pod))
    }

    /// Returns whether `from` may connect to `to`. Only ends that are local pods are checked.
    pub fn allows(&self, protocol: Protocol, from: Ipv4Addr, to: SocketAddrV4) -> bool {
        let Some(own) = self.guarded.filter(|_| from != *to.ip()) else { return true };
        let passes = |pod: Ipv4Addr, other: Ipv4Addr, direction: fn(&PodRules) -> &Option<Vec<AllowRule>>| {
            let fits = |rule: &AllowRule| rule.matches(&self.peers, protocol, other, to.port());
            let is_open = |pod_rules| direction(pod_rules).as_ref().is_none_or(|rules| rules.iter().any(fits));
            !own.contains(&pod) || self.pods.get(&pod).is_some_and(is_open)
        };
        // A node can always reach its own pods. It is identified by the lowest address of its pod CIDR.
        from == own.network() || passes(from, *to.ip(), |w| &w.egress) && passes(*to.ip(), from, |w| &w.ingress)
    }
}

fn contains(spans: &[Span], address: Ipv4Addr) -> bool {
    let address = address.to_bits();
    spans.get(spans.partition_point(|(_, last)| *last < address)).is_some_and(|(first, _)| *first <= address)
}

#[cfg(test)]
mod tests;
