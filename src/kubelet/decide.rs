//! Chooses the next step for a pod that should be running, or that has finished and keeps its logs.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec};

use skein_base::features::Feature;
use skein_base::time::{Mono, Now, Wall};
use skein_object::NoteType::{Normal, Warning};
use skein_object::cause::{Cause, Failure};
use skein_object::container_options::WAITING;

use super::action::{ContainerSpec, PodStep, SandboxSpec, VolumeSource, VolumeSpec};
use super::dependencies::{Leniency, Outcome};
use super::launch::container_spec;
use super::pod::{Context, PendingStep, Worker};
use super::pull_secrets::credentials;
use super::restart::Policy;
use super::sandbox::{needs_pause, runtime_handler, sandbox_spec};
use super::slot::{ContainerSlot, Kill, NextStart, RestartMode, Role, Wait};
use super::tokens::TokenMinter;
use super::volumes::volumes;
use super::{dependencies, options, persistent};

const DEADLINE_EXCEEDED: &str = "Pod was active on the node longer than the specified deadline";

/// Poll interval of a wait for dependencies. Their own changes end it at once, but the loss of a node does not.
const DEPENDENCY_POLL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) type NextStep = Option<(PendingStep, PodStep)>;

impl Worker {
    /// Fails the pod if it has exceeded `activeDeadlineSeconds`.
    pub fn check_active_deadline(&mut self, cx: &mut Context<'_>) {
        let start = *self.start_time.get_or_insert(cx.now.wall);
        let Some(secs) = self.spec().and_then(|s| s.active_deadline_seconds) else { return };
        if self.terminal || self.failure.is_some() || self.has_ended(cx.now) {
            return;
        }
        let end = start + Duration::from_secs(u64::try_from(secs).unwrap_or_default());
        if cx.now.wall >= end {
            self.failure = Some(("DeadlineExceeded", DEADLINE_EXCEEDED.into()));
            self.note(cx, Normal, "DeadlineExceeded", DEADLINE_EXCEEDED);
        } else {
            self.wake(cx.now.mono + time_until(end, cx.now));
        }
    }

    /// Returns the step to take now, if there is one.
    pub fn decide(&mut self, cx: &mut Context<'_>) -> NextStep {
        let pod = Arc::clone(self.object.as_ref()?);
        let spec = pod.spec.as_ref()?;
        let is_remounting = self.is_remounting();
        if self.terminal || self.halted || self.failure.is_some() || self.has_ended(cx.now) {
            self.schedule_kill_all(cx.now.mono + self.grace(), RestartMode::ByPolicy);
            return self.kill_next(cx).or_else(|| self.remove_garbage()).or_else(|| self.remove_sandbox());
        }
        if !self.may_run(cx.now) {
            return self.wait_for_lease(cx);
        }
        if let Some(until) = self.lease {
            self.wake(until);
        }
        if self.sandbox.is_none() {
            // Any container that is still running is attached to a dead sandbox's network.
            self.schedule_kill_all(cx.now.mono + self.grace(), self.restart_mode());
            return self.kill_next(cx).or_else(|| self.prepare_sandbox(cx, &pod, spec));
        }
        if is_remounting {
            return self.advance_remount(cx);
        }
        self.schedule_kill_changed(cx);
        self.kill_next(cx)
            .or_else(|| self.resize_next(cx, spec))
            .or_else(|| self.rewrite_volumes(cx, &pod))
            .or_else(|| self.start_next(cx, &pod, spec))
            .or_else(|| self.remove_garbage())
    }

    /// Returns whether the pod has finished: all containers have exited, or an init container has failed, and none of
    /// them will restart. Sidecars are ignored.
    pub fn has_ended(&self, now: Now) -> bool {
        let final_exit_codes = |role: Role| {
            let policy = self.policy();
            self.slots.iter().filter(move |s| s.role == role).map(move |s| {
                let code = s.ended().map(|end| end.state.exit_code);
                code.filter(|_| s.next(policy, now.mono) == NextStart::Never && !s.stays_exited(policy))
            })
        };
        let main: Vec<_> = final_exit_codes(Role::Main).collect();
        final_exit_codes(Role::Init).any(|code| code.is_some_and(|c| c != 0))
            || (!main.is_empty() && main.iter().all(Option::is_some))
    }

