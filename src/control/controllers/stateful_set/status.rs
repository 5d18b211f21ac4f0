//! StatefulSet status: pod counts and rollout progress.

use k8s_openapi::api::apps::v1::StatefulSetStatus;

use skein_state::store::{Change, Entry, Precondition};

use super::super::Plan;
use super::super::revisions::{Revision, Revisions};
use super::member::{Member, Members};
use super::params::StatefulSetParams;

/// Plans a status update if it changed. `current` is the revision that the rollout started from.
pub fn update_status(
    plan: &mut Plan,
    set: &Entry,
    params: &StatefulSetParams,
    before: &StatefulSetStatus,
    members: &Members,
    revisions: &Revisions,
    current: &Revision,
) {
    let count = |is: &dyn Fn(&Member) -> bool| {
        i32::try_from(members.all().filter(|member| is(member)).count()).unwrap_or(i32::MAX)
    };
    let count_of_revision = |revision: &Revision| count(&|m| !m.entry.terminating && m.revision() == revision.name);
    let update = revisions.current();
    let (replicas, ready, updated) = (count(&|_| true), count(&Member::is_ready), count_of_revision(update));
    // A rollout is complete only when all desired pods exist and are updated and ready. If the existing pods sufficed,
    // pods below the partition would lose their template when deleted.
    let is_complete = params.rolling && [replicas, ready, updated].iter().all(|count| *count == params.replicas);
    let current = if is_complete { update } else { current };
    let status = StatefulSetStatus {
        replicas,
        ready_replicas: non_zero(ready),
        available_replicas: Some(count(&Member::is_past_min_ready)),
        current_replicas: non_zero(count_of_revision(current)),
        updated_replicas: non_zero(updated),
        current_revision: Some(current.name.clone()),
        update_revision: Some(update.name.clone()),
        collision_count: Some(revisions.collisions),
        observed_generation: params.generation,
        conditions: before.conditions.clone(),
    };
    if *before != status {
        let status = serde_json::to_value(status).expect("a status serialises");
        plan.changes.push(Change::Status { key: set.key.clone(), status, when: Precondition::same(set) });
    }
}

/// Maps 0 to `None`, as Kubernetes omits zero counts.
fn non_zero(count: i32) -> Option<i32> {
    Some(count).filter(|n| *n != 0)
}
