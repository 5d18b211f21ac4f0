//! What this node should run: desired x observed -> actions; probes, restarts, pod status.
//!
//! Desired are the pods of the view that are bound to this node, actual is what the runtime lists and reports.
//! A worker a pod (`pod.rs`) holds both and takes one step after the other; the kubelet only deals inputs out.
//!
//! It must never
//! - act before the runtime has listed what is there: what runs is adopted first (*adoption before trust*);
//! - start one attempt of a container twice, or a container beside its earlier run (*one run a slot*);
//! - take silence of the runtime for absence of containers (*down is not gone*);
//! - write a status that says nothing new (*quiet when idle*).

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::Value;

use skein_auth::trust::Issuer;
use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};
use skein_object::{Key, Note, kinds};
use skein_state::store::Snapshot;

pub mod action;
pub mod contract;
pub mod fake;

mod address;
mod admission;
mod adopt;
mod conditions;
mod decide;
pub mod devices;
mod env;
mod ephemeral;
mod eviction;
mod expansion;
mod fencing;
mod fields;
pub mod gauges;
mod held;
mod hooks;
mod image;
pub mod lasting;
mod launch;
mod logins;
pub mod node_status;
mod observe;
mod pod;
mod pressure;
mod probes;
mod resize;
mod resources;
mod restart;
mod sandbox;
mod shutdown;
mod slot;
pub mod static_pods;
mod status;
mod teardown;
mod tokens;
mod volumes;

pub use held::{Claim, Claims};
pub use volumes::secrets_of;

use action::{Action, DnsSpec, ListedPod, Observation, PodRef};
use address::Addresses;
use node_status::{NodeReport, Runtime};
use pod::{Context, Worker};
use pressure::Pressure;
use resources::Capacity;
use shutdown::Shutdown;

/// What a kubelet has to know about its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The Node's name.
    pub node: String,
    /// Where pods get their addresses from. The first host address is the gateway's.
    pub pod_range: Ipv4Net,
    /// The node's own address.
    pub host_address: Ipv4Addr,
    /// Where pods ask for names.
    pub dns: Ipv4Addr,
    /// As `cluster.local`.
    pub cluster_domain: String,
    /// The host's own resolv.conf, for `dnsPolicy: Default`.
    pub upstream_dns: DnsSpec,
    /// How many pods the node takes.
    pub max_pods: u32,
    /// As `v1.33.0+skein`.
    pub version: String,
    /// Where the node serves what upstream's kubelet serves.
    pub port: u16,
    /// Names of the machine.
    pub machine: Machine,
    /// What signs service account tokens for pods; without it, volumes that ask for one are not made.
    pub issuer: Option<Issuer>,
    /// What the machine's owner has said.
    pub options: Options,
}

/// What a machine's owner says about pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Settings of the kernel that pods may have beyond the safe ones: names, or their beginnings followed by `*`.
    pub sysctls: Vec<String>,
    /// What pods may ask for of its devices.
    pub devices: Vec<devices::Device>,
    /// Pods are evicted where fewer bytes of memory are left.
    pub least_memory: u64,
    /// The same for disks; `None` to go by their size.
    pub least_disk: Option<u64>,
    /// None is placed here before a cloud controller manager has seen to the node.
    pub external_cloud: bool,
}

/// Names of the machine, as `Node.status.nodeInfo` has them; empty if not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// The firmware's system UUID.
    pub system_uuid: String,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot_id: String,
}

/// What is wrong with the disk that holds this node's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Why it cannot be written.
    pub trouble: Option<String>,
    /// What it has lost, a sentence each.
    pub lost: Vec<String>,
}

/// What happens to a kubelet.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// The view has changed. The first one says that it is loaded: what is not in it then is gone.
    Changed,
    /// The runtime reports.
    Observed(Observation),
    /// The machine is being shut down: all pods are to stop within this time.
    Shutdown(Duration),
    /// Time has passed.
    Tick,
}

