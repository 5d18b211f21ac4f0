//! Finds the anonymous volumes that a command deletes with the pods of a scaled service.

use serde_json::Value;

use skein_app::loss::Loss;
use skein_app::replica_volumes::{self, Fate};
use skein_object::typed::{Pod, Workload};

use super::objects;
use super::plan::{Action, Plan, Step};

/// Lists the losses when the pods of `workloads` meet their `fate`. `pods` are those of the project.
pub fn losses(workloads: &[&Value], pods: &[Value], fate: Fate) -> Vec<Loss> {
    let phrases = workloads.iter().flat_map(|workload| describe(workload, pods, fate));
    phrases.map(|what| replica_volumes::loss(&what)).collect()
}

/// Returns a noun phrase for each service whose anonymous volumes `plan` deletes. `pods` are those of the project.
pub(super) fn deleted(plan: &Plan<'_>, pods: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    for step in &plan.steps {
        let Some(existing) = step.existing else { continue };
        let fate = match step.action {
            Action::Recreate | Action::Restart | Action::Replace => Fate::Replaced,
            Action::Update if scales_down(step) => Fate::Removed,
            Action::Keep | Action::Create | Action::Update => continue,
        };
        found.extend(describe(existing, pods, fate));
    }
    found.extend(plan.obsolete.iter().flat_map(|obsolete| describe(obsolete, pods, Fate::Removed)));
    found
}

fn describe(object: &Value, pods: &[Value], fate: Fate) -> Vec<String> {
    let has_data = objects::is_workload(object) && pods.iter().any(|pod| may_have_data(pod, object));
    if has_data { replica_volumes::describe(Workload::of(object), fate) } else { Vec::new() }
}

/// Whether `step` lowers the number of a workload's replicas.
fn scales_down(step: &Step<'_>) -> bool {
    let replicas = |workload: &Value| Workload::of(workload).spec().replicas();
    step.existing.and_then(replicas).zip(replicas(step.wanted)).is_some_and(|(present, wanted)| wanted < present)
}

/// Whether `pod` belongs to `workload`, has been on a node, and would stay without the command.
fn may_have_data(pod: &Value, workload: &Value) -> bool {
    let is_over = objects::is_deleting(pod) || Pod::of(pod).is_finished();
    objects::is_pod_of(pod, workload) && objects::node_of(pod).is_some() && !is_over
}