    /// Returns whether the init containers have completed in the current sandbox.
    pub fn initialized(&self) -> bool {
        self.slots.iter().any(|s| s.role == Role::Main && s.has_run_in_sandbox())
            || self.slots.iter().all(|s| match s.role {
                Role::Init => s.completed(),
                Role::Sidecar => s.started(),
                Role::Main | Role::Ephemeral => true,
            })
    }

    /// Returns the restart mode for a container that the kubelet kills: restart with backoff, unless the policy is
    /// `Never`.
    pub fn restart_mode(&self) -> RestartMode {
        if self.policy() == Policy::Never { RestartMode::ByPolicy } else { RestartMode::WithBackoff }
    }

    /// Marks all running containers to be killed. Returns whether any was newly marked.
    pub(super) fn schedule_kill_all(&mut self, deadline: Mono, restart: RestartMode) -> bool {
        let mut any = false;
        for slot in &mut self.slots {
            if slot.running().is_some() && slot.kill.is_none() {
                slot.kill = Some(Kill { deadline, restart });
                any = true;
            }
        }
        any
    }

    fn schedule_kill_changed(&mut self, cx: &mut Context<'_>) {
        let deadline = cx.now.mono + self.grace();
        for i in 0..self.slots.len() {
            let slot = &mut self.slots[i];
            let hash_changed = slot.running().is_some_and(|run| !run.hash.is_empty() && run.hash != slot.hash);
            if hash_changed && slot.kill.is_none() {
                slot.kill = Some(Kill { deadline, restart: RestartMode::Immediate });
                let name = slot.name().to_owned();
                let message = format!("Container {name} definition changed, will be restarted");
                self.note_on(cx, &name, Normal, "Killing", message);
            }
        }
    }

    /// Stops the next container that is marked to be killed, in reverse start order.
    pub(super) fn kill_next(&mut self, cx: &mut Context<'_>) -> NextStep {
        for i in (0..self.slots.len()).rev() {
            let Some(deadline) = self.slots[i].kill.as_ref().map(|kill| kill.deadline) else { continue };
            let is_next = self.slots[i].running().is_some() && !self.slots[i].awaits_dependents;
            if is_next && self.pre_stop(cx, i, deadline) {
                return self.stop(cx, i, deadline);
            }
        }
        None
    }

    /// Stops a container by `deadline`.
    pub fn stop(&self, cx: &Context<'_>, slot: usize, deadline: Mono) -> NextStep {
        let run = self.slots[slot].running()?;
        let grace = deadline.since(cx.now.mono).max(Duration::from_secs(1));
        let (id, name) = (run.id.clone(), self.slots[slot].name().to_owned());
        Some((PendingStep::Stop { id: id.clone(), deadline }, PodStep::StopContainer { id, name, grace }))
    }

    /// Removes everything but the containers. Waits until the terminal phase is published, because the address may be
    /// reused afterwards.
    fn remove_sandbox(&self) -> NextStep {
        let runs = self.slots.iter().any(|s| s.running().is_some());
        if self.terminal && self.evicted && !self.halted && self.has_runtime_state && !runs {
            // Remove an evicted pod's containers too, to reclaim their disk space.
            return Some((
                PendingStep::RemovePod { deadline: Mono::default() },
                PodStep::RemovePod { grace: Duration::ZERO },
            ));
        }
        (self.terminal && self.sandboxed && !runs).then_some((PendingStep::RemoveSandbox, PodStep::RemoveSandbox))
    }

    /// Creates the sandbox, unless an image turns out to need claims. The pod is then replaced before anything has run.
    fn prepare_sandbox(&mut self, cx: &mut Context<'_>, pod: &Pod, spec: &PodSpec) -> NextStep {
        let is_new = self.slots.iter().all(|slot| slot.run.is_none());
        let is_checked = |slot: &ContainerSlot| is_new && slot.gets_claims(pod);
        if let Some(i) = self.slots.iter().position(|slot| is_checked(slot) && !slot.puller.is_ready()) {
            return self.pull_image(cx, i, pod);
        }
        let mut lacks_claims = false;
        for slot in &mut self.slots {
            lacks_claims |= is_new && slot.ask_for_claims(pod);
        }
        if lacks_claims { None } else { self.create_sandbox(cx, pod, spec) }
    }

