//! The kubelet's state for one container: its spec, its latest and previous run, and whatever delays the next start.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ResourceRequirements};

use skein_base::ids::Revision;
use skein_base::order::Order as _;
use skein_base::time::{Mono, Now, Wall};
use skein_object::container_options::ContainerOptions;
use skein_object::time::KubeTime;

use super::action::{ContainerState, Exit, Identity, ListedContainer};
use super::device_plugins::DeviceClaim;
use super::host_device::Device;
use super::image::Puller;
use super::probes::Probes;
use super::restart::{self, CrashLoop, Policy, Retry};
use super::supervision::Supervision;
use super::{launch, options};

/// Prefix of container IDs in a pod status.
const SCHEME: &str = "docker://";

/// The role of a container in its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs to completion before the next container starts.
    Init,
    /// An init container with `restartPolicy: Always`. Starts before the main containers and stops after them.
    Sidecar,
    Main,
    /// A debug container. Runs once and does not affect the pod's phase or readiness.
    Ephemeral,
}

/// The list in the pod spec that declares a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ContainerList {
    Init,
    Main,
    Ephemeral,
}

/// The state of one container of a pod.
#[derive(Clone, Debug)]
pub(super) struct ContainerSlot {
    pub container: Container,
    pub options: ContainerOptions,
    pub supervision: Supervision,
    /// Set while a dependency holds back the first start in a sandbox.
    pub wait: Option<Wait>,
    /// Whether a shutdown holds back its stop, since a container of the pod that depends on it still runs.
    pub awaits_dependents: bool,
    /// The attempt that started without a dependency, because that is on a lost node.
    pub early_attempt: Option<u32>,
    /// The paths of the image's `VOLUME`s, once it is present.
    pub image_volumes: BTreeSet<String>,
    pub role: Role,
    pub hash: String,
    /// The latest known run.
    pub run: Option<Run>,
    /// The previous run.
    pub last: Option<PastRun>,
    /// The host devices assigned to the container.
    pub devices: Vec<Device>,
    /// The devices that the container gets from plugins.
    pub claim: DeviceClaim,
    pub crash: CrashLoop,
    pub puller: Puller,
    /// Reason and message of the last failure to create or start the container.
    pub start_error: Option<(&'static str, String)>,
    pub retry: Retry,
    /// Set if the current run must be stopped.
    pub kill: Option<Kill>,
    /// The restart mode for the next start, which may override the restart policy.
    pub restart: RestartMode,
    /// Whether a probe has had the latest run killed.
    pub has_failed_probe: bool,
    /// The attempt for which the `BackOff` Event was emitted.
    pub backoff_reported: Option<u32>,
    /// Containers that occupy the next run's name and must be removed before it starts.
    pub blockers: Vec<String>,
    /// Containers to remove eventually.
    pub garbage: Vec<String>,
}

/// A container's wait for a dependency.
#[derive(Clone, Debug)]
pub(super) struct Wait {
    pub reason: &'static str,
    pub message: String,
    /// The state of the dependencies when they were last judged.
    pub fingerprint: Fingerprint,
}

/// The newest revision and the number of some objects. Any change to them changes it.
pub(super) type Fingerprint = (Option<Revision>, usize);

/// One run of a container.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub id: String,
    pub attempt: u32,
    /// Empty if not known.
    pub hash: String,
    pub image: String,
    pub image_id: String,
    pub identity: Identity,
    /// The resources currently applied to the run.
    pub resources: Option<ResourceRequirements>,
    pub started: Wall,
    pub end: Option<RunEnd>,
    /// Whether the run belongs to the pod's current sandbox.
    pub in_sandbox: bool,
    pub probes: Probes,
    pub post_start: Hook,
    pub pre_stop: Hook,
}

impl Run {
    /// Returns whether this is the run of the container `id` that began at `started`.
    pub fn is(&self, id: &str, started: Wall) -> bool {
        self.id == id && is_same_start(started, self.started)
    }
}

