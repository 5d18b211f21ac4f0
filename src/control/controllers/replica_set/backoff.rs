//! Backoff for pods that the kubelet rejects.
//!
//! A template may name a node that cannot run its pods. The node rejects each pod immediately, so without a backoff
//! hundreds would fail per minute. Replacements wait 10 s, then twice as long as the previous ones, up to 5 minutes,
//! like `CrashLoopBackOff`. Pods rejected because the scheduler had incomplete information are replaced immediately, up
//! to `spec.replicas` of them.

use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSetSpec;
use k8s_openapi::api::core::v1::Pod;

use skein_base::time::{Now, Wall};
use skein_object::kinds;
use skein_state::store::{Entry, Snapshot};

use crate::controllers::pod;

const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Age after which a rejection no longer counts.
const RESET_AFTER: Duration = Duration::from_secs(900);
/// Pods rejected within this interval count as one batch.
const BATCH_WINDOW: Duration = Duration::from_secs(5);

/// Returns the time until `set` may create pods again.
pub fn remaining(view: &Snapshot, set: &Entry, spec: &ReplicaSetSpec, now: Now) -> Duration {
    let ended = view.controlled_by(set.uid, &kinds::POD).filter(|pod| pod.is_finished());
    let mut refused: Vec<Wall> = ended.filter_map(|pod| pod::rejected_at(&pod.typed::<Pod>()?)).collect();
    refused.retain(|at| *at + RESET_AFTER > now.wall);
    refused.sort_unstable();
    let template = spec.template.as_ref().and_then(|template| template.spec.as_ref());
    let names_node = template.is_some_and(|spec| spec.node_name.as_ref().is_some_and(|node| !node.is_empty()));
    let free = if names_node { 0 } else { usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0) };
    let Some(last) = refused.last().copied().filter(|_| refused.len() > free) else { return Duration::ZERO };
    let before = refused.into_iter().rev().find(|at| *at + BATCH_WINDOW < last);
    let waited = before.map_or(Duration::ZERO, |before| between(before, last));
    between(now.wall, last + (waited * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF))
}

fn between(from: Wall, to: Wall) -> Duration {
    Duration::from_micros(u64::try_from(to.0.saturating_sub(from.0)).unwrap_or(0))
}
