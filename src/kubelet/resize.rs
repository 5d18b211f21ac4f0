//! In-place resize of a running pod's CPU and memory.
//!
//! ```text
//! desired (the spec) --the node has capacity--> allocated (the slot) --the runtime applied it--> actual (the run)
//!             `PodResizePending`                          `PodResizeInProgress`
//! ```

use std::borrow::Cow;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, PodSpec};

use skein_object::NoteType::{Normal, Warning};

use super::action::PodStep;
use super::decide::NextStep;
use super::pod::{Context, PendingStep, Refusal, Worker};
use super::resources::{limit, request, resources};
use super::restart::Retry;
use super::slot::{ContainerSlot, Kill, RestartMode};

/// State of a pod's resize.
#[derive(Debug)]
pub(super) struct Resize {
    /// Whether the spec's resources differ from the allocated ones.
    pub requested: bool,
    /// The reason that the node cannot allocate the requested resources.
    pub pending: Option<Refusal>,
    /// The runtime's error from applying the allocated resources.
    pub error: Option<String>,
    retry: Retry,
}

impl Default for Resize {
    fn default() -> Self {
        let retry = Retry::new(Duration::from_secs(2), Duration::from_secs(60));
        Self { requested: false, pending: None, error: None, retry }
    }
}

impl Worker {
    /// Returns the pod's spec with the resources that the node has allocated.
    pub fn allocated(&self) -> Option<Cow<'_, PodSpec>> {
        if !self.resize.requested {
            return self.spec().map(Cow::Borrowed);
        }
        let mut spec = self.spec()?.clone();
        let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
        containers.zip(&self.slots).for_each(|(c, slot)| c.resources.clone_from(&slot.container.resources));
        Some(Cow::Owned(spec))
    }

    /// Records whether the spec's resources differ from the allocated ones.
    pub fn check_resize(&mut self) {
        let desired = self.object.iter().flat_map(|pod| &pod.spec).flat_map(containers);
        self.resize.requested =
            desired.zip(&self.slots).any(|(desired, slot)| differences(desired, &slot.container).next().is_some());
        self.resize.pending.take_if(|_| !self.resize.requested);
    }

    /// Applies the result of resize admission.
    pub fn allocate(&mut self, cx: &mut Context<'_>, refusal: Option<Refusal>) {
        if refusal.is_some() && refusal == self.resize.pending {
            return;
        }
        self.dirty = true;
        if let Some((reason, message)) = &refusal {
            let reason = if *reason == "Infeasible" { "ResizeInfeasible" } else { "ResizeDeferred" };
            self.note(cx, Warning, reason, message.as_str());
            self.resize.pending = refusal;
            return;
        }
        let desired = self.object.iter().flat_map(|pod| &pod.spec).flat_map(containers);
        desired
            .zip(&mut self.slots)
            .for_each(|(desired, slot)| slot.container.resources.clone_from(&desired.resources));
        self.resize = Resize::default();
    }

    /// Applies the allocated resources to the next container: in place, or by a restart if its `resizePolicy` requires
    /// one.
    pub fn resize_next(&mut self, cx: &mut Context<'_>, spec: &PodSpec) -> NextStep {
        let i = self.slots.iter().position(|slot| slot.kill.is_none() && !slot.unresized().is_empty())?;
        let slot = &self.slots[i];
        let mut policies = slot.container.resize_policy.iter().flatten();
        if policies.any(|p| p.restart_policy == "RestartContainer" && slot.unresized().contains(&&*p.resource_name)) {
            self.note_on(
                cx,
                slot.name(),
                Normal,
                "Killing",
                format!("Container {} resize requires restart", slot.name()),
            );
            self.slots[i].kill = Some(Kill { deadline: cx.now.mono + self.grace(), restart: RestartMode::Immediate });
            return self.kill_next(cx);
        }
        if let Some(at) = self.resize.retry.pending(cx.now.mono) {
            self.wake(at);
            return None;
        }
        let (id, resources) = (slot.running()?.id.clone(), resources(spec, &slot.container, cx.capacity));
        Some((PendingStep::Resize { id: id.clone() }, PodStep::ResizeContainer { id, resources }))
    }

    /// Handles the result of a resize. Allocations do not change while a step is in flight, so the result applies to
    /// the slot's current resources.
    pub fn on_resized(&mut self, cx: &mut Context<'_>, result: Result<(), String>) {
        let Some(PendingStep::Resize { id }) = self.complete_step(|d| matches!(d, PendingStep::Resize { .. })) else {
            return;
        };
        self.resize.error = result.err();
        if let Some(error) = &self.resize.error {
            self.note(cx, Warning, "ResizeError", error.as_str());
            self.resize.retry.fail(cx.now.mono);
            return;
        }
        for slot in &mut self.slots {
            if let Some(run) = slot.run.as_mut().filter(|run| run.id == id) {
                run.resources.clone_from(&slot.container.resources);
            }
        }
    }
}

impl ContainerSlot {
    /// Returns the resources whose actual amounts differ from the allocated ones.
    pub fn unresized(&self) -> Vec<&'static str> {
        let Some(run) = self.running().filter(|run| run.resources != self.container.resources) else {
            return Vec::new();
        };
        differences(&Container { resources: run.resources.clone(), ..Container::default() }, &self.container).collect()
    }
}

/// Lists a pod's containers in the order of its slots.
fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

fn differences(a: &Container, b: &Container) -> impl Iterator<Item = &'static str> {
    ["cpu", "memory"]
        .into_iter()
        .filter(|name| (request(a, name), limit(a, name)) != (request(b, name), limit(b, name)))
}
