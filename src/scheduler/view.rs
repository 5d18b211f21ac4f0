//! The scheduler cache: nodes, the resources used by their pods, and a snapshot for everything else.
//!
//! The view is updated incrementally, so a placement never sums over pods. Changed objects are marked stale and reread
//! once, at the next refresh. Queries about other pods (siblings, affinity, spread) use a copy of the snapshot in which
//! assumed pods are already bound.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, PodAffinityTerm, PodSpec, PodStatus, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Deserialize;

use skein_base::ids::{Revision, Uid};
use skein_base::time::Wall;
use skein_object::fit::{self, HostPort, Resources, Usage};
use skein_object::time::KubeTime;
use skein_object::{Key, Selector, kinds};
use skein_state::store::{Derived, Entry, Snapshot, UNREACHABLE, WatchEvent};

use super::Reason;
use super::architectures::{Architectures, Mismatch};
use super::indexes::{ANY, ByLabel, index_labels, pairs};
use super::node_images;
use super::workers::Workers;

pub(super) const MAX_SCORE: i64 = 100;
/// Longest grace period, in seconds, for which a pod waits for a terminating pod instead of preempting others.
const MAX_AWAITED_GRACE_SECS: i64 = 60;
const ZONE: &str = "topology.kubernetes.io/zone";

/// The cluster state needed for scheduling.
#[derive(Clone, Debug, Default)]
pub struct View {
    cluster: Snapshot,
    nodes: BTreeMap<String, NodeView>,
    /// The node and resource usage of each bound pod.
    placements: BTreeMap<Uid, (String, PodInfo)>,
    /// Node names by label.
    domains: ByLabel<String>,
    /// Pods with required anti-affinity, indexed by the labels that their terms select.
    anti_affinity_index: ByLabel<Uid>,
    /// Number of non-terminating pods per controller and node.
    siblings: BTreeMap<Uid, BTreeMap<String, i64>>,
    /// The nominated node and the requests of each preemptor.
    nominated: BTreeMap<Uid, Placement>,
    /// Pods removed during a preemption dry run.
    removed: BTreeSet<Uid>,
    /// Nodes and pods to reread at the next refresh.
    stale: (BTreeSet<String>, BTreeSet<Uid>),
    /// Whether pods without requests are filtered by their default scoring requests.
    cautious: bool,
    pub(super) workers: Workers,
    pub(super) architectures: Architectures,
}

/// A node and its current usage.
#[derive(Clone, Debug)]
pub(super) struct NodeView {
    pub(super) name: String,
    pub(super) node: Arc<Node>,
    pub(super) allocatable: Resources,
    /// Allocatable millicores and bytes of memory.
    pub(super) size: (i64, i64),
    pub(super) zone: Option<String>,
    /// Whether pods need no toleration to run on the node.
    pub(super) is_open: bool,
    /// Whether the node is a worker, whose reported size and images are not trusted.
    pub(super) is_worker: bool,
    /// Image sizes in bytes, by name.
    pub(super) images: BTreeMap<String, i64>,
    pub(super) usage: Usage,
    /// Number of pods per priority, excluding those in `leaving`.
    staying: BTreeMap<i32, usize>,
    /// Number of pods that will terminate soon.
    leaving: usize,
    /// Millicores and bytes of memory that the node's pods count for in scoring.
    pub(super) scored: (i64, i64),
}

/// A pod's node name and resource usage.
pub(super) type Placement = (String, PodInfo);

/// The scheduling-relevant data of a bound pod.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PodInfo {
    namespace: String,
    pub(super) requests: Resources,
    ports: BTreeSet<HostPort>,
    scored: (i64, i64),
    /// The pod's controller, or `None` if it has none or the pod is terminating.
    controller: Option<Uid>,
    /// The pod's required anti-affinity terms.
    anti_affinity: Vec<PodAffinityTerm>,
    pub(super) priority: i32,
    /// Start time, or the maximum time if the pod has not started.
    pub(super) started: Wall,
    /// Whether the pod is terminating with a short grace period.
    pub(super) terminates_soon: bool,
}

