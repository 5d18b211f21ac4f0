//! A fake runtime for the simulator and for tests: a synchronous state machine on virtual time.
//!
//! Its simulated Docker outlives the agent ([`FakeRuntime::restart_agent`]). It can inject failures, hangs, wrong
//! results, lost containers, duplicate events and outages ([`Knobs`]). The same seed and calls yield the same
//! observations. It passes the same contract suite as the Docker runtime.

mod daemon;
mod knobs;
mod outages;
mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use skein_base::ids::Uid;
use skein_base::time::{Mono, Now, Wall};

use crate::action::{Action, Observation, PodEvent, PodStep, ProbeSpec, RuntimeInfo};

use super::pod_ref::PodRef;

pub use daemon::Start;
pub use knobs::{Faults, Image, Knobs, Latency, Life};

use daemon::Daemon;
use knobs::occurs;

/// A simulated runtime.
#[derive(Debug)]
pub struct FakeRuntime {
    knobs: Knobs,
    rng: StdRng,
    /// The images by name. One that has lost its name is listed under its ID.
    images: BTreeMap<String, Image>,
    daemon: Daemon,
    up: bool,
    /// Whether an agent is running.
    agent_alive: bool,
    /// In-flight and queued steps of the current agent.
    queues: BTreeMap<Uid, Queue>,
    /// Scheduled events, ordered by time and sequence number.
    due: BTreeMap<(Mono, u64), Scheduled>,
    seq: u64,
    /// Observations ready for delivery, in order.
    ready: VecDeque<Observation>,
    faults: Faults,
    now: Now,
}

/// The steps of one pod. The first is in flight.
#[derive(Debug, Default)]
struct Queue {
    steps: VecDeque<(PodRef, PodStep)>,
    /// Completion time and sequence number of the first step. Timers with another sequence number are superseded.
    until: Option<(Mono, u64)>,
    /// Whether the first step took effect but will be reported as failed.
    hanging: bool,
}

/// A scheduled event.
#[derive(Debug)]
enum Scheduled {
    /// The first step of a pod completes.
    Step(Uid),
    Probe(PodRef, ProbeSpec),
    /// Delivers a delayed or duplicate observation.
    Deliver(Observation),
    /// Reports a full listing.
    List,
    /// Reports that the daemon is down.
    Down,
    /// A container exits by itself.
    Exit {
        id: String,
        code: i32,
        message: String,
    },
    /// A container is removed externally.
    Vanish(String),
    /// A sandbox dies.
    SandboxDeath {
        pod: Uid,
        id: String,
    },
    /// Retries a step that had to wait for the daemon.
    Retry(Uid),
}

impl Scheduled {
    /// Returns whether the event belongs to the agent and is lost when it dies.
    fn dies_with_agent(&self) -> bool {
        !matches!(self, Self::Exit { .. } | Self::Vanish(_) | Self::SandboxDeath { .. })
    }
}

impl FakeRuntime {
    /// Creates a runtime with an empty Docker. The first listing is due immediately.
    pub fn new(seed: u64, knobs: Knobs) -> Self {
        let mut fake = Self {
            knobs,
            rng: StdRng::seed_from_u64(seed),
            images: BTreeMap::new(),
            daemon: Daemon::default(),
            up: true,
            agent_alive: true,
            queues: BTreeMap::new(),
            due: BTreeMap::new(),
            seq: 0,
            ready: VecDeque::new(),
            faults: Faults::new(),
            now: Now::default(),
        };
        fake.schedule_at(Mono::default(), Scheduled::List);
        fake
    }

    /// Sets an image's behaviour. Running containers are unaffected, except for their health.
    ///
    /// Another [`Image::id`] moves the name. The former image stays under its ID if it was present.
    pub fn set_image(&mut self, reference: impl Into<String>, mut image: Image) {
        let name: String = reference.into();
        let id = image.id_under(&name);
        image.local |= self.images.remove(&id).is_some_and(|unnamed| unnamed.local);
        if let Some(former) = self.images.remove(&name).filter(|former| former.local && !former.has_id(&name, &id)) {
            let id = former.id_under(&name);
            self.images.insert(id.clone(), Image { id: Some(id), ..former });
        }
        self.images.insert(name, image);
    }

    /// Finds an image by its ID. Of several names for it, one that is present counts.
    fn image_with_id(&self, id: &str) -> Option<&Image> {
        let found = self.images.iter().filter(|(name, image)| image.has_id(name, id));
        found.map(|(_, image)| image).min_by_key(|image| !image.local)
    }

    /// Sets whether probes of an image's containers succeed. `reference` is a name or an ID.
    pub fn set_healthy(&mut self, reference: &str, healthy: bool) {
        let id = self.images.get(reference).map_or_else(|| reference.to_owned(), |image| image.id_under(reference));
        for (_, image) in self.images.iter_mut().filter(|(name, image)| image.has_id(name, &id)) {
            image.healthy = healthy;
        }
    }

    /// Replaces the latency and fault settings.
    pub fn set_knobs(&mut self, knobs: Knobs) {
        self.knobs = knobs;
    }

    /// Queues an action.
    pub fn act(&mut self, now: Now, action: Action) {
        self.now = now;
        let Action { pod, step } = action;
        if let PodStep::Probe(probe) = step {
            let at = self.after_latency(self.knobs.quick);
            return self.schedule_at(at, Scheduled::Probe(pod, probe));
        }
        let uid = pod.uid;
        if let PodStep::RemovePod { grace } = step {
            self.expedite(uid, grace);
        }
        let queue = self.queues.entry(uid).or_default();
        queue.steps.push_back((pod, step));
        if queue.steps.len() == 1 {
            self.begin(uid);
        }
    }

