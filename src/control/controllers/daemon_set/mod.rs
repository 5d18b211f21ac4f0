//! Runs a pod on every node that a DaemonSet's pods fit on.
//!
//! Which nodes those are is decided here ([`places`]); the scheduler then binds each pod to the one node that its affinity names.
//! [`manage`] makes what is missing on a node and ends what is too much, [`rollout`] replaces pods of an older template, node by
//! node. What a template was says its ControllerRevision, and the label `controller-revision-hash` which one a pod is of.
//!
//! # Nodes that do not answer
//!
//! A daemon pod has no substitute elsewhere, so nothing is made or ended for a node that does not answer: its own pod runs on, and
//! its side of a cut restarts it. The caretaker there makes a pod where a node of its side has none. As either side only touches
//! nodes that it sees, two pods on one node are rare; then the older one that is ready stays. A new template waits for a leader.

mod create;
mod manage;
mod places;
mod rollout;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::{Now, Wall};
use skein_object::time::KubeTime;
use skein_object::{Key, Note, NoteType, Selector, fit, hold, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use super::node::Nodes;
use super::revisions::{POD_LABEL, Revisions};
use super::{BURST, Plan, edit, note, open, owner, pod};

use places::{Needs, Place};

pub use places::{sets_of_binding, sets_of_node};

/// Who says what this controller has to say.
const COMPONENT: &str = "daemonset-controller";

/// How soon it is looked again whether pods may be ended.
const PATIENCE: Duration = Duration::from_secs(1);

/// A pod of the set.
#[derive(Debug)]
struct Daemon {
    entry: Arc<Entry>,
    pod: Pod,
}

/// A node that the set runs on or has pods on.
#[derive(Debug)]
struct Site {
    place: Place,
    /// Those that still take their place, the most useful first.
    pods: Vec<Daemon>,
}

/// Brings the pods of the DaemonSet at `key` closer to what it asks for.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// As [`reconcile`], on a side that hears no leader: pods of an older template stay, unless the set says that this need not wait.
/// What must never run twice is not made.
pub fn look_after(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let holds = |change: &Change| matches!(change, Change::Create { object, .. } if hold::holds(object));
    reconcile_with(view, key, now, true).only(|change| !holds(change))
}

/// Reads which pods and revisions a DaemonSet adopts.
pub fn selector(set: &Entry) -> Option<Selector> {
    owner::selector(&set.typed::<DaemonSet>()?.spec?.selector)
}

/// Words why a pod could not be made or deleted.
pub fn refused(set: &Entry, change: &Change, why: &str) -> Option<Note> {
    pod::refused(set, COMPONENT, change, why)
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return Plan::default() };
    let Some(set) = entry.typed::<DaemonSet>() else { return Plan::default() };
    let Some(spec) = &set.spec else { return Plan::default() };
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };
    if !open(view, &key.namespace) {
        // All of it goes.
        return Plan::default();
    }

    let collisions = set.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
    let mut revisions = Revisions::of(view, entry, &selector, POD_LABEL, collisions);
    let claimed = owner::claim(view, entry, &selector, &kinds::POD, |_| true);
    let mut changes = std::mem::take(&mut revisions.changes);
    changes.extend(claimed.changes);
    let object = entry.value();
    let mut step = Step {
        view,
        entry,
        spec,
        now,
        hash: revisions.current().hash.clone(),
        surges: rollout::limits(spec, 1).0 > 0,
        template: &object["spec"]["template"],
        plan: Plan { changes, ..Plan::default() },
        named: BTreeSet::new(),
        ended: BTreeSet::new(),
        may_end: None,
    };
    let needs = Needs::of(view, &key.namespace, spec);
    let (sites, strays) = survey(view, &needs, claimed.objects);
    for (name, site) in &sites {
        manage::manage(&mut step, name, site);
    }
    let skipped = sites.values().filter(|site| site.place.is_skipped_worker).count();
    if skipped > 0 && set.status.as_ref().and_then(|status| status.observed_generation) != set.metadata.generation {
        let message = format!(
            "Not starting pods on {skipped} worker node(s): pods of kube-system or with cluster-wide rights run there only if they \
             tolerate {}",
            fit::WORKER_TOLERATION
        );
        step.tell(NoteType::Normal, "WorkersSkipped", message);
    }
    if !leaderless {
        for stray in &strays {
            step.end(stray);
        }
    }
    if !leaderless || edit::annotation(&object, hold::PARTITION) == Some(hold::RUN) {
        rollout::roll(&mut step, &sites);
    }
    if !leaderless {
        let live: BTreeSet<&String> = pods(&sites).filter_map(|daemon| daemon.entry.labels.get(POD_LABEL)).collect();
        let limit = usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
        step.plan.changes.extend(revisions.surplus(limit, |revision| live.contains(&revision.hash)));
    }
    status::count(&mut step, &set, &sites, revisions.collisions);
    step.plan
}

