//! Frozen validation of Pods and the kinds that hold a pod template: the dispatch by kind.

use crate::Kind;
use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{apps, batch, pod};

/// Checks a new object.
pub(super) fn create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "controllerrevisions" => causes.strict(|causes| client::apps::revision_data(&root.child("data"), causes)),
        "pods" => pod::on_create(root, causes),
        "statefulsets" => causes.strict(|causes| client::stateful_set::name(root, causes)),
        _ => {}
    }
    common_rules(kind, root, causes);
}

/// Runs the rules common to create and update. Those of a Pod are in [`pod`].
pub(crate) fn common_rules(kind: &Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "controllerrevisions" => causes.strict(|causes| causes.not_negative(&root.child("revision"))),
        "cronjobs" => batch::cron_job(root, causes),
        "daemonsets" => apps::daemon_set(root, causes),
        "deployments" => apps::deployment(root, causes),
        "jobs" => batch::job(root, causes),
        "podtemplates" => causes.strict(|causes| pod::template(&root.child("template"), causes)),
        "replicasets" => apps::replica_set(root, causes),
        "replicationcontrollers" => apps::replication_controller(root, causes),
        "statefulsets" => apps::stateful_set(root, causes),
        _ => {}
    }
}
