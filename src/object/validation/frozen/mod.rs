//! The rules that release 0.2.0 applies to stored objects. Merge repair removes what they reject, in their order, so
//! nodes that differ in them would serve different objects. `tests/imports/frozen.rs` pins this code.
//!
//! Clients get these rules and those of the parent module, here called `client`. Upstream's order of errors interleaves
//! the two, so `causes.strict(...)` marks each place where clients' rules run. Stored objects skip those calls.

pub(super) mod admission;
pub(super) mod aggregation;
pub(super) mod apps;
pub(super) mod autoscaling;
mod batch;
pub(super) mod certificates;
pub(super) mod claims;
mod cluster;
mod config;
mod definitions;
mod endpoints;
mod events;
pub(super) mod extensions;
pub(super) mod general;
mod ingress;
pub(super) mod job_policies;
pub(super) mod meta;
pub(super) mod names;
mod network;
pub(super) mod pod;
mod policy;
mod rbac;
pub(super) mod selector;
pub(super) mod service;
pub(super) mod storage;
pub(super) mod volumes;
pub(super) mod webhooks;
pub(super) mod workloads;

use serde_json::Value;

use crate::Kind;
use crate::validation::field::{Cause, Causes, Field};

/// Validates a merged object, or one made from a stored template, with only the rules that every build has.
pub fn on_stored(kind: &'static Kind, object: &Value) -> Vec<Cause> {
    create(kind, object, Causes::of_stored())
}

/// Checks a new object. Of a custom object, it checks only the metadata.
pub(super) fn create(kind: &'static Kind, object: &Value, mut causes: Causes) -> Vec<Cause> {
    let root = Field::root(object);
    meta::on_create(kind, &root, &mut causes);
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => {}
        ("apps" | "batch", _) | ("", "pods" | "podtemplates" | "replicationcontrollers") => {
            workloads::create(kind, &root, &mut causes);
        }
        ("apiextensions.k8s.io", _) => definitions::create(kind, &root, &mut causes),
        ("admissionregistration.k8s.io", _) => admission::create(kind, &root, &mut causes),
        ("apiregistration.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => aggregation::create(kind, &root, &mut causes),
        _ => general::create(kind, &root, &mut causes),
    }
    causes.distinct()
}
