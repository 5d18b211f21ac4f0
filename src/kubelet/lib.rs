//! The sans-IO kubelet: reconciles this node's pods with the container runtime, and handles probes, restarts and pod
//! status.
//!
//! The desired state is the set of pods that the snapshot binds to this node. The actual state is what the runtime
//! lists and reports. One worker per pod (`pod.rs`) holds both and takes one step at a time; [`Kubelet`] dispatches
//! inputs to the workers.
//!
//! Invariants. The kubelet never
//! - acts before the runtime has listed its containers: running ones are adopted first;
//! - starts the same attempt of a container twice, or starts a container while its previous run is alive;
//! - treats an unresponsive runtime as proof that containers are gone;
//! - writes an unchanged status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::Value;

use skein_auth::trust::Issuer;
use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now};
use skein_object::typed::has_rollouts;
use skein_object::{Key, Note, kinds};
use skein_state::store::Snapshot;
use skein_update_policy::rollback;

pub mod action;
pub mod contract;
pub mod fake;

mod address;
mod admission;
mod adopt;
mod conditions;
mod decide;
mod dependencies;
pub mod device_plugins;
pub mod devices;
mod docker;
mod env;
mod ephemeral;
mod eviction;
mod expansion;
mod fencing;
mod fields;
pub mod gauges;
mod hidden;
mod hooks;
mod host_device;
mod image;
mod image_volumes;
mod launch;
pub mod node_status;
mod observe;
mod options;
pub mod persistent;
mod persistent_source;
mod pod;
mod pod_ref;
mod prefetch;
mod pressure;
mod probe_spec;
mod probes;
pub mod pull_secrets;
mod remount;
mod resize;
mod resources;
mod restart;
mod reuse;
mod rollbacks;
mod run_leases;
mod sandbox;
mod shutdown;
mod slot;
pub mod static_pods;
mod status;
mod supervision;
mod teardown;
mod tokens;
mod volumes;

pub use run_leases::{SlotClaim, SlotClaims};
pub use volumes::secrets_of;

use action::{Action, DnsSpec, ListedPod, Observation};
use address::Addresses;
use device_plugins::DevicePlugins;
use node_status::{NodeReport, RuntimeState};
use pod::{Context, Worker};
use pod_ref::PodRef;
use pressure::Pressure;
use resources::Capacity;
use rollbacks::Rollbacks;
use shutdown::Shutdown;

/// Node configuration for a [`Kubelet`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The Node's name.
    pub node: String,
    /// The node's pod CIDR. Its first host address belongs to the gateway.
    pub pod_range: Ipv4Net,
    /// The node's own address.
    pub host_address: Ipv4Addr,
    /// The cluster DNS address.
    pub dns: Ipv4Addr,
    /// The cluster domain, e.g. `cluster.local`.
    pub cluster_domain: String,
    /// The host's own resolv.conf, for `dnsPolicy: Default`.
    pub upstream_dns: DnsSpec,
    /// Maximum number of pods on the node.
    pub max_pods: u32,
    /// The reported kubelet version, e.g. `v1.37.0+skein`.
    pub version: String,
    /// Port on which the node serves the kubelet API.
    pub port: u16,
    /// Machine identifiers.
    pub machine: Machine,
    /// Signs service account tokens for pods. If `None`, volumes that request a token are not created.
    pub issuer: Option<Issuer>,
    /// The cluster's feature level, which [`Kubelet::set_level`] updates.
    pub level: u32,
    /// Options set by the node's administrator.
    pub options: Options,
}

/// Kubelet options set by the node's administrator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Sysctls allowed in addition to the safe set: full names, or prefixes followed by `*`.
    pub sysctls: Vec<String>,
    /// Host devices that pods may request.
    pub devices: Vec<host_device::Device>,
    /// Eviction threshold for available memory, in bytes.
    pub min_free_memory: u64,
    /// Eviction threshold for free disk space, in bytes. `None` derives it from the disk's size.
    pub min_free_disk: Option<u64>,
    /// Whether scheduling on this node waits until a cloud controller manager has initialized it.
    pub external_cloud: bool,
}

/// Machine identifiers for `Node.status.nodeInfo`. Each is empty if unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// The firmware's system UUID.
    pub system_uuid: String,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot_id: String,
}