/// What a kubelet wants.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "outputs are few and short-lived")]
pub enum Output {
    /// Have the runtime do something.
    Act(Action),
    /// Have the runtime do something for the machine.
    Chore(gauges::Chore),
    /// Write a pod's status.
    Status {
        /// The pod.
        key: Key,
        /// Its uid: a pod of another uid is not meant.
        uid: Uid,
        /// The whole of `.status`.
        status: Value,
    },
    /// Nothing is left of a pod that is being deleted: delete the object with grace 0.
    Finished {
        /// The pod.
        key: Key,
        /// Its uid: a pod of another uid is not meant.
        uid: Uid,
    },
    /// Write the whole of `.status` of this node's Node.
    NodeStatus(Value),
    /// Tell the user.
    Note(Note),
}

/// The kubelet of one node.
#[derive(Debug)]
pub struct Kubelet {
    config: Config,
    runtime: Runtime,
    capacity: Capacity,
    addresses: Addresses,
    workers: BTreeMap<Uid, Worker>,
    report: NodeReport,
    pressure: Pressure,
    shutdown: Option<Shutdown>,
    outage: Option<fencing::Outage>,
    /// Observations that came before the view was loaded; `None` since it is.
    early: Option<Vec<Observation>>,
    /// Until when each pod may run that must never run twice; `None` while that is not asked for.
    leases: Option<BTreeMap<Uid, Mono>>,
    /// When something is due without any input.
    due: Option<Mono>,
}

impl Kubelet {
    /// Makes a kubelet that knows of no pod yet.
    pub fn new(config: Config) -> Self {
        Self {
            addresses: Addresses::new(config.pod_range),
            config,
            runtime: Runtime::default(),
            capacity: Capacity::default(),
            workers: BTreeMap::new(),
            report: NodeReport::default(),
            pressure: Pressure::default(),
            shutdown: None,
            outage: None,
            early: Some(Vec::new()),
            leases: None,
            due: None,
        }
    }

    /// Takes note that the host has another address. Shown with the next input.
    pub fn set_host_address(&mut self, address: Ipv4Addr) {
        self.config.host_address = address;
        self.report.refresh();
        self.workers.values_mut().for_each(|worker| worker.dirty = true);
    }

    /// Takes note that the host's resolv.conf says something else. Pods that are there keep theirs.
    pub fn set_upstream_dns(&mut self, dns: DnsSpec) {
        self.config.upstream_dns = dns;
    }

    /// Takes note of how the disk is. Shown with the next input.
    pub fn set_disk(&mut self, disk: Disk) {
        self.report.disk = disk;
        self.report.refresh();
    }

    /// Sets the volumes that cannot be used on this node. Shown with the next input.
    pub fn set_damaged_volumes(&mut self, volumes: BTreeSet<String>) {
        self.report.damaged_volumes = volumes;
        self.report.refresh();
    }

    /// Takes note of what is wrong with the clock, if something is. Shown with the next input.
    pub fn set_clock(&mut self, trouble: Option<String>) {
        self.report.clock = trouble;
        self.report.refresh();
    }

    /// Tells whether the machine is being shut down, and nothing is left that could be stopped.
    pub fn has_shut_down(&self) -> bool {
        self.shutdown.is_some() && (self.runtime != Runtime::Up || !self.workers.values().any(Worker::runs))
    }

    /// Tells whether nothing is left of any pod, as far as the runtime can be asked.
    pub fn is_empty(&self) -> bool {
        matches!(self.runtime, Runtime::Down(_)) || self.runtime == Runtime::Up && self.workers.is_empty()
    }