/// Returns whether a reported start time is that of a run. The report about a container that is gone has none.
pub(super) fn is_same_start(reported: Wall, own: Wall) -> bool {
    reported == own || reported == Wall::default()
}

/// The terminated state and exit time of a run.
#[derive(Clone, Debug)]
pub(super) struct RunEnd {
    pub state: ContainerStateTerminated,
    pub at: Mono,
}

/// A finished run that a newer one has replaced.
#[derive(Clone, Debug)]
pub(super) struct PastRun {
    /// The container ID.
    pub id: String,
    pub state: ContainerStateTerminated,
}

/// A pending kill: its deadline and the restart mode that follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Kill {
    pub deadline: Mono,
    pub restart: RestartMode,
}

/// Time between a volume's failure and its remount within which a container's failure is put down to the volume.
const VOLUME_FAILURE_WINDOW: Duration = Duration::from_secs(10);

/// The restart behavior of a container that the kubelet stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RestartMode {
    /// The restart policy decides.
    #[default]
    ByPolicy,
    /// Restart regardless of the exit code, with crash loop backoff.
    WithBackoff,
    /// Restart immediately.
    Immediate,
}

/// Progress of a lifecycle hook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Hook {
    #[default]
    Idle,
    /// Running, with this deadline.
    Until(Mono),
    Done,
}

/// The time of a container's next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStart {
    /// The container is running or will not restart.
    Never,
    At(Mono),
    Now,
}

impl ContainerSlot {
    /// Creates the slot of a container that has never run.
    pub fn new(container: Container, list: ContainerList) -> Self {
        let role = match (list, container.restart_policy.as_deref()) {
            (ContainerList::Init, Some("Always")) => Role::Sidecar,
            (ContainerList::Init, _) => Role::Init,
            (ContainerList::Main, _) => Role::Main,
            (ContainerList::Ephemeral, _) => Role::Ephemeral,
        };
        Self {
            hash: launch::hash(&container),
            claim: DeviceClaim::of(&container),
            container,
            options: ContainerOptions::default(),
            supervision: Supervision::default(),
            wait: None,
            awaits_dependents: false,
            early_attempt: None,
            image_volumes: BTreeSet::new(),
            role,
            run: None,
            last: None,
            devices: Vec::new(),
            crash: CrashLoop::default(),
            puller: Puller::default(),
            start_error: None,
            retry: Retry::kubernetes(),
            kill: None,
            restart: RestartMode::ByPolicy,
            has_failed_probe: false,
            backoff_reported: None,
            blockers: Vec::new(),
            garbage: Vec::new(),
        }
    }

    /// Updates the container's spec. A new image resets the backoffs. Resource changes are left out, because they must
    /// be allocated first.
    pub fn update(&mut self, container: Container) {
        let hash = launch::hash(&container);
        if hash != self.hash {
            self.hash = hash;
            self.puller = Puller::default();
            self.crash = CrashLoop::default();
            self.retry = Retry::kubernetes();
            self.start_error = None;
        }
        self.container = Container { resources: self.container.resources.take(), ..container };
    }

    pub fn name(&self) -> &str {
        &self.container.name
    }

    /// The event's field path: `spec.containers{web}`.
    pub fn field_path(&self) -> String {
        let list = match self.role {
            Role::Init | Role::Sidecar => "initContainers",
            Role::Main => "containers",
            Role::Ephemeral => "ephemeralContainers",
        };
        format!("spec.{list}{{{}}}", self.name())
    }

    /// Returns the effective restart policy of this container.
    pub fn policy(&self, pod: Policy) -> Policy {
        let own = self.container.restart_policy.as_deref().map(|own| Policy::of(Some(own)));
        match self.role {
            Role::Main => own.unwrap_or(pod),
            Role::Sidecar => Policy::Always,
            Role::Ephemeral => Policy::Never,
            Role::Init if own.unwrap_or(pod) == Policy::Never => Policy::Never,
            Role::Init => Policy::OnFailure,
        }
    }