/// Health of the disk that stores this node's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskHealth {
    /// The write error, if the disk is not writable.
    pub error: Option<String>,
    /// One message per lost record.
    pub lost: Vec<String>,
}

/// An input to [`Kubelet::handle`].
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// The snapshot changed. The first such input signals that it is fully loaded, so pods missing from it are deleted.
    Changed,
    /// A workload's [`Record`](rollback::Record) changed, and with it perhaps the images to keep or to fetch.
    RollbacksChanged,
    /// An observation from the runtime.
    Observed(Observation),
    /// The machine is shutting down.
    Shutdown {
        /// The time within which all pods must stop.
        grace: Duration,
        /// Whether this node knows a leader.
        has_leader: bool,
    },
    /// A timer tick.
    Tick,
}

/// An effect requested by the [`Kubelet`].
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "outputs are few and short-lived")]
pub enum Output {
    /// Run a pod action on the runtime.
    Act(Action),
    /// Run a host-level action on the runtime.
    Host(gauges::HostAction),
    /// Write a pod's status.
    Status {
        /// The pod.
        key: Key,
        /// The pod's UID, which guards against a recreated pod of the same name.
        uid: Uid,
        /// The complete `.status`.
        status: Value,
    },
    /// A terminating pod is fully cleaned up: delete its object with a grace period of 0.
    Finished {
        /// The pod.
        key: Key,
        /// The pod's UID, which guards against a recreated pod of the same name.
        uid: Uid,
    },
    /// Write the complete `.status` of this node's Node.
    NodeStatus(Value),
    /// Emit an Event.
    Note(Note),
}

/// The kubelet of one node.
#[derive(Debug)]
pub struct Kubelet {
    config: Config,
    runtime: RuntimeState,
    capacity: Capacity,
    addresses: Addresses,
    workers: BTreeMap<Uid, Worker>,
    plugins: DevicePlugins,
    report: NodeReport,
    pressure: Pressure,
    shutdown: Option<Shutdown>,
    outage: Option<fencing::Outage>,
    /// Observations buffered until the snapshot is loaded; `None` afterwards.
    buffered: Option<Vec<Observation>>,
    /// Run-lease expiry of each at-most-once pod; `None` while run-leases are not required.
    leases: Option<BTreeMap<Uid, Mono>>,
    /// The namespaces in which a container waits for a dependency.
    awaited: Vec<String>,
    rollbacks: Rollbacks,
    /// The next timer deadline.
    due: Option<Mono>,
}

impl Kubelet {
    /// Creates a kubelet with no pods.
    pub fn new(config: Config) -> Self {
        Self {
            addresses: Addresses::new(config.pod_range),
            config,
            runtime: RuntimeState::default(),
            capacity: Capacity::default(),
            workers: BTreeMap::new(),
            plugins: DevicePlugins::default(),
            report: NodeReport::default(),
            pressure: Pressure::default(),
            shutdown: None,
            outage: None,
            buffered: Some(Vec::new()),
            leases: None,
            awaited: Vec::new(),
            rollbacks: Rollbacks::default(),
            due: None,
        }
    }

    /// Updates the host address. Published with the next input.
    pub fn set_host_address(&mut self, address: Ipv4Addr) {
        self.config.host_address = address;
        self.report.refresh();
        self.workers.values_mut().for_each(|worker| worker.dirty = true);
    }

    /// Updates the cluster's feature level, which decides how new tokens are signed and new sandboxes are created.
    pub fn set_level(&mut self, level: u32) {
        self.config.level = level;
        self.config.issuer = self.config.issuer.as_ref().map(|issuer| issuer.at_level(level));
    }

    /// Updates the host's resolv.conf settings. Existing pods keep their old settings.
    pub fn set_upstream_dns(&mut self, dns: DnsSpec) {
        self.config.upstream_dns = dns;
    }

    /// Updates the disk health. Published with the next input.
    pub fn set_disk(&mut self, disk: DiskHealth) {
        self.report.disk = disk;
        self.report.refresh();
    }

    /// Sets the volumes that are unusable on this node. Published with the next input.
    pub fn set_damaged_volumes(&mut self, volumes: BTreeSet<String>) {
        self.report.damaged_volumes = volumes;
        self.report.refresh();
    }

    /// Sets or clears the clock skew message. Published with the next input.
    pub fn set_clock(&mut self, problem: Option<String>) {
        self.report.clock = problem;
        self.report.refresh();
    }

