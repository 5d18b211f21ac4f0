//! Frozen validation of NetworkPolicies.

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{names, pod, selector};

/// Checks a NetworkPolicy.
pub(super) fn policy(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    selector::label_selector(&spec.child("podSelector"), causes);
    for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.child(rules).items() {
            for port in rule.child("ports").items() {
                causes.supported(&port.child("protocol"), &["TCP", "UDP", "SCTP"]);
                if port.has("port") {
                    pod::port_number_or_name(&port.child("port"), causes);
                }
                causes.strict(|causes| client::network::end_port(&port, causes));
            }
            rule.child(peers).items().for_each(|item| peer(&item, causes));
        }
    }
    let types = spec.child("policyTypes");
    if types.len() > 2 {
        causes.strict(|causes| causes.invalid(&types, "may not specify more than two policyTypes"));
    }
    types.items().for_each(|kind| causes.supported(&kind, &["Ingress", "Egress"]));
}

fn peer(peer: &Field<'_>, causes: &mut Causes) {
    for name in ["podSelector", "namespaceSelector"] {
        selector::label_selector(&peer.child(name), causes);
    }
    let block = peer.child("ipBlock");
    if block.is_set() {
        causes.named(&block.child("cidr"), names::cidr);
        causes.strict(|causes| client::network::exceptions(&block, causes));
    }
    match (block.is_set(), peer.has("podSelector") || peer.has("namespaceSelector")) {
        (true, true) => causes.forbidden(peer, "may not specify both ipBlock and another peer"),
        (false, false) => causes.required(peer, "must specify a peer"),
        _ => {}
    }
}
