//! Graceful node shutdown: stops dependents before their dependencies, and critical pods last.
//!
//! As upstream, a pod that a controller can replace elsewhere is marked Failed. Any other pod with restart policy
//! `Always` is only stopped, and runs again after the reboot, when there may be no leader to recreate it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Mono;
use skein_object::typed::Node;
use skein_object::{fit, kinds};
use skein_state::storage::{Claim, VolumeBinding, VolumeKind};
use skein_state::store::Snapshot;
use skein_update_policy::rollback::dependencies;

use super::pod::{Context, PendingStep, Worker};
use super::restart::Policy;
use super::slot::RestartMode;
use super::{Kubelet, RuntimeState};

const TERMINATED: &str = "Pod was terminated in response to imminent node shutdown.";

/// Time in which other nodes announce that they shut down too, as on a signal from a UPS.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(2);

/// The deadlines of a shutdown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    /// The most that one pod gets to stop.
    longest_stop: Duration,
    /// The time from which critical pods no longer wait for the others.
    critical_from: Mono,
    /// The time from which a node that is Ready is expected to stay.
    announced_by: Mono,
    end: Mono,
    has_leader: bool,
}

impl Shutdown {
    /// Creates the deadlines, reserving the last third of `time` for critical pods and for dependencies.
    pub fn within(now: Mono, time: Duration, has_leader: bool) -> Self {
        let longest_stop = time * 2 / 3;
        let announced_by = now + ANNOUNCEMENT_DELAY;
        Self { longest_stop, critical_from: now + longest_stop, announced_by, end: now + time, has_leader }
    }

    /// Stops the pods whose turn has come.
    pub fn advance(self, cx: &mut Context<'_>, workers: &mut BTreeMap<Uid, Worker>) {
        let now = cx.now.mono;
        let running = || workers.values().filter(|worker| worker.is_running());
        let others_run = running().any(|worker| !worker.is_critical()) && now < self.critical_from;
        let mut needed = BTreeSet::new();
        running().for_each(|worker| needed.extend(worker.dependencies(cx.view)));
        for worker in workers.values_mut() {
            let is_stopping = worker.halted || worker.is_inactive() || worker.teardown.is_some();
            let is_needed = || worker.is_running() && worker.workloads(cx.view).any(|it| needed.contains(&it));
            // Giving it up to a node that shuts down too would lose its files for nothing.
            let is_undecided = || {
                now < self.announced_by
                    && worker.keeps_files()
                    && self.is_replaced_elsewhere(cx.view, &cx.config.node, worker)
            };
            let waits =
                others_run && worker.is_critical() || self.may_wait(now, worker) && (is_needed() || is_undecided());
            if !is_stopping && !waits {
                self.halt(cx, worker);
            }
            if worker.halted {
                self.order_containers(now, worker);
            }
        }
    }

    fn halt(self, cx: &mut Context<'_>, worker: &mut Worker) {
        let deadline = self.deadline(cx.now.mono, worker);
        (worker.halted, worker.dirty) = (true, true);
        if worker.policy() == Policy::Always && !self.is_replaced_elsewhere(cx.view, &cx.config.node, worker) {
            worker.schedule_kill_all(deadline, RestartMode::Immediate);
        } else {
            worker.evict(cx, "Terminated", TERMINATED.into(), deadline);
        }
    }

    /// Holds back the containers on which another of the same pod depends. Their time to stop begins afterwards.
    fn order_containers(self, now: Mono, worker: &mut Worker) {
        let deadline = self.deadline(now, worker);
        let may_wait = self.may_wait(now, worker);
        for i in 0..worker.slots.len() {
            let name = worker.slots[i].name();
            let running = worker.slots.iter().filter(|slot| slot.running().is_some());
            let mut awaited = running.flat_map(|slot| slot.options.dependencies());
            let waits = may_wait && awaited.any(|on| on.workload.is_none() && on.container == Some(name));
            drop(awaited);
            let slot = &mut worker.slots[i];
            if std::mem::replace(&mut slot.awaits_dependents, waits) && !waits {
                slot.kill.iter_mut().for_each(|kill| kill.deadline = deadline);
                worker.dirty = true;
            }
        }
    }

    /// Returns whether a pod can wait for its dependents and still get its whole time to stop.
    fn may_wait(self, now: Mono, worker: &Worker) -> bool {
        self.deadline(now, worker) < self.end
    }

