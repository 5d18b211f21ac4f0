//! Checks what the NetworkPolicies of a namespace admit to one port of one pod, without resolving other pods.

use std::sync::Arc;

use skein_base::order::IntoMap as _;
use skein_base::transport::Protocol;
use skein_object::{Key, Selector};
use skein_state::reader::{Object, Reader, items};
use skein_state::store::{Entry, Snapshot};

use super::builder::{rules_for_built_in_peers, selector};
use super::{AllowRule, GATEWAY};

/// The policies of one namespace that restrict incoming traffic.
pub struct Isolation(Vec<(Object, Selector)>);

/// The incoming traffic that policies allow on one port of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The policies that select the pod.
    pub policies: Vec<Key>,
    /// Whether any rule names the port, whichever clients it is for.
    pub is_port_open: bool,
    /// Whether the gateway may connect.
    pub admits_gateway: bool,
}

impl Isolation {
    /// Parses NetworkPolicies, which must all be in the namespace of the pods to check.
    pub fn of(policies: &[&Arc<Entry>]) -> Self {
        let parsed = policies.iter().map(|entry| Object { entry: Arc::clone(entry), value: entry.value() });
        let incoming = parsed.filter(|policy| items(&policy.spec()["policyTypes"]).any(|it| it == "Ingress"));
        let with_selector = |policy: Object| {
            let pods = selector(&policy.spec()["podSelector"]);
            (policy, pods)
        };
        Self(incoming.map(with_selector).into_map())
    }

    /// Returns whether there is no such policy.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks a port of `pod`. Returns `None` if no policy selects the pod, so that all traffic is allowed.
    pub fn admission(&self, view: &Snapshot, pod: &Entry, protocol: Protocol, port: u16) -> Option<Admission> {
        let selecting = self.0.iter().filter(|(_, pods)| pods.matches(&pod.labels));
        let policies: Vec<&Object> = selecting.map(|(policy, _)| policy).collect();
        if policies.is_empty() {
            return None;
        }
        let ((rules, peers), _) = Reader::track(view, |reader| rules_for_built_in_peers(reader, &policies, pod));
        Some(Admission {
            policies: policies.iter().map(|policy| policy.entry.key.clone()).collect(),
            is_port_open: rules.iter().any(|rule: &AllowRule| rule.has_port(protocol, port)),
            admits_gateway: rules.iter().any(|rule| rule.matches(&peers, protocol, GATEWAY, port)),
        })
    }
}
