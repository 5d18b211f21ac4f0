//! Probes and lifecycle hooks of running containers.

use std::time::Duration;

use k8s_openapi::api::core::v1::LifecycleHandler;

use skein_base::time::Mono;
use skein_object::NoteType::{Normal, Warning};
use skein_object::cause::Cause;
use skein_object::cause::kubelet::{FAILED_POST_START_HOOK, ProbeResult};
use skein_state::store::Snapshot;

use super::action::{PodStep, ProbeId, ProbeKind, ProbeSpec};
use super::hidden::Hidden;
use super::pod::{Context, Worker};
use super::probes::{self, ProbeOutcome, ProbeTarget};
use super::slot::{ContainerSlot, Hook, Kill, RestartMode};

/// Timeout for a `postStart` hook. Upstream has none, but the runtime requires a bound.
const POST_START_TIMEOUT: Duration = Duration::from_secs(3600);

impl Worker {
    /// Sends the probes that are due. While the runtime is down, exec probes are skipped.
    pub fn probe(&mut self, cx: &mut Context<'_>) {
        self.probe_due = None;
        if self.sandbox.is_none() || self.teardown.is_some() {
            return;
        }
        for i in 0..self.slots.len() {
            self.await_post_start(cx, i);
            if self.should_probe(i) {
                self.probe_slot(cx, i);
            }
        }
    }

    pub(super) fn hidden<'a>(&'a self, view: &'a Snapshot, i: usize) -> Hidden<'a> {
        Hidden { view, namespace: &self.pod.namespace, container: &self.slots[i].container }
    }

    fn should_probe(&self, i: usize) -> bool {
        let slot = &self.slots[i];
        slot.kill.is_none() && slot.running().is_some_and(|run| run.post_start == Hook::Done)
    }

    fn probe_slot(&mut self, cx: &mut Context<'_>, i: usize) {
        let overdue = self.slots[i].running().map(|run| run.probes.overdue(cx.now.mono)).unwrap_or_default();
        for kind in overdue {
            self.record_probe_result(cx, i, kind, false, "timed out");
        }
        let address = self.probe_address(cx.config);
        let slot = &mut self.slots[i];
        let Some(run) = slot.run.as_mut() else { return };
        let target = ProbeTarget { container: &slot.container, id: &run.id, attempt: run.attempt, address, up: cx.up };
        let specs = run.probes.take_due(cx.now.mono, &target);
        let name = slot.container.name.clone();
        for spec in specs {
            match spec {
                Ok(probe) => match self.hidden(cx.view, i).reveal(probe.handler) {
                    Ok(handler) => self.send(cx, PodStep::Probe(ProbeSpec { handler, ..probe })),
                    Err(message) => self.record_probe_result(cx, i, probe.id.probe, false, &message),
                },
                Err((kind, message)) => {
                    self.note_probe(cx, &name, kind, ProbeResult::Errored, &message);
                }
            }
        }
        let due = self.slots[i].run.as_ref().and_then(|run| run.probes.due(cx.up));
        if let Some(due) = due.filter(|_| self.should_probe(i)) {
            self.probe_due = Some(self.probe_due.map_or(due, |other| other.min(due)));
        }
    }

    /// Handles the result of a probe or hook.
    pub fn on_probe_result(&mut self, cx: &mut Context<'_>, id: &ProbeId, ok: bool, message: &str) {
        let target =
            |s: &ContainerSlot| s.name() == id.container && s.running().is_some_and(|run| run.attempt == id.attempt);
        let Some(i) = self.slots.iter().position(target) else { return };
        self.dirty |= matches!(id.probe, ProbeKind::PostStart | ProbeKind::PreStop);
        // The next probe has yet to be scheduled.
        self.probe_due = Some(cx.now.mono);
        match id.probe {
            ProbeKind::PostStart => self.finish_post_start(cx, i, ok),
            ProbeKind::PreStop => {
                if let Some(run) = self.slots[i].running_mut() {
                    run.pre_stop = Hook::Done;
                }
                if !ok {
                    self.note_on(cx, &id.container, Warning, "FailedPreStopHook", "PreStopHook failed");
                }
            }
            kind => self.record_probe_result(cx, i, kind, ok, message),
        }
    }

    fn record_probe_result(&mut self, cx: &mut Context<'_>, i: usize, kind: ProbeKind, ok: bool, message: &str) {
        let name = self.slots[i].name().to_owned();
        let pod_grace = self.grace();
        let Some(run) = self.slots[i].running_mut() else { return };
        let was_in_flight = run.probes.is_in_flight(kind);
        let has_failed = was_in_flight && !ok && !run.probes.is_opening_port(kind, cx.now.mono);
        let outcome = run.probes.record(cx.now.mono, kind, ok, cx.up);
        self.dirty |= outcome != ProbeOutcome::Nothing;
        if has_failed {
            let message = self.hidden(cx.view, i).redact(message);
            self.note_probe(cx, &name, kind, ProbeResult::Failed, &message);
        }
        if was_in_flight && ok && !message.is_empty() && self.slots[i].running().is_some_and(|r| r.probes.is_http(kind))
        {
            // The probe was redirected to another host, so its success says little about this container.
            self.note_probe(cx, &name, kind, ProbeResult::Warning, message);
        }
        let grace = match outcome {
            ProbeOutcome::Restart(own) => {
                Some(own.and_then(|secs| u64::try_from(secs).ok()).map_or(pod_grace, Duration::from_secs))
            }
            _ if has_failed && kind == ProbeKind::Readiness => self.judge_failed_check(cx, i),
            _ => None,
        };
        if let Some(grace) = grace {
            self.dirty = true;
            let restart = self.slots[i].restart_mode(self.policy());
            self.slots[i].kill = Some(Kill { deadline: cx.now.mono + grace, restart });
            self.slots[i].has_failed_probe = true;
            self.note_probe(cx, &name, kind, ProbeResult::Killed, "");
        }
    }

