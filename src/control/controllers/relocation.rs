//! Relocation controller: carries out the requests to move or fail over an app, which are annotations of a Namespace.
//!
//! ```text
//! the primaries copy the volumes to the target -> switchover: the pods are deleted -> the scheduler prefers the target
//! for their replacements -> each volume is handed over after a final sync -> the request is removed
//! ```
//!
//! No template changes, so nothing ties the app to the target afterwards. A move that cannot go on is given up, and the
//! pods then run wherever their volumes are.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use skein_base::ids::Uid;
use skein_base::time::{Now, Wall};
use skein_object::NoteType::{self, Normal, Warning};
use skein_object::typed::{Condition, Object, Workload};
use skein_object::{Key, keys, kinds};
use skein_state::storage::disk::StorageNode;
use skein_state::storage::requests::{Failover, Move, Switchover};
use skein_state::storage::{Claim, VolumeBinding, VolumeKind, replicas, synchronous};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};
use skein_update_policy::checkpoint::replicas as checkpoints;

use super::volumes::plan_changes;
use super::{MAX_DEPENDENTS_PER_PLAN, Plan, edit, note};

/// Source component of this controller's Events.
const COMPONENT: &str = "relocation-controller";
/// Interval at which a move is checked. Moves are rare, so that is cheaper than watching all pods, claims and nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which a helper of level 10 clears its bitmap of the regions that a new replica has received. Those that are
/// left are compared again while the pods are stopped.
const BITMAP_DELAY: Duration = Duration::from_secs(32);
/// Time in which a new replica may get the checkpoints while the pods run. A full disk must not hold up the move for ever.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum duration of a switchover, unless a volume is still being handed over.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns whether `entry` may be a Namespace with a request.
pub fn has_request(entry: &Entry) -> bool {
    *entry.key.kind == kinds::NAMESPACE && (entry.mentions(keys::MOVE) || entry.mentions(keys::FAILOVER))
}

/// Returns the changed Namespace, if it has a request.
pub fn requesting_namespace(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    event.new.iter().filter(|new| has_request(new)).map(|new| new.key.clone()).collect()
}

/// Takes the next step for the requests of the namespace at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(namespace) = view.get(key).filter(|it| has_request(it)) else { return Plan::default() };
    let mut plan = match (Failover::of(view, &key.name), Move::of(view, &key.name)) {
        (Some(request), _) => fail_over(view, namespace, &request),
        (None, Some(request)) => Moving::of(view, namespace, request).step(now.wall),
        (None, None) => return Plan::default(),
    };
    plan.requeue_after(POLL_INTERVAL);
    plan
}

/// Passes the request on to the claims, and removes it once each has it or no longer needs it.
fn fail_over(view: &Snapshot, namespace: &Entry, request: &Failover) -> Plan {
    let mut changes = Vec::from_iter(request.claims.iter().filter_map(|(uid, (generation, promotion))| {
        let (mut claim, binding) = volume_in(view, namespace, *uid)?;
        let is_needed = binding.generation == *generation && !binding.is_served(view);
        (is_needed && edit::annotate(&mut claim.object, keys::PROMOTE, promotion))
            .then(|| edit::update(&claim.entry, claim.object))
    }));
    if changes.is_empty() {
        changes.push(without(namespace, keys::FAILOVER));
    }
    plan_changes(changes)
}

/// Looks up a local volume. A request can name any UID, but counts only within its namespace.
fn volume_in(view: &Snapshot, namespace: &Entry, claim: Uid) -> Option<(Claim, VolumeBinding)> {
    let binding = VolumeBinding::of_claim(view, claim).filter(|it| it.kind == VolumeKind::Local);
    Claim::by_uid(view, claim).filter(|it| it.entry.key.namespace == namespace.key.name).zip(binding)
}

fn without(namespace: &Entry, annotation: &str) -> Change {
    let mut object = namespace.value();
    edit::remove_annotation(&mut object, annotation);
    edit::update(namespace, object)
}

/// The state of a move.
struct Moving<'a> {
    view: &'a Snapshot,
    namespace: &'a Entry,
    request: Move,
    /// The volumes that are not on the target yet.
    volumes: Vec<(Claim, VolumeBinding)>,
    /// The namespace's pods that have a node and have not finished.
    pods: Vec<&'a Arc<Entry>>,
}

impl<'a> Moving<'a> {
    fn of(view: &'a Snapshot, namespace: &'a Entry, request: Move) -> Self {
        let volumes = request.claims.iter().filter_map(|uid| volume_in(view, namespace, *uid));
        let volumes = volumes.filter(|(_, binding)| binding.primary != request.to).collect();
        let pods = view.list(&kinds::POD, Some(&namespace.key.name));
        let pods = pods.filter(|pod| pod.node.is_some() && !pod.is_finished()).collect();
        Self { view, namespace, request, volumes, pods }
    }

    fn step(&self, now: Wall) -> Plan {
        match (self.obstacle(), &self.request.switchover) {
            (Some(why), _) => self.give_up(&why),
            (None, None) => self.start_switchover(now),
            (None, Some(switchover)) => self.switch_over(switchover, now),
        }
    }

