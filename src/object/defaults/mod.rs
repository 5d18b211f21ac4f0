//! Defaulting: the values that the API server adds to an object before validating and storing it, so that clients see
//! every meaningful field and a second `kubectl apply` finds nothing to change. Defaulting is idempotent.
//!
//! Merge repair applies only the [`frozen`] defaults. A new one belongs in [`on_client_write`].

mod apps;
mod batch;
mod carry;
mod client;
mod core;
pub mod frozen;
mod pod;
mod pod_writes;
mod service;
mod workloads;

use serde_json::Value;

use skein_base::time::Wall;

use super::Kind;

pub use batch::{CONTROLLER_UID, JOB_NAME, generate_selector};
pub use carry::carry_over;
pub(crate) use client::data_sources;
pub use core::{empty_status, initial_status, name_unnamed, qos_class};
pub use frozen::apply;
pub use pod_writes::prepare_workload;

/// Applies the defaults that released builds did not have. Merge repair skips them, so that stored objects open
/// unchanged.
pub fn on_client_write(kind: &'static Kind, object: &mut Value) {
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => {}
        ("apps" | "batch", _) | ("", "pods" | "podtemplates" | "replicationcontrollers") => {
            workloads::on_client_write(kind, object);
        }
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => {}
        _ => client::apply(kind, object),
    }
}

/// Sets the times that the API server fills in on a client's write of `new`, which replaces `old` if there is one.
pub fn stamp(kind: &'static Kind, new: &mut Value, old: Option<&Value>, now: Wall) {
    if let Some(new) = new.as_object_mut().filter(|_| !kind.is_custom()) {
        client::stamp(kind, new, old.unwrap_or(&Value::Null), now);
    }
}

#[cfg(test)]
mod tests;
