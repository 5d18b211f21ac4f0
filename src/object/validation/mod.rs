//! Semantic validation of objects and their updates. Rules and messages are upstream's (`pkg/apis/*/validation`).
//! Structure and types have already been checked against the schema.
//!
//! Merge repair runs only the [`frozen`] rules, and never evaluates CEL. The rules in all other modules apply only to
//! clients' writes.

mod admission;
mod aggregation;
mod apps;
mod autoscaling;
mod batch;
mod certificates;
mod claims;
mod cluster;
mod config;
mod definitions;
mod devices;
mod endpoints;
mod events;
mod extensions;
mod field;
pub mod frozen;
mod general;
mod ingress;
mod job_policies;
mod meta;
mod migration;
mod mutating;
pub mod names;
mod network;
mod pod;
mod policies;
mod policy;
mod quota;
mod rbac;
mod service;
mod stateful_set;
mod storage;
mod volumes;
mod warnings;
mod webhooks;
mod workloads;

use serde_json::Value;

pub(crate) use field::display_value;
pub use field::{Cause, CauseReason, quoted};
pub use frozen::on_stored;

use super::Kind;
use field::{Causes, Field};

/// Calls `function` in the module that has the rules of `kind`. That module sees the stored kind, except that
/// [`general`] also sees views.
macro_rules! dispatch {
    ($function:ident($kind:expr, $($argument:expr),*)) => {
        match ($kind.group, $kind.plural) {
            _ if $kind.is_custom() => Default::default(),
            ("apps" | "batch", _) | ("", "pods" | "podtemplates" | "replicationcontrollers") => {
                workloads::$function($kind, $($argument),*)
            }
            ("apiextensions.k8s.io", _) => definitions::$function($kind, $($argument),*),
            ("admissionregistration.k8s.io", _) => admission::$function($kind, $($argument),*),
            ("apiregistration.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => {
                aggregation::$function($kind, $($argument),*)
            }
            _ => general::$function($kind, $($argument),*),
        }
    };
}

/// Returns the warnings for a new object: about deprecated or suspicious settings, and those that have no effect.
pub fn warnings(kind: &'static Kind, object: &Value) -> Vec<String> {
    dispatch!(warnings(kind, &Field::root(object), None))
}

/// Returns the warnings for an update of everything but the status.
pub fn update_warnings(kind: &'static Kind, new: &Value, old: &Value) -> Vec<String> {
    dispatch!(warnings(kind, &Field::root(new), Some(&Field::root(old))))
}

/// Returns the warnings for a status update.
pub fn status_warnings(kind: &'static Kind, new: &Value) -> Vec<String> {
    general::status_warnings(kind, &Field::root(new))
}

/// Validates a new object, which already has its defaults and its name. `kind` is that of the request, so it may be a
/// view; `object` is in its stored form.
pub fn on_create(kind: &'static Kind, object: &Value) -> Vec<Cause> {
    frozen::create(kind, object, Causes::default())
}

/// Runs the extra checks for a client's create request, such as compiling CEL expressions. Merges skip them, because a
/// merge must give the same result in every build and objects stored before a rule existed must stay valid.
pub fn on_client_create(kind: &'static Kind, object: &Value) -> Vec<Cause> {
    client_rules(kind, object, true)
}

/// Runs the extra checks for a client's update request. Errors that `old` already had are tolerated.
pub fn on_client_update(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = client_rules(kind, new, false);
    if !causes.is_empty() {
        let before = client_rules(kind, old, false);
        causes.retain(|cause| !before.contains(cause));
    }
    causes
}

fn client_rules(kind: &'static Kind, object: &Value, is_new: bool) -> Vec<Cause> {
    let mut causes = Causes::default();
    dispatch!(client(kind, &Field::root(object), is_new, &mut causes));
    causes.distinct()
}

/// Validates an update of everything but the status. `new` already has its defaults.
pub fn on_update(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let (new, old) = (Field::root(new), Field::root(old));
    meta::on_update(kind, &new, &old, &mut causes);
    dispatch!(update(kind, &new, &old, &mut causes));
    causes.distinct()
}

/// Validates a status update.
pub fn on_status(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let (new, old) = (Field::root(new), Field::root(old));
    meta::on_update(kind, &new, &old, &mut causes);
    dispatch!(status(kind, &new, &old, &mut causes));
    causes.distinct()
}

/// Validates an update of a CertificateSigningRequest's `approval` subresource.
pub fn on_approval(new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let (new, old) = (Field::root(new), Field::root(old));
    meta::on_update(&super::kinds::CERTIFICATE_SIGNING_REQUEST, &new, &old, &mut causes);
    certificates::signing_request_status(&new, &old, true, &mut causes);
    causes.distinct()
}

/// Validates an update of a Pod's `ephemeralcontainers` subresource.
pub fn on_ephemeral_containers(new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    pod::on_ephemeral_containers(&Field::root(new), &Field::root(old), &mut causes);
    causes.distinct()
}

/// Validates an update of a Pod's `resize` subresource.
pub fn on_resize(new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    pod::on_resize(&Field::root(new), &Field::root(old), &mut causes);
    causes.distinct()
}

#[cfg(test)]
mod tests;
