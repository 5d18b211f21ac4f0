//! Chooses the surplus pods to delete, and when. The choice is deterministic, so all leaders agree on the same state.
//!
//! Duplicates in a slot go first. They arise when a pod is replaced during a partition, and the oldest ready one is
//! kept. After that, upstream's order (`ActivePodsWithRanks`) applies, which deletes the younger of two equal pods. No
//! more than the surplus is ever deleted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;

use skein_base::ids::Uid;
use skein_base::order::Order as _;
use skein_base::time::Wall;
use skein_object::keys;
use skein_object::kinds;
use skein_object::time::KubeTime;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use crate::controllers::node::{NodeCertainty, Nodes};
use crate::controllers::{dependent_note, image_volume, is_made_by_caretaker};

use super::{Plan, Replica, component, create, pod};

/// Annotation with a pod's deletion cost. Pods with a lower cost are deleted first.
const COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Returns whether enough is known about the nodes to choose which of `replicas` to delete.
///
/// This is false while any node is rejoining, even one without a replica: it may hold pods or a replica count that the
/// snapshot does not show yet, or shows only in an intermediate state. It is also false while a replica's node is
/// unreachable but not yet lost, because its pods look less healthy than they may be. The latter does not matter when
/// scaling to zero.
pub fn may_delete(nodes: &mut Nodes<'_>, replicas: &[Replica], wanted: usize) -> bool {
    let doubtful = replicas.iter().any(|r| nodes.certainty(&r.entry) == NodeCertainty::Doubtful);
    (wanted == 0 || !doubtful) && !nodes.is_any_returning()
}

/// Chooses the pods to delete so that `wanted` remain. Lost pods are included only if `wanted` is zero. With
/// `leaderless`, lost pods are never chosen, and pods created by a caretaker go first.
pub fn choose<'a>(
    view: &Snapshot,
    set: &Entry,
    replicas: &'a [Replica],
    lost: &'a [Replica],
    wanted: usize,
    leaderless: bool,
) -> Vec<&'a Replica> {
    if wanted == 0 && !leaderless {
        return replicas.iter().chain(lost).collect();
    }
    let count = replicas.len().saturating_sub(wanted);
    if count == 0 {
        return Vec::new();
    }
    let (per_node, duplicate_uids) = (pods_per_node(view, set), duplicates(replicas));
    let first = |r: &Replica| leaderless && is_made_by_caretaker(&r.entry);
    // The next rollout starts from slot 0, and has to find the data of the pods that stay.
    let is_numbered = |pod: &Entry| pod.mentions(keys::DOCKER) || image_volume::has_claims(view, pod);
    let data_slot = |r: &Replica| Reverse(create::slot(r).filter(|_| is_numbered(&r.entry)));
    let mut order: Vec<&Replica> = replicas.iter().collect();
    order.sort_by_cached_key(|r| {
        (!first(r), !duplicate_uids.contains(&r.entry.uid), data_slot(r), deletion_rank(r, &per_node))
    });
    order.truncate(count);
    order
}

/// Returns the pods whose slot is kept by another pod.
fn duplicates(replicas: &[Replica]) -> BTreeSet<Uid> {
    let mut slots: BTreeMap<usize, Vec<&Replica>> = BTreeMap::new();
    for replica in replicas {
        if let Some(slot) = create::slot(replica) {
            slots.entry(slot).or_default().push(replica);
        }
    }
    let extras = slots.into_values().flat_map(|mut holders| {
        let ready = holders.iter().filter(|r| pod::ready_since(&r.pod).is_some());
        let ready_nodes = Vec::from_iter(ready.map(|r| &r.entry.node));
        holders.order_by_key(|r| {
            // A Compose service has files in its container, which a quicker replacement on the same node lacks.
            let counts_as_ready = pod::ready_since(&r.pod).is_some()
                || r.entry.labels.contains_key(keys::COMPOSE_SERVICE) && ready_nodes.contains(&&r.entry.node);
            let created = r.pod.metadata.creation_timestamp.as_ref().map_or(Wall(i64::MAX), Wall::of);
            (!counts_as_ready, created, r.entry.uid)
        });
        holders.into_iter().skip(1)
    });
    extras.map(|r| r.entry.uid).collect()
}