    /// Returns whether the machine is shutting down and nothing is left that can be stopped.
    pub fn has_shut_down(&self) -> bool {
        let has_stopped = match self.runtime {
            // An agent that has just started has yet to find its pods.
            RuntimeState::Unknown => false,
            RuntimeState::Down(_) => true,
            RuntimeState::Up => !self.workers.values().any(Worker::is_running),
        };
        self.shutdown.is_some() && has_stopped
    }

    /// Returns whether all pods are cleaned up, or the runtime is down so that none can be.
    pub fn is_empty(&self) -> bool {
        matches!(self.runtime, RuntimeState::Down(_)) || self.runtime == RuntimeState::Up && self.workers.is_empty()
    }

    /// Returns whether a change of the object `key` may end a container's wait or start a pull, although it is not of
    /// this node.
    pub fn awaits(&self, key: &Key) -> bool {
        self.awaited.contains(&key.namespace) && dependencies::is_relevant(key.kind)
            || !self.awaited.is_empty() && rollback::Record::workload(key).is_some()
            // A record may arrive before the template that it names.
            || self.rollbacks.is_any_preparing() && has_rollouts(key.kind)
    }

    /// Handles one input and returns the resulting outputs in order. A tick before the next deadline returns
    /// immediately.
    pub fn handle(&mut self, now: Now, view: &Snapshot, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Tick if self.due.is_none_or(|due| now.mono < due) => return out,
            Input::Tick => {}
            Input::Shutdown { grace, has_leader } => {
                self.shutdown = Some(Shutdown::within(now.mono, grace, has_leader));
                self.report.shutting_down = true;
                self.report.refresh();
            }
            Input::RollbacksChanged => {
                out.extend(self.rollbacks.sync(view).map(Output::Host));
                if !self.sync_fetches(view, &mut out) {
                    return out;
                }
            }
            Input::Changed => {
                if self.buffered.is_some() {
                    out.extend(self.rollbacks.sync(view).map(Output::Host));
                }
                self.sync_pods(now, view, &mut out);
                self.sync_fetches(view, &mut out);
                for observation in self.buffered.take().into_iter().flatten() {
                    self.observe(now, view, observation, &mut out);
                }
            }
            Input::Observed(observation) => match &mut self.buffered {
                Some(early) => early.push(observation),
                None => self.observe(now, view, observation, &mut out),
            },
        }
        self.advance(now, view, &mut out);
        out
    }

    /// Gives each worker the images to fetch for its pod's successor, and says whether a record covers the pod. Returns
    /// whether anything has changed.
    fn sync_fetches(&mut self, view: &Snapshot, out: &mut Vec<Output>) -> bool {
        let mut has_changed = false;
        for worker in self.workers.values_mut() {
            let fetch = self.rollbacks.fetch(view, worker.pod.uid).filter(|_| worker.object.is_some());
            has_changed |= worker.set_fetch(fetch, out);
            has_changed |= worker.set_has_record(self.rollbacks.covers(view, worker.pod.uid));
        }
        has_changed
    }

    /// Syncs the workers with the pods that the snapshot binds to this node.
    fn sync_pods(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let mut new = Vec::new();
        for entry in view.on_node(&self.config.node) {
            let worker = self.workers.entry(entry.uid).or_insert_with(|| {
                new.push(entry.uid);
                let (namespace, name) = (entry.key.namespace.clone(), entry.key.name.clone());
                Worker::new(PodRef { namespace, name, uid: entry.uid })
            });
            worker.sync(now, view, entry);
            worker.check_claims(view, &self.config.node);
            worker.check_dependencies(view);
        }
        let is_bound_here = |worker: &Worker| {
            let entry = view.by_uid_of(&kinds::POD, worker.pod.uid);
            entry.is_some_and(|e| e.node.as_ref() == Some(&self.config.node) && e.key == worker.key)
        };
        self.workers.values_mut().filter(|w| !is_bound_here(w)).for_each(|w| w.mark_deleted(now));
        self.apply_leases(now);
        if self.runtime != RuntimeState::Unknown {
            // The runtime's listing predates this pod, so the pod has no containers.
            new.into_iter().for_each(|uid| self.adopt(now, view, uid, None, out));
        }
    }

    fn observe(&mut self, now: Now, view: &Snapshot, observation: Observation, out: &mut Vec<Output>) {
        match observation {
            Observation::Listed { pods, info } => {
                self.runtime = RuntimeState::Up;
                self.capacity = Capacity { cpus: info.cpus, memory: info.memory };
                self.report.set_runtime_info(info);
                self.list(now, view, pods, out);
            }
            Observation::Down { message } => {
                self.runtime = RuntimeState::Down(message);
                self.workers.values_mut().for_each(Worker::cancel_exec_probes);
            }
            Observation::Gauged(mut gauges) => {
                let is_short = self.pressure.lacks_room_for_images(&self.config.options, &gauges);
                if let Some(keep) = self.rollbacks.set_short_of_disk(is_short) {
                    // An image can be removed only once its tag is. The runtime then gauges again.
                    return out.push(Output::Host(keep));
                }
                for image in gauges.images.iter_mut().filter(|image| self.rollbacks.keeps(&image.id)) {
                    image.unused_since = None;
                }
                let host_actions = self.pressure.on_gauges(now, &self.config.options, &gauges, &self.workers);
                out.extend(host_actions.into_iter().map(Output::Host));
                self.report.set_gauges(gauges, self.pressure.conditions());
                // The capacity of a disconnected plugin expires without a timer of its own.
                self.report.set_plugin_devices(self.plugins.counts(now.mono));
            }
            Observation::Measured(usage) => {
                let mut cx = context(now, true, view, &self.config, self.capacity, &mut self.addresses, out);
                for (uid, message) in self.pressure.on_usage(now.mono, &usage, &self.workers) {
                    let Some(worker) = self.workers.get_mut(&uid) else { continue };
                    worker.evict(&mut cx, "Evicted", message, now.mono + teardown::MIN_GRACE);
                }
            }
            Observation::DevicePlugin { resource, event } => {
                let up = self.runtime == RuntimeState::Up;
                let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
                self.plugins.observe(&mut cx, &self.workers, &resource, event);
                self.report.set_plugin_devices(self.plugins.counts(now.mono));
            }
            Observation::Pod { pod, event } => {
                let up = self.runtime == RuntimeState::Up;
                let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
                let fetches = |worker: &&mut Worker| worker.prefetch.as_ref().is_some_and(|it| it.pod == pod);
                if let Some(worker) = self.workers.get_mut(&pod.uid) {
                    worker.observe(&mut cx, event);
                } else if let Some(worker) = self.workers.values_mut().find(fetches) {
                    worker.observe_prefetch(&mut cx, event);
                }
            }
        }
    }

    /// Syncs all workers with the runtime's listing. Each orphaned pod gets a worker that tears it down.
    fn list(&mut self, now: Now, view: &Snapshot, pods: Vec<ListedPod>, out: &mut Vec<Output>) {
        let listed: BTreeMap<Uid, ListedPod> = pods.into_iter().map(|l| (l.pod.uid, l)).into_map();
        for pod in listed.values().map(|l| &l.pod) {
            self.workers.entry(pod.uid).or_insert_with(|| {
                let mut orphan = Worker::new(pod.clone());
                orphan.mark_deleted(now);
                orphan
            });
        }
        for uid in self.workers.keys().copied().collect::<Vec<_>>() {
            self.adopt(now, view, uid, listed.get(&uid), out);
        }
        // The live sandboxes have reserved their addresses by now.
        for (uid, pod) in &listed {
            if let Some((worker, address)) = self.workers.get_mut(uid).zip(pod.former_address) {
                worker.reclaim_address(&mut self.addresses, address);
            }
        }
    }

    fn adopt(&mut self, now: Now, view: &Snapshot, uid: Uid, listed: Option<&ListedPod>, out: &mut Vec<Output>) {
        let up = self.runtime == RuntimeState::Up;
        if let Some(worker) = self.workers.get_mut(&uid) {
            worker.adopt(&mut context(now, up, view, &self.config, self.capacity, &mut self.addresses, out), listed);
        }
    }

    /// Runs admission on each pod that is not yet admitted, one at a time.
    fn admit(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let waiting =
            |w: &&Worker| !w.admitted && w.dirty && !w.terminal && w.failure.is_none() && w.teardown.is_none();
        for uid in self.workers.values().filter(waiting).map(|w| w.pod.uid).collect::<Vec<_>>() {
            let Some(pod) = self.workers[&uid].object.clone() else { continue };
            let refusal = admission::refusal(view, &self.config, &self.plugins, &self.workers, &pod);
            let refusal = refusal.or(devices::assign(&self.config.options.devices, &mut self.workers, uid));
            let Some(worker) = self.workers.get_mut(&uid) else { continue };
            let mut cx = context(now, true, view, &self.config, self.capacity, &mut self.addresses, out);
            worker.admit(&mut cx, refusal);
        }
    }

    /// Runs resize admission on each pod whose requested resources differ from its allocation.
    fn resize(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let wants_resize = |w: &&Worker| w.resize.requested && w.in_flight.is_none() && w.holds_resources();
        for uid in self.workers.values().filter(wants_resize).map(|w| w.pod.uid).collect::<Vec<_>>() {
            let refusal = admission::resize_refusal(self.capacity, &self.workers, uid);
            let Some(worker) = self.workers.get_mut(&uid) else { continue };
            worker.allocate(
                &mut context(now, true, view, &self.config, self.capacity, &mut self.addresses, out),
                refusal,
            );
        }
    }

    /// Blocks pods whose claims a force-deleted pod may still be writing to.
    fn block_claims_in_use(&mut self) {
        let force_deleted = self.workers.values().filter(|w| w.object.is_none() && w.has_runtime_state);
        let force_deleted: Vec<_> =
            force_deleted.map(|w| (w.pod.namespace.clone(), w.slot_known, w.volumes.claims.clone())).collect();
        for Worker { pod, volumes, .. } in self.workers.values_mut() {
            volumes.in_use = force_deleted.iter().any(|(namespace, known, their_claims)| {
                *namespace == pod.namespace && volumes.claims.iter().any(|claim| !known || their_claims.contains(claim))
            });
        }
    }

    /// Advances every worker that is dirty or due. While the runtime is down, workers only probe and publish status.
    fn advance(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        out.extend(self.report.publish(now, view, &self.config, &self.runtime).map(Output::NodeStatus));
        self.due = None;
        if self.buffered.is_some() || self.runtime == RuntimeState::Unknown {
            return;
        }
        let up = self.runtime == RuntimeState::Up;
        if up {
            self.admit(now, view, out);
            self.resize(now, view, out);
            self.block_claims_in_use();
            let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
            self.plugins.assign(&mut cx, &mut self.workers);
        }
        if let Some(shutdown) = self.shutdown {
            let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
            shutdown.advance(&mut cx, &mut self.workers);
            self.due = Some(now.mono);
        }
        for worker in self.workers.values_mut().filter(|w| up || w.is_alive()) {
            let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
            if !worker.is_due(now.mono) && worker.probe_due.is_some_and(|due| due <= now.mono) {
                worker.probe(&mut cx);
            }
            if worker.is_due(now.mono) {
                if up { worker.advance(&mut cx) } else { worker.advance_during_outage(&mut cx) }
            }
            self.due = [self.due, worker.deadline(now.mono)].into_iter().flatten().min();
        }
        let waiting = self.workers.values().filter(|w| w.slots.iter().any(|slot| slot.wait.is_some()));
        self.awaited = waiting.filter(|w| !w.is_inactive()).map(|w| w.pod.namespace.clone()).collect();
        self.fence_deleted_pods(now, out);
        if !up {
            return;
        }
        self.workers.retain(|uid, worker| {
            if worker.is_done() {
                self.addresses.release(*uid);
            }
            !worker.is_done()
        });
        self.report_address_shortage(now);
    }

    /// Reports in the node status whether the pod CIDR is exhausted. Waiting pods retry as soon as an address is free.
    fn report_address_shortage(&mut self, now: Now) {
        let shortage = self.addresses.shortage();
        if shortage == self.report.network {
            return;
        }
        if shortage.is_none() {
            for worker in self.workers.values_mut().filter(|w| w.address.is_none()) {
                worker.sandbox_retry.retry_now();
                worker.dirty = true;
            }
        }
        self.report.network = shortage;
        self.report.refresh();
        self.due = Some(now.mono);
    }
}

fn context<'a>(
    now: Now,
    up: bool,
    view: &'a Snapshot,
    config: &'a Config,
    capacity: Capacity,
    addresses: &'a mut Addresses,
    out: &'a mut Vec<Output>,
) -> Context<'a> {
    Context { now, up, view, config, capacity, addresses, out }
}

#[cfg(test)]
mod tests;
