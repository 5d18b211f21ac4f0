//! Dispatch of validation and warnings for Pods and the kinds that hold a pod template.

mod overlaps;
mod unsupported;
mod warnings;

use crate::Kind;

use super::field::{Causes, Field};
use super::frozen::workloads::common_rules;
use super::{apps, batch, names, pod, stateful_set};
use warnings::Warnings;

/// Runs the checks that apply only to a client's write, which creates the object if `is_new`.
pub(super) fn client(kind: &'static Kind, root: &Field<'_>, is_new: bool, causes: &mut Causes) {
    match kind.plural {
        _ if !is_new => {}
        "cronjobs" => batch::new_cron_job(root, causes),
        "jobs" => batch::new_job(root, causes),
        "pods" => pod::on_client_create(root, causes),
        "statefulsets" => apps::new_stateful_set(root, causes),
        _ => {}
    }
    match kind.plural {
        "cronjobs" => batch::schedule(root, causes),
        "daemonsets" => apps::daemon_set_rolling_update(root, causes),
        "replicationcontrollers" => apps::replication_controller_template(root, causes),
        "statefulsets" => stateful_set::client_rules(root, causes),
        _ => {}
    }
}

/// Checks an update of everything but the status.
pub(super) fn update(kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "controllerrevisions" => causes.immutable(&new.child("data"), &old.child("data")),
        "daemonsets" | "deployments" | "replicasets" => apps::selector_is_immutable(new, old, causes),
        "jobs" => batch::job_update(new, old, causes),
        "pods" => pod::on_update(new, old, causes),
        "statefulsets" => apps::stateful_set_update(new, old, causes),
        _ => {}
    }
    common_rules(kind, new, causes);
}

/// Checks a status update.
pub(super) fn status(kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "daemonsets" => apps::status_counts(new, old, causes),
        "deployments" => apps::deployment_status(new, old, causes),
        "jobs" => batch::on_status(new, old, causes),
        "statefulsets" => apps::stateful_set_status(new, old, causes),
        "pods" => pod::on_status(new, old, causes),
        "replicasets" | "replicationcontrollers" => apps::replica_set_status(new, causes),
        _ => {}
    }
}

/// Returns the warnings for a create, or for an update of `old` that changes the spec.
pub(super) fn warnings(kind: &'static Kind, new: &Field<'_>, old: Option<&Field<'_>>) -> Vec<String> {
    let (mut found, spec) = (Warnings::default(), new.child("spec"));
    let (pod, part) = match kind.plural {
        "controllerrevisions" => return Vec::new(),
        "cronjobs" => (spec.child("jobTemplate").child("spec").child("template"), "spec"),
        "pods" => (new.clone(), "spec"),
        "podtemplates" => (new.child("template"), "template"),
        _ => (spec.child("template"), "spec"),
    };
    match old {
        None if ["daemonsets", "podtemplates", "statefulsets"].contains(&kind.plural) => {}
        None => name_warning(kind, &new.child("metadata").child("name"), &mut found),
        Some(old) if kind.plural == "pods" => {
            unsupported::of_resize(new, old, &mut found);
            return found.0;
        }
        Some(old) if pod::identical(kind, &[part], &new.value[part], &old.value[part]) => return found.0,
        Some(_) => {}
    }
    warnings::of_pod(&pod, &mut found);
    spec_warnings(kind, new, &mut found);
    unsupported::of_spec(&pod.child("spec"), &mut found);
    found.0
}

fn name_warning(kind: &Kind, name: &Field<'_>, found: &mut Warnings) {
    let errors = names::dns_label(name.text());
    if !errors.is_empty() {
        let usage = if kind.plural == "pods" { "the Pod's hostname" } else { "Pod names and hostnames" };
        let advice = format!("a DNS label is recommended: [{}]", errors.join(" "));
        found.add(name, &format!("this is used in {usage}, which can result in surprising behavior; {advice}"));
    }
}

/// Adds the warnings about a workload's spec outside its pod template.
fn spec_warnings(kind: &Kind, root: &Field<'_>, found: &mut Warnings) {
    if kind.plural == "statefulsets" {
        for claim in root.child("spec").child("volumeClaimTemplates").items() {
            // Upstream leaves `spec` out of the path.
            found.claim(&claim.child("spec").named(&claim.path));
        }
        found.0.extend(stateful_set::warnings(root));
    }
}

#[cfg(test)]
mod tests;