    fn create_sandbox(&mut self, cx: &mut Context<'_>, pod: &Pod, spec: &PodSpec) -> NextStep {
        if let Some(at) = self.sandbox_retry.pending(cx.now.mono) {
            self.wake(at);
            return None;
        }
        let runtime = match runtime_handler(cx.view, spec) {
            Ok(runtime) => runtime,
            Err(why) => return self.refuse_sandbox(cx, why.into()),
        };
        let persistent = self.find_persistent(cx, pod)?;
        let volumes = self.resolve_volumes(cx, pod)?;
        if !self.host_network() && self.address.is_none() {
            self.address = cx.addresses.allocate(self.pod.uid);
            if self.address.is_none() {
                let why = Cause::NoPodAddress.saying(format!("no free address in {}", cx.config.pod_range));
                return self.refuse_sandbox(cx, why);
            }
        }
        self.volumes.written = Some(volumes.clone());
        let address = self.address.filter(|_| !self.host_network());
        let mut sandbox = sandbox_spec(cx.config, pod, spec, address, [volumes, persistent].concat());
        sandbox.volumes.extend(self.unclaimed_volume(pod));
        if let Err(why) = options::apply_to_sandbox(cx.view, pod, &mut sandbox) {
            return self.refuse_sandbox(cx, why.into());
        }
        let mut sandbox = SandboxSpec { at_most_once: self.slot.is_some(), runtime, ..sandbox };
        sandbox.is_reusable = self.keeps_files();
        sandbox.may_defer = Feature::DeferredSandboxes.is_enabled(cx.config.level)
            && !sandbox.is_reusable
            && matches!(&self.slots[..], [only] if !only.options.is_set() && only.claim.is_empty())
            && !needs_pause(spec, &sandbox);
        Some((PendingStep::Sandbox, PodStep::CreateSandbox(sandbox)))
    }

    /// Reports why the sandbox cannot be created, and schedules another try.
    fn refuse_sandbox(&mut self, cx: &mut Context<'_>, why: Failure) -> NextStep {
        self.note(cx, Warning, "FailedCreatePodSandBox", why.context("Failed to create pod sandbox"));
        self.sandbox_retry.fail(cx.now.mono);
        self.wake(self.sandbox_retry.pending(cx.now.mono)?);
        None
    }

    /// Resolves the pod's persistent volumes. `FailedMount` is emitted only from the second try, since a new claim
    /// takes a moment to bind.
    fn find_persistent(&mut self, cx: &mut Context<'_>, pod: &Pod) -> Option<Vec<VolumeSpec>> {
        if self.volumes.in_use {
            self.wake(cx.now.mono + Duration::from_millis(100));
            return None;
        }
        let found = persistent::find(cx.view, &cx.config.node, pod);
        let has_waited = std::mem::replace(&mut self.volumes.waiting, found.is_err());
        if let Err(message) = &found {
            if has_waited {
                self.note(cx, Warning, "FailedMount", message.clone());
            }
            self.sandbox_retry.fail(cx.now.mono);
            self.wake(self.sandbox_retry.pending(cx.now.mono)?);
        }
        found.ok()
    }

    /// Resolves the pod's volumes. A missing source emits an Event and is retried after a backoff, or as soon as it
    /// appears.
    fn resolve_volumes(&mut self, cx: &mut Context<'_>, pod: &Pod) -> Option<Vec<VolumeSpec>> {
        let downward = self.downward_api(cx, pod);
        let (issuer, node) = (cx.config.issuer.as_ref(), cx.config.node.as_str());
        let mut minter = TokenMinter { issuer, node, now: cx.now, tokens: &mut self.volumes.tokens };
        match volumes(cx.view, &downward, &mut minter) {
            Ok(volumes) => {
                self.volumes.stale = false;
                Some(volumes)
            }
            Err(message) => {
                self.note(cx, Warning, "FailedMount", message);
                self.sandbox_retry.fail(cx.now.mono);
                if let Some(at) = self.sandbox_retry.pending(cx.now.mono) {
                    self.wake(at);
                }
                None
            }
        }
    }

