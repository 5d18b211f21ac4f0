//! The pods that would follow a volume to another node.
//!
//! A workload's pod is built from its template, so that the answer is the same while the pod is being replaced, and an
//! edit of the template counts at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::order::Order as _;
use skein_object::classes::{self, Classes};
use skein_object::typed::{self, Workload};
use skein_object::{Key, Kind, defaults, fit, kinds, limits};
use skein_state::storage::pins::Group;
use skein_state::storage::{Claim, VolumeBinding, VolumeKind};
use skein_state::store::{Entry, Snapshot};

use super::view::priority;

/// The pods that a [`Group`] needs, highest priority first.
pub(super) struct NextPods {
    /// The workload or pod that each is made from.
    pub sources: Vec<Key>,
    pub pods: Vec<Pod>,
    /// The present pods of the group's claims.
    pub replaced: Vec<Uid>,
}

impl NextPods {
    /// Lists one pod for each workload, since one is enough for it to go on, and each pod without such a workload.
    pub fn of(cluster: &Snapshot, group: &Group<'_>) -> Self {
        let present = Vec::from_iter(
            group.claims().flat_map(|it| cluster.tied(&kinds::POD, Some(&it.entry.key.namespace), &it.entry.key.name)),
        );
        let is_user = |uid: Uid| group.users.iter().any(|user| user.entry.uid == uid);
        let has_workload = |pod: &Entry| {
            let grandparent = pod.controller.and_then(|uid| cluster.by_uid(uid)?.controller);
            pod.controller.into_iter().chain(grandparent).any(is_user)
        };
        let mut sources = Vec::from_iter(group.users.iter().map(|user| &user.entry).filter(|it| !has_workload(it)));
        if sources.is_empty() {
            sources.extend(present.iter().copied().find(|pod| will_be_recreated(cluster, pod)));
        }
        // A user of several of the claims is listed for each.
        sources.order_by_key(|it| it.uid);
        sources.dedup_by_key(|it| it.uid);
        let mut all = Vec::from_iter(sources.into_iter().filter_map(|it| Some((it.key.clone(), next(cluster, it)?))));
        all.order_by_key(|(_, pod)| std::cmp::Reverse(priority(pod)));
        let (sources, pods) = all.into_iter().unzip();
        Self { sources, pods, replaced: present.iter().map(|pod| pod.uid).collect() }
    }

    /// Returns whether one of the pods has a request or a rule whose outcome depends on other pods.
    pub fn compete(&self) -> bool {
        self.pods.iter().filter_map(|pod| pod.spec.as_ref()).any(|spec| {
            let needs_room = !fit::requests(spec).is_empty() || !fit::host_ports(spec).is_empty();
            let repels = spec.affinity.as_ref().is_some_and(|it| it.pod_anti_affinity.is_some());
            needs_room || repels || spec.topology_spread_constraints.is_some()
        })
    }
}

/// Lists the pods that are not on `node` now but can run nowhere else, since their volumes are there or are failing over
/// to it. Those of `own` are left out.
pub(super) fn expected_on(cluster: &Snapshot, node: &str, own: &Group<'_>) -> Vec<Pod> {
    // Two volumes that were named in the same instant would otherwise call each other off, again and again.
    let is_named = VolumeBinding::of_claim(cluster, own.claim().entry.uid).is_some_and(|it| it.forced);
    let is_there = |binding: &VolumeBinding| match &binding.to {
        Some(to) => to == node && binding.forced && !is_named,
        None => binding.primary == node,
    };
    let has_pod = |claim: &Entry| {
        let mut users = cluster.tied(&kinds::POD, Some(&claim.key.namespace), &claim.key.name);
        users.any(|pod| pod.node.as_deref() == Some(node) && !pod.terminating && !pod.is_finished())
    };
    // Most claims have their pod, and need not be parsed.
    let lacks_pod = |uid: &Uid| cluster.by_uid(*uid).is_some_and(|claim| !has_pod(claim));
    let mut seen = BTreeSet::from_iter(own.claims().map(|it| it.entry.uid));
    let mut pods = Vec::new();
    for binding in VolumeBinding::of_node(cluster, node).filter(|it| it.kind == VolumeKind::Local && is_there(it)) {
        let uid = binding.claim.filter(|uid| !seen.contains(uid) && lacks_pod(uid));
        let Some(claim) = uid.and_then(|uid| Claim::by_uid(cluster, uid)) else { continue };
        let group = Group::of(cluster, &claim);
        seen.extend(group.claims().map(|it| it.entry.uid));
        if group.others.iter().all(|(other, binding)| is_there(binding) && !has_pod(&other.entry)) {
            let next = NextPods::of(cluster, &group);
            let all = next.sources.iter().zip(next.pods);
            pods.extend(all.filter(|(source, _)| wants_pod(cluster, source, &claim)).map(|(_, pod)| pod));
        }
    }
    pods
}

/// Returns whether `source` is not stopped, nor scaled down to below the member that `claim` belongs to.
fn wants_pod(cluster: &Snapshot, source: &Key, claim: &Claim) -> bool {
    let Some(object) = cluster.get(source).map(|it| it.shared_value()) else { return false };
    let spec = Workload::of(&object).spec();
    let suffix = claim.entry.key.name.rsplit_once(&format!("-{}-", source.name));
    let ordinal = suffix.filter(|_| *source.kind == kinds::STATEFUL_SET).and_then(|(_, it)| it.parse::<u64>().ok());
    let index = ordinal.map_or(Some(0), |ordinal| ordinal.checked_sub(spec.ordinals().start()));
    index.is_some_and(|index| index < spec.replicas().unwrap_or(1))
}

/// Returns whether a pod is an operator's. There is no template then, and the evicted pod is the best guess of the next.
fn will_be_recreated(cluster: &Snapshot, pod: &Arc<Entry>) -> bool {
    let owner = pod.controller.and_then(|uid| cluster.by_uid(uid));
    owner.is_some_and(|it| it.key.kind.is_custom()) && typed::Pod::of(&pod.value()).spec().restart_policy() == "Always"
}

fn next(cluster: &Snapshot, source: &Entry) -> Option<Pod> {
    let mut pod: Pod = if *source.key.kind == kinds::POD {
        source.typed()?
    } else {
        let workload = source.shared_value();
        let template = Workload::of(&workload).spec().template();
        let metadata = json!({"namespace": source.key.namespace, "labels": template.metadata().labels().json()});
        let mut object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
        object["spec"] = template.spec().json().clone();
        admit(cluster, &source.key.namespace, &mut object);
        skein_object::json::typed(&object)?
    };
    pod.spec.as_mut()?.node_name = None;
    pod.metadata.deletion_timestamp = None;
    pod.status = None;
    Some(pod)
}

/// Gives a pod the requests, ports and priority that the API server would. Webhooks are not asked.
pub(super) fn admit(cluster: &Snapshot, namespace: &str, pod: &mut Value) {
    defaults::apply(&kinds::POD, pod);
    for range in cluster.list(&kinds::LIMIT_RANGE, Some(namespace)).filter_map(|it| it.typed()) {
        limits::apply_defaults(&range, pod);
    }
    let named = |kind: &'static Kind, name: &str| Some(cluster.get(&Key::cluster(kind, name))?.value());
    let priorities = || cluster.list(&kinds::PRIORITY_CLASS, None).map(|class| class.value()).collect();
    // A missing class keeps the pod off all nodes alike, so it says nothing about one.
    classes::admit(pod, &Classes { named: &named, priorities: &priorities }).ok();
}
