//! DaemonSet status: node counts.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};

use skein_state::store::{Change, Precondition};

use crate::controllers::pod;

use super::{DaemonSetSync, NodePods};

/// Plans a status update if it changed, and a requeue for when the next pod passes `minReadySeconds`.
pub fn update_status(
    sync: &mut DaemonSetSync<'_>,
    set: &DaemonSet,
    by_node: &BTreeMap<String, NodePods>,
    collisions: i32,
) {
    let (mut desired, mut current, mut misplaced, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for node_pods in by_node.values() {
        let best = node_pods.pods.first();
        if !node_pods.eligibility.should_run {
            misplaced += i32::from(best.is_some());
            continue;
        }
        desired += 1;
        let Some(best) = best else { continue };
        current += 1;
        updated += i32::from(sync.is_current(best));
        ready += i32::from(pod::ready_since(&best.pod).is_some());
        available += i32::from(sync.is_available(best));
    }
    let waits = super::pods(by_node).filter_map(|daemon| sync.until_available(daemon));
    if let Some(next) = waits.filter(|wait| *wait > Duration::ZERO).min() {
        sync.plan.requeue_after(next);
    }
    let before = set.status.as_ref();
    let status = DaemonSetStatus {
        desired_number_scheduled: desired,
        current_number_scheduled: current,
        number_misscheduled: misplaced,
        number_ready: ready,
        number_available: non_zero(available),
        number_unavailable: non_zero(desired - available),
        updated_number_scheduled: non_zero(updated),
        observed_generation: set.metadata.generation,
        collision_count: non_zero(collisions),
        conditions: before.and_then(|status| status.conditions.clone()),
    };
    if before != Some(&status) {
        let status = serde_json::to_value(status).expect("a status serialises");
        let when = Precondition::same(sync.entry);
        sync.plan.changes.push(Change::Status { key: sync.entry.key.clone(), status, when });
    }
}

/// Maps 0 to `None`, as Kubernetes omits zero counts.
fn non_zero(count: i32) -> Option<i32> {
    Some(count).filter(|n| *n != 0)
}