    fn rewrite_volumes(&mut self, cx: &mut Context<'_>, pod: &Pod) -> NextStep {
        if let Some(at) = self.volumes.tokens.due() {
            self.volumes.stale |= at <= cx.now.mono;
            self.wake(at.max(cx.now.mono));
        }
        if !self.volumes.stale {
            return None;
        }
        if let Some(at) = self.sandbox_retry.pending(cx.now.mono) {
            self.wake(at);
            return None;
        }
        let volumes = self.resolve_volumes(cx, pod)?;
        if self.volumes.written.as_ref() == Some(&volumes) {
            return None;
        }
        let is_files = |v: &&VolumeSpec| matches!(v.source, VolumeSource::Files { .. });
        let files: Vec<VolumeSpec> = volumes.iter().filter(is_files).cloned().collect();
        if files.is_empty() {
            return None;
        }
        Some((PendingStep::Volumes(volumes), PodStep::WriteVolumes(files)))
    }

    fn start_next(&mut self, cx: &mut Context<'_>, pod: &Pod, spec: &PodSpec) -> NextStep {
        // Ephemeral containers go first: they may be there to debug why the pod does not start.
        for i in 0..self.slots.len() {
            if self.slots[i].role != Role::Ephemeral || self.slots[i].run.is_some() {
                continue;
            }
            let step = self.start(cx, i, pod, spec);
            if step.is_some() {
                return step;
            }
        }
        let initialized = self.initialized();
        for i in 0..self.slots.len() {
            let slot = &self.slots[i];
            let passed = match slot.role {
                Role::Init => initialized || slot.completed(),
                Role::Sidecar => slot.running().is_some() && (initialized || slot.started()),
                Role::Main => slot.running().is_some(),
                Role::Ephemeral => true,
            };
            if passed {
                continue;
            }
            let step = self.start(cx, i, pod, spec);
            if step.is_some() {
                return step;
            }
            // Init containers run sequentially; the others do not wait for each other.
            if !initialized && self.slots[i].role != Role::Main {
                return None;
            }
        }
        None
    }

    fn start(&mut self, cx: &mut Context<'_>, i: usize, pod: &Pod, spec: &PodSpec) -> NextStep {
        match self.slots[i].next(self.policy(), cx.now.mono) {
            NextStart::Never => return None,
            NextStart::At(at) => {
                self.wake(at);
                self.report_crash_loop(cx, i);
                return None;
            }
            NextStart::Now => {}
        }
        let slot = &self.slots[i];
        if let Some(id) = slot.blockers.first() {
            return Some((
                PendingStep::RemoveContainer { id: id.clone() },
                PodStep::RemoveContainer { id: id.clone() },
            ));
        }
        if !slot.puller.is_ready() {
            return self.pull_image(cx, i, pod);
        }
        if self.slots[i].ask_for_claims(pod) || self.must_wait(cx, i) || !self.slots[i].claim.is_satisfied() {
            return None;
        }
        let slot = &self.slots[i];
        let (name, attempt) = (slot.name().to_owned(), slot.next_attempt());
        let user = slot.puller.user();
        let built = self.pid_namespace_target(pod, slot).map_err(Failure::from).and_then(|pid_namespace_of| {
            let built = container_spec(cx.view, &self.downward_api(cx, pod), spec, &slot.container, attempt, user)?;
            Ok(ContainerSpec {
                at_most_once: self.slot.is_some(),
                reuse: self.reusable(slot),
                image_id: slot.puller.checked_id().map(str::to_owned),
                pid_namespace_of,
                devices: slot.devices.clone(),
                plugin_devices: slot.claim.assigned.clone(),
                ..built
            })
        });
        match built {
            Ok(mut spec) => {
                self.mount_unclaimed(cx, slot, &mut spec);
                let pending = PendingStep::Start { container: name, attempt, hash: spec.hash.clone() };
                Some((pending, PodStep::StartContainer(spec)))
            }
            Err(why) => {
                self.note_on(cx, &name, Warning, "Failed", why.clone().context("Error"));
                let slot = &mut self.slots[i];
                slot.start_error = Some(("CreateContainerConfigError", why.message));
                slot.retry.fail(cx.now.mono);
                // The fix may be a new image, so check the image again.
                slot.puller.reset();
                if let Some(at) = slot.retry.pending(cx.now.mono) {
                    self.wake(at);
                }
                None
            }
        }
    }

