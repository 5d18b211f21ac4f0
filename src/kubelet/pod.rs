//! The pod worker: one pod's desired state, its observed state, and the single step in flight between them.
//!
//! ```text
//! volumes resolved -> sandbox -> init containers in order -> containers    (decide.rs)
//!        ^________________|  the sandbox died                    |
//! finished: publish -> remove sandbox, address and volumes  <----+
//! deleted, or not in the snapshot: hooks -> stop -> removed -> finished    (teardown.rs)
//! ```
//! `observe.rs` handles runtime events; `status.rs` builds the pod status.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};

use skein_base::ids::Revision;
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now, Wall};
use skein_object::cause::Failure;
use skein_object::{Key, Note, NoteType, hold, keys, kinds};
use skein_state::store::{Entry, Snapshot};
use skein_update_policy::rollback::images;

use super::action::{Action, Exit, ListedSandbox, PodStep, VolumeSpec};
use super::address::Addresses;
use super::conditions::Transitions;
use super::device_plugins::Assignment;
use super::fields::DownwardApi;
use super::pod_ref::PodRef;
use super::prefetch::Prefetch;
use super::remount::Remount;
use super::resize::Resize;
use super::resources::Capacity;
use super::restart::{Policy, Retry};
use super::slot::{ContainerList, ContainerSlot};
use super::supervision::Supervision;
use super::teardown::Teardown;
use super::tokens::Tokens;
use super::volumes::references;
use super::{Config, Output, dependencies, docker, ephemeral, options, persistent};

/// Reason and message of a rejection, in upstream's wording.
pub(super) type Refusal = (&'static str, String);

/// Time after which an unanswered step is considered lost, although the runtime should answer every step.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// Kubelet state that a worker borrows while it runs.
pub(super) struct Context<'a> {
    pub now: Now,
    /// Whether the runtime is responding.
    pub up: bool,
    pub view: &'a Snapshot,
    pub config: &'a Config,
    pub capacity: Capacity,
    pub addresses: &'a mut Addresses,
    pub out: &'a mut Vec<Output>,
}

/// The state of one pod on this node.
#[derive(Debug)]
pub(super) struct Worker {
    pub pod: PodRef,
    pub key: Key,
    /// The Pod object; `None` once it is gone from the snapshot.
    pub object: Option<Arc<Pod>>,
    revision: Option<Revision>,
    /// The last seen revisions of the ConfigMaps and Secrets that the pod references.
    references: BTreeMap<Key, Option<Revision>>,
    /// Init containers in order, then containers, then ephemeral ones.
    pub slots: Vec<ContainerSlot>,
    /// The devices of containers that still run although their pod was deleted before this agent started.
    pub orphaned_devices: Vec<Assignment>,
    pub sandbox: Option<ListedSandbox>,
    pub address: Option<Ipv4Addr>,
    /// The pod IP from an earlier agent's status.
    pub restored_address: Option<Ipv4Addr>,
    /// Whether the runtime may hold any state of the pod.
    pub has_runtime_state: bool,
    /// Whether that state may include a sandbox (even a dead one) or volumes, besides containers.
    pub sandboxed: bool,
    pub in_flight: Option<InFlight>,
    /// A container exit that arrived before the container's `ContainerStarted` event.
    pub early_exit: Option<(String, Exit)>,
    pub volumes: Volumes,
    pub sandbox_retry: Retry,
    pub resize: Resize,
    /// The pulls for the pod's successor, while an update prepares its checkpoints.
    pub prefetch: Option<Box<Prefetch>>,
    /// Whether the pod's workload has a rollback record.
    pub has_record: bool,
    pub teardown: Option<Teardown>,
    pub remount: Option<Remount>,
    /// The pod's status when the worker first saw it, as written by an earlier agent.
    pub initial_status: Option<PodStatus>,
    /// The time at which an agent first handled the pod (`status.startTime`).
    pub start_time: Option<Wall>,
    pub transitions: Transitions,
    /// Reason and message, if the pod as a whole has failed.
    pub failure: Option<(&'static str, String)>,
    /// Whether the failure is an eviction by the node.
    pub evicted: bool,
    /// Whether the pod is being stopped for a node shutdown.
    pub halted: bool,
    /// Whether the pod's processes were killed without the runtime.
    pub is_fenced: bool,
    /// Whether the pod has reached a terminal phase, so that its status is final.
    pub terminal: bool,
    /// Whether the pod has passed kubelet admission.
    pub admitted: bool,
    /// The pod's slot, if it is an at-most-once pod.
    pub slot: Option<hold::Slot>,
    /// Whether `slot` is known. `false` for an orphan that only the runtime lists.
    pub slot_known: bool,
    /// Whether run-leases are enforced for the pod.
    pub leased: bool,
    /// Expiry of the pod's run-lease.
    pub lease: Option<Mono>,
    pub published: Option<PodStatus>,
    pub published_at: Mono,
    /// Whether anything changed since the worker last ran.
    pub dirty: bool,
    /// The worker's next timer deadline.
    pub due: Option<Mono>,
    /// The time of the next probe. It is separate from `due` because most probes change nothing else.
    pub probe_due: Option<Mono>,
}

/// A step that is awaiting the runtime's response.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    pub pending: PendingStep,
    /// The time at which the step is considered lost.
    until: Mono,
}

