//! Dispatch of the defaults of pods and of the kinds that create them.

use serde_json::Value;

use crate::Kind;

use super::{apps, batch, pod};

/// Applies the defaults that every build has.
pub(super) fn apply(kind: &Kind, object: &mut Value) {
    match kind.plural {
        "pods" => pod::pod(object),
        "podtemplates" => apps::pod_template(object),
        "replicationcontrollers" => apps::replication_controller(object),
        "deployments" => apps::deployment(object),
        "replicasets" => apps::replica_set(object),
        "daemonsets" => apps::daemon_set(object),
        "statefulsets" => apps::stateful_set(object),
        "cronjobs" => batch::cron_job(object),
        "jobs" => batch::job(object),
        _ => {}
    }
}

/// Applies the defaults that merge repair skips.
pub(super) fn on_client_write(kind: &Kind, object: &mut Value) {
    match kind.plural {
        "pods" => pod::on_client_write(object),
        "statefulsets" => apps::max_unavailable(object),
        _ => {}
    }
}