fn pods(sites: &BTreeMap<String, Site>) -> impl Iterator<Item = &Daemon> {
    sites.values().flat_map(|site| &site.pods)
}

/// Finds the nodes that the set runs on, and those of its pods. Beside them come the pods that wait for a node that is no more.
fn survey(view: &Snapshot, needs: &Needs<'_>, pods: Vec<Arc<Entry>>) -> (BTreeMap<String, Site>, Vec<Daemon>) {
    let fitting = needs.nodes().into_iter().map(|node| (node.key.name.clone(), needs.place(node)));
    let mut sites: BTreeMap<String, Site> = fitting
        .filter(|(_, place)| place.runs || place.stays)
        .map(|(name, place)| (name, Site { place, pods: Vec::new() }))
        .collect();
    let mut strays = Vec::new();
    // What has ended and is being deleted takes no place any more.
    for entry in pods.into_iter().filter(|entry| !(entry.terminating && pod::finished(entry))) {
        let daemon = Daemon { pod: entry.typed().unwrap_or_default(), entry };
        let pinned = || fit::only_node(daemon.pod.spec.as_ref()?).map(str::to_owned);
        let Some(name) = daemon.entry.node.clone().or_else(pinned) else { continue };
        if let Some(site) = sites.get_mut(&name) {
            site.pods.push(daemon);
        } else if let Some(node) = view.get(&Key::cluster(&kinds::NODE, name.clone())) {
            sites.insert(name, Site { place: needs.place(node), pods: vec![daemon] });
        } else if daemon.entry.node.is_none() {
            strays.push(daemon);
        }
    }
    sites.values_mut().for_each(|site| site.pods.sort_by_cached_key(Daemon::worth));
    (sites, strays)
}

impl Daemon {
    /// What pods of one node are compared by; the least stays.
    fn worth(&self) -> (bool, bool, bool, Wall, Uid) {
        let created = self.pod.metadata.creation_timestamp.as_ref().map_or(Wall(i64::MAX), Wall::of);
        let entry = &self.entry;
        (entry.terminating, entry.node.is_none(), pod::ready_since(&self.pod).is_none(), created, entry.uid)
    }
}

/// One look at a set, and what comes of it.
struct Step<'a> {
    view: &'a Snapshot,
    entry: &'a Entry,
    spec: &'a DaemonSetSpec,
    now: Now,
    /// Which pods are of the current template.
    hash: String,
    /// Whether a new pod starts before the old one on its node ends.
    surges: bool,
    template: &'a Value,
    plan: Plan,
    named: BTreeSet<Key>,
    ended: BTreeSet<Uid>,
    /// Whether pods may be ended now, once that was asked.
    may_end: Option<bool>,
}

impl Step<'_> {
    fn is_current(&self, daemon: &Daemon) -> bool {
        daemon.entry.labels.get(POD_LABEL).is_some_and(|hash| *hash == self.hash)
    }

    /// Tells how long until the pod counts as available; `None` if it is not ready.
    fn until_available(&self, daemon: &Daemon) -> Option<Duration> {
        let min_ready = self.spec.min_ready_seconds.and_then(|s| u64::try_from(s).ok()).unwrap_or(0);
        pod::until_available(&daemon.pod, Duration::from_secs(min_ready), self.now.wall)
    }

    fn is_available(&self, daemon: &Daemon) -> bool {
        self.until_available(daemon) == Some(Duration::ZERO)
    }

    fn tell(&mut self, kind: NoteType, reason: &'static str, message: String) {
        self.plan.notes.push(note(self.entry, kind, COMPONENT, reason, message));
    }

    /// Plans a pod for a node. `failures`: how many before it have ended there in a row.
    fn make(&mut self, node: &str, failures: u32) {
        if self.named.len() >= BURST {
            return;
        }
        let key = create::free_key(self.view, self.entry, node, &self.named);
        let object = create::pod(self.template, self.entry, &key, &self.hash, node, failures);
        self.tell(NoteType::Normal, "SuccessfulCreate", format!("Created pod: {}", key.name));
        self.plan.changes.push(Change::Create { key: key.clone(), object });
        self.named.insert(key);
    }

    /// Plans the end of a pod. Returns whether it may be now: not while a node comes back that may bring a newer word of what the
    /// set asks for, or half of one.
    fn end(&mut self, daemon: &Daemon) -> bool {
        let (view, wall) = (self.view, self.now.wall);
        if !*self.may_end.get_or_insert_with(|| !Nodes::new(view, wall).is_any_returning()) {
            self.plan.look_again(PATIENCE);
            return false;
        }
        if self.ended.len() >= BURST {
            return false;
        }
        let entry = &daemon.entry;
        if !entry.terminating && self.ended.insert(entry.uid) {
            let options = DeleteOptions { when: Precondition::same(entry), ..DeleteOptions::default() };
            self.plan.changes.push(Change::Delete { key: entry.key.clone(), options });
            self.tell(NoteType::Normal, "SuccessfulDelete", format!("Deleted pod: {}", entry.key.name));
        }
        true
    }
}