/// Identifies an in-flight step, so that its response can be matched.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum PendingStep {
    Sandbox,
    Image { container: String, image: String },
    Start { container: String, attempt: u32, hash: String },
    Stop { id: String, deadline: Mono },
    Resize { id: String },
    RemoveContainer { id: String },
    RemoveSandbox,
    Volumes(Vec<VolumeSpec>),
    RemovePod { deadline: Mono },
}

/// State of the pod's volumes.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// The volumes as written to disk; `None` if an earlier agent wrote them.
    pub written: Option<Vec<VolumeSpec>>,
    /// Whether a source of the volumes has changed.
    pub stale: bool,
    /// Service account tokens in the volumes.
    pub tokens: Tokens,
    /// Names of the pod's PersistentVolumeClaims.
    pub claims: Box<[String]>,
    /// Whether the pod is waiting for a persistent volume.
    pub waiting: bool,
    /// Whether a force-deleted pod may still be writing to one of the claims.
    pub in_use: bool,
}

impl Worker {
    /// Creates a worker with no known state.
    pub fn new(pod: PodRef) -> Self {
        Self {
            key: Key::new(&kinds::POD, pod.namespace.as_str(), pod.name.as_str()),
            pod,
            object: None,
            revision: None,
            references: BTreeMap::new(),
            slots: Vec::new(),
            orphaned_devices: Vec::new(),
            sandbox: None,
            address: None,
            restored_address: None,
            has_runtime_state: false,
            sandboxed: false,
            in_flight: None,
            early_exit: None,
            volumes: Volumes::default(),
            sandbox_retry: Retry::new(Duration::from_secs(2), Duration::from_secs(60)),
            resize: Resize::default(),
            prefetch: None,
            has_record: false,
            teardown: None,
            initial_status: None,
            start_time: None,
            transitions: Transitions::default(),
            failure: None,
            evicted: false,
            halted: false,
            remount: None,
            is_fenced: false,
            terminal: false,
            admitted: false,
            slot: None,
            slot_known: false,
            leased: false,
            lease: None,
            published: None,
            published_at: Mono::default(),
            dirty: true,
            due: None,
            probe_due: None,
        }
    }

    /// Syncs the worker with the pod's snapshot entry.
    pub fn sync(&mut self, now: Now, view: &Snapshot, entry: &Entry) {
        if self.revision != Some(entry.revision) {
            self.revision = Some(entry.revision);
            if !self.slot_known {
                self.read_slot(&entry.value());
                self.volumes.claims.clone_from(&entry.ties);
            }
            if let Some(pod) = entry.typed::<Pod>() {
                self.update_object(now, view, pod);
            }
        }
        let mut changed = false;
        for (key, revision) in &mut self.references {
            let found = view.get(key).map(|e| e.revision);
            changed |= std::mem::replace(revision, found) != found;
        }
        if changed {
            self.dirty = true;
            self.volumes.stale = true;
            self.sandbox_retry.retry_now();
            // Immediately retry containers that may have failed on a missing ConfigMap or Secret.
            self.slots.iter_mut().filter(|s| s.start_error.is_some()).for_each(|s| s.retry.retry_now());
        }
    }