    /// Returns the observations that are due by `now`.
    pub fn poll(&mut self, now: Now) -> Vec<Observation> {
        while let Some(((at, seq), due)) = self.due.pop_first() {
            if at > now.mono {
                self.due.insert((at, seq), due);
                break;
            }
            let ago = i64::try_from(now.mono.since(at).as_micros()).unwrap_or(i64::MAX);
            self.now = Now { mono: at, wall: Wall(now.wall.0.saturating_sub(ago)) };
            self.fire(due, seq);
        }
        self.now = now;
        let observations: Vec<Observation> = self.ready.drain(..).collect();
        observations.iter().for_each(|observation| self.record_reported(observation));
        observations
    }

    /// Records which attempts have been reported to the agent.
    fn record_reported(&mut self, observation: &Observation) {
        match observation {
            Observation::Pod { pod, event: PodEvent::ContainerStarted { name, attempt, .. } } => {
                self.daemon.reported.insert((pod.uid, name.clone(), *attempt));
            }
            Observation::Listed { pods, .. } => {
                for (uid, c) in pods.iter().flat_map(|p| p.containers.iter().map(|c| (p.pod.uid, c))) {
                    self.daemon.reported.insert((uid, c.name.clone(), c.attempt));
                }
            }
            _ => {}
        }
    }

    /// Returns when [`poll`](Self::poll) has something to do next.
    pub fn next_due(&self) -> Option<Mono> {
        if !self.ready.is_empty() {
            return Some(self.now.mono);
        }
        self.due.keys().next().map(|(at, _)| *at)
    }

    /// Returns all container starts so far, oldest first.
    pub fn starts(&self) -> &[Start] {
        &self.daemon.starts
    }

    /// Returns the containers that were started while an earlier run of them was alive, which must never happen.
    pub fn overlaps(&self) -> &[String] {
        &self.daemon.overlaps
    }

    /// Returns the attempts that were started again after being reported to an agent. This must not happen unless a
    /// written status was lost.
    pub fn repeats(&self) -> &[String] {
        &self.daemon.repeats
    }

    /// Returns how often each fault was injected.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the current listing.
    pub fn listed(&self) -> Vec<crate::action::ListedPod> {
        self.daemon.list()
    }

    /// Returns the fake runtime information.
    fn info() -> RuntimeInfo {
        RuntimeInfo {
            version: "docker://27.1.0".into(),
            os_image: "Debian GNU/Linux 12 (bookworm)".into(),
            kernel: "6.1.0".into(),
            architecture: "amd64".into(),
            operating_system: "linux".into(),
            cpus: 4,
            memory: 8 << 30,
        }
    }

    fn fire(&mut self, due: Scheduled, seq: u64) {
        match due {
            Scheduled::Step(uid) => self.step_done(uid, seq),
            Scheduled::Retry(uid) => self.begin(uid),
            Scheduled::Probe(pod, probe) => self.answer_probe(pod, probe),
            Scheduled::Deliver(observation) => self.ready.push_back(observation),
            Scheduled::Exit { id, code, message } => self.exit_container(&id, code, &message),
            Scheduled::Vanish(id) => {
                self.count_fault("container vanished");
                self.vanish_container(&id);
            }
            Scheduled::SandboxDeath { pod, id } => {
                self.count_fault("sandbox died");
                self.kill_sandbox(pod, &id);
            }
            Scheduled::List if self.up && self.agent_alive => {
                self.ready.push_back(Observation::Listed { pods: self.daemon.list(), info: Self::info() });
            }
            Scheduled::Down if !self.up && self.agent_alive => {
                let message = "Cannot connect to the Docker daemon at unix:///var/run/docker.sock".into();
                self.ready.push_back(Observation::Down { message });
            }
            Scheduled::List | Scheduled::Down => {}
        }
    }

    /// Schedules a listing, for a change that no event reports.
    fn relist(&mut self) {
        let at = self.after_latency(self.knobs.quick);
        self.schedule_at(at, Scheduled::List);
    }

    /// Reports an unsolicited event if the daemon and the agent are up.
    fn report_unsolicited(&mut self, pod: PodRef, event: PodEvent) {
        // Events of a pod that is being removed are suppressed.
        if self.up && self.agent_alive && !matches!(self.in_flight(pod.uid), Some(PodStep::RemovePod { .. })) {
            self.report(pod, event);
        }
    }

    fn in_flight(&self, uid: Uid) -> Option<&PodStep> {
        self.queues.get(&uid)?.steps.front().map(|(_, step)| step)
    }

    fn report(&mut self, pod: PodRef, event: PodEvent) {
        let repeatable = matches!(
            event,
            PodEvent::ContainerExited { .. } | PodEvent::ContainerStarted { .. } | PodEvent::ContainerRemoved { .. }
        );
        let observation = Observation::Pod { pod, event };
        if repeatable && occurs(&mut self.rng, self.knobs.duplicate) {
            self.count_fault("repeated report");
            let at = self.after_latency(self.knobs.duplicate_delay);
            self.schedule_at(at, Scheduled::Deliver(observation.clone()));
        }
        self.ready.push_back(observation);
    }

    fn count_fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }

    /// Returns the current time plus a random latency.
    fn after_latency(&mut self, latency: Latency) -> Mono {
        self.now.mono + latency.draw(&mut self.rng)
    }

    fn schedule_at(&mut self, at: Mono, due: Scheduled) {
        self.seq += 1;
        self.due.insert((at, self.seq), due);
    }

    fn after(&self, latency: Duration) -> Mono {
        self.now.mono + latency
    }
}

#[cfg(test)]
mod tests;
