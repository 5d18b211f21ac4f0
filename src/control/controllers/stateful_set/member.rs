//! The pods of a StatefulSet, by ordinal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use skein_base::time::{Now, Wall};
use skein_object::hold;
use skein_state::store::Entry;

use super::super::node::Nodes;
use super::super::revisions::POD_LABEL;
use super::super::{Plan, pod};

/// Parses the ordinal from a pod name. Returns `None` if the name does not belong to `set`.
pub fn ordinal(set: &str, pod: &str) -> Option<u64> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    digits.parse().ok().filter(|ordinal: &u64| ordinal.to_string() == digits)
}

/// Delay before replacing a pod that its node rejected. Without it, replacements would be rejected in a tight loop.
const REJECTION_BACKOFF: Duration = Duration::from_secs(10);

/// Reasons for which a container waits after it has failed repeatedly, or cannot be created.
const FAILURES: [&str; 4] = ["CrashLoopBackOff", "CreateContainerConfigError", "ErrImageNeverPull", "ImagePullBackOff"];

fn is_failing(pod: &Pod) -> bool {
    let lists = pod.status.iter().flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let mut reasons = lists.flatten().flatten().filter_map(|it| it.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    reasons.any(|reason| FAILURES.contains(&reason))
}

/// A pod of a StatefulSet.
#[derive(Debug)]
pub struct Member {
    /// The pod in the snapshot.
    pub entry: Arc<Entry>,
    /// Time until the pod is available: zero if it is, `None` if it is not ready.
    until_available: Option<Duration>,
    /// Whether the pod was rejected by its node less than `REJECTION_BACKOFF` ago.
    pub is_in_backoff: bool,
    /// Whether the pod is lost and its run-lease prevents it from running alongside a replacement.
    pub is_replaceable: bool,
    /// Whether a container waits for one of the `FAILURES`.
    pub is_failing: bool,
}

impl Member {
    /// Returns whether the pod has succeeded or failed.
    pub fn is_finished(&self) -> bool {
        self.entry.is_finished()
    }

    /// Returns whether the pod is ready, even if it is terminating.
    pub fn is_ready(&self) -> bool {
        self.until_available.is_some()
    }

    /// Returns whether the pod has been ready for `minReadySeconds`, even if it is terminating.
    pub fn is_past_min_ready(&self) -> bool {
        self.until_available == Some(Duration::ZERO)
    }

    /// Returns whether the pod is available and not terminating.
    pub fn is_available(&self) -> bool {
        self.is_past_min_ready() && !self.entry.terminating
    }

    /// Returns the name of the revision that the pod was created from.
    pub fn revision(&self) -> &str {
        self.entry.labels.get(POD_LABEL).map_or("", String::as_str)
    }
}

/// All pods of one StatefulSet.
#[derive(Debug)]
pub struct Members(BTreeMap<u64, Member>);

impl Members {
    /// Reads the pods, and requeues for when the next one becomes available, is lost, or leaves its backoff.
    pub fn of(
        plan: &mut Plan,
        nodes: &mut Nodes<'_>,
        set: &str,
        pods: Vec<Arc<Entry>>,
        min_ready: Duration,
        now: Now,
    ) -> Self {
        let mut members = BTreeMap::new();
        for entry in pods {
            let Some(ordinal) = ordinal(set, &entry.key.name) else { continue };
            let pod: Pod = entry.typed().unwrap_or_default();
            let running = entry.phase.as_deref() == Some("Running");
            let until_available = pod::until_available(&pod, min_ready, now.wall).filter(|_| running);
            let holds = hold::is_hold(pod.metadata.annotations.as_ref());
            let until_lost = nodes.until_lost(&entry).filter(|_| holds);
            let backoff = pod::rejected_at(&pod).map(|at| remaining_backoff(at, now.wall));
            for wait in [until_available, until_lost, backoff].into_iter().flatten().filter(|wait| !wait.is_zero()) {
                plan.requeue_after(wait);
            }
            // A pod held only by a finalizer has already been force-deleted.
            let is_held = entry.terminating && pod.metadata.deletion_grace_period_seconds == Some(0);
            let is_replaceable = until_lost == Some(Duration::ZERO) && !is_held;
            let is_in_backoff = backoff.is_some_and(|left| !left.is_zero());
            let is_failing = is_failing(&pod);
            members.insert(ordinal, Member { entry, until_available, is_in_backoff, is_replaceable, is_failing });
        }
        Self(members)
    }

    /// Finds the pod of an ordinal.
    pub fn get(&self, ordinal: u64) -> Option<&Member> {
        self.0.get(&ordinal)
    }

    /// Returns all pods in ordinal order.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Member> {
        self.0.values()
    }

    /// Returns all pods with their ordinals, in order.
    pub fn numbered(&self) -> impl DoubleEndedIterator<Item = (u64, &Member)> {
        self.0.iter().map(|(ordinal, member)| (*ordinal, member))
    }
}

/// Returns the remaining backoff of a pod rejected at `refused`. A time in the future came from a wrong clock and is
/// ignored.
fn remaining_backoff(rejected_at: Wall, now: Wall) -> Duration {
    let left = u64::try_from((rejected_at + REJECTION_BACKOFF).0.saturating_sub(now.0)).unwrap_or(0);
    Some(Duration::from_micros(left)).filter(|left| *left <= REJECTION_BACKOFF).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_number_is_an_ordinal() {
        let table = [
            ("db-0", Some(0)),
            ("db-12", Some(12)),
            ("db-01", None),
            ("db-+1", None),
            ("db-", None),
            ("db-a", None),
            ("db-0-1", None),
            ("web-1", None),
            ("db", None),
        ];
        for (pod, expected) in table {
            assert_eq!(ordinal("db", pod), expected, "{pod}");
        }
        assert_eq!(ordinal("db-0", "db-0-1"), Some(1));
    }
}
