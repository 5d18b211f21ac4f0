//! Containers that have done their work and stay exited, as a Compose service without `restart` may.
//!
//! Their pod never becomes ready, which is no fault.

use skein_app::symptoms::has_completed;
use skein_object::typed::{ContainerStatus, Pod};
use skein_object::{container_options, keys};

/// Returns whether all containers of a pod have finished.
pub fn is_done(pod: Pod<'_>) -> bool {
    let mut containers = pod.status().container_statuses();
    !containers.is_empty() && containers.all(|it| has_finished(pod, it))
}

/// Returns whether a container of a pod has finished, and each other one has too or is ready.
pub fn is_settled(pod: Pod<'_>) -> bool {
    let containers = || pod.status().container_statuses();
    containers().any(|it| has_finished(pod, it)) && containers().all(|it| it.ready() || has_finished(pod, it))
}

/// Returns how often the option `restart` lets a failed container start again; `None` if the pod's policy decides.
pub fn max_restarts(pod: Pod<'_>, container: &str) -> Option<u32> {
    let all = container_options::parse(pod.metadata().annotation(keys::CONTAINERS)?).ok()?;
    all.iter().find(|(name, _)| name == container)?.1.max_restarts()
}

fn has_finished(pod: Pod<'_>, container: ContainerStatus<'_>) -> bool {
    let is_task = matches!(pod.spec().restart_policy(), "Never" | "OnFailure");
    has_completed(container) && (is_task || max_restarts(pod, container.name()).is_some())
}