    /// Returns the restart mode after a failed probe or hook: restart with backoff, unless the policy is `Never`.
    pub fn restart_mode(&self, pod: Policy) -> RestartMode {
        if self.policy(pod) == Policy::Never { RestartMode::ByPolicy } else { RestartMode::WithBackoff }
    }

    /// Returns the probes of a run that began at `since`. See [`Probes::begin`].
    pub fn probes(&self, since: Mono, started: bool, ready: bool) -> Probes {
        let mut probes = Probes::with_options(&self.container, &self.options, since, started, ready);
        if !ready {
            probes.await_ports(&self.supervision.ports);
        }
        probes
    }

    /// Returns the run if it is alive.
    pub fn running(&self) -> Option<&Run> {
        self.run.as_ref().filter(|run| run.end.is_none())
    }

    /// Returns the run mutably if it is alive.
    pub fn running_mut(&mut self) -> Option<&mut Run> {
        self.run.as_mut().filter(|run| run.end.is_none())
    }

    /// Returns the exit of the latest run, if it has exited.
    pub fn ended(&self) -> Option<&RunEnd> {
        self.run.as_ref()?.end.as_ref()
    }

    /// Returns whether an init container has succeeded in the current sandbox.
    pub fn completed(&self) -> bool {
        self.has_run_in_sandbox() && self.ended().is_some_and(|end| end.state.exit_code == 0)
    }

    /// Returns whether the container has passed its startup probe and finished its `postStart` hook.
    pub fn started(&self) -> bool {
        self.running().is_some_and(|run| run.probes.started && run.post_start == Hook::Done)
    }

    /// Returns whether the container is ready for traffic.
    pub fn ready(&self) -> bool {
        self.started() && self.running().is_some_and(|run| run.probes.ready)
    }

    /// Returns whether the option `restart` leaves the container exited, in a pod that goes on running. That ends with
    /// the sandbox, so the container comes back after a reboot.
    pub fn stays_exited(&self, pod: Policy) -> bool {
        let Some(Run { end: Some(end), in_sandbox: true, attempt, id, .. }) = &self.run else { return false };
        let by_itself = self.restart == RestartMode::ByPolicy && !id.is_empty();
        by_itself
            && self.policy(pod) == Policy::Always
            && options::stays_exited(&self.options, end.state.exit_code, *attempt)
    }

