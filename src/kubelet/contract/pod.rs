//! Scenario helper that sends one pod's actions to the driver and waits for its observations.

use std::net::Ipv4Addr;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Wall;

use crate::action::{
    Action, ContainerSpec, DnsSpec, Exit, ListedPod, ListedSandbox, Observation, PodEvent, PodStep, ProbeHandler,
    ProbeId, ProbeKind, ProbeSpec, SandboxSpec, VolumeSpec,
};
use crate::pod_ref::PodRef;

use super::{Behaviour, Driver, OBSERVATION_TIMEOUT};

/// The description of a scenario's pod.
#[derive(Clone, Debug)]
pub struct PodPlan {
    /// The pod's identity.
    pub pod: PodRef,
    /// The pod's address.
    pub address: Ipv4Addr,
    /// The pod's volumes.
    pub volumes: Vec<VolumeSpec>,
}

/// A scenario's handle to one pod on a [`Driver`].
pub struct Pod<'a, D: Driver + ?Sized> {
    /// The runtime under test.
    pub driver: &'a mut D,
    /// The pod.
    pub plan: PodPlan,
}

impl<'a, D: Driver + ?Sized> Pod<'a, D> {
    /// Describes a pod without creating anything.
    pub fn new(driver: &'a mut D, name: &str) -> Self {
        let uid = Uid::derived(&[b"contract", name.as_bytes()]);
        let pod = PodRef { namespace: "contract".into(), name: name.into(), uid };
        let address = driver.address();
        Self { driver, plan: PodPlan { pod, address, volumes: Vec::new() } }
    }

    /// Creates a handle for an existing pod.
    pub fn resume(driver: &'a mut D, plan: &PodPlan) -> Self {
        Self { driver, plan: plan.clone() }
    }

    /// Sends a step to the runtime.
    pub fn act(&mut self, step: PodStep) {
        self.driver.act(Action { pod: self.plan.pod.clone(), step });
    }

