//! Step execution in the fake runtime, sequential per pod.

use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Mono;

use crate::action::{
    ContainerSpec, ContainerState, Exit, ImageError, ListedContainer, ListedSandbox, Observation, PodEvent, PodStep,
    ProbeHandler, ProbeId, ProbeKind, ProbeSpec, SandboxSpec,
};
use crate::pod_ref::PodRef;

use super::knobs::{self, Life, occurs};
use super::{FakeRuntime, Scheduled};

const NO_DAEMON: &str = "Cannot connect to the Docker daemon";
/// Retry interval for a step that must succeed while the daemon is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl FakeRuntime {
    /// Starts the first step in a pod's queue.
    pub(super) fn begin(&mut self, uid: Uid) {
        let Some((_, step)) = self.queues.get(&uid).and_then(|q| q.steps.front().cloned()) else {
            self.queues.remove(&uid);
            return;
        };
        let mut hanging = false;
        let at = match &step {
            PodStep::CreateSandbox(_) | PodStep::StartContainer(_) if occurs(&mut self.rng, self.knobs.hang) => {
                self.count_fault("hanging call");
                hanging = true;
                self.after(self.knobs.hang_for)
            }
            PodStep::CreateSandbox(_) | PodStep::StartContainer(_) => self.after_latency(self.knobs.start),
            PodStep::PullImage { image, always, never, .. } if !never && (*always || !self.is_local(image)) => {
                self.after_latency(self.knobs.pull)
            }
            PodStep::StopContainer { id, grace, .. } => {
                let ignores_term =
                    self.daemon.container(id).is_some_and(|(_, c)| c.is_running() && c.life == Life::IgnoreTerm);
                let quick = self.after_latency(self.knobs.quick);
                if ignores_term { self.after(*grace) } else { quick }
            }
            PodStep::RemovePod { grace } => {
                let containers = self.daemon.pods.get(&uid).into_iter().flat_map(|p| &p.containers);
                let ignores_term = containers.into_iter().any(|c| c.is_running() && c.life == Life::IgnoreTerm);
                let quick = self.after_latency(self.knobs.quick);
                if ignores_term { self.after(*grace) } else { quick }
            }
            _ => self.after_latency(self.knobs.quick),
        };
        if let (true, Some((pod, step))) = (hanging && self.up, self.first(uid)) {
            // The step takes effect, but its success is never reported.
            self.execute(&pod, step);
        }
        self.schedule(uid, at, hanging);
    }

    fn first(&self, uid: Uid) -> Option<(PodRef, PodStep)> {
        self.queues.get(&uid)?.steps.front().cloned()
    }

    fn schedule(&mut self, uid: Uid, at: Mono, hanging: bool) {
        self.schedule_at(at, Scheduled::Step(uid));
        let seq = self.seq;
        if let Some(queue) = self.queues.get_mut(&uid) {
            queue.until = Some((at, seq));
            queue.hanging = hanging;
        }
    }

    /// Shortens the in-flight pull or stop of a pod that is being removed.
    pub(super) fn expedite(&mut self, uid: Uid, grace: Duration) {
        let soonest = match self.in_flight(uid) {
            Some(PodStep::PullImage { .. }) => self.now.mono,
            Some(PodStep::StopContainer { .. } | PodStep::RemovePod { .. }) => self.after(grace),
            _ => return,
        };
        let until = self.queues.get(&uid).and_then(|q| q.until);
        if until.is_some_and(|(at, _)| at > soonest) {
            self.schedule(uid, soonest, false);
        }
    }

    /// Completes the first step of a pod and starts the next.
    pub(super) fn step_done(&mut self, uid: Uid, seq: u64) {
        let Some(queue) = self.queues.get_mut(&uid).filter(|q| q.until.is_some_and(|(_, t)| t == seq)) else {
            return;
        };
        queue.until = None;
        let (Some((pod, step)), hanging) = (queue.steps.front().cloned(), queue.hanging) else { return };
        let must_succeed = matches!(
            step,
            PodStep::StopContainer { .. }
                | PodStep::RemoveContainer { .. }
                | PodStep::RemoveSandbox
                | PodStep::RemovePod { .. }
        );
        if !self.up && must_succeed {
            let at = self.after(RETRY_INTERVAL);
            return self.schedule_at(at, Scheduled::Retry(uid));
        }
        let cancelled = matches!(step, PodStep::PullImage { .. }) && self.queues[&uid].steps.len() > 1;
        let events = if hanging {
            self.relist();
            vec![failure(&step, "context deadline exceeded")]
        } else if !self.up && !matches!(step, PodStep::WriteVolumes(_)) {
            vec![failure(&step, NO_DAEMON)]
        } else if cancelled {
            vec![failure(&step, "the pull was cancelled because the pod is being removed")]
        } else if !must_succeed && occurs(&mut self.rng, self.knobs.fail) {
            self.count_fault("failed step");
            vec![failure(&step, "something went wrong")]
        } else {
            self.execute(&pod, step)
        };
        // Responses to steps are reported even for a pod that is being removed.
        events.into_iter().for_each(|event| self.report(pod.clone(), event));
        if let Some(queue) = self.queues.get_mut(&uid) {
            queue.steps.pop_front();
        }
        self.begin(uid);
    }

    /// Applies a step immediately and returns the resulting events.
    pub(super) fn execute(&mut self, pod: &PodRef, step: PodStep) -> Vec<PodEvent> {
        match step {
            PodStep::CreateSandbox(spec) => self.create_sandbox(pod, spec),
            PodStep::PullImage { image, always, never, .. } => vec![self.pull(image, always, never)],
            PodStep::StartContainer(spec) => vec![self.start_container(pod, &spec)],
            PodStep::StopContainer { id, name, .. } => vec![self.stop_container(id, name)],
            PodStep::ResizeContainer { .. } => vec![PodEvent::ContainerResized(Ok(()))],
            PodStep::RemoveContainer { id } => {
                self.daemon.pod(pod).containers.retain(|c| c.listed.id != id);
                vec![PodEvent::ContainerRemoved { id }]
            }
            PodStep::WriteVolumes(volumes) => {
                for volume in volumes {
                    let known = &mut self.daemon.pod(pod).volumes;
                    known.retain(|v| v.name != volume.name);
                    known.push(volume);
                }
                self.check_awaited_files(pod);
                vec![PodEvent::VolumesWritten]
            }
            PodStep::RemoveSandbox => {
                let known = self.daemon.pod(pod);
                (known.sandbox, known.sandboxed) = (None, false);
                known.pause = None;
                known.volumes.clear();
                vec![PodEvent::SandboxRemoved]
            }
            PodStep::RemovePod { .. } => self.remove_pod(pod),
            PodStep::Probe(_) => Vec::new(),
        }
    }

    fn create_sandbox(&mut self, pod: &PodRef, spec: SandboxSpec) -> Vec<PodEvent> {
        let started = self.now.wall;
        let id = knobs::id(&mut self.rng);
        let known = self.daemon.pod(pod);
        known.volumes = spec.volumes;
        if let Some(sandbox) = known.sandbox.clone().filter(|s| s.address == spec.address) {
            return vec![PodEvent::SandboxReady(sandbox)];
        }
        let reused = known.pause.take().filter(|pause| spec.is_reusable && pause.address == spec.address);
        let id = reused.map_or(id, |pause| pause.id);
        let sandbox = ListedSandbox { id: id.clone(), address: spec.address, started };
        known.pause = Some(sandbox.clone());
        (known.sandbox, known.sandboxed) = (Some(sandbox.clone()), true);
        // Containers of the old sandbox have no network any more.
        let old: Vec<_> = known.containers.iter().map(|c| c.listed.id.clone()).collect();
        let exits = old.into_iter().filter_map(|id| Some((self.daemon.exit(&id, 137, "", started)?, id)));
        let mut events: Vec<_> =
            exits.map(|((_, name, exit), id)| PodEvent::ContainerExited { name, id, exit }).collect();
        events.push(PodEvent::SandboxReady(sandbox));
        if occurs(&mut self.rng, self.knobs.sandbox_death) {
            let at = self.after_latency(self.knobs.lifetime);
            self.schedule_at(at, Scheduled::SandboxDeath { pod: pod.uid, id });
        }
        events
    }

    fn is_local(&self, image: &str) -> bool {
        self.images.get(image).is_some_and(|i| i.local)
    }

    fn pull(&mut self, image: String, always: bool, never: bool) -> PodEvent {
        let is_named = |it: &knobs::Image| it.local && it.identity.names("").skip(1).any(|name| name == image);
        let by_digest = self.images.iter().find(|(_, it)| is_named(it));
        let id = by_digest.map_or_else(|| image.clone(), |(name, it)| it.id_under(name));
        if let Some(found) = self.image_with_id(&id).filter(|found| found.local) {
            let (size, user, volumes) = (found.size, found.user.clone(), found.volumes.clone());
            let identity = Box::new(found.identity_with(&id));
            return PodEvent::ImageReady { id, identity, image, pulled_in: None, size, user, volumes };
        }
        let failed =
            |kind, message: &str| PodEvent::ImageFailed { image: image.clone(), kind, message: message.into() };
        let name = image.rsplit_once('/').map_or(image.as_str(), |(_, name)| name);
        if image.contains([' ', '\t']) || image.ends_with(':') || name.chars().any(|c| c.is_ascii_uppercase()) {
            return failed(ImageError::InvalidName, "invalid reference format");
        }
        let known = self.images.get_mut(&image);
        let local = known.as_ref().is_some_and(|i| i.local);
        if !local && never {
            return failed(ImageError::NeverPull, &format!("No such image: {image}"));
        }
        let Some(found) = known else {
            return failed(ImageError::PullFailed, &format!("manifest for {image} not found: manifest unknown"));
        };
        let pulls = (always || !local) && !never;
        if let (true, Some(error)) = (pulls, &found.pull_error) {
            let is_foreign = error.contains("has no build for");
            return failed(if is_foreign { ImageError::WrongPlatform } else { ImageError::PullFailed }, error);
        }
        found.local = true;
        let id = found.id_under(&image);
        PodEvent::ImageReady {
            identity: Box::new(found.identity_with(&id)),
            id,
            pulled_in: pulls.then_some(self.knobs.pull.1),
            size: found.size,
            user: found.user.clone(),
            volumes: found.volumes.clone(),
            image,
        }
    }

    fn start_container(&mut self, pod: &PodRef, spec: &ContainerSpec) -> PodEvent {
        let (name, attempt) = (spec.name.clone(), spec.attempt);
        let failed = |created, message: &str| {
            let (name, message) = (name.clone(), message.to_owned());
            PodEvent::ContainerFailed { name, attempt, created, message }
        };
        let known = self.daemon.pod(pod);
        if known.sandbox.is_none() {
            return failed(false, "the pod has no sandbox");
        }
        let sandbox = known.sandbox.as_ref().map(|sandbox| &sandbox.id);
        let is_reusable = |c: &&super::daemon::Container| {
            let has_image =
                c.listed.hash == spec.hash && spec.image_id.as_ref().is_none_or(|id| *id == c.listed.image_id);
            spec.reuse.as_ref() == Some(&c.listed.id) && has_image && c.sandbox.as_ref() == sandbox
        };
        if let Some(reused) = known.containers.iter().find(is_reusable).cloned() {
            return self.start_again(pod, spec, reused);
        }
        let same = |c: &&mut super::daemon::Container| (&c.listed.name, c.listed.attempt) == (&spec.name, spec.attempt);
        if let Some(found) = known.containers.iter_mut().find(same)
            && let Some(started) = found.started()
        {
            let (id, image_id) = (found.listed.id.clone(), found.listed.image_id.clone());
            let identity = found.listed.identity.clone();
            return PodEvent::ContainerStarted { name, attempt, id, image_id, identity, started };
        }
        known.containers.retain(|c| (&c.listed.name, c.listed.attempt) != (&spec.name, spec.attempt));
        if spec.mounts.iter().any(|m| m.sub_path.split('/').any(|part| part == "..")) {
            return failed(false, "subPath must not contain '..'");
        }
        let source = spec.image_id.as_ref().unwrap_or(&spec.image);
        let named = self.images.get(source).map(|image| (image.id_under(source), image));
        let found = named.or_else(|| Some((source.clone(), self.image_with_id(source)?)));
        let Some((image_id, image)) = found.filter(|(_, image)| image.local) else {
            return failed(false, &format!("No such image: {source}"));
        };
        let life = image.life.clone();
        let identity = image.identity_with(&image_id);
        match &life {
            Life::Missing => return failed(true, "exec: no such file or directory"),
            Life::Unstartable(message) => return failed(true, message),
            _ => {}
        }
        let id = knobs::id(&mut self.rng);
        let started = self.now.wall;
        self.daemon.start(pod, spec, &id, (&image_id, &identity, life.clone()), (self.now.mono, started));
        self.schedule_exit(&id, life);
        self.check_awaited_files(pod);
        PodEvent::ContainerStarted { name, attempt, id, image_id, identity, started }
    }

    fn start_again(&mut self, pod: &PodRef, spec: &ContainerSpec, container: super::daemon::Container) -> PodEvent {
        let started = container.started().unwrap_or(self.now.wall);
        let is_running = container.is_running();
        let ListedContainer { id, image_id, identity, .. } = container.listed;
        if !is_running {
            let life = self.image_with_id(&image_id).map_or(container.life, |image| image.life.clone());
            self.daemon.start(pod, spec, &id, (&image_id, &identity, life.clone()), (self.now.mono, started));
            self.schedule_exit(&id, life);
            self.check_awaited_files(pod);
        }
        PodEvent::ContainerStarted { name: spec.name.clone(), attempt: spec.attempt, id, image_id, identity, started }
    }

    /// Schedules the exit of a container that has just started.
    fn schedule_exit(&mut self, id: &str, life: Life) {
        let id = id.to_owned();
        if let Life::Exit { after, code, message } = life {
            let at = self.after(after);
            self.schedule_at(at, Scheduled::Exit { id, code, message });
        } else if let Life::OutOfMemory { after } = life {
            let at = self.after(after);
            self.schedule_at(at, Scheduled::Exit { id, code: 137, message: String::new() });
        } else if occurs(&mut self.rng, self.knobs.crash) {
            self.count_fault("container crashed");
            let at = self.after_latency(self.knobs.lifetime);
            self.schedule_at(at, Scheduled::Exit { id, code: 1, message: "crashed".into() });
        } else if occurs(&mut self.rng, self.knobs.vanish) {
            let at = self.after_latency(self.knobs.lifetime);
            self.schedule_at(at, Scheduled::Vanish(id));
        }
    }

    /// Schedules the exit of containers whose awaited file has appeared.
    fn check_awaited_files(&mut self, pod: &PodRef) {
        let pod = self.daemon.pod(pod);
        let file_matches = |c: &&super::daemon::Container| match &c.life {
            Life::AwaitFile { path, content } => {
                c.is_running() && pod.file(&c.mounts, path) == Some(content.as_bytes())
            }
            _ => false,
        };
        let ended: Vec<String> = pod.containers.iter().filter(file_matches).map(|c| c.listed.id.clone()).collect();
        for id in ended {
            let at = self.after_latency(self.knobs.quick);
            self.schedule_at(at, Scheduled::Exit { id, code: 0, message: String::new() });
        }
    }

    fn stop_container(&mut self, id: String, name: String) -> PodEvent {
        let ignores_term = self.daemon.container(&id).is_some_and(|(_, c)| c.life == Life::IgnoreTerm);
        let code = if ignores_term { 137 } else { 0 };
        let exit = match self.daemon.exit(&id, code, "", self.now.wall) {
            Some((_, _, exit)) => exit,
            None => match self.daemon.container(&id).map(|(_, c)| c.listed.state.clone()) {
                Some(ContainerState::Exited(exit)) => exit,
                _ => Exit { code: 137, finished: self.now.wall, ..Exit::default() },
            },
        };
        PodEvent::ContainerExited { name, id, exit }
    }

    fn remove_pod(&mut self, pod: &PodRef) -> Vec<PodEvent> {
        let containers = self.daemon.pods.get(&pod.uid).map(|p| p.containers.clone()).unwrap_or_default();
        let running = containers.into_iter().filter(super::daemon::Container::is_running);
        let mut events: Vec<_> = running.map(|c| self.stop_container(c.listed.id, c.listed.name)).collect();
        self.daemon.pods.remove(&pod.uid);
        events.push(PodEvent::PodRemoved);
        events
    }

    /// Answers a probe.
    pub(super) fn answer_probe(&mut self, pod: PodRef, probe: ProbeSpec) {
        if !self.up && matches!(probe.handler, ProbeHandler::Exec { .. } | ProbeHandler::ImageHealthcheck) {
            return self.exec_while_down(pod, probe.id);
        }
        let container = self.daemon.container(&probe.container).map(|(_, c)| c.clone());
        let running = container.filter(super::daemon::Container::is_running);
        let healthy = |id: &str| self.image_with_id(id).is_none_or(|i| i.healthy);
        let port = match &probe.handler {
            ProbeHandler::Http { port, .. } | ProbeHandler::Tcp { port, .. } | ProbeHandler::Grpc { port, .. } => {
                Some(*port)
            }
            ProbeHandler::Exec { .. } => None,
            ProbeHandler::ImageHealthcheck => {
                let check = running.and_then(|c| self.image_with_id(&c.listed.image_id)?.healthcheck.clone());
                let event = PodEvent::ImageHealthcheck { id: probe.id, check };
                return self.ready.push_back(Observation::Pod { pod, event });
            }
        };
        let listens = running.as_ref().is_some_and(|c| match c.life {
            Life::Serve { port: own } => port.is_none_or(|p| p == own),
            _ => true,
        });
        let status = match (&probe.handler, running.as_ref().map(|c| (&c.life, healthy(&c.listed.image_id)))) {
            (ProbeHandler::Http { path, .. }, Some((Life::Serve { .. }, true))) if path != "/ok" => 404,
            (_, Some((_, true))) => 200,
            _ => 500,
        };
        let (ok, message) = match &probe.handler {
            ProbeHandler::Http { host, port, path, .. } if !listens => {
                let refused = format!("dial tcp {host}:{port}: connect: connection refused");
                (false, format!("Get \"http://{host}:{port}{path}\": {refused}"))
            }
            ProbeHandler::Http { .. } if status != 200 && !is_hook(probe.id.probe) => {
                (false, format!("HTTP probe failed with statuscode: {status}"))
            }
            ProbeHandler::Tcp { host, port } if !listens || status != 200 => {
                (false, format!("dial tcp {host}:{port}: connect: connection refused"))
            }
            ProbeHandler::Grpc { host, port, .. } if !listens => {
                let limit = probe.timeout;
                let why = format!("within {limit:?}: context deadline exceeded");
                (false, format!("timeout: failed to connect service \"{host}:{port}\" {why}"))
            }
            ProbeHandler::Grpc { .. } if status != 200 => {
                (false, "service unhealthy (responded with \"NOT_SERVING\")".into())
            }
            ProbeHandler::Exec { .. } if status != 200 || running.is_none() => (false, "exit status 1".into()),
            _ => (true, String::new()),
        };
        let event = PodEvent::Probed { id: probe.id, ok, message };
        self.ready.push_back(Observation::Pod { pod, event });
    }

    /// Handles an exec while the daemon is down: a probe gets no result, and a hook fails.
    fn exec_while_down(&mut self, pod: PodRef, id: ProbeId) {
        if is_hook(id.probe) {
            let event = PodEvent::Probed { id, ok: false, message: NO_DAEMON.into() };
            self.ready.push_back(Observation::Pod { pod, event });
        }
    }
}

fn is_hook(kind: ProbeKind) -> bool {
    matches!(kind, ProbeKind::PostStart | ProbeKind::PreStop)
}

/// Returns the failure event for a step.
fn failure(step: &PodStep, message: &str) -> PodEvent {
    let message = message.to_owned();
    match step {
        PodStep::PullImage { image, .. } => {
            PodEvent::ImageFailed { image: image.clone(), kind: ImageError::PullFailed, message }
        }
        PodStep::StartContainer(spec) => {
            PodEvent::ContainerFailed { name: spec.name.clone(), attempt: spec.attempt, created: false, message }
        }
        PodStep::ResizeContainer { .. } => PodEvent::ContainerResized(Err(message)),
        _ => PodEvent::SandboxFailed { message },
    }
}