    /// Wakes a waiting pod whose claims have become mountable.
    pub fn check_claims(&mut self, view: &Snapshot, node: &str) {
        if self.volumes.waiting && self.object.as_ref().is_some_and(|pod| persistent::find(view, node, pod).is_ok()) {
            (self.dirty, self.volumes.waiting) = (true, false);
            self.sandbox_retry.retry_now();
        }
    }

    /// Wakes a pod whose dependencies have changed while one of its containers waits.
    pub fn check_dependencies(&mut self, view: &Snapshot) {
        self.dirty |= self.slots.iter().any(|slot| {
            let now = || dependencies::fingerprint(view, &self.pod.namespace, &slot.options);
            slot.wait.as_ref().is_some_and(|wait| wait.fingerprint != now())
        });
    }

    fn update_object(&mut self, now: Now, view: &Snapshot, pod: Pod) {
        let first = self.object.is_none();
        let status = pod.status.clone().unwrap_or_default();
        if first {
            self.restore_status(status.clone());
        }
        if status.phase.as_deref() == Some("Failed") && self.holds_resources() {
            self.failure = Some(("Failed", "A client has set the pod's phase to Failed".into()));
            self.dirty = true;
        }
        self.check_published(now, &status);
        let before = self.object.take();
        let same = before.as_ref().is_some_and(|old| old.spec == pod.spec && same_metadata(old, &pod));
        if !same {
            self.dirty = true;
            self.volumes.stale = true;
            self.sync_slots(&pod);
            if let Some(before) = &before {
                self.follow_start_request(before, &pod);
            }
            self.references =
                references(&pod).into_iter().map(|k| (k.clone(), view.get(&k).map(|e| e.revision))).into_map();
        }
        let conditions = |p: &Pod| p.status.as_ref().and_then(|s| s.conditions.clone());
        self.dirty |= before.is_some_and(|old| conditions(&old) != conditions(&pod));
        let terminating = pod.metadata.deletion_timestamp.is_some();
        self.object = Some(Arc::new(pod));
        self.check_resize();
        if terminating {
            self.begin_teardown(now, first);
        } else {
            self.teardown = None;
        }
    }

    fn restore_status(&mut self, status: PodStatus) {
        self.transitions = Transitions::of(&status);
        if status.phase.is_some() {
            self.published = Some(status.clone());
        }
        self.terminal = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        self.initial_status = Some(status);
    }

    /// Republishes the status if the snapshot still differs long after the write, which may have been lost.
    fn check_published(&mut self, now: Now, status: &PodStatus) {
        const STATUS_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
        let timed_out = now.mono.since(self.published_at) > STATUS_WRITE_TIMEOUT;
        if self.published_at != Mono::default() && timed_out && !self.is_published(status) {
            self.published = None;
            self.dirty = true;
        }
    }

    /// Updates the container slots to match the manifest.
    fn sync_slots(&mut self, pod: &Pod) {
        let Some(spec) = &pod.spec else { return };
        let options = options::of_pod(pod);
        let behaviour = docker::behaviour(pod).unwrap_or_default();
        let annotation = pod.metadata.annotations.as_ref().and_then(|all| all.get(keys::RAN_IMAGES));
        let init = spec.init_containers.iter().flatten().map(|c| (c.clone(), ContainerList::Init));
        let main = spec.containers.iter().map(|c| (c.clone(), ContainerList::Main));
        let debug = spec.ephemeral_containers.iter().flatten().filter_map(ephemeral::as_container);
        let all = init.chain(main).chain(debug.map(|c| (c, ContainerList::Ephemeral)));
        let mut old = std::mem::take(&mut self.slots);
        for (container, list) in all {
            let known = old.iter().position(|s| s.name() == container.name).map(|i| old.remove(i));
            let mut slot = known.unwrap_or_else(|| ContainerSlot::new(container.clone(), list));
            slot.options = options::find(&options, &container.name);
            slot.supervision = Supervision::of(&behaviour, &container.name);
            let ran = annotation.and_then(|text| images::ran(text, &container.name));
            slot.update(container);
            slot.puller.set_ran(ran);
            self.slots.push(slot);
        }
    }

