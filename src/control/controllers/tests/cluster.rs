//! An in-memory test cluster: a store, kubelets that start and stop pods instantly, a work queue, and a seeded RNG that
//! picks the next step.
//!
//! The queue follows the node's rule: a key is reconciled again only on a snapshot that reflects every change of its
//! previous plan, including rejected ones.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use skein_base::ids::Revision;
use skein_base::time::{Mono, Now, Wall};
use skein_object::{Key, Kind, Note, fit, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Propagation, Snapshot};

use crate::controllers::{Controller, Plan, affected, always, keys_for_entry, pod, reconcile};

use super::objects::{BROKEN, ready};

/// Maximum number of steps that a cluster may take to converge.
const MAX_STEPS: usize = 20_000;

pub struct Cluster {
    /// The snapshot that controllers see.
    pub view: Snapshot,
    /// Whether `view` lags behind the store by a random amount.
    pub lags: bool,
    /// The stored state.
    pub(super) stored: Snapshot,
    pub(super) pending: VecDeque<(Key, Option<Arc<Entry>>, Revision)>,
    /// The revision that a key has to wait for.
    blocked: BTreeMap<(Controller, Key), Revision>,
    pub now: Now,
    pub notes: Vec<Note>,
    /// Every change that a controller planned, in order.
    pub trace: Vec<Change>,
    /// Number of controller changes that the store rejected.
    pub refusals: usize,
    /// Whether the fake kubelets start and stop pods.
    pub kubelets: bool,
    pub nodes: Vec<&'static str>,
    rng: StdRng,
    queue: BTreeSet<(Controller, Key)>,
    later: BTreeMap<(Controller, Key), Mono>,
    /// The revision at which the default roles were last found converged.
    roles_checked: Cell<Option<Revision>>,
    pub(super) revision: u64,
    pub(super) uids: u64,
}

#[derive(Clone)]
enum Move {
    Reconcile(Controller, Key),
    Pod(Key),
    CatchUp,
}

