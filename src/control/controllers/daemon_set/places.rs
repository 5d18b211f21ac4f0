//! On which nodes a DaemonSet's pods run, and which sets a change of a node concerns.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{Node, PodSpec, Taint, Toleration};

use skein_auth::authorization::PrivilegedAccounts;
use skein_object::{Key, Selector, fit, kinds};
use skein_state::store::{Entry, RETURNING, Snapshot, UNREACHABLE, WatchEvent};

use crate::controllers::node::NO_EXECUTE;

/// What every daemon pod tolerates besides what its template says: key and effect.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", NO_EXECUTE),
    (UNREACHABLE, NO_EXECUTE),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// What one in the host's network tolerates too.
const WITHOUT_NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// What a node is to a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// It should run a pod.
    pub runs: bool,
    /// It would run a pod, but it is a worker and the pod is privileged.
    pub is_skipped_worker: bool,
    /// It may keep the one that it runs.
    pub stays: bool,
    /// It answers, and what it holds is known.
    pub is_settled: bool,
}

/// What a set's pods ask of a node.
pub struct Needs<'a> {
    pod: PodSpec,
    view: &'a Snapshot,
    namespace: &'a str,
    /// Whether the pods are privileged; read at the first worker, since that goes through the bindings.
    is_privileged: OnceCell<bool>,
}

impl<'a> Needs<'a> {
    /// Reads what a set asks for.
    pub fn of(view: &'a Snapshot, namespace: &'a str, spec: &DaemonSetSpec) -> Self {
        let mut pod = spec.template.spec.clone().unwrap_or_default();
        let tolerations = pod.tolerations.get_or_insert_default();
        tolerations.extend(tolerated(pod.host_network == Some(true)));
        // It is about to be what it was: the set runs there all the while.
        tolerations.push(exists(RETURNING, "NoSchedule"));
        Self { pod, view, namespace, is_privileged: OnceCell::new() }
    }

    /// Lists the nodes that have the labels which the set asks for.
    pub fn nodes(&self) -> Vec<&'a Arc<Entry>> {
        self.view.selected(&kinds::NODE, None, &Selector::of_labels(self.pod.node_selector.iter().flatten()))
    }

    /// Tells what a node is to the set.
    pub fn place(&self, node: &Entry) -> Place {
        self.place_of(&node.typed::<Node>().unwrap_or_default())
    }

    fn place_of(&self, node: &Node) -> Place {
        let named = self.pod.node_name.as_ref().filter(|name| !name.is_empty());
        let fits =
            named.is_none_or(|name| Some(name) == node.metadata.name.as_ref()) && fit::matches_node(&self.pod, node);
        let tolerates = |effects: &[&str]| fit::untolerated(&self.pod, node, effects).is_none();
        let is_away = |taint: &Taint| [RETURNING, UNREACHABLE].contains(&taint.key.as_str());
        let is_schedulable = fits && tolerates(&["NoSchedule", NO_EXECUTE]);
        let is_skipped_worker = is_schedulable && self.skips_worker(node);
        Place {
            runs: is_schedulable && !is_skipped_worker,
            is_skipped_worker,
            stays: fits && tolerates(&[NO_EXECUTE]),
            is_settled: !taints(node).iter().any(is_away),
        }
    }

    /// Returns whether `node` is a worker that privileged pods have not asked for. For a DaemonSet, tolerating every taint is the
    /// usual way to ask for every node.
    fn skips_worker(&self, node: &Node) -> bool {
        let is_wildcard = |toleration: &Toleration| {
            toleration.key.as_deref().is_none_or(str::is_empty)
                && matches!(toleration.effect.as_deref(), None | Some("" | "NoSchedule"))
        };
        fit::is_worker(node)
            && !fit::asks_for_worker(&self.pod, node)
            && !self.pod.tolerations.iter().flatten().any(is_wildcard)
            && *self.is_privileged.get_or_init(|| PrivilegedAccounts::of(self.view).includes(self.namespace, &self.pod))
    }
}

/// Returns the tolerations that daemon pods have of themselves.
pub fn tolerated(host_network: bool) -> impl Iterator<Item = Toleration> {
    let all = TOLERATED.into_iter().chain(host_network.then_some(WITHOUT_NETWORK));
    all.map(|(key, effect)| exists(key, effect))
}

fn exists(key: &str, effect: &str) -> Toleration {
    let text = |text: &str| Some(text.to_owned());
    Toleration { key: text(key), operator: text("Exists"), effect: text(effect), ..Toleration::default() }
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// Names the sets to which a node is something else than before. Most of what a node says of itself changes that for none, so
/// then no set is looked at.
pub fn sets_of_node(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let read = |side: &Option<Arc<Entry>>| side.as_ref().and_then(|node| node.typed::<Node>());
    let (old, new) = (read(&event.old), read(&event.new));
    if old.as_ref().map(offer) == new.as_ref().map(offer) {
        return Vec::new();
    }
    let concerned = |set: &&Arc<Entry>| {
        let Some(spec) = set.typed::<DaemonSet>().and_then(|set| set.spec) else { return false };
        let needs = Needs::of(view, &set.key.namespace, &spec);
        let place = |node: &Option<Node>| node.as_ref().map(|node| needs.place_of(node));
        place(&old) != place(&new)
    };
    view.list(&kinds::DAEMON_SET, None).filter(concerned).map(|set| set.key.clone()).collect()
}

/// Names all sets if a binding may have changed which of them run on workers.
pub fn sets_of_binding(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let workers = Selector::of_labels([(fit::WORKER_ROLE, "")]);
    if !PrivilegedAccounts::depends_on(event.key()) || view.selected(&kinds::NODE, None, &workers).is_empty() {
        return Vec::new();
    }
    view.list(&kinds::DAEMON_SET, None).map(|set| set.key.clone()).collect()
}

/// What of a node says where it stands to any set.
fn offer(node: &Node) -> impl PartialEq + use<'_> {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let conditions: BTreeMap<&str, &str> = conditions.map(|c| (c.type_.as_str(), c.status.as_str())).collect();
    (node.metadata.labels.as_ref(), taints(node), conditions)
}
