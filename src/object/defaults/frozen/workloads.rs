//! Frozen dispatch of the defaults of pods and of the kinds that create them.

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
