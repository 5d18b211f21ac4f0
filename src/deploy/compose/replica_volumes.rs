//! Finds the anonymous volumes that an `up` deletes with their pods.
//!
//! A service with several replicas has them as `emptyDir`s, which have no trash.

use serde_json::Value;

use skein_object::typed::{Pod, PodVolume, Workload};

use super::objects;
use super::plan::{Action, Plan, Step};
use super::views::EmptyDir;

/// Returns a noun phrase for each service whose anonymous volumes `plan` deletes. `pods` are those of the project.
pub(super) fn deleted(plan: &Plan<'_>, pods: &[Value]) -> Vec<String> {
    let mut found = Vec::new();
    let mut add = |workload: &Value, fate: &str| {
        if objects::is_workload(workload) && pods.iter().any(|pod| may_have_data(pod, workload)) {
            found.extend(describe(workload, fate));
        }
    };
    for step in &plan.steps {
        let Some(existing) = step.existing else { continue };
        match step.action {
            Action::Recreate | Action::Restart | Action::Replace => add(existing, "replaced"),
            Action::Update if scales_down(step) => add(existing, "removed"),
            Action::Keep | Action::Create | Action::Update => {}
        }
    }
    for obsolete in &plan.obsolete {
        add(obsolete, "removed");
    }
    found
}

/// Whether `step` lowers the number of a workload's replicas.
fn scales_down(step: &Step<'_>) -> bool {
    let replicas = |workload: &Value| Workload::of(workload).spec().replicas();
    step.existing.and_then(replicas).zip(replicas(step.wanted)).is_some_and(|(present, wanted)| wanted < present)
}

/// Whether `pod` belongs to `workload`, has been on a node, and would stay without the `up`.
fn may_have_data(pod: &Value, workload: &Value) -> bool {
    let is_over = objects::is_deleting(pod) || Pod::of(pod).is_finished();
    objects::is_pod_of(pod, workload) && objects::node_of(pod).is_some() && !is_over
}

/// Names the anonymous volumes that the services of `workload` write to. A container that runs no service is Skein's.
fn describe(workload: &Value, fate: &str) -> Vec<String> {
    let spec = Pod::of(objects::template(workload)).spec();
    let is_anonymous = |name: &str| spec.volumes().any(|it| it.name() == name && is_empty_dir_on_disk(it));
    let mut phrases = Vec::new();
    for (container, service) in objects::members(workload) {
        let written = container.volume_mounts().filter(|it| !it.read_only() && is_anonymous(it.name()));
        let targets = Vec::from_iter(written.map(|it| format!("{:?}", it.mount_path()))).join(", ");
        if !targets.is_empty() {
            phrases.push(format!("the data at {targets} in each replica of service {service:?} that is {fate}"));
        }
    }
    phrases
}

/// Whether `volume` is an `emptyDir` that does not stand for a tmpfs.
fn is_empty_dir_on_disk(volume: PodVolume<'_>) -> bool {
    !volume.empty_dir().is_null() && EmptyDir::of(volume.empty_dir()).medium().is_empty()
}