/// Resources reserved for a nominated pod.
pub(super) struct Reservation<'a> {
    pub(super) node: &'a str,
    info: &'a PodInfo,
}

impl Reservation<'_> {
    pub(super) fn add_to(&self, usage: &mut Usage) {
        usage.add(&self.info.requests, &self.info.ports);
    }
}

/// The attributes of an incoming pod that affinity and spreading depend on.
pub(super) struct IncomingPod {
    pub(super) namespace: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) controller: Option<Uid>,
    pub(super) anti_affinity: Vec<PodAffinityTerm>,
}

impl View {
    /// Builds the view of a snapshot.
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut view = Self::default();
        view.stale.0 = snapshot.list(&kinds::NODE, None).map(|node| node.key.name.clone()).collect();
        view.refresh(snapshot);
        view
    }

    /// Builds a view of some `nodes`, on which a pod uses resources and has anti-affinity only once it is
    /// [counted](Self::count).
    pub(super) fn of_nodes(snapshot: &Snapshot, nodes: &[&Arc<Entry>]) -> Self {
        let mut view = Self { cluster: snapshot.clone(), ..Self::default() };
        for entry in nodes {
            let Some(node) = entry.derived::<Node>() else { continue };
            let name = &entry.key.name;
            pairs(node.metadata.labels.as_ref()).for_each(|label| view.domains.add(label, name.clone()));
            view.nodes.insert(name.clone(), NodeView::empty(name, node));
        }
        view.workers.update_nodes(view.nodes.values());
        view.workers.update_bindings(snapshot);
        view
    }

    /// Adds a pod to a view that was built by [`Self::of_nodes`].
    pub(super) fn count(&mut self, pod: Uid) {
        self.refresh_pod(pod);
    }

    /// Marks the object in `event` as stale.
    pub fn notice(&mut self, event: &WatchEvent) {
        let kind = event.key().kind;
        if *kind == kinds::NODE {
            self.stale.0.insert(event.key().name.clone());
        } else if *kind == kinds::POD {
            let waits = event.new.as_ref().filter(|new| new.node.is_none() && !new.terminating && !new.is_finished());
            if let Some(old) = event.old.as_ref().filter(|old| waits.is_none_or(|new| new.uid != old.uid)) {
                self.nominated.remove(&old.uid);
            }
            let sides = event.old.iter().chain(&event.new);
            self.stale.1.extend(sides.filter(|side| side.node.is_some()).map(|side| side.uid));
        }
    }

    /// Updates the view to a newer snapshot. Every change up to it must have been passed to [`Self::notice`]. Assumed
    /// pods are forgotten, so the snapshot must already show their bindings.
    pub fn refresh(&mut self, snapshot: &Snapshot) {
        self.cluster = snapshot.clone();
        let changed = std::mem::take(&mut self.stale.0);
        changed.iter().for_each(|name| self.refresh_node(name));
        if !changed.is_empty() {
            self.workers.update_nodes(self.nodes.values());
        }
        self.workers.update_bindings(snapshot);
        for uid in std::mem::take(&mut self.stale.1) {
            self.refresh_pod(uid);
        }
    }

    /// Remembers that an image does not run on an architecture.
    pub fn learn(&mut self, mismatch: Mismatch) {
        self.architectures.learn(mismatch);
    }

    /// Drops the snapshot until the next refresh, so that old object versions can be freed.
    pub fn release_snapshot(&mut self) {
        self.cluster = Snapshot::default();
    }

    /// Counts `pod` as bound to `node`, before the snapshot shows it.
    pub fn assume(&mut self, pod: &Entry, node: &str) {
        let next = Revision(self.cluster.revision().0 + 1);
        // The node name in the JSON is never read, so skip re-encoding it.
        let mut bound = pod.clone();
        (bound.node, bound.revision) = (Some(node.to_owned()), next);
        self.cluster.publish(&pod.key, Some(Arc::new(bound)), next);
        // Otherwise a preemptor would count twice, and the next one would take a needless victim.
        self.nominated.remove(&pod.uid);
        self.refresh_pod(pod.uid);
        self.stale.1.insert(pod.uid);
    }

    /// Lets the filter pass over the cordon and the taints of a node.
    pub(super) fn assume_open(&mut self, node: &str) {
        self.nodes.get_mut(node).into_iter().for_each(|node| node.is_open = true);
    }

    /// Taints a node as if it no longer responded.
    pub(super) fn assume_unreachable(&mut self, node: &str) {
        let Some(view) = self.nodes.get_mut(node) else { return };
        let taint = Taint { key: UNREACHABLE.into(), effect: "NoSchedule".into(), ..Taint::default() };
        Arc::make_mut(&mut view.node).spec.get_or_insert_default().taints.get_or_insert_default().push(taint);
        view.is_open = false;
    }

    /// Removes a pod for the rest of a dry run.
    pub(super) fn disregard(&mut self, pod: Uid) {
        self.remove_placement(pod);
        self.removed.insert(pod);
    }

    fn refresh_node(&mut self, name: &str) {
        let node: Option<Arc<Node>> =
            self.cluster.get(&Key::cluster(&kinds::NODE, name)).and_then(|entry| entry.typed()).map(Arc::new);
        if let Some(known) = self.nodes.get(name) {
            pairs(known.node.metadata.labels.as_ref()).for_each(|label| self.domains.remove(label, &known.name));
        }
        if let Some(node) = &node {
            pairs(node.metadata.labels.as_ref()).for_each(|label| self.domains.add(label, name.to_owned()));
        }
        match (node, self.nodes.get_mut(name)) {
            (Some(node), Some(known)) => {
                let NodeView { usage, staying, leaving, scored, .. } = known;
                let (usage, staying) = (std::mem::take(usage), std::mem::take(staying));
                *known = NodeView { usage, staying, leaving: *leaving, scored: *scored, ..NodeView::empty(name, node) };
            }
            (Some(node), None) => {
                self.nodes.insert(name.to_owned(), NodeView::empty(name, node));
                self.stale.1.extend(self.cluster.on_node(name).map(|pod| pod.uid));
            }
            (None, Some(_)) => {
                self.nodes.remove(name);
                self.stale.1.extend(self.cluster.on_node(name).map(|pod| pod.uid));
            }
            (None, None) => {}
        }
    }

    fn refresh_pod(&mut self, uid: Uid) {
        let entry = self.cluster.by_uid_of(&kinds::POD, uid).filter(|entry| !entry.is_finished());
        let node = entry.and_then(|entry| entry.node.clone()).filter(|node| self.nodes.contains_key(node));
        let now =
            entry.zip(node).and_then(|(entry, node)| Some((node, Arc::unwrap_or_clone(entry.derived::<PodInfo>()?))));
        if self.placements.get(&uid) == now.as_ref() {
            return;
        }
        self.remove_placement(uid);
        if let Some(now) = now {
            self.add_placement(uid, now);
        }
    }

    /// Removes a pod for a preemption dry run. Pass the result to [`View::restore`] to undo that.
    pub(super) fn remove_pod(&mut self, uid: Uid) -> Option<Placement> {
        let placement = self.remove_placement(uid)?;
        self.removed.insert(uid);
        Some(placement)
    }

    /// Restores a pod removed by [`View::remove_pod`].
    pub(super) fn restore(&mut self, uid: Uid, placement: Placement) {
        self.removed.remove(&uid);
        self.add_placement(uid, placement);
    }

    fn remove_placement(&mut self, uid: Uid) -> Option<Placement> {
        let (node, info) = self.placements.remove(&uid)?;
        info.anti_affinity.iter().flat_map(index_labels).for_each(|label| self.anti_affinity_index.remove(label, &uid));
        if let Some(controller) = info.controller {
            self.count_sibling(controller, &node, -1);
        }
        if let Some(node) = self.nodes.get_mut(&node) {
            node.usage.remove(&info.requests);
            node.scored.0 = node.scored.0.saturating_sub(info.scored.0);
            node.scored.1 = node.scored.1.saturating_sub(info.scored.1);
            node.update_pod_counts(&info, false);
            if !info.ports.is_empty() {
                let left = self.cluster.on_node(&node.name).filter_map(|pod| self.placements.get(&pod.uid));
                node.usage.host_ports = left.flat_map(|(_, info)| info.ports.iter().cloned()).collect();
            }
        }
        Some((node, info))
    }

    fn add_placement(&mut self, uid: Uid, (name, info): Placement) {
        if let Some(node) = self.nodes.get_mut(&name) {
            node.update_pod_counts(&info, true);
            node.usage.add(&info.requests, &info.ports);
            node.scored = (node.scored.0.saturating_add(info.scored.0), node.scored.1.saturating_add(info.scored.1));
        }
        info.anti_affinity.iter().flat_map(index_labels).for_each(|label| self.anti_affinity_index.add(label, uid));
        if let Some(controller) = info.controller {
            self.count_sibling(controller, &name, 1);
        }
        self.placements.insert(uid, (name, info));
    }

    fn count_sibling(&mut self, controller: Uid, node: &str, more: i64) {
        let nodes = self.siblings.entry(controller).or_default();
        let count = nodes.entry(node.to_owned()).or_default();
        *count += more;
        if *count == 0 {
            nodes.remove(node);
        }
        if nodes.is_empty() {
            self.siblings.remove(&controller);
        }
    }

    /// Reserves resources on `node` for a preemptor. Pods of lower or equal priority cannot use them.
    pub fn nominate(&mut self, pod: &Pod, node: &str) {
        let Some((uid, spec)) = uid(pod).zip(pod.spec.as_ref()) else { return };
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        self.nominated.insert(uid, (node.to_owned(), PodInfo::new(namespace, spec, None)));
    }

    /// Cancels the nomination of `pod`.
    pub fn withdraw(&mut self, pod: &Pod) {
        if let Some(uid) = uid(pod) {
            self.nominated.remove(&uid);
        }
    }

    /// Marks a preemption victim as terminating, before the snapshot shows it.
    pub fn assume_terminating(&mut self, pod: Uid) {
        if let Some((node, info)) = self.remove_placement(pod) {
            self.add_placement(pod, (node, PodInfo { terminates_soon: true, ..info }));
            self.stale.1.insert(pod);
        }
    }

    /// Returns the reservations that `pod` must respect.
    pub(super) fn reservations_against(&self, pod: &Pod) -> Vec<Reservation<'_>> {
        let (own, priority) = (uid(pod), priority(pod));
        let others = self.nominated.iter().filter(|(uid, (_, info))| Some(**uid) != own && info.priority >= priority);
        others.map(|(_, (node, info))| Reservation { node, info }).collect()
    }

    /// Returns the pods on `node` that a pod of this `priority` could displace: those of lower priority and those
    /// already terminating.
    pub(super) fn preemptible<'a>(&'a self, node: &'a str, priority: i32) -> impl Iterator<Item = &'a Arc<Entry>> {
        let is_preemptible = move |(_, info): &Placement| info.priority < priority || info.terminates_soon;
        self.cluster.on_node(node).filter(move |pod| self.placements.get(&pod.uid).is_some_and(is_preemptible))
    }

    /// Returns the disruption budgets that may cover `pod`.
    pub(super) fn budgets_of<'a>(&'a self, pod: &'a Entry) -> Vec<&'a Arc<Entry>> {
        self.cluster.selecting(&kinds::POD_DISRUPTION_BUDGET, &pod.key.namespace, &pod.labels)
    }

    /// Returns whether any node is unreachable but not yet lost.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.nodes.values().any(|node| {
            let taints = || node.node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let unreachable = |effect: &str| taints().any(|taint| taint.key == UNREACHABLE && taint.effect == effect);
            unreachable("NoSchedule") && !unreachable("NoExecute")
        })
    }

    /// Makes the filter count pods without requests at their default scoring requests. A caretaker needs this, because
    /// it packs the pods of many nodes onto a few.
    pub fn set_cautious(&mut self, cautious: bool) {
        self.cautious = cautious;
    }

    /// Returns whether a caretaker is scheduling. It can neither bind nor move a volume.
    pub(super) fn is_cautious(&self) -> bool {
        self.cautious
    }

    /// Returns the snapshot, with assumed pods bound.
    pub(super) fn cluster(&self) -> &Snapshot {
        &self.cluster
    }

    /// In cautious mode, returns a reason for each resource that the node would run short of.
    pub(super) fn crowding(&self, node: &NodeView, pod: &Pod) -> Vec<Reason> {
        let Some(spec) = pod.spec.as_ref().filter(|_| self.cautious) else { return Vec::new() };
        let (cpu, memory) = fit::scored_requests(spec);
        let wanted = [
            ("cpu", node.scored.0.saturating_add(cpu), node.size.0),
            ("memory", node.scored.1.saturating_add(memory), node.size.1),
        ];
        let short = wanted.into_iter().filter(|(_, info, all)| info > all);
        short.map(|(name, ..)| Reason::Node(fit::Misfit::Insufficient(name.into()))).collect()
    }

    /// Returns the node called `name`.
    pub(super) fn node(&self, name: &str) -> Option<&NodeView> {
        self.nodes.get(name)
    }

    /// Returns all nodes in name order.
    pub(super) fn nodes(&self) -> impl ExactSizeIterator<Item = &NodeView> {
        self.nodes.values()
    }

    /// Returns the domains of the topology `key`, each with its nodes.
    pub(super) fn domains(&self, key: &str) -> impl Iterator<Item = (&str, impl Iterator<Item = &NodeView>)> {
        self.domains
            .values(key)
            .map(|(domain, names)| (&**domain, names.iter().filter_map(|name| self.nodes.get(name))))
    }

    /// Returns the scheduled pods that match `selector`, in one namespace or in all, each with its node.
    pub(super) fn pods<'n, 'a: 'n>(
        &'a self,
        namespace: Option<&'n str>,
        selector: &Selector,
    ) -> impl Iterator<Item = (&'a NodeView, &'n Entry)> {
        self.cluster.selected(&kinds::POD, namespace, selector).into_iter().filter_map(|entry| self.placed(entry))
    }

    /// Returns the number of non-terminating pods of `controller` on each node.
    pub(super) fn siblings(&self, controller: Uid) -> impl Iterator<Item = (&str, i64)> {
        self.siblings.get(&controller).into_iter().flatten().map(|(node, count)| (&**node, *count))
    }

    fn placed<'a>(&self, entry: &'a Entry) -> Option<(&NodeView, &'a Entry)> {
        let node = self.nodes.get(entry.node.as_ref()?)?;
        Some((node, entry)).filter(|_| !entry.is_finished() && !self.removed.contains(&entry.uid))
    }

    /// Returns the node, namespace and terms of each pod whose anti-affinity may match `labels`.
    pub(super) fn anti_affinity_pods(
        &self,
        labels: Option<&BTreeMap<String, String>>,
    ) -> impl Iterator<Item = (&NodeView, &str, &[PodAffinityTerm])> {
        pairs(labels).chain([ANY]).flat_map(|label| self.anti_affinity_index.with(label)).filter_map(|uid| {
            let (node, info) = self.placements.get(uid)?;
            Some((self.nodes.get(node)?, &*info.namespace, &*info.anti_affinity))
        })
    }

    /// Returns the selectors of the Services that select a pod with `labels`.
    pub(super) fn services_of(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Selector> {
        let near = self.cluster.selecting(&kinds::SERVICE, namespace, labels).into_iter();
        let selectors = near.filter_map(|entry| {
            let selector = entry.value()["spec"]["selector"].take();
            let labels: Option<Vec<_>> = selector.as_object()?.iter().map(|(k, v)| Some((k, v.as_str()?))).collect();
            Some(Selector::of_labels(labels?))
        });
        selectors.filter(|selector| !selector.is_everything() && selector.matches(labels)).collect()
    }

    /// Returns the labels of a namespace.
    pub(super) fn namespace_labels(&self, namespace: &str) -> Option<&BTreeMap<String, String>> {
        self.cluster.get(&Key::cluster(&kinds::NAMESPACE, namespace)).map(|entry| &*entry.labels)
    }
}

