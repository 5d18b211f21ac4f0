//! Adoption: rebuilds a pod's state from the runtime's listing and from the status that an earlier agent wrote.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, PodStatus};

use skein_base::time::{Now, Wall};
use skein_object::time::KubeTime;

use super::action::{self, ListedContainer, ListedPod};
use super::pod::{Context, Worker};
use super::slot::{self, ContainerSlot, PastRun, Run, RunEnd, failed_run, mono_of};
use super::{dependencies, devices};

impl Worker {
    /// Syncs the worker with the runtime's listing of its pod.
    pub fn adopt(&mut self, cx: &mut Context<'_>, listed: Option<&ListedPod>) {
        self.dirty = true;
        self.has_runtime_state |= listed.is_some();
        self.sandboxed |= listed.is_some_and(|l| l.sandboxed);
        let in_sandbox = listed.is_some_and(|l| l.sandbox.is_some());
        self.set_sandbox(cx, listed.and_then(|l| l.sandbox.as_ref()));
        let containers: &[ListedContainer] = listed.map_or(&[], |l| &l.containers);
        let orphans = containers
            .iter()
            .filter(|c| self.slots.is_empty() && !matches!(c.state, action::ContainerState::Exited(_)));
        self.orphaned_devices = orphans.map(|c| c.plugin_devices.clone()).collect();
        for slot in &mut self.slots {
            let own: Vec<&ListedContainer> = containers.iter().filter(|c| c.name == slot.container.name).collect();
            slot.adopt(&own, in_sandbox, cx.now);
            devices::retain_requested(&cx.config.options.devices, slot);
            if let Some(run) = slot.running_mut() {
                run.probes.cancel_all();
            }
        }
        if let Some(initial_status) = self.initial_status.take() {
            self.restore(cx, &initial_status);
            self.check_resize();
        }
    }

    /// Restores, once, the state that only an earlier agent's pod status records.
    fn restore(&mut self, cx: &Context<'_>, initial_status: &PodStatus) {
        self.start_time = initial_status.start_time.as_ref().map(Wall::of);
        self.restored_address = initial_status.pod_ip.as_deref().and_then(|ip| ip.parse().ok());
        // The pod may have files on disk even if nothing is running.
        self.has_runtime_state |= initial_status.start_time.is_some();
        let lists = [
            &initial_status.container_statuses,
            &initial_status.init_container_statuses,
            &initial_status.ephemeral_container_statuses,
        ];
        for status in lists.into_iter().flatten().flatten() {
            if let Some(slot) = self.slot_mut(&status.name) {
                restore_slot(slot, status, cx.now);
            }
        }
    }
}

fn restore_slot(slot: &mut ContainerSlot, status: &ContainerStatus, now: Now) {
    let published_id = status.container_id.as_deref().unwrap_or_default();
    let id = slot::raw_id(published_id).to_owned();
    let attempt = u32::try_from(status.restart_count).unwrap_or_default();
    let started = status.started.unwrap_or(false);
    let probes = slot.running().map(|run| slot.probes(mono_of(run.started, now), started, status.ready));
    let published_start = start_time(status);
    match slot.run.as_mut() {
        // The container was started again after the status was written.
        Some(run) if run.id == id && published_start.is_some_and(|time| time != Wall::of(&run.started.time())) => {
            run.attempt = attempt.saturating_add(1);
            slot.set_last(PastRun { id, state: terminated_state(status) });
        }
        Some(run) if run.id == id && run.end.is_none() => {
            run.attempt = attempt;
            run.probes = probes.unwrap_or_default();
            if status.resources.is_some() {
                // The spec may have been changed since.
                run.resources.clone_from(&status.resources);
                slot.container.resources.clone_from(&status.resources);
            }
        }
        Some(run) if run.id == id => {
            run.attempt = attempt;
            // The listing does not say which sandbox an exited run had.
            run.in_sandbox &= !waiting_reason(status).is_some_and(dependencies::is_before_start);
        }
        Some(run) if run.attempt >= attempt => {}
        _ if id.is_empty() && !has_ended(status) => {}
        // The status describes a run that the runtime no longer has.
        older => {
            let older =
                older.and_then(|run| Some(PastRun { id: run.id.clone(), state: run.end.as_ref()?.state.clone() }));
            if let Some(older) = older {
                slot.set_last(older);
            }
            slot.run = Some(lost_run(slot, status, id, attempt, now));
        }
    }
    let last = status.last_state.as_ref().and_then(|s| s.terminated.clone());
    // While the container waits, the last state is that of its latest run.
    let is_earlier = |state: &ContainerStateTerminated| {
        waiting_reason(status).is_none() || state.container_id.as_deref().unwrap_or_default() != published_id
    };
    if let (None, Some(state)) = (&slot.last, last.filter(is_earlier)) {
        let id = state.container_id.as_deref().map(slot::raw_id).unwrap_or_default().to_owned();
        slot.last = Some(PastRun { id, state });
    }
}

/// Returns the start time of the latest run in a status.
fn start_time(status: &ContainerStatus) -> Option<Wall> {
    terminated_state(status).started_at.as_ref().map(Wall::of)
}

fn waiting_reason(status: &ContainerStatus) -> Option<&str> {
    status.state.as_ref()?.waiting.as_ref()?.reason.as_deref()
}

/// Returns whether a status records a termination, including that of a run that failed to start.
fn has_ended(status: &ContainerStatus) -> bool {
    let ended = |state: &Option<ContainerState>| state.as_ref().is_some_and(|s| s.terminated.is_some());
    ended(&status.state) || ended(&status.last_state)
}

fn lost_run(slot: &ContainerSlot, status: &ContainerStatus, id: String, attempt: u32, now: Now) -> Run {
    let state = terminated_state(status);
    let at = state.finished_at.as_ref().map_or(now.mono, |t| mono_of(Wall::of(t), now));
    Run {
        id,
        in_sandbox: false,
        image_id: status.image_id.clone(),
        end: Some(RunEnd { state, at }),
        ..failed_run(&slot.container, attempt, String::new(), now)
    }
}

/// Returns the terminated state of a run that is known only from its status.
fn terminated_state(status: &ContainerStatus) -> ContainerStateTerminated {
    let of = |state: &Option<ContainerState>| state.as_ref().and_then(|s| s.terminated.clone());
    let known = of(&status.state).or_else(|| {
        let waiting = status.state.as_ref().is_some_and(|s| s.waiting.is_some());
        of(&status.last_state).filter(|_| waiting)
    });
    known.unwrap_or_else(|| ContainerStateTerminated {
        container_id: status.container_id.clone(),
        started_at: status.state.as_ref().and_then(|s| s.running.as_ref()?.started_at.clone()),
        ..slot::vanished(None)
    })
}