    /// Records that the pod is gone from the snapshot.
    pub fn mark_deleted(&mut self, now: Now) {
        if self.object.is_some() || self.teardown.is_none() {
            self.object = None;
            self.revision = None;
            self.dirty = true;
            self.begin_teardown(now, false);
        }
    }

    /// Returns whether the pod's requests count against the node's capacity. The scheduler reuses them as soon as the
    /// pod's phase is terminal, even if its sandbox still exists.
    pub fn holds_resources(&self) -> bool {
        self.admitted && !self.is_inactive()
    }

    /// Returns whether the pod is deleted, failed or finished and so needs no capacity, whether or not it was admitted.
    pub fn is_inactive(&self) -> bool {
        let phase = self.published.as_ref().and_then(|status| status.phase.as_deref());
        self.object.is_none()
            || self.terminal
            || self.failure.is_some()
            || matches!(phase, Some("Succeeded" | "Failed"))
    }

    /// Returns whether the worker has finished and can be dropped.
    pub fn is_done(&self) -> bool {
        self.object.is_none() && !self.has_runtime_state && self.in_flight.is_none()
    }

    pub fn spec(&self) -> Option<&PodSpec> {
        self.object.as_ref()?.spec.as_ref()
    }

    /// The pod's restart policy.
    pub fn policy(&self) -> Policy {
        Policy::of(self.spec().and_then(|s| s.restart_policy.as_deref()))
    }

    pub fn host_network(&self) -> bool {
        self.spec().and_then(|s| s.host_network).unwrap_or(false)
    }

    /// Returns the termination grace period, at least 1 s.
    pub fn grace(&self) -> Duration {
        let secs = self.spec().and_then(|s| s.termination_grace_period_seconds).unwrap_or(30);
        Duration::from_secs(u64::try_from(secs).unwrap_or(1).max(1))
    }

    /// Returns the address that probes connect to.
    pub fn probe_address(&self, config: &Config) -> Ipv4Addr {
        if self.host_network() { config.host_address } else { self.address.unwrap_or(config.host_address) }
    }

    pub fn slot_mut(&mut self, name: &str) -> Option<&mut ContainerSlot> {
        self.slots.iter_mut().find(|s| s.name() == name)
    }

    /// Applies the admission result. A pod that has already started on this node is always admitted.
    pub fn admit(&mut self, cx: &mut Context<'_>, refusal: Option<Refusal>) {
        let started = self.has_runtime_state || self.slots.iter().any(|s| s.run.is_some());
        match refusal.filter(|_| !started) {
            None => self.admitted = true,
            Some((reason, message)) => {
                self.failure = Some((reason, format!("Pod was rejected: {message}")));
                self.note(cx, NoteType::Warning, reason, message);
            }
        }
    }

    /// Runs the steps and probes that are due, and publishes the status.
    pub fn advance(&mut self, cx: &mut Context<'_>) {
        self.dirty = false;
        (self.due, self.probe_due) = (None, None);
        if self.in_flight.as_ref().is_some_and(|u| u.until <= cx.now.mono) {
            self.in_flight = None;
        }
        self.publish_unmounted(cx);
        if self.teardown.is_some() {
            self.advance_teardown(cx);
        } else {
            self.check_active_deadline(cx);
            if self.in_flight.is_none()
                && let Some((pending, step)) = self.decide(cx)
            {
                self.begin(cx, pending, step);
            }
            self.advance_prefetch(cx);
            self.probe(cx);
        }
        self.publish(cx);
        if let Some(in_flight) = &self.in_flight {
            self.wake(in_flight.until);
        }
    }

    /// Returns whether the pod has a running container and is not terminating. `false` before the runtime's first
    /// listing.
    pub fn is_alive(&self) -> bool {
        self.teardown.is_none() && self.sandbox.is_some() && self.slots.iter().any(|s| s.running().is_some())
    }