    fn deadline(self, now: Mono, worker: &Worker) -> Mono {
        self.end.min(now + worker.grace().min(self.longest_stop))
    }

    fn is_replaced_elsewhere(self, view: &Snapshot, node: &str, worker: &Worker) -> bool {
        match worker.controller() {
            None | Some("DaemonSet" | "Node") => false,
            // Its replacement would only wait for this node, and start without its files.
            _ if worker.keeps_files() && !worker.fits_other_node(view, node) => false,
            // Only a leader may give the pod's name to another.
            Some("StatefulSet") if !self.has_leader => false,
            Some("StatefulSet" | "ReplicaSet") => !worker.is_tied_to_node(view),
            Some(_) => true,
        }
    }
}

impl Kubelet {
    /// Returns whether a pod has stopped, and will not start before the next boot.
    pub fn has_halted(&self, pod: Uid) -> bool {
        let stays_down = |it: &Worker| it.halted || it.is_inactive() || it.teardown.is_some();
        self.workers.get(&pod).is_some_and(|it| stays_down(it) && !it.is_running()) && self.runtime == RuntimeState::Up
    }

    /// Returns whether a container of a deleted pod may still run. Those of an orphan are not known.
    pub fn runs_deleted_pods(&self) -> bool {
        self.workers.values().any(|it| it.object.is_none() && (it.is_running() || it.slots.is_empty()))
    }

    /// Returns whether the containers of a deleted pod are being removed.
    pub fn is_removing_pods(&self) -> bool {
        self.runtime == RuntimeState::Up && self.workers.values().any(|it| it.object.is_none())
    }
}

impl Worker {
    /// Lists the other workloads that the pod depends on, also through a Job such as a migration.
    fn dependencies(&self, view: &Snapshot) -> Vec<Uid> {
        let has_any = self.slots.iter().any(|slot| slot.options.dependencies().next().is_some());
        let Some(pod) = view.by_uid(self.pod.uid).filter(|_| has_any) else { return Vec::new() };
        let used = dependencies::used(view, &self.pod.namespace, &pod.value());
        used.iter().map(|it| it.uid).filter(|uid| self.workloads(view).all(|own| own != *uid)).collect()
    }

    /// Lists the pod's controller, and that one's.
    fn workloads(&self, view: &Snapshot) -> impl Iterator<Item = Uid> + use<> {
        let controller_of = |uid: Uid| view.by_uid(uid)?.controller;
        let owner = controller_of(self.pod.uid);
        [owner, owner.and_then(controller_of)].into_iter().flatten()
    }

    /// Returns whether a Ready node other than `own` would take the pod if it had no others.
    fn fits_other_node(&self, view: &Snapshot, own: &str) -> bool {
        let Some(pod) = &self.object else { return false };
        let others = view.list(&kinds::NODE, None).filter(|entry| entry.key.name != own);
        let ready = others.filter(|entry| Node::of(&entry.value()).is_ready());
        ready.filter_map(|entry| entry.typed()).any(|node| fit::misfits(pod, &node, &fit::Usage::default()).is_empty())
    }

    /// Returns whether the pod has a local volume, or selects this node by name.
    fn is_tied_to_node(&self, view: &Snapshot) -> bool {
        let Some(spec) = self.object.as_ref().and_then(|pod| pod.spec.as_ref()) else { return false };
        let sources = spec.volumes.iter().flatten().filter_map(|it| it.persistent_volume_claim.as_ref());
        let claims = sources.filter_map(|it| Claim::named(view, &self.key.namespace, &it.claim_name));
        claims.filter_map(|it| VolumeBinding::of_claim(view, it.entry.uid)).any(|it| it.kind == VolumeKind::Local)
            || fit::only_node(spec).is_some()
            || spec.node_selector.as_ref().is_some_and(|it| it.contains_key("kubernetes.io/hostname"))
    }

    /// Returns whether a container of the pod is running or starting.
    pub fn is_running(&self) -> bool {
        let starting = matches!(self.in_flight.as_ref().map(|u| &u.pending), Some(PendingStep::Start { .. }));
        starting || self.slots.iter().any(|s| s.running().is_some())
    }

    /// Returns the kind of the pod's controller.
    pub fn controller(&self) -> Option<&str> {
        let mut owners = self.object.as_ref()?.metadata.owner_references.iter().flatten();
        owners.find(|owner| owner.controller == Some(true)).map(|owner| &*owner.kind)
    }
}
