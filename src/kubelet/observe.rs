//! Handles runtime events for a pod. Events may be duplicated, late or stale, so each is checked against the worker's
//! state first.

use k8s_openapi::api::core::v1::ContainerStateTerminated;

use skein_base::time::{Now, Wall};
use skein_object::NoteType::{Normal, Warning};
use skein_object::cause::{Cause, Failure};
use skein_object::time::KubeTime;

use super::action::{Exit, Identity, ImageError, ListedSandbox, PodEvent};
use super::image::{CONFIG_ERROR, go_duration, invalid_name, never_pull};
use super::launch::absolute;
use super::pod::{Context, PendingStep, Worker};
use super::slot::{self, Hook, Run, failed_run, mono_of};

/// The exit code of a container that was created but failed to start (containerd's `StartError`).
const START_ERROR: i32 = 128;

impl Worker {
    /// Handles one event.
    pub fn observe(&mut self, cx: &mut Context<'_>, event: PodEvent) {
        self.dirty |= !matches!(event, PodEvent::Probed { .. });
        match event {
            PodEvent::SandboxReady(sandbox) => {
                if self.complete_step(|d| *d == PendingStep::Sandbox).is_some() {
                    self.sandbox_retry.succeed();
                    self.set_sandbox(cx, Some(&sandbox));
                }
            }
            PodEvent::SandboxFailed { message } => self.sandbox_failed(cx, &message),
            PodEvent::MountFailed(why) => {
                if self.complete_step(|d| *d == PendingStep::Sandbox).is_some() {
                    self.note(cx, Warning, "FailedMount", why);
                    self.sandbox_retry.fail(cx.now.mono);
                }
            }
            PodEvent::SandboxDied => {
                if self.sandbox.take().is_some() {
                    let message = "Pod sandbox changed, it will be killed and re-created.";
                    self.note(cx, Normal, "SandboxChanged", message);
                }
            }
            PodEvent::SandboxRemoved => {
                if self.complete_step(|d| *d == PendingStep::RemoveSandbox).is_some() {
                    cx.addresses.release(self.pod.uid);
                    (self.sandbox, self.sandboxed) = (None, false);
                }
            }
            PodEvent::ImageReady { image, id, identity, pulled_in, size, user, volumes } => {
                let Some(name) = self.complete_pull(&image) else { return };
                if let Some((kind, message)) =
                    self.slot_mut(&name).and_then(|slot| slot.puller.refusal(&image, &id, &identity))
                {
                    return self.image_failed(cx, &name, &image, kind, &message);
                }
                let message = match pulled_in.map(go_duration) {
                    Some(t) => {
                        format!(
                            "Successfully pulled image {image:?} in {t} ({t} including waiting). Image size: {size} bytes."
                        )
                    }
                    None => format!("Container image {image:?} already present on machine"),
                };
                self.note_on(cx, &name, Normal, "Pulled", message);
                if let Some(slot) = self.slot_mut(&name) {
                    slot.puller.ready(id, user);
                    let paths = volumes.iter().filter(|path| path.starts_with('/'));
                    slot.image_volumes = paths.map(|path| absolute(path)).collect();
                }
            }
            PodEvent::ImageFailed { image, kind, message } => {
                let Some(name) = self.complete_pull(&image) else { return };
                self.image_failed(cx, &name, &image, kind, &message);
            }
            PodEvent::ContainerStarted { name, attempt, id, image_id, identity, started } => {
                self.container_started(cx, &name, attempt, &id, (image_id, identity), started);
            }
            PodEvent::ContainerFailed { name, attempt, created, message } => {
                self.container_failed(cx, &name, attempt, created, &message);
            }
            PodEvent::ContainerExited { name, id, exit } => self.container_exited(cx, &name, &id, exit),
            PodEvent::ContainerResized(result) => self.on_resized(cx, result),
            PodEvent::ContainerRemoved { id } => self.container_removed(cx, &id),
            PodEvent::Remounting => {
                let policy = self.policy();
                self.slots.iter_mut().for_each(|slot| slot.interrupt(policy, cx.now.mono));
            }
            PodEvent::StopRequested => self.begin_remount(cx),
            PodEvent::VolumesWritten => {
                if let Some(PendingStep::Volumes(volumes)) =
                    self.complete_step(|d| matches!(d, PendingStep::Volumes(_)))
                {
                    self.volumes.written = Some(volumes);
                    self.sandbox_retry.succeed();
                }
            }
            PodEvent::Probed { id, ok, message } => self.on_probe_result(cx, &id, ok, &message),
            PodEvent::ImageHealthcheck { id, check } => {
                let Some(slot) = self.slot_mut(&id.container) else { return };
                if let Some(run) = slot.run.as_mut().filter(|run| run.attempt == id.attempt) {
                    run.probes.set_image_healthcheck(check, &slot.options);
                }
            }
            PodEvent::Warning { reason, message } => self.note(cx, Warning, reason, message),
            PodEvent::Note { reason, message } => self.note(cx, Normal, reason, message),
            PodEvent::Killed => self.on_fenced(cx),
            PodEvent::PodRemoved => {
                if self.complete_step(|d| matches!(d, PendingStep::RemovePod { .. })).is_some() {
                    self.on_pod_removed(cx);
                }
            }
        }
    }