    /// Runs the worker while the runtime is down: network probes continue and their results are published. Everything
    /// else waits for the listing that follows the outage.
    pub fn advance_during_outage(&mut self, cx: &mut Context<'_>) {
        self.dirty = false;
        self.due = None;
        self.probe(cx);
        self.publish(cx);
    }

    /// Sends a step to the runtime.
    pub fn begin(&mut self, cx: &mut Context<'_>, pending: PendingStep, step: PodStep) {
        let timeout = match &step {
            PodStep::StopContainer { grace, .. } | PodStep::RemovePod { grace } => *grace + STEP_TIMEOUT,
            // A pull can take arbitrarily long.
            PodStep::PullImage { .. } => STEP_TIMEOUT * 36,
            _ => STEP_TIMEOUT,
        };
        // A pull may come before the sandbox.
        self.has_runtime_state |= matches!(step, PodStep::PullImage { .. });
        if matches!(step, PodStep::CreateSandbox(_)) {
            (self.has_runtime_state, self.sandboxed) = (true, true);
        }
        self.in_flight = Some(InFlight { pending, until: cx.now.mono + timeout });
        self.send(cx, step);
    }

    pub fn send(&self, cx: &mut Context<'_>, step: PodStep) {
        cx.out.push(Output::Act(Action { pod: self.pod.clone(), step }));
    }

    /// Completes and returns the in-flight step if it satisfies the predicate.
    pub fn complete_step(&mut self, predicate: impl Fn(&PendingStep) -> bool) -> Option<PendingStep> {
        let in_flight = self.in_flight.take_if(|u| predicate(&u.pending))?;
        self.dirty = true;
        Some(in_flight.pending)
    }

    /// Returns whether the worker has to run now for a reason other than a probe.
    pub fn is_due(&self, now: Mono) -> bool {
        self.dirty || self.due.is_some_and(|due| due <= now)
    }

    /// Returns when the worker next runs or probes. One that marked itself dirty runs on the next tick.
    pub fn deadline(&self, now: Mono) -> Option<Mono> {
        if self.dirty { Some(now) } else { [self.due, self.probe_due].into_iter().flatten().min() }
    }

    /// Schedules the worker to run no later than `at`.
    pub fn wake(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Emits an Event about the pod.
    pub fn note(&self, cx: &mut Context<'_>, kind: NoteType, reason: &'static str, message: impl Into<Failure>) {
        self.emit(cx, String::new(), kind, reason, message.into());
    }

    /// Emits an Event about a container.
    pub fn note_on(
        &self,
        cx: &mut Context<'_>,
        container: &str,
        kind: NoteType,
        reason: &'static str,
        message: impl Into<Failure>,
    ) {
        let slot = self.slots.iter().find(|s| s.name() == container);
        self.emit(cx, slot.map(ContainerSlot::field_path).unwrap_or_default(), kind, reason, message.into());
    }

    fn emit(&self, cx: &mut Context<'_>, field_path: String, kind: NoteType, reason: &'static str, why: Failure) {
        let Failure { message, cause } = why;
        let regarding = self.key.clone();
        let uid = self.pod.uid;
        cx.out.push(Output::Note(Note {
            regarding,
            uid,
            field_path,
            kind,
            reason,
            message,
            component: "kubelet",
            cause,
        }));
    }

    /// Returns the downward API values for the pod's environment and volumes.
    pub fn downward_api<'a>(&self, cx: &Context<'a>, pod: &'a Pod) -> DownwardApi<'a> {
        DownwardApi {
            pod,
            node: &cx.config.node,
            pod_ip: Some(self.probe_address(cx.config)).filter(|_| self.sandbox.is_some()),
            host_ip: cx.config.host_address,
            capacity: cx.capacity,
        }
    }
}

/// Returns whether two versions of a pod agree in the metadata that affects volumes and termination.
fn same_metadata(a: &Pod, b: &Pod) -> bool {
    let (a, b) = (&a.metadata, &b.metadata);
    a.labels == b.labels
        && a.annotations == b.annotations
        && a.deletion_timestamp == b.deletion_timestamp
        && a.deletion_grace_period_seconds == b.deletion_grace_period_seconds
}