    /// Returns whether the container has run in the pod's current sandbox.
    pub fn has_run_in_sandbox(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.in_sandbox)
    }

    /// Returns the attempt number of the next start.
    pub fn next_attempt(&self) -> u32 {
        self.run.as_ref().map_or(0, |run| run.attempt + 1)
    }

    /// Returns the time of the next start according to the restart policy and backoffs.
    pub fn next(&self, pod: Policy, now: Mono) -> NextStart {
        let next = match &self.run {
            None => NextStart::Now,
            Some(Run { end: None, .. }) => NextStart::Never,
            Some(_) if self.role == Role::Ephemeral || self.stays_exited(pod) => NextStart::Never,
            Some(Run { end: Some(end), in_sandbox, .. }) => {
                let again = self.role == Role::Init && !in_sandbox;
                let at = self.crash.next(end.at);
                let code = end.state.exit_code;
                let by_policy = self.policy(pod).restarts(code) || restart::has_rule_for(&self.container, code);
                let never = self.container.restart_policy.as_deref() == Some("Never");
                match (by_policy || again, self.restart) {
                    (_, RestartMode::Immediate) => NextStart::Now,
                    (false, mode) if never || mode == RestartMode::ByPolicy => NextStart::Never,
                    _ if at > now => NextStart::At(at),
                    _ => NextStart::Now,
                }
            }
        };
        match self.retry.pending(now) {
            Some(at) if next != NextStart::Never => NextStart::At(at),
            _ => next,
        }
    }

    /// Records a new run.
    pub fn begin(&mut self, run: Run, now: Now) {
        if let Some(old) = self.run.take() {
            self.crash.restarted(now.mono);
            let state = old.end.map(|end| end.state).unwrap_or_default();
            self.set_last(PastRun { id: old.id, state });
        }
        // A listing during the start has shown this container as created but not started.
        self.blockers.retain(|id| *id != run.id);
        self.run = Some(run);
        self.wait = None;
        self.kill = None;
        self.restart = RestartMode::ByPolicy;
        self.has_failed_probe = false;
        self.start_error = None;
        self.retry.succeed();
        self.puller.reset();
    }

    /// Records the previous run, and discards the container of the one before unless they share it.
    pub fn set_last(&mut self, last: PastRun) {
        let id = last.id.clone();
        if let Some(older) = self.last.replace(last).filter(|older| older.id != id) {
            self.discard(older.id);
        }
    }

    /// Restarts a long-running container at once, whatever its backoff and its option `restart` say. It is about to be
    /// stopped for its volume, or has just failed without it.
    pub fn interrupt(&mut self, pod: Policy, now: Mono) {
        let has_just_failed = |end: &RunEnd| end.state.exit_code != 0 && now.since(end.at) <= VOLUME_FAILURE_WINDOW;
        let is_affected = self.running().is_some() || self.ended().is_some_and(has_just_failed);
        if is_affected && self.policy(pod) == Policy::Always {
            self.restart = RestartMode::Immediate;
        }
    }

    /// Records the exit of the latest run.
    pub fn end(&mut self, state: ContainerStateTerminated, at: Mono) {
        let restart = self.kill.take().map_or(self.restart, |kill| kill.restart);
        let failed_early = self.early_attempt.filter(|_| state.exit_code != 0);
        if let Some(run) = self.running_mut() {
            // It may have failed for want of the dependency, so it waits for that as if it had not run.
            run.in_sandbox &= failed_early != Some(run.attempt);
            run.end = Some(RunEnd { state, at });
            self.restart = restart;
        }
    }

    /// Queues a container for removal, unless it was never created (empty `id`).
    pub fn discard(&mut self, id: String) {
        if !id.is_empty() && !self.garbage.contains(&id) {
            self.garbage.push(id);
        }
    }

    /// Forgets a container that is gone from the runtime.
    pub fn removed(&mut self, id: &str) {
        self.garbage.retain(|g| g != id);
        self.blockers.retain(|b| b != id);
    }

    /// Syncs the slot with the runtime's containers for it, given oldest first.
    pub fn adopt(&mut self, listed: &[&ListedContainer], in_sandbox: bool, now: Now) {
        self.claim.adopt(listed, self.role == Role::Init);
        self.blockers = ids(listed.iter().filter(|c| c.state == ContainerState::Created));
        let mut runs: Vec<&ListedContainer> =
            listed.iter().copied().filter(|c| c.state != ContainerState::Created).collect();
        runs.order_by_key(|c| c.attempt);
        // If the known run is newer than every listed one, it was removed, and its attempt number stays used.
        let known = self.run.as_ref();
        let newest = runs.pop_if(|c| known.is_none_or(|run| c.attempt >= run.attempt || c.id == run.id));
        match newest {
            Some(newest) => self.adopt_run(newest, in_sandbox, now),
            None if self.running().is_some() => self.end(vanished(self.run.as_ref()), now.mono),
            None => {}
        }
        let is_reused = self.run.as_ref().zip(self.last.as_ref()).is_some_and(|(run, last)| run.id == last.id);
        if let Some(previous) = runs.pop_if(|_| !is_reused)
            && let ContainerState::Exited(exit) = &previous.state
        {
            self.last = Some(PastRun { id: previous.id.clone(), state: terminated(exit, &previous.id) });
        }
        self.garbage = ids(runs.iter());
    }

    fn adopt_run(&mut self, listed: &ListedContainer, in_sandbox: bool, now: Now) {
        let of_container = self.run.as_ref().filter(|run| run.id == listed.id);
        let same = of_container.is_some_and(|run| run.is(&listed.id, start_of(listed)));
        let attempt = of_container.map_or(listed.attempt, |run| run.attempt + u32::from(!same));
        if let Some(old) = of_container.filter(|_| !same) {
            let state = old.end.as_ref().map_or_else(|| vanished(Some(old)), |end| end.state.clone());
            self.last = Some(PastRun { id: old.id.clone(), state });
        }
        let alive = matches!(listed.state, ContainerState::Running { .. });
        // The listing is authoritative: a run recorded as exited but listed as running is adopted again.
        if !same || (alive && self.running().is_none()) {
            if alive {
                self.devices.clone_from(&listed.devices);
            }
            self.run = Some(Run { attempt, ..run_of(listed, self, in_sandbox, now) });
            self.wait = None;
            self.kill = None;
            self.restart = RestartMode::ByPolicy;
        }
        if let (ContainerState::Exited(exit), true) = (&listed.state, self.running().is_some()) {
            self.end(terminated(exit, &listed.id), mono_of(exit.finished, now));
        }
    }
}

