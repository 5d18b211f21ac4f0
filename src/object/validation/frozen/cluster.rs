//! Frozen validation of Nodes and Leases.

use std::collections::BTreeSet;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::{names, pod};

/// Checks a Node.
pub(super) fn node(root: &Field<'_>, causes: &mut Causes) {
    let ranges = root.child("spec").child("podCIDRs");
    for range in ranges.items() {
        causes.each(&range, names::cidr);
    }
    taints(root, causes);
    causes.strict(|causes| {
        if ranges.len() > 1 && !client::cluster::is_dual_stack(&ranges) {
            causes.invalid(&ranges, "may specify no more than one CIDR for each IP family");
        }
        client::cluster::node_resources(&root.child("status"), causes);
    });
}

fn taints(root: &Field<'_>, causes: &mut Causes) {
    // Upstream reads taints from the spec but reports them under `metadata`.
    let taints = root.child("spec").child("taints").named(root.child("metadata").child("taints").path);
    let mut used = BTreeSet::new();
    for taint in taints.items() {
        let (key, value, effect) = (taint.child("key"), taint.child("value"), taint.child("effect"));
        causes.invalid_each(&key, names::qualified_name(key.text()));
        let errors = names::label_value(value.text());
        if !errors.is_empty() {
            causes.invalid(&value, &errors.join(";"));
        }
        pod::taint_effect(&effect, causes);
        if !used.insert((key.text(), effect.text())) {
            let value_text = format!(
                r#"{{"Key":{},"Value":{},"Effect":{},"TimeAdded":{}}}"#,
                quoted(key.text()),
                quoted(value.text()),
                quoted(effect.text()),
                taint.value["timeAdded"]
            );
            causes.duplicate_as(&taint, &value_text, "taints must be unique by key and effect pair");
        }
    }
}

/// Checks a Lease.
pub(super) fn lease(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let seconds = spec.child("leaseDurationSeconds");
    if seconds.number().is_some_and(|n| n <= 0) {
        causes.invalid(&seconds, "must be greater than 0");
    }
    causes.not_negative(&spec.child("leaseTransitions"));
}