    /// Records the pod's current sandbox. If it is a new one, existing runs are marked as belonging to an earlier
    /// sandbox.
    pub fn set_sandbox(&mut self, cx: &mut Context<'_>, sandbox: Option<&ListedSandbox>) {
        let id = |s: Option<&ListedSandbox>| s.map(|s| s.id.clone());
        if sandbox.is_some() && id(sandbox) != id(self.sandbox.as_ref()) {
            self.slots.iter_mut().filter_map(|s| s.run.as_mut()).for_each(|run| run.in_sandbox = false);
        }
        if let Some(address) = sandbox.and_then(|s| s.address) {
            cx.addresses.reserve(address, self.pod.uid);
            self.address = Some(address);
        }
        self.sandbox = sandbox.cloned();
    }

    fn sandbox_failed(&mut self, cx: &mut Context<'_>, message: &str) {
        if self.complete_step(|d| *d == PendingStep::Sandbox).is_some() {
            let message = format!("Failed to create pod sandbox: {message}");
            self.note(cx, Warning, "FailedCreatePodSandBox", message);
            self.sandbox_retry.fail(cx.now.mono);
        } else if self.complete_step(|d| matches!(d, PendingStep::Volumes(_))).is_some() {
            self.note(cx, Warning, "FailedMount", message);
            self.volumes.stale = true;
            self.sandbox_retry.fail(cx.now.mono);
        }
    }

    /// Completes the in-flight pull of `image` and returns the name of its container.
    fn complete_pull(&mut self, image: &str) -> Option<String> {
        let pending =
            self.complete_step(|d| matches!(d, PendingStep::Image { image: expected, .. } if expected == image))?;
        let PendingStep::Image { container, .. } = pending else { return None };
        // The manifest may name a different image by now.
        let slot = self.slot_mut(&container)?;
        (slot.puller.wanted(&slot.container) == Some(image)).then_some(container)
    }

    fn image_failed(&mut self, cx: &mut Context<'_>, name: &str, image: &str, kind: ImageError, message: &str) {
        let Some(slot) = self.slots.iter_mut().find(|s| s.name() == name) else { return };
        if !slot.puller.failed(&slot.container, kind, message.to_owned(), cx.now.mono) {
            return;
        }
        let (reason, text, error) = match kind {
            ImageError::InvalidName => ("InspectFailed", invalid_name(image, message), "InvalidImageName"),
            ImageError::NeverPull => ("ErrImageNeverPull", never_pull(image), "ErrImageNeverPull"),
            ImageError::RolledBack => ("Failed", message.to_owned(), CONFIG_ERROR),
            ImageError::WrongPlatform => ("Failed", message.to_owned(), "ErrImagePull"),
            ImageError::PullFailed => ("Failed", format!("Failed to pull image {image:?}: {message}"), "ErrImagePull"),
        };
        let why = if kind == ImageError::RolledBack { Cause::ImageHeld.saying(text) } else { Failure::from(text) };
        self.note_on(cx, name, Warning, reason, why);
        self.note_on(cx, name, Warning, "Failed", format!("Error: {error}"));
    }