impl NodeView {
    fn empty(name: &str, node: Arc<Node>) -> Self {
        let allocatable = fit::allocatable(&node);
        let amount = |name: &str| allocatable.get(name).copied().unwrap_or_default();
        Self {
            name: name.to_owned(),
            size: (amount("cpu").milli_value(), amount("memory").value()),
            zone: node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE)).cloned(),
            allocatable,
            is_open: fit::is_open(&node),
            is_worker: fit::is_worker(&node),
            images: node_images::of_node(&node),
            node,
            usage: Usage::default(),
            staying: BTreeMap::new(),
            leaving: 0,
            scored: (0, 0),
        }
    }

    /// Updates `staying` or `leaving` for an added or removed pod.
    fn update_pod_counts(&mut self, pod: &PodInfo, is_added: bool) {
        let count = if pod.terminates_soon { &mut self.leaving } else { self.staying.entry(pod.priority).or_default() };
        *count = if is_added { *count + 1 } else { *count - 1 };
        if *count == 0 && !pod.terminates_soon {
            self.staying.remove(&pod.priority);
        }
    }

    /// Returns whether the node has a pod that one of this `priority` could preempt.
    pub(super) fn has_victims(&self, priority: i32) -> bool {
        self.staying.first_key_value().is_some_and(|(least, _)| *least < priority)
    }

    /// Returns whether the node does not respond.
    pub(super) fn is_unreachable(&self) -> bool {
        self.node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == UNREACHABLE)
    }

    /// Returns whether any pod on the node will terminate soon.
    pub(super) fn has_leaving(&self) -> bool {
        self.leaving > 0
    }

    /// Returns the value of the node's label `key`, which is its domain in that topology.
    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.node.metadata.labels.as_ref()?.get(key).map(String::as_str)
    }
}