    fn note_probe(&self, cx: &mut Context<'_>, container: &str, probe: ProbeKind, result: ProbeResult, output: &str) {
        let kind = if result == ProbeResult::Killed { Normal } else { Warning };
        let message = Cause::Probe(probe, result).saying(result.message(probe, container, output));
        self.note_on(cx, container, kind, result.reason(), message);
    }

    /// Runs the postStart hook of a container that has just started.
    pub fn post_start(&mut self, cx: &mut Context<'_>, i: usize) {
        let hook = self.slots[i].container.lifecycle.as_ref().and_then(|l| l.post_start.clone());
        let state = match hook {
            Some(hook) => self.start_hook(cx, i, ProbeKind::PostStart, &hook, cx.now.mono + POST_START_TIMEOUT),
            None => Some(Hook::Done),
        };
        match (state, self.slots[i].running_mut()) {
            (Some(state), Some(run)) => run.post_start = state,
            (None, _) => self.finish_post_start(cx, i, false),
            _ => {}
        }
    }

    /// Drops pending exec probes, which a runtime that is down will not answer.
    pub fn cancel_exec_probes(&mut self) {
        self.slots.iter_mut().filter_map(ContainerSlot::running_mut).for_each(|run| run.probes.cancel_exec());
    }

    fn await_post_start(&mut self, cx: &mut Context<'_>, i: usize) {
        let Some(Hook::Until(at)) = self.slots[i].running().map(|run| run.post_start) else { return };
        if at <= cx.now.mono {
            // Only a sleep hook normally ends by timer. A command that reaches the timeout counts as successful too.
            self.finish_post_start(cx, i, true);
        } else {
            self.wake(at);
        }
    }

    fn finish_post_start(&mut self, cx: &mut Context<'_>, i: usize, ok: bool) {
        let deadline = cx.now.mono + self.grace();
        let slot = &mut self.slots[i];
        let name = slot.name().to_owned();
        let Some(run) = slot.running_mut() else { return };
        run.post_start = Hook::Done;
        if !ok {
            slot.kill = Some(Kill { deadline, restart: RestartMode::ByPolicy });
            self.dirty = true;
            self.note_on(cx, &name, Warning, FAILED_POST_START_HOOK, "PostStartHook failed");
        }
    }

    /// Starts the container's `preStop` hook if needed. Returns `true` once it has finished, or if there is none.
    pub fn pre_stop(&mut self, cx: &mut Context<'_>, i: usize, deadline: Mono) -> bool {
        let Some(hook) = self.slots[i].container.lifecycle.as_ref().and_then(|l| l.pre_stop.clone()) else {
            return true;
        };
        let mut state = self.slots[i].running().map_or(Hook::Done, |run| run.pre_stop);
        if state == Hook::Idle {
            let launched = self.start_hook(cx, i, ProbeKind::PreStop, &hook, deadline);
            if launched.is_none() {
                let name = self.slots[i].name().to_owned();
                self.note_on(cx, &name, Warning, "FailedPreStopHook", "PreStopHook failed");
            }
            state = launched.unwrap_or(Hook::Done);
        }
        if let Hook::Until(at) = state {
            // The deadline may have moved since the hook was launched.
            let at = at.min(deadline);
            state = if at <= cx.now.mono { Hook::Done } else { state };
            self.wake(at);
        }
        if let Some(run) = self.slots[i].running_mut() {
            run.pre_stop = state;
        }
        state == Hook::Done
    }

    /// Starts a hook that must finish by `limit`. Returns `None` if it cannot be started.
    fn start_hook(
        &self,
        cx: &mut Context<'_>,
        i: usize,
        kind: ProbeKind,
        hook: &LifecycleHandler,
        limit: Mono,
    ) -> Option<Hook> {
        if let Some(sleep) = &hook.sleep {
            let time = Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or_default());
            return Some(Hook::Until(limit.min(cx.now.mono + time)));
        }
        let slot = &self.slots[i];
        let run = slot.running()?;
        let address = self.probe_address(cx.config);
        let handler = probes::build_handler(
            hook.exec.as_ref(),
            hook.http_get.as_ref(),
            None,
            &slot.container,
            address,
            "kube-lifecycle/1.37",
        );
        let handler = handler.and_then(|handler| self.hidden(cx.view, i).reveal(handler));
        let id = ProbeId { container: slot.name().to_owned(), attempt: run.attempt, probe: kind };
        let timeout = limit.since(cx.now.mono);
        let probe = ProbeSpec { id, container: run.id.clone(), handler: handler.ok()?, timeout };
        self.send(cx, PodStep::Probe(probe));
        Some(Hook::Until(limit))
    }
}