    fn container_started(
        &mut self,
        cx: &mut Context<'_>,
        name: &str,
        attempt: u32,
        id: &str,
        (image_id, identity): (String, Identity),
        started: Wall,
    ) {
        let expected = |d: &PendingStep| matches!(d, PendingStep::Start { container, attempt: a, .. } if container == name && *a == attempt);
        let completed = self.complete_step(expected);
        let early = self.early_exit.take_if(|(early, exit)| *early == id && slot::is_same_start(exit.started, started));
        let Some(i) = self.slots.iter().position(|s| s.name() == name) else { return };
        let slot = &mut self.slots[i];
        let known = slot.run.as_ref().is_some_and(|run| run.attempt >= attempt);
        if known || (completed.is_none() && self.sandbox.is_none()) {
            return;
        }
        let hash = match completed {
            Some(PendingStep::Start { hash, .. }) => hash,
            _ => slot.hash.clone(),
        };
        let since = mono_of(started, cx.now);
        let run = Run {
            id: id.to_owned(),
            attempt,
            hash,
            image: slot.container.image.clone().unwrap_or_default(),
            image_id,
            identity,
            resources: slot.container.resources.clone(),
            started,
            end: None,
            in_sandbox: true,
            probes: slot.probes(since, false, false),
            post_start: Hook::Idle,
            pre_stop: Hook::Idle,
        };
        let is_new = slot.run.as_ref().is_none_or(|old| old.id != id);
        slot.begin(run, cx.now);
        if is_new {
            self.note_on(cx, name, Normal, "Created", format!("Created container: {name}"));
        }
        self.note_on(cx, name, Normal, "Started", format!("Started container {name}"));
        match early {
            Some((_, exit)) => self.container_exited(cx, name, id, exit),
            None => self.post_start(cx, i),
        }
    }

    fn container_failed(&mut self, cx: &mut Context<'_>, name: &str, attempt: u32, created: bool, message: &str) {
        let expected = |d: &PendingStep| matches!(d, PendingStep::Start { container, attempt: a, .. } if container == name && *a == attempt);
        if self.complete_step(expected).is_none() {
            return;
        }
        let Some(i) = self.slots.iter().position(|s| s.name() == name) else { return };
        let message = &self.hidden(cx.view, i).redact(message);
        let slot = &mut self.slots[i];
        if slot.run.as_ref().is_some_and(|run| run.attempt >= attempt) {
            // A later listing showed that the container did start.
            return;
        }
        if created {
            let state = start_error(message, cx.now);
            let container = slot.container.clone();
            slot.begin(failed_run(&container, attempt, slot.hash.clone(), cx.now), cx.now);
            slot.end(state, cx.now.mono);
            slot.start_error = Some(("RunContainerError", message.to_owned()));
            self.note_on(cx, name, Normal, "Created", format!("Created container: {name}"));
        } else {
            slot.start_error = Some(("CreateContainerError", message.to_owned()));
            slot.retry.fail(cx.now.mono);
            slot.puller.reset();
        }
        self.note_on(cx, name, Warning, "Failed", format!("Error: {message}"));
    }

    fn container_exited(&mut self, cx: &mut Context<'_>, name: &str, id: &str, exit: Exit) {
        self.complete_step(|d| matches!(d, PendingStep::Stop { id: stopped, .. } if stopped == id));
        let starting = self
            .in_flight
            .as_ref()
            .is_some_and(|u| matches!(&u.pending, PendingStep::Start { container, .. } if container == name));
        let Some(slot) = self.slot_mut(name) else { return };
        let is_of_latest = slot.run.as_ref().is_some_and(|run| run.is(id, exit.started));
        if is_of_latest && slot.running().is_some() {
            slot.end(slot::terminated(&exit, id), cx.now.mono);
        } else if starting && !is_of_latest {
            self.early_exit = Some((id.to_owned(), exit));
        }
    }

    fn container_removed(&mut self, cx: &mut Context<'_>, id: &str) {
        self.complete_step(|d| matches!(d, PendingStep::RemoveContainer { id: removed } if removed == id));
        self.complete_step(|d| matches!(d, PendingStep::Stop { id: stopped, .. } if stopped == id));
        for slot in &mut self.slots {
            slot.removed(id);
            if slot.running().is_some_and(|run| run.id == id) {
                // The container was removed externally.
                slot.end(slot::vanished(slot.run.as_ref()), cx.now.mono);
            }
        }
    }

    fn on_pod_removed(&mut self, cx: &mut Context<'_>) {
        cx.addresses.release(self.pod.uid);
        self.sandbox = None;
        self.address = None;
        (self.has_runtime_state, self.sandboxed) = (false, false);
        self.early_exit = None;
        self.orphaned_devices.clear();
        self.volumes.written = None;
        for slot in &mut self.slots {
            slot.adopt(&[], false, cx.now);
        }
    }
}

fn start_error(message: &str, now: Now) -> ContainerStateTerminated {
    ContainerStateTerminated {
        exit_code: START_ERROR,
        finished_at: Some(now.wall.time()),
        message: Some(message.to_owned()),
        reason: Some("StartError".into()),
        started_at: Some(Wall::default().time()),
        ..ContainerStateTerminated::default()
    }
}