impl Cluster {
    /// Creates a converged cluster with two nodes and the namespace `shop`.
    pub fn new(seed: u64) -> Self {
        let start = Now { mono: Mono(Duration::from_secs(100)), wall: Wall::from_secs(1_763_900_000) };
        let mut cluster = Self {
            view: Snapshot::default(),
            lags: false,
            stored: Snapshot::default(),
            pending: VecDeque::new(),
            blocked: BTreeMap::new(),
            now: start,
            notes: Vec::new(),
            trace: Vec::new(),
            refusals: 0,
            kubelets: true,
            nodes: vec!["n1", "n2"],
            rng: StdRng::seed_from_u64(seed),
            queue: BTreeSet::new(),
            later: BTreeMap::new(),
            roles_checked: Cell::new(None),
            revision: 0,
            uids: 0,
        };
        for node in cluster.nodes.clone() {
            cluster.create(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}}));
        }
        cluster.create(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
        // A new leader queues every key, including those of missing objects.
        cluster.queue.extend(all(&cluster.view));
        cluster.settle();
        cluster.trace.clear();
        cluster
    }

    pub fn create(&mut self, object: Value) -> Key {
        let key = Key::of(&object).unwrap();
        self.apply(Change::Create { key: key.clone(), object }).unwrap();
        key
    }

    /// Updates an object as a client would.
    pub fn edit(&mut self, key: &Key, edit: impl FnOnce(&mut Value)) {
        let mut object = self.value(key);
        edit(&mut object);
        self.apply(Change::Update { key: key.clone(), object, when: Precondition::default() }).unwrap();
    }

    /// Replaces an object with one of another uid, as the store does when an older object of the same name arrives.
    pub fn replace(&mut self, key: &Key, object: Value) {
        self.publish(key, None);
        self.publish(key, Some(object));
    }

    pub fn status(&mut self, key: &Key, status: Value) {
        self.apply(Change::Status { key: key.clone(), status, when: Precondition::default() }).unwrap();
    }

    pub fn delete(&mut self, key: &Key, propagation: Propagation) {
        let options = DeleteOptions { propagation: Some(propagation), ..DeleteOptions::default() };
        self.apply(Change::Delete { key: key.clone(), options }).unwrap();
    }

    pub fn value(&self, key: &Key) -> Value {
        self.stored.get(key).unwrap_or_else(|| panic!("{key} not found")).value()
    }

    pub fn exists(&self, key: &Key) -> bool {
        self.stored.get(key).is_some()
    }

    pub fn entries(&self, kind: &'static Kind) -> Vec<Arc<Entry>> {
        self.stored.list(kind, Some("shop")).cloned().collect()
    }

    /// Returns the pods that count as replicas.
    pub fn active_pods(&self) -> Vec<Arc<Entry>> {
        self.entries(&kinds::POD).into_iter().filter(|e| pod::active(e)).collect()
    }

    pub fn pod_names(&self) -> Vec<String> {
        self.entries(&kinds::POD).iter().map(|e| e.key.name.clone()).collect()
    }

    /// Counts the active pods that are ready.
    pub fn ready(&self) -> usize {
        self.active_pods().iter().filter(|e| ready(&e.value())).count()
    }

    /// Returns the name and size of each ReplicaSet with `replicas > 0`.
    pub fn sizes(&self) -> BTreeMap<String, i64> {
        let sets = self.entries(&kinds::REPLICA_SET).into_iter();
        sets.map(|e| (e.key.name.clone(), e.value()["spec"]["replicas"].as_i64().unwrap()))
            .filter(|s| s.1 > 0)
            .collect()
    }

    pub fn messages(&self, reason: &str) -> Vec<&str> {
        self.notes.iter().filter(|n| n.reason == reason).map(|n| n.message.as_str()).collect()
    }

    /// Returns a random number below `n`.
    pub fn draw(&mut self, n: usize) -> usize {
        self.rng.random_range(0..n)
    }

    pub fn settle(&mut self) {
        self.settle_and(|_| {});
    }

    /// Runs random steps until none are left, calling `check` on every intermediate state. Then asserts that no
    /// controller has work left, triggered or not.
    pub fn settle_and(&mut self, check: impl Fn(&Self)) {
        for _ in 0..MAX_STEPS {
            check(self);
            if !self.step() {
                return self.assert_converged();
            }
        }
        panic!("not converged after {MAX_STEPS} moves: {:#?}", self.trace.iter().rev().take(6).collect::<Vec<_>>());
    }

    /// Runs one random step. Returns `false` if there is none.
    pub fn step(&mut self) -> bool {
        let moves = self.moves();
        if moves.is_empty() {
            return false;
        }
        match moves[self.rng.random_range(0..moves.len())].clone() {
            Move::Reconcile(controller, key) => {
                self.queue.remove(&(controller, key.clone()));
                let plan = reconcile(controller, &self.view, &key, self.now);
                self.apply_plan(controller, &key, plan);
            }
            Move::Pod(key) => self.move_pod(&key),
            Move::CatchUp => self.catch_up(),
        }
        true
    }

    /// Advances time second by second, settling after each.
    pub fn wait(&mut self, seconds: u64) {
        self.wait_and(seconds, |_| {});
    }

    pub fn wait_and(&mut self, seconds: u64, check: impl Fn(&Self)) {
        for _ in 0..seconds {
            let second = Duration::from_secs(1);
            self.now = Now { mono: self.now.mono + second, wall: self.now.wall + second };
            let due: Vec<_> =
                self.later.iter().filter(|(_, at)| **at <= self.now.mono).map(|(k, _)| k.clone()).collect();
            for key in due {
                self.later.remove(&key);
                self.queue.insert(key);
            }
            self.settle_and(&check);
        }
    }

    pub fn assert_converged(&self) {
        // Roles are most of the objects, and their controller ignores the time.
        let revision = Some(self.view.revision());
        let is_unchanged = self.roles_checked.replace(revision) == revision;
        for (controller, key) in all(&self.view) {
            if is_unchanged && controller == Controller::ClusterRole {
                continue;
            }
            let plan = reconcile(controller, &self.view, &key, self.now);
            assert!(plan.changes.is_empty(), "{controller:?} {key} was not triggered for {:#?}", plan.changes);
            // As upstream, these controllers repeat their Events on every reconcile.
            let may_emit_events = matches!(controller, Controller::CronJob | Controller::Claim | Controller::Volume);
            assert!(
                may_emit_events || plan.notes.is_empty(),
                "{controller:?} {key} emits Events after converging: {:#?}",
                plan.notes
            );
            assert!(plan.unsigned.is_none(), "{key} was not triggered for its token");
        }
    }

    pub fn apply_plan(&mut self, controller: Controller, key: &Key, plan: Plan) {
        self.notes.extend(plan.notes);
        if let Some(wait) = plan.requeue {
            self.later.insert((controller, key.clone()), self.now.mono + wait);
        }
        for change in plan.changes {
            self.trace.push(change.clone());
            if self.apply(change).is_err() {
                self.refusals += 1;
                self.queue.insert((controller, key.clone()));
            }
        }
        if let Some(unsigned) = plan.unsigned {
            // A rejection means that the Secret changed, which triggers it again.
            self.apply(unsigned.filled("signed", "authority")).ok();
        }
        self.blocked.insert((controller, key.clone()), self.stored.revision());
    }

    fn moves(&self) -> Vec<Move> {
        let free = |key: &&(Controller, Key)| self.blocked.get(*key).is_none_or(|r| *r <= self.view.revision());
        let mut moves: Vec<Move> =
            self.queue.iter().filter(free).map(|(c, k)| Move::Reconcile(*c, k.clone())).collect();
        moves.extend(self.pending.front().map(|_| Move::CatchUp));
        if self.kubelets {
            let pods = self.stored.list(&kinds::POD, None).filter(|e| self.has_kubelet_work(e));
            moves.extend(pods.map(|e| Move::Pod(e.key.clone())));
        }
        moves
    }

    fn has_kubelet_work(&self, pod: &Entry) -> bool {
        let value = pod.value();
        let broken = value["spec"]["containers"][0]["image"] == BROKEN;
        let grace_over = value["metadata"]["deletionGracePeriodSeconds"] == 0;
        match &pod.node {
            Some(node) if !self.nodes.iter().any(|n| n == node) => false,
            Some(_) if pod.terminating => !grace_over,
            Some(_) => !pod.is_finished() && !broken && !ready(&value),
            None => !pod.terminating && self.has_node_for(pod),
        }
    }

    /// Returns whether the node that the pod is pinned to, if any, is reachable.
    fn has_node_for(&self, pod: &Entry) -> bool {
        let spec = pod.typed::<Pod>().and_then(|pod| pod.spec).unwrap_or_default();
        fit::only_node(&spec).is_none_or(|name| self.nodes.contains(&name))
    }

    /// Advances a pod by one step: bound, running, ready, or deleted if it is terminating.
    fn move_pod(&mut self, key: &Key) {
        let entry = Arc::clone(self.stored.get(key).unwrap());
        let when = Precondition::same(&entry);
        let Some(_) = &entry.node else {
            let pod = entry.typed::<Pod>().and_then(|pod| pod.spec).unwrap_or_default();
            let any = self.nodes[self.rng.random_range(0..self.nodes.len())];
            let node = fit::only_node(&pod).unwrap_or(any).to_owned();
            return self.apply(Change::Bind { key: key.clone(), when, node }).unwrap();
        };
        if entry.terminating {
            let mut object = entry.value();
            object["metadata"]["deletionGracePeriodSeconds"] = 0.into();
            return self.publish_or_remove(&entry, object);
        }
        let is_ready = if entry.phase.as_deref() == Some("Running") { "True" } else { "False" };
        let ready = json!({"type": "Ready", "status": is_ready, "lastTransitionTime": self.now.wall.to_string()});
        self.status(key, json!({"phase": "Running", "conditions": [ready]}));
    }

    /// Makes one more change visible to the controllers.
    pub(super) fn catch_up(&mut self) {
        let Some((key, entry, revision)) = self.pending.pop_front() else { return };
        if let (None, Some(old)) = (&entry, self.view.get(&key).map(|old| old.uid)) {
            self.view.set_gone(old, false);
        }
        if let Some(event) = self.view.publish(&key, entry, revision) {
            self.queue.extend(affected(&event, &self.view));
        }
    }
}

/// Returns every key that any controller reconciles.
fn all(view: &Snapshot) -> impl Iterator<Item = (Controller, Key)> {
    always().into_iter().chain(view.all().flat_map(|entry| keys_for_entry(entry, view)))
}
