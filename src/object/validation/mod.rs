//! Semantic validation of objects and their updates. Rules and messages are upstream's (`pkg/apis/*/validation`).
//! Structure and types have already been checked against the schema.

mod apps;
mod batch;
mod cluster;
mod config;
mod extensions;
mod field;
mod job_policies;
mod meta;
pub mod names;
mod network;
mod pod;
mod policies;
mod policy;
mod quota;
mod selector;
mod service;
mod stateful_set;
mod storage;
mod webhooks;

use serde_json::Value;

pub(crate) use field::display_value;
pub use field::{Cause, CauseReason};

use super::adapter::{self, Server};
use super::{Kind, kinds};
use field::{Causes, Field};

/// Returns warnings about settings in `object` that are accepted but have no effect.
pub fn warnings(kind: &Kind, object: &Value) -> Vec<String> {
    match kind {
        k if *k == kinds::CUSTOM_RESOURCE_DEFINITION => extensions::warnings(object),
        k if *k == kinds::STATEFUL_SET => stateful_set::warnings(&Field::root(object)),
        k if *k == kinds::RUNTIME_CLASS => policy::runtime_class_warnings(object),
        k if *k == kinds::API_SERVICE && adapter::server(object) == Server::Unsupported => {
            vec![adapter::NOT_SERVED.into()]
        }
        _ => Vec::new(),
    }
}

/// Validates a new object, which already has its defaults and its name.
pub fn on_create(kind: &'static Kind, object: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let root = Field::root(object);
    meta::on_create(kind, &root, &mut causes);
    if *kind == kinds::POD {
        pod::on_create(&root, &mut causes);
    } else {
        common_rules(kind, &root, &mut causes);
    }
    causes.distinct()
}

/// Runs the extra checks for a client's create request. Existing objects need not satisfy them.
pub fn on_client_create(kind: &'static Kind, object: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    if *kind == kinds::JOB {
        batch::new_job(&Field::root(object), &mut causes);
    }
    if *kind == kinds::CRON_JOB {
        batch::new_cron_job(&Field::root(object), &mut causes);
    }
    if *kind == kinds::POD {
        pod::on_client_create(&Field::root(object), &mut causes);
    }
    if *kind == kinds::STATEFUL_SET {
        apps::new_stateful_set(&Field::root(object), &mut causes);
    }
    client_rules(kind, object, &mut causes);
    causes.distinct()
}

/// Runs the extra checks for a client's update request. Errors that `old` already had are tolerated.
pub fn on_client_update(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let (mut after, mut before) = (Causes::default(), Causes::default());
    client_rules(kind, new, &mut after);
    if !after.0.is_empty() {
        client_rules(kind, old, &mut before);
    }
    after.0.retain(|cause| !before.0.contains(cause));
    if *kind == kinds::RESOURCE_QUOTA {
        quota::quota_update(&Field::root(new), &Field::root(old), &mut after);
    }
    after.distinct()
}

/// Runs the checks that apply only to client writes, such as compiling CEL expressions. Merges skip them, because a
/// merge must give the same result in every build and objects stored before a rule existed must stay valid.
fn client_rules(kind: &'static Kind, object: &Value, causes: &mut Causes) {
    let root = Field::root(object);
    match kind {
        k if *k == kinds::CUSTOM_RESOURCE_DEFINITION => extensions::expressions(&root, causes),
        k if *k == kinds::MUTATING_WEBHOOK_CONFIGURATION || *k == kinds::VALIDATING_WEBHOOK_CONFIGURATION => {
            webhooks::expressions(&root, causes);
        }
        k if *k == kinds::VALIDATING_ADMISSION_POLICY => policies::policy(&root, causes),
        k if *k == kinds::VALIDATING_ADMISSION_POLICY_BINDING => policies::binding(&root, causes),
        k if *k == kinds::INGRESS => network::ingress(&root, causes),
        k if *k == kinds::NETWORK_POLICY => network::policy(&root, causes),
        k if *k == kinds::CRON_JOB => batch::schedule(&root, causes),
        k if *k == kinds::DAEMON_SET => apps::daemon_set_rolling_update(&root, causes),
        k if *k == kinds::REPLICATION_CONTROLLER => apps::replication_controller_template(&root, causes),
        k if *k == kinds::STATEFUL_SET => stateful_set::client_rules(&root, causes),
        k if *k == kinds::RESOURCE_QUOTA => quota::quota(&root, causes),
        k if *k == kinds::LIMIT_RANGE => quota::limit_range(&root, causes),
        _ => {}
    }
}