fn ids<'a>(containers: impl Iterator<Item = &'a &'a ListedContainer>) -> Vec<String> {
    containers.map(|c| c.id.clone()).collect()
}

fn start_of(listed: &ListedContainer) -> Wall {
    match &listed.state {
        ContainerState::Running { started } => *started,
        ContainerState::Exited(exit) => exit.started,
        ContainerState::Created => Wall::default(),
    }
}

fn run_of(listed: &ListedContainer, slot: &ContainerSlot, in_sandbox: bool, now: Now) -> Run {
    let started = start_of(listed);
    Run {
        id: listed.id.clone(),
        attempt: listed.attempt,
        hash: listed.hash.clone(),
        image: listed.image.clone(),
        image_id: listed.image_id.clone(),
        identity: listed.identity.clone(),
        resources: slot.container.resources.clone(),
        started,
        end: None,
        in_sandbox,
        probes: slot.probes(mono_of(started, now), false, false),
        post_start: Hook::Done,
        pre_stop: Hook::Idle,
    }
}

/// Estimates the monotonic time of a past wall-clock time.
pub(super) fn mono_of(wall: Wall, now: Now) -> Mono {
    let ago = u64::try_from(now.wall.0.saturating_sub(wall.0)).unwrap_or_default();
    now.mono - Duration::from_micros(ago)
}

/// Formats a container ID for a pod status.
pub(super) fn status_id(id: &str) -> String {
    format!("{SCHEME}{id}")
}

/// Strips the scheme from a container ID in a pod status.
pub(super) fn raw_id(prefixed: &str) -> &str {
    prefixed.split_once("://").map_or(prefixed, |(_, id)| id)
}

/// Converts an exit to a terminated container state.
pub(super) fn terminated(exit: &Exit, id: &str) -> ContainerStateTerminated {
    let reason = match (exit.oom, exit.code) {
        (true, _) => "OOMKilled",
        (false, 0) => "Completed",
        (false, _) => "Error",
    };
    ContainerStateTerminated {
        container_id: Some(status_id(id)),
        exit_code: exit.code,
        finished_at: Some(exit.finished.time()),
        message: Some(exit.message.clone()).filter(|m| !m.is_empty()),
        reason: Some(reason.into()),
        signal: None,
        started_at: Some(exit.started.time()),
    }
}

/// Returns the terminated state of a container that has disappeared (upstream's `ContainerStatusUnknown`).
pub(super) fn vanished(run: Option<&Run>) -> ContainerStateTerminated {
    ContainerStateTerminated {
        container_id: run.map(|run| status_id(&run.id)),
        exit_code: 137,
        message: Some("The container could not be located when the pod was terminated".into()),
        reason: Some("ContainerStatusUnknown".into()),
        ..ContainerStateTerminated::default()
    }
}

/// Returns a placeholder run for a container that failed to start.
pub(super) fn failed_run(container: &Container, attempt: u32, hash: String, now: Now) -> Run {
    Run {
        id: String::new(),
        attempt,
        hash,
        image: container.image.clone().unwrap_or_default(),
        image_id: String::new(),
        identity: Identity::default(),
        resources: None,
        started: now.wall,
        end: None,
        in_sandbox: true,
        probes: Probes::default(),
        post_start: Hook::Done,
        pre_stop: Hook::Done,
    }
}
