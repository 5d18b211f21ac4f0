//! Pods and the workloads that own them.

mod autoscaler;
mod cause;
pub(super) mod deletion;
pub(super) mod events;
pub(super) mod gone;
mod groups;
mod jobs;
pub(super) mod owners;
mod pod;
mod refusal;
mod rollbacks;
mod rollout;
mod scan;
pub(super) mod seeds;

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_app::Scope;
use skein_object::kinds::{
    CRON_JOB, DAEMON_SET, DEPLOYMENT, HORIZONTAL_POD_AUTOSCALER, JOB, NODE, POD, REPLICA_SET, REPLICATION_CONTROLLER,
    STATEFUL_SET,
};
use skein_object::{Kind, keys};
use skein_state::storage::disk;
use skein_state::store::Entry;
use skein_update_policy::rollback::UNDECIDED;

use crate::finding::{Finding, Severity};
pub(super) use cause::{ask, kubectl, some_of};
pub(super) use groups::of_workload as pods_of;
pub(super) use pod::{SCHEDULER_PREFIX, distance, is_witness, request};
pub(super) use refusal::cite;
pub use rollbacks::{failed_update, open_question};
pub(super) use rollbacks::{point_to_kept_data, superseded_rollbacks};
pub use scan::is_ready;

/// The kinds that run or scale pods.
const WORKLOADS: [&Kind; 8] = [
    &DEPLOYMENT,
    &STATEFUL_SET,
    &DAEMON_SET,
    &REPLICA_SET,
    &REPLICATION_CONTROLLER,
    &JOB,
    &CRON_JOB,
    &HORIZONTAL_POD_AUTOSCALER,
];

/// Returns whether a kind belongs to this area.
pub fn has_kind(kind: &Kind) -> bool {
    *kind == POD || WORKLOADS.contains(&kind)
}

/// Explains an object with at least one finding. Returns `None` if its kind belongs to another area.
pub fn explain(scope: &Scope<'_>, entry: &Entry) -> Option<Vec<Finding>> {
    Some(match entry.key.kind {
        kind if *kind == POD => pod::explain(scope, entry),
        kind if !WORKLOADS.contains(&kind) => return None,
        _ if entry.terminating => {
            deletion::explain(scope, entry, &entry.value()).into_iter().chain(pods_of(scope, entry)).collect()
        }
        kind if *kind == JOB => jobs::explain_job(scope, entry),
        kind if *kind == CRON_JOB => jobs::explain_cron_job(scope, entry),
        kind if *kind == HORIZONTAL_POD_AUTOSCALER => autoscaler::explain(scope, entry),
        _ => rollout::explain(scope, entry),
    })
}

/// Explains a pod that does not start because its node lacks its data.
pub fn missing_data(scope: &Scope<'_>, entry: &Entry) -> Option<Finding> {
    let may_wait = entry.phase.as_deref() == Some("Pending") && (!entry.ties.is_empty() || entry.mentions("hostPath"));
    let cause = may_wait.then(|| pod::diagnose(scope, entry, false))??;
    [super::HOST_PATH_EMPTY, super::VOLUME_DAMAGED].contains(&cause.name.as_str()).then(|| cause.of_pod(&entry.key))
}

/// Returns the root cause of a pod that is neither ready nor completed. It is `Info` while the pod starts normally.
pub fn pod_cause(scope: &Scope<'_>, pod: &Entry) -> Option<Finding> {
    if is_ready(pod) && !pod.terminating {
        return None;
    }
    Some(pod::diagnose(scope, pod, false)?.of_pod(&pod.key))
}

/// Returns whether the list of problems has one that keeps a workload from its work, so that `apps` can agree with it.
///
/// If the workload `is_served`, the pods that it has replaced do not count.
pub fn has_problem(scope: &Scope<'_>, workload: &Arc<Entry>, is_served: bool) -> bool {
    if is_finished_run(workload) {
        return false;
    }
    let mut pods = if *workload.key.kind == POD { vec![workload] } else { scope.pods_of(workload) };
    let is_lost = |pod: &Entry| pod.node.as_ref().is_some_and(|node| !disk::is_reachable(scope.snapshot, node));
    // Reading the Node is slow, and a ready pod is rarely examined anyway.
    let is_replaced = |pod: &Entry| pod.terminating || !is_ready(pod) && is_lost(pod);
    pods.retain(|pod| !(is_served && is_replaced(pod)));
    // `apps` shows an open question beside the state.
    let counts = |it: &Finding| it.severity == Severity::Problem && !(is_served && it.cause == UNDECIDED);
    groups::has_problem(scope, &pods)
        || WORKLOADS.contains(&workload.key.kind) && obstacles(scope, workload).iter().any(counts)
}

/// Returns whether an object is the pod of a `compose run` that has ended. Its user has seen the outcome.
pub(super) fn is_finished_run(entry: &Entry) -> bool {
    *entry.key.kind == POD && entry.is_finished() && entry.labels.contains_key(keys::COMPOSE_RUN)
}

/// Lists this area's problems, with one finding for each workload and cause.
pub fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let mut findings = groups::problems(scope, namespace);
    if namespace.is_none() && scope.may_list(&NODE, None) {
        // The node is listed itself, and every DaemonSet has a pod on it.
        let is_of_node = |finding: &Finding| ["NodeUnreachable", "NodeNotReady"].contains(&&*finding.cause);
        findings.retain(|finding| finding.object.kind != DAEMON_SET.kind || !is_of_node(finding));
    }
    findings.iter_mut().for_each(|finding| rollbacks::add_excuse(scope, finding));
    let workloads = WORKLOADS.iter().flat_map(|kind| scope.list(kind, namespace));
    findings.extend(workloads.flat_map(|entry| obstacles(scope, entry)).filter(|it| it.severity != Severity::Info));
    let is_symptom = |finding: &Finding| finding.cause == rollout::DEADLINE_EXCEEDED;
    if findings.iter().any(is_symptom) {
        let explained: BTreeSet<_> = findings.iter().filter(|it| !is_symptom(it)).map(|it| it.object.clone()).collect();
        findings.retain(|finding| !is_symptom(finding) || !explained.contains(&finding.object));
    }
    findings
}

/// Lists what is wrong with a workload apart from its pods.
fn obstacles(scope: &Scope<'_>, entry: &Entry) -> Vec<Finding> {
    match entry.key.kind {
        _ if entry.terminating => deletion::explain(scope, entry, &entry.value()).into_iter().collect(),
        _ if owners::workload(scope, entry).uid != entry.uid => Vec::new(),
        kind if *kind == JOB => jobs::job_obstacle(scope, entry, &entry.key).into_iter().collect(),
        kind if *kind == CRON_JOB => jobs::cron_job_obstacles(scope, entry),
        kind if *kind == HORIZONTAL_POD_AUTOSCALER => autoscaler::obstacle(scope, entry).into_iter().collect(),
        _ => rollbacks::explain(scope, entry).into_iter().chain(rollout::obstacles(scope, entry)).collect(),
    }
}