    fn pull_image(&mut self, cx: &mut Context<'_>, i: usize, pod: &Pod) -> NextStep {
        let slot = &mut self.slots[i];
        let name = slot.name().to_owned();
        if let Some(at) = slot.puller.pending(cx.now.mono) {
            let should_report = slot.puller.should_report_backoff(&slot.container, cx.now.mono);
            let image = slot.container.image.clone().unwrap_or_default();
            self.wake(at);
            if should_report {
                self.note_on(cx, &name, Normal, "BackOff", format!("Back-off pulling image {image:?}"));
                self.note_on(cx, &name, Warning, "Failed", "Error: ImagePullBackOff");
            }
            return None;
        }
        self.hold_image(cx.view, i);
        let slot = &self.slots[i];
        let (logins, missing) = credentials(cx.view, pod, slot.container.image.as_deref().unwrap_or_default());
        let step = slot.puller.step(&slot.container, logins, cx.now.mono)?;
        let PodStep::PullImage { image, never, .. } = &step else { return None };
        let image = image.clone();
        if !never && !missing.is_empty() {
            let names = missing.join(", ");
            let message = format!(
                "Unable to retrieve some image pull secrets ({names}); attempting to pull the image may not succeed."
            );
            self.note(cx, Warning, "FailedToRetrieveImagePullSecret", message);
        }
        if !never {
            self.note_on(cx, &name, Normal, "Pulling", format!("Pulling image {image:?}"));
        }
        Some((PendingStep::Image { container: name, image }, step))
    }

    /// Returns whether a dependency holds back a container's first start in the sandbox. Emits an Event for each new
    /// reason.
    fn must_wait(&mut self, cx: &mut Context<'_>, i: usize) -> bool {
        let before = self.slots[i].wait.take();
        let (slot, namespace) = (&self.slots[i], &self.pod.namespace);
        let leniency = match &slot.run {
            Some(run) if run.in_sandbox => return false,
            Some(run) if slot.early_attempt == Some(run.attempt) => Leniency::None,
            Some(_) => Leniency::Hopeless,
            None => Leniency::Lost,
        };
        match dependencies::judge(cx.view, namespace, &slot.options, (&self.slots, self.policy()), leniency) {
            Outcome::Start => {}
            Outcome::StartEarly(message) => {
                self.note_on(cx, slot.name(), Warning, "DependencyLost", message);
                self.slots[i].early_attempt = Some(slot.next_attempt());
            }
            Outcome::Wait(reason, message) => {
                if before.is_none_or(|before| before.message != message) {
                    self.note_on(cx, slot.name(), if reason == WAITING { Normal } else { Warning }, reason, &*message);
                }
                let fingerprint = dependencies::fingerprint(cx.view, namespace, &slot.options);
                self.slots[i].wait = Some(Wait { reason, message, fingerprint });
                self.wake(cx.now.mono + DEPENDENCY_POLL_INTERVAL);
            }
        }
        self.slots[i].wait.is_some()
    }

    /// Emits the crash loop `BackOff` Event, once per run.
    fn report_crash_loop(&mut self, cx: &mut Context<'_>, i: usize) {
        let slot = &mut self.slots[i];
        let attempt = slot.run.as_ref().map(|run| run.attempt);
        if attempt.is_none() || slot.retry.pending(cx.now.mono).is_some() || slot.backoff_reported == attempt {
            return;
        }
        slot.backoff_reported = attempt;
        let name = slot.name().to_owned();
        let message = format!("Back-off restarting failed container {name} in pod {}", self.full_name());
        self.note_on(cx, &name, Warning, "BackOff", message);
    }

    /// Formats the pod's name as upstream does in messages: `web-abc_default(uid)`.
    pub fn full_name(&self) -> String {
        format!("{}_{}({})", self.pod.name, self.pod.namespace, self.pod.uid)
    }

    fn remove_garbage(&self) -> NextStep {
        let id = self.slots.iter().find_map(|s| s.garbage.first().or(s.blockers.first()))?.clone();
        Some((PendingStep::RemoveContainer { id: id.clone() }, PodStep::RemoveContainer { id }))
    }
}

fn time_until(at: Wall, now: Now) -> Duration {
    Duration::from_micros(u64::try_from(at.0.saturating_sub(now.wall.0)).unwrap_or_default())
}