    fn obstacle(&self) -> Option<String> {
        let to = &self.request.to;
        let is_open = |it: StorageNode| it.lost_since().is_none() && it.wal_failure().is_none() && !it.is_cordoned();
        if !StorageNode::of(self.view, to).is_some_and(is_open) {
            return Some("that node is lost, cordoned or cannot write to its disk".into());
        }
        self.volumes.iter().find_map(|(claim, binding)| {
            let (name, primary) = (&claim.entry.key.name, StorageNode::of(self.view, &binding.primary));
            let is_in_doubt = primary.is_some_and(|it| !it.is_reachable() && it.lost_since().is_none());
            if !is_in_doubt && !binding.is_served(self.view) {
                return Some(format!("node {} cannot serve claim {name}", binding.primary));
            }
            replicas::known(claim).iter().find(|it| it.node == *to && it.is_failing)?;
            Some(format!("claim {name} cannot be copied: {}", self.condition(claim)?.message()))
        })
    }

    fn condition<'c>(&self, claim: &'c Claim) -> Option<Condition<'c>> {
        Object::of(&claim.object).condition(&format!("CopyOn-{}", self.request.to))
    }

    /// Lists the pods on other nodes than the target that belong to the moving workloads, or those that do not.
    fn elsewhere(&self, is_own: bool) -> impl Iterator<Item = &'a Arc<Entry>> {
        let all = self.pods.iter().copied().filter(|pod| pod.node.as_ref() != Some(&self.request.to));
        all.filter(move |pod| self.request.workload_of(self.view, pod).is_some() == is_own)
    }

    /// Returns whether the target has all of a volume that it can get while the pods run.
    fn is_prepared(&self, claim: &Claim, binding: &VolumeBinding, now: Wall) -> bool {
        let (to, known) = (&self.request.to, replicas::known(claim));
        if !binding.is_served(self.view) {
            return false;
        }
        if !synchronous::is_wanted(self.view, claim) || known.iter().all(|it| !it.is_synchronous) {
            // A volume whose pod cannot be frozen is copied once the pod has stopped.
            return self.condition(claim).is_some_and(|it| it.status() == "True" || it.reason() == replicas::BEHIND);
        }
        let in_sync_since =
            known.iter().find(|it| it.node == *to && it.is_synchronous && it.is_healthy).and_then(|it| it.as_of);
        let has_lasted = |time| in_sync_since.is_some_and(|since| now < since || now >= since + time);
        let delay = if self.request.clears_bitmaps { Duration::ZERO } else { BITMAP_DELAY };
        let has_checkpoints = checkpoints::wanted(binding).into_iter().all(|key| checkpoints::holds(binding, key, to));
        binding.sync.in_sync.as_ref() == Some(to)
            && has_lasted(delay)
            && (has_checkpoints || has_lasted(CHECKPOINT_TIMEOUT))
    }

    fn start_switchover(&self, now: Wall) -> Plan {
        // The app would be down for as long as another pod, such as a Job's, holds a volume.
        let is_held = self.elsewhere(false).any(|pod| self.request.has_claim_of(self.view, pod));
        let is_reachable = StorageNode::of(self.view, &self.request.to).is_some_and(|it| it.is_reachable());
        if is_held
            || !is_reachable
            || !self.volumes.iter().all(|(claim, binding)| self.is_prepared(claim, binding, now))
        {
            return Plan::default();
        }
        let switchover = Some(Switchover { since: now, pods: self.elsewhere(true).map(|pod| pod.uid).collect() });
        let mut object = self.namespace.value();
        edit::annotate(&mut object, keys::MOVE, &json!(Move { switchover, ..self.request.clone() }).to_string());
        plan_changes([edit::update(self.namespace, object)])
    }

    fn switch_over(&self, switchover: &Switchover, now: Wall) -> Plan {
        let staying = Vec::from_iter(self.elsewhere(true).filter(|pod| !pod.terminating));
        if let Some(pod) = staying.iter().find(|pod| !switchover.pods.contains(&pod.uid)) {
            return self.give_up(&format!("pod {} does not fit there", pod.key.name));
        }
        if staying.is_empty()
            && self.volumes.is_empty()
            && self.request.workloads.iter().all(|it| self.has_arrived(*it))
        {
            return self.end(Normal, "Moved", format!("Moved to node {}", self.request.to));
        }
        if now >= switchover.since + SWITCHOVER_TIMEOUT && self.volumes.iter().all(|(_, it)| it.to.is_none()) {
            return self.give_up("not all pods were replaced in time");
        }
        plan_changes(staying.into_iter().take(MAX_DEPENDENTS_PER_PLAN).map(|pod| {
            let options = DeleteOptions { when: Precondition::same(pod), ..DeleteOptions::default() };
            Change::Delete { key: pod.key.clone(), options }
        }))
    }

    /// Returns whether all pods that a workload wants have a node.
    fn has_arrived(&self, workload: Uid) -> bool {
        let entry = self.view.by_uid(workload).filter(|it| it.key.namespace == self.namespace.key.name);
        let wanted = entry.and_then(|it| usize::try_from(Workload::of(&it.value()).spec().replicas()?).ok());
        let own = self.pods.iter().filter(|pod| self.request.workload_of(self.view, pod) == Some(workload));
        own.filter(|pod| !pod.terminating).count() >= wanted.unwrap_or_default()
    }

    fn give_up(&self, why: &str) -> Plan {
        self.end(Warning, "MoveGivenUp", format!("The move to node {} was given up: {why}", self.request.to))
    }

    fn end(&self, kind: NoteType, reason: &'static str, message: String) -> Plan {
        let notes = vec![note(self.namespace, kind, COMPONENT, reason, message)];
        Plan { notes, ..plan_changes([without(self.namespace, keys::MOVE)]) }
    }
}