    /// Takes one input and returns what is to be done, in order. A tick before anything is due costs nothing.
    pub fn handle(&mut self, now: Now, view: &Snapshot, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Tick if self.due.is_none_or(|due| now.mono < due) => return out,
            Input::Tick => {}
            Input::Shutdown(time) => {
                self.shutdown = Some(Shutdown::within(now.mono, time));
                self.report.shutting_down = true;
                self.report.refresh();
            }
            Input::Changed => {
                self.look(now, view, &mut out);
                for observation in self.early.take().into_iter().flatten() {
                    self.observe(now, view, observation, &mut out);
                }
            }
            Input::Observed(observation) => match &mut self.early {
                Some(early) => early.push(observation),
                None => self.observe(now, view, observation, &mut out),
            },
        }
        self.advance(now, view, &mut out);
        out
    }

    /// Takes in the pods that the view binds to this node.
    fn look(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let mut new = Vec::new();
        for entry in view.on_node(&self.config.node) {
            let worker = self.workers.entry(entry.uid).or_insert_with(|| {
                new.push(entry.uid);
                let (namespace, name) = (entry.key.namespace.clone(), entry.key.name.clone());
                Worker::new(PodRef { namespace, name, uid: entry.uid })
            });
            worker.look(now, view, entry);
            worker.look_at_claims(view, &self.config.node);
        }
        let here = |worker: &Worker| {
            let entry = view.by_uid_of(&kinds::POD, worker.pod.uid);
            entry.is_some_and(|e| e.node.as_ref() == Some(&self.config.node) && e.key == worker.key)
        };
        self.workers.values_mut().filter(|w| !here(w)).for_each(|w| w.lose(now));
        self.apply_leases(now);
        if self.runtime != Runtime::Unknown {
            // The runtime has been asked before the pod came: there is nothing of it.
            new.into_iter().for_each(|uid| self.adopt(now, view, uid, None, out));
        }
    }

    fn observe(&mut self, now: Now, view: &Snapshot, observation: Observation, out: &mut Vec<Output>) {
        match observation {
            Observation::Listed { pods, info } => {
                self.runtime = Runtime::Up;
                self.capacity = Capacity { cpus: info.cpus, memory: info.memory };
                self.report.learn(info);
                self.list(now, view, pods, out);
            }
            Observation::Down { message } => {
                self.runtime = Runtime::Down(message);
                self.workers.values_mut().for_each(Worker::forget_commands);
            }
            Observation::Gauged(gauges) => {
                let chores = self.pressure.gauged(now, &self.config.options, &gauges, &self.workers);
                out.extend(chores.into_iter().map(Output::Chore));
                self.report.gauged(gauges, self.pressure.shown());
            }
            Observation::Weighed(weights) => {
                let mut cx = context(now, true, view, &self.config, self.capacity, &mut self.addresses, out);
                for (uid, message) in self.pressure.weighed(now.mono, &weights, &self.workers) {
                    let Some(worker) = self.workers.get_mut(&uid) else { continue };
                    worker.evict(&mut cx, "Evicted", message, now.mono + teardown::LEAST);
                }
            }
            Observation::Pod { pod, event } => {
                let Some(worker) = self.workers.get_mut(&pod.uid) else { return };
                let up = self.runtime == Runtime::Up;
                worker
                    .observe(&mut context(now, up, view, &self.config, self.capacity, &mut self.addresses, out), event);
            }
        }
    }

    /// Brings all workers in line with what the runtime has; what nobody asked for gets a worker that ends it.
    fn list(&mut self, now: Now, view: &Snapshot, pods: Vec<ListedPod>, out: &mut Vec<Output>) {
        let mut listed: BTreeMap<Uid, ListedPod> = pods.into_iter().map(|l| (l.pod.uid, l)).collect();
        for pod in listed.values().map(|l| &l.pod) {
            self.workers.entry(pod.uid).or_insert_with(|| {
                let mut orphan = Worker::new(pod.clone());
                orphan.lose(now);
                orphan
            });
        }
        for uid in self.workers.keys().copied().collect::<Vec<_>>() {
            self.adopt(now, view, uid, listed.remove(&uid).as_ref(), out);
        }
    }

    fn adopt(&mut self, now: Now, view: &Snapshot, uid: Uid, listed: Option<&ListedPod>, out: &mut Vec<Output>) {
        let up = self.runtime == Runtime::Up;
        if let Some(worker) = self.workers.get_mut(&uid) {
            worker.adopt(&mut context(now, up, view, &self.config, self.capacity, &mut self.addresses, out), listed);
        }
    }

    /// Looks at the pods that have not been admitted yet, one after the other.
    fn admit(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let waiting = |w: &&Worker| !w.admitted && w.dirty && !w.over && w.verdict.is_none() && w.teardown.is_none();
        for uid in self.workers.values().filter(waiting).map(|w| w.pod.uid).collect::<Vec<_>>() {
            let Some(pod) = self.workers[&uid].object.clone() else { continue };
            let refusal = admission::refusal(view, &self.config, &self.workers, &pod);
            let refusal = refusal.or(devices::hand_out(&self.config.options.devices, &mut self.workers, uid));
            let Some(worker) = self.workers.get_mut(&uid) else { continue };
            let mut cx = context(now, true, view, &self.config, self.capacity, &mut self.addresses, out);
            worker.admit(&mut cx, refusal);
        }
    }

    /// Looks at the pods that ask for other resources than they have.
    fn resize(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        let asking = |w: &&Worker| w.resize.asked && w.under_way.is_none() && w.takes_room();
        for uid in self.workers.values().filter(asking).map(|w| w.pod.uid).collect::<Vec<_>>() {
            let refusal = admission::resize_refusal(self.capacity, &self.workers, uid);
            let Some(worker) = self.workers.get_mut(&uid) else { continue };
            worker.allocate(
                &mut context(now, true, view, &self.config, self.capacity, &mut self.addresses, out),
                refusal,
            );
        }
    }

    /// Holds back pods whose claims a pod may still write to that was deleted by force.
    fn mind_former_users(&mut self) {
        let former = self.workers.values().filter(|w| w.object.is_none() && w.touched);
        let former: Vec<_> = former.map(|w| (w.pod.namespace.clone(), w.known, w.volumes.claims.clone())).collect();
        for Worker { pod, volumes, .. } in self.workers.values_mut() {
            volumes.are_taken = former.iter().any(|(namespace, known, theirs)| {
                *namespace == pod.namespace && volumes.claims.iter().any(|claim| !known || theirs.contains(claim))
            });
        }
    }

    /// Lets every worker act that has reason to; while the runtime is away they only watch.
    fn advance(&mut self, now: Now, view: &Snapshot, out: &mut Vec<Output>) {
        out.extend(self.report.publish(now, view, &self.config, &self.runtime).map(Output::NodeStatus));
        self.due = None;
        if self.early.is_some() || self.runtime == Runtime::Unknown {
            return;
        }
        let up = self.runtime == Runtime::Up;
        if up {
            self.admit(now, view, out);
            self.resize(now, view, out);
            self.mind_former_users();
        }
        if let Some(shutdown) = self.shutdown {
            let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
            shutdown.advance(&mut cx, &mut self.workers);
            self.due = Some(now.mono);
        }
        for worker in self.workers.values_mut().filter(|w| up || w.is_alive()) {
            if worker.dirty || worker.due.is_some_and(|due| due <= now.mono) {
                let mut cx = context(now, up, view, &self.config, self.capacity, &mut self.addresses, out);
                if up { worker.advance(&mut cx) } else { worker.watch(&mut cx) }
            }
            // What a step found out about itself is looked at on the next tick.
            let due = if worker.dirty { Some(now.mono) } else { worker.due };
            self.due = [self.due, due].into_iter().flatten().min();
        }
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
        self.note_shortage(now);
    }

    /// Has the node say whether it has addresses left. Pods that wait for one try again as soon as it has.
    fn note_shortage(&mut self, now: Now) {
        let shortage = self.addresses.shortage();
        if shortage == self.report.network {
            return;
        }
        if shortage.is_none() {
            for worker in self.workers.values_mut().filter(|w| w.address.is_none()) {
                worker.sandbox_retry.hurry();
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