/// Plans the deletion of pods.
pub fn delete<'a>(plan: &mut Plan, set: &Entry, to_delete: impl Iterator<Item = &'a Replica>) {
    for replica in to_delete {
        let entry = &replica.entry;
        let options = DeleteOptions { when: Precondition::same(entry), ..DeleteOptions::default() };
        plan.changes.push(Change::Delete { key: entry.key.clone(), options });
        let message = format!("Deleted pod: {}", entry.key.name);
        plan.notes.push(dependent_note(set, component(set), "SuccessfulDelete", &entry.key, message));
    }
}

/// Sort key for deletion. The smallest is deleted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeletionRank {
    scheduled: bool,
    phase: u8,
    ready: bool,
    cost: i32,
    neighbours: Reverse<usize>,
    /// Unknown before known, newest before oldest.
    ready_since: (bool, Reverse<Wall>),
    restarts: Reverse<i32>,
    sidecar_restarts: Reverse<i32>,
    created: (bool, Reverse<Wall>),
    /// Tie-breaker. Upstream breaks ties randomly.
    uid: Uid,
}

fn deletion_rank(replica: &Replica, per_node: &BTreeMap<String, usize>) -> DeletionRank {
    let Replica { entry, pod } = replica;
    let ready = pod::ready_since(pod);
    let (restarts, sidecar_restarts) = restarts(pod);
    let created = pod.metadata.creation_timestamp.as_ref().map(Wall::of);
    DeletionRank {
        scheduled: entry.node.is_some(),
        phase: match entry.phase.as_deref() {
            Some("Running") => 2,
            Some("Unknown") => 1,
            _ => 0,
        },
        ready: ready.is_some(),
        cost: cost(pod),
        neighbours: Reverse(entry.node.as_ref().and_then(|n| per_node.get(n)).copied().unwrap_or(0)),
        ready_since: newest_first(ready),
        restarts: Reverse(restarts),
        sidecar_restarts: Reverse(sidecar_restarts),
        created: newest_first(created),
        uid: entry.uid,
    }
}

fn newest_first(time: Option<Wall>) -> (bool, Reverse<Wall>) {
    let time = time.unwrap_or_default();
    (time != Wall::default(), Reverse(time))
}

fn cost(pod: &Pod) -> i32 {
    let annotations = pod.metadata.annotations.as_ref();
    annotations.and_then(|a| a.get(COST)?.parse().ok()).unwrap_or(0)
}

/// Counts active pods per node across all ReplicaSets with the same controller, so that a rollout deletes first where
/// old and new pods are concentrated.
fn pods_per_node(view: &Snapshot, set: &Entry) -> BTreeMap<String, usize> {
    let siblings: Vec<Uid> = match set.controller {
        Some(owner) => view.controlled_by(owner, set.key.kind).map(|e| e.uid).collect(),
        None => vec![set.uid],
    };
    let mut per_node = BTreeMap::new();
    let pods = siblings.iter().flat_map(|uid| view.controlled_by(*uid, &kinds::POD));
    for node in pods.filter(|e| pod::active(e)).filter_map(|e| e.node.clone()) {
        *per_node.entry(node).or_default() += 1;
    }
    per_node
}

/// Returns the highest restart count among containers, and among sidecars (init containers with
/// `restartPolicy: Always`).
fn restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else { return (0, 0) };
    let max_of = |it: &mut dyn Iterator<Item = i32>| it.max().unwrap_or(0);
    let init = pod.spec.iter().flat_map(|s| s.init_containers.iter().flatten());
    let sidecars: Vec<&str> =
        init.filter(|c| c.restart_policy.as_deref() == Some("Always")).map(|c| c.name.as_str()).collect();
    let regular = max_of(&mut status.container_statuses.iter().flatten().map(|s| s.restart_count));
    let init = status.init_container_statuses.iter().flatten();
    let sidecar = max_of(&mut init.filter(|s| sidecars.contains(&s.name.as_str())).map(|s| s.restart_count));
    (regular, sidecar)
}