    /// Waits for an observation that `pick` accepts.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn observe<T>(&mut self, what: &str, mut pick: impl FnMut(&Observation) -> Option<T>) -> T {
        let mut passed = Vec::new();
        while let Some(observation) = self.driver.next(OBSERVATION_TIMEOUT) {
            if let Some(found) = pick(&observation) {
                return found;
            }
            passed.push(observation);
        }
        panic!("{}: timed out waiting for {what}, got {passed:#?}", self.plan.pod.name);
    }

    /// Waits for an event of this pod that `pick` accepts.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn expect<T>(&mut self, what: &str, mut pick: impl FnMut(&PodEvent) -> Option<T>) -> T {
        let pod = self.plan.pod.clone();
        self.observe(what, |o| match o {
            Observation::Pod { pod: p, event } if *p == pod => pick(event),
            _ => None,
        })
    }

    /// Waits for the next listing and returns this pod's entry.
    ///
    /// # Panics
    /// Panics on timeout, or if the listing has no runtime information.
    pub fn listed(&mut self) -> Option<ListedPod> {
        let uid = self.plan.pod.uid;
        self.observe("Listed", |o| match o {
            Observation::Listed { pods, info } => {
                assert!(!info.version.is_empty() && info.cpus > 0 && info.memory > 0, "{info:?}");
                Some(pods.iter().find(|p| p.pod.uid == uid).cloned())
            }
            _ => None,
        })
    }

    /// Returns the spec of the pod's sandbox.
    pub fn sandbox_spec(&self) -> SandboxSpec {
        SandboxSpec {
            hostname: self.plan.pod.name.clone(),
            address: Some(self.plan.address),
            dns: DnsSpec {
                servers: vec!["10.96.0.10".into()],
                searches: vec!["contract.svc.cluster.local".into()],
                options: vec!["ndots:5".into()],
            },
            volumes: self.plan.volumes.clone(),
            ..SandboxSpec::default()
        }
    }

    /// Creates the sandbox.
    ///
    /// # Panics
    /// Panics if creation fails.
    pub fn sandbox(&mut self) -> ListedSandbox {
        let spec = self.sandbox_spec();
        self.sandbox_of(spec)
    }

    /// Creates a sandbox from `spec`.
    ///
    /// # Panics
    /// Panics if creation fails.
    pub fn sandbox_of(&mut self, spec: SandboxSpec) -> ListedSandbox {
        self.act(PodStep::CreateSandbox(spec));
        let result = self.expect("SandboxReady", |e| match e {
            PodEvent::SandboxReady(sandbox) => Some(Ok(sandbox.clone())),
            PodEvent::SandboxFailed { message } => Some(Err(message.clone())),
            _ => None,
        });
        result.unwrap_or_else(|message| panic!("{}: the sandbox failed: {message}", self.plan.pod.name))
    }

    /// Returns a container spec.
    pub fn container(&mut self, name: &str, attempt: u32, behaviour: &Behaviour) -> ContainerSpec {
        let program = self.driver.program(behaviour);
        ContainerSpec {
            name: name.into(),
            attempt,
            hash: format!("hash-{name}"),
            image: program.image,
            command: program.command,
            termination_message_path: "/dev/termination-log".into(),
            ..ContainerSpec::default()
        }
    }

    /// Starts a container and returns its ID and start time.
    ///
    /// # Panics
    /// Panics if the start fails.
    pub fn start(&mut self, name: &str, attempt: u32, behaviour: &Behaviour) -> (String, Wall) {
        let spec = self.container(name, attempt, behaviour);
        self.start_spec(spec)
    }

    /// Starts a container from `spec`.
    ///
    /// # Panics
    /// Panics if the start fails.
    pub fn start_spec(&mut self, spec: ContainerSpec) -> (String, Wall) {
        let (name, attempt) = (spec.name.clone(), spec.attempt);
        self.act(PodStep::StartContainer(spec));
        let result = self.expect("ContainerStarted", |e| match e {
            PodEvent::ContainerStarted { name: n, attempt: a, id, started, .. } if *n == name && *a == attempt => {
                Some(Ok((id.clone(), *started)))
            }
            PodEvent::ContainerFailed { name: n, message, .. } if *n == name => Some(Err(message.clone())),
            _ => None,
        });
        result.unwrap_or_else(|message| panic!("{}/{name}: did not start: {message}", self.plan.pod.name))
    }

    /// Starts a container that is expected to fail. Returns whether it was created, and the error message.
    ///
    /// # Panics
    /// Panics if the container starts.
    pub fn fails_to_start(&mut self, spec: ContainerSpec) -> (bool, String) {
        let name = spec.name.clone();
        self.act(PodStep::StartContainer(spec));
        let (created, message) = self.expect("ContainerFailed", |e| match e {
            PodEvent::ContainerFailed { name: n, created, message, .. } if *n == name => {
                Some((*created, message.clone()))
            }
            PodEvent::ContainerStarted { name: n, .. } if *n == name => panic!("{n} started"),
            _ => None,
        });
        assert!(!message.is_empty(), "{name} failed without a message");
        (created, message)
    }

    /// Waits for a container to exit.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn exited(&mut self, id: &str) -> Exit {
        self.expect("ContainerExited", |e| match e {
            PodEvent::ContainerExited { id: i, exit, .. } if i == id => Some(exit.clone()),
            _ => None,
        })
    }

    /// Runs a readiness probe once. Returns whether it succeeded, and its message.
    pub fn probe(&mut self, container: &str, handler: ProbeHandler, timeout: Duration) -> (bool, String) {
        self.probe_as(ProbeKind::Readiness, container, handler, timeout)
    }

    /// Runs a probe or hook of the given kind once.
    pub fn probe_as(
        &mut self,
        probe: ProbeKind,
        container: &str,
        handler: ProbeHandler,
        timeout: Duration,
    ) -> (bool, String) {
        let id = ProbeId { container: "web".into(), attempt: 0, probe };
        self.act(PodStep::Probe(ProbeSpec { id: id.clone(), container: container.into(), handler, timeout }));
        self.expect("Probed", |e| match e {
            PodEvent::Probed { id: i, ok, message } if *i == id => Some((*ok, message.clone())),
            _ => None,
        })
    }

    /// Removes the pod.
    ///
    /// # Panics
    /// Panics on timeout.
    pub fn remove(&mut self) {
        self.act(PodStep::RemovePod { grace: Duration::from_secs(5) });
        self.expect("PodRemoved", |e| (*e == PodEvent::PodRemoved).then_some(()));
    }
}