/// Validates an update of everything but the status. `new` already has its defaults.
pub fn on_update(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let (new, old) = (Field::root(new), Field::root(old));
    meta::on_update(kind, &new, &old, &mut causes);
    match kind {
        k if *k == kinds::POD => pod::on_update(&new, &old, &mut causes),
        k if *k == kinds::DEPLOYMENT || *k == kinds::REPLICA_SET => {
            apps::selector_is_immutable(&new, &old, &mut causes);
        }
        k if *k == kinds::SERVICE => service::on_update(&new, &old, &mut causes),
        k if *k == kinds::CONFIG_MAP || *k == kinds::SECRET => config::on_update(&new, &old, &mut causes),
        k if *k == kinds::CUSTOM_RESOURCE_DEFINITION => extensions::definition_update(&new, &old, &mut causes),
        k if *k == kinds::NODE => cluster::node_update(&new, &old, &mut causes),
        k if *k == kinds::ENDPOINT_SLICE => cluster::endpoint_slice_update(&new, &old, &mut causes),
        k if *k == kinds::DAEMON_SET => apps::selector_is_immutable(&new, &old, &mut causes),
        k if *k == kinds::STATEFUL_SET => apps::stateful_set_update(&new, &old, &mut causes),
        k if *k == kinds::JOB => batch::job_update(&new, &old, &mut causes),
        k if *k == kinds::ROLE_BINDING || *k == kinds::CLUSTER_ROLE_BINDING => {
            policy::binding_update(&new, &old, &mut causes);
        }
        k if *k == kinds::PRIORITY_CLASS => policy::priority_class_update(&new, &old, &mut causes),
        k if *k == kinds::PERSISTENT_VOLUME => storage::volume_update(&new, &old, &mut causes),
        k if *k == kinds::PERSISTENT_VOLUME_CLAIM => storage::claim_update(&new, &old, &mut causes),
        k if *k == kinds::STORAGE_CLASS => storage::class_update(&new, &old, &mut causes),
        k if *k == kinds::CERTIFICATE_SIGNING_REQUEST || *k == kinds::VOLUME_ATTACHMENT => {
            causes.immutable(&new.child("spec"), &old.child("spec"));
        }
        k if *k == kinds::INGRESS_CLASS => {
            causes.immutable(&new.child("spec").child("controller"), &old.child("spec").child("controller"));
        }
        k if *k == kinds::RUNTIME_CLASS => causes.immutable(&new.child("handler"), &old.child("handler")),
        k if *k == kinds::CONTROLLER_REVISION => causes.immutable(&new.child("data"), &old.child("data")),
        k if *k == kinds::IP_ADDRESS => {
            causes.immutable(&new.child("spec").child("parentRef"), &old.child("spec").child("parentRef"));
        }
        _ => {}
    }
    common_rules(kind, &new, &mut causes);
    causes.distinct()
}

/// Validates a status update.
pub fn on_status(kind: &'static Kind, new: &Value, old: &Value) -> Vec<Cause> {
    let mut causes = Causes::default();
    let (new, old) = (Field::root(new), Field::root(old));
    meta::on_update(kind, &new, &old, &mut causes);
    match kind {
        k if *k == kinds::POD => pod::on_status(&new, &old, &mut causes),
        k if *k == kinds::DEPLOYMENT => apps::deployment_status(&new, &old, &mut causes),
        k if *k == kinds::REPLICA_SET || *k == kinds::REPLICATION_CONTROLLER => {
            apps::replica_set_status(&new, &mut causes);
        }
        k if *k == kinds::SERVICE => service::on_status(&new, &mut causes),
        k if *k == kinds::NODE => cluster::node_status(&new, &mut causes),
        k if *k == kinds::CERTIFICATE_SIGNING_REQUEST => policy::signing_request_status(&new, &old, &mut causes),
        _ => {}
    }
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

/// Runs the rules common to create and update, other than those for metadata and pods.
fn common_rules(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind {
        k if *k == kinds::DEPLOYMENT => apps::deployment(root, causes),
        k if *k == kinds::REPLICA_SET => apps::replica_set(root, causes),
        k if *k == kinds::SERVICE => service::service(root, causes),
        k if *k == kinds::CONFIG_MAP => config::config_map(root, causes),
        k if *k == kinds::SECRET => config::secret(root, causes),
        k if *k == kinds::CUSTOM_RESOURCE_DEFINITION => extensions::definition(root, causes),
        k if *k == kinds::MUTATING_WEBHOOK_CONFIGURATION => webhooks::configuration(root, true, causes),
        k if *k == kinds::VALIDATING_WEBHOOK_CONFIGURATION => webhooks::configuration(root, false, causes),
        k if *k == kinds::API_SERVICE => policy::api_service(root, causes),
        k if *k == kinds::NODE => cluster::node(root, causes),
        k if *k == kinds::LEASE => cluster::lease(root, causes),
        k if *k == kinds::ENDPOINT_SLICE => cluster::endpoint_slice(root, causes),
        k if *k == kinds::ENDPOINTS => cluster::endpoints(root, causes),
        k if *k == kinds::EVENT => cluster::event(root, causes),
        k if *k == kinds::DAEMON_SET => apps::daemon_set(root, causes),
        k if *k == kinds::STATEFUL_SET => apps::stateful_set(root, causes),
        k if *k == kinds::REPLICATION_CONTROLLER => apps::replication_controller(root, causes),
        k if *k == kinds::JOB => batch::job(root, causes),
        k if *k == kinds::CRON_JOB => batch::cron_job(root, causes),
        k if *k == kinds::POD_DISRUPTION_BUDGET => policy::budget(root, causes),
        k if *k == kinds::ROLE || *k == kinds::CLUSTER_ROLE => policy::role(root, k.namespaced, causes),
        k if *k == kinds::ROLE_BINDING || *k == kinds::CLUSTER_ROLE_BINDING => {
            policy::binding(root, k.namespaced, causes);
        }
        k if *k == kinds::HORIZONTAL_POD_AUTOSCALER => policy::autoscaler(root, causes),
        k if *k == kinds::PRIORITY_CLASS => policy::priority_class(root, causes),
        k if *k == kinds::CERTIFICATE_SIGNING_REQUEST => policy::signing_request(root, causes),
        k if *k == kinds::PERSISTENT_VOLUME => storage::volume(root, causes),
        k if *k == kinds::PERSISTENT_VOLUME_CLAIM => storage::claim(root, causes),
        k if *k == kinds::STORAGE_CLASS => storage::class(root, causes),
        k if *k == kinds::INGRESS => storage::ingress(root, causes),
        k if *k == kinds::NETWORK_POLICY => storage::network_policy(root, causes),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
