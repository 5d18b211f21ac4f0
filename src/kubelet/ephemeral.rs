//! Ephemeral containers, which `kubectl debug` adds to a running pod.
//!
//! They start as soon as the sandbox exists, run once, and affect neither the pod's phase nor its readiness.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};

use super::pod::Worker;
use super::slot::{ContainerSlot, Role};

/// Converts an ephemeral container to a `Container`. The fields are the same except for `targetContainerName`.
pub(super) fn as_container(ephemeral: &EphemeralContainer) -> Option<Container> {
    serde_json::from_slice(&serde_json::to_vec(ephemeral).ok()?).ok()
}

impl Worker {
    /// Returns the ID of the container whose PID namespace the slot's container joins, if any.
    ///
    /// # Errors
    /// Fails if the target container is not running.
    pub(super) fn pid_namespace_target(&self, pod: &Pod, slot: &ContainerSlot) -> Result<Option<String>, String> {
        if pod.spec.as_ref().is_some_and(|spec| spec.share_process_namespace == Some(true)) {
            return Ok(self.sandbox.as_ref().map(|sandbox| sandbox.id.clone()));
        }
        if slot.role != Role::Ephemeral {
            return Ok(None);
        }
        let all = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
        let target = all.filter(|c| c.name == slot.name()).find_map(|c| c.target_container_name.clone());
        let Some(target) = target.filter(|name| !name.is_empty()) else { return Ok(None) };
        let run = self.slots.iter().find(|s| s.name() == target).and_then(ContainerSlot::running);
        run.map(|run| Some(run.id.clone())).ok_or_else(|| format!("unable to find target container {target}"))
    }
}