impl Derived for PodInfo {
    fn derive(pod: &Entry) -> Option<Self> {
        #[derive(Deserialize)]
        struct PartialPod {
            metadata: PartialMetadata,
            spec: PodSpec,
            #[serde(default)]
            status: PodStatus,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct PartialMetadata {
            #[serde(default)]
            deletion_grace_period_seconds: i64,
        }
        let PartialPod { metadata, spec, status } = pod.typed()?;
        let mut info = Self::new(&pod.key.namespace, &spec, status.start_time.as_ref());
        if status.container_statuses.is_some() {
            info.requests = fit::requests_while_resized(&spec, &status);
        }
        Some(Self {
            controller: pod.controller.filter(|_| !pod.terminating),
            terminates_soon: pod.terminating && metadata.deletion_grace_period_seconds <= MAX_AWAITED_GRACE_SECS,
            ..info
        })
    }
}

impl PodInfo {
    fn new(namespace: &str, spec: &PodSpec, started: Option<&Time>) -> Self {
        Self {
            namespace: namespace.to_owned(),
            requests: fit::requests(spec),
            ports: fit::host_ports(spec),
            scored: fit::scored_requests(spec),
            controller: None,
            anti_affinity: anti_affinity(spec),
            priority: spec.priority.unwrap_or_default(),
            started: started.map_or(Wall(i64::MAX), Wall::of),
            terminates_soon: false,
        }
    }
}

/// Returns the pod's priority.
pub(super) fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or_default()
}

pub(super) fn uid(pod: &Pod) -> Option<Uid> {
    pod.metadata.uid.as_ref()?.parse().ok()
}

impl IncomingPod {
    pub(super) fn of(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        let owner = meta.owner_references.iter().flatten().find(|o| o.controller == Some(true));
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            labels: meta.labels.clone().unwrap_or_default(),
            controller: owner.and_then(|o| o.uid.parse().ok()),
            anti_affinity: pod.spec.as_ref().map(anti_affinity).unwrap_or_default(),
        }
    }
}

fn anti_affinity(spec: &PodSpec) -> Vec<PodAffinityTerm> {
    let anti = spec.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    anti.and_then(|a| a.required_during_scheduling_ignored_during_execution.clone()).unwrap_or_default()
}
