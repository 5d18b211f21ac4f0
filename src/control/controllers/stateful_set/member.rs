//! The pods that a StatefulSet has, by their ordinals.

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

/// Reads the ordinal of a StatefulSet's pod from its name. `None` if it is not called as one of its pods.
pub fn ordinal(set: &str, pod: &str) -> Option<u64> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    digits.parse().ok().filter(|ordinal: &u64| ordinal.to_string() == digits)
}

/// For how long a pod is let lie that its node refused. The next one of its name would be refused at once as well, over and over.
const REST: Duration = Duration::from_secs(10);

/// One pod.
#[derive(Debug)]
pub struct Member {
    /// What the view shows of it.
    pub entry: Arc<Entry>,
    /// How long until it is available: zero if it is, `None` if it is not ready.
    until_available: Option<Duration>,
    /// Whether its node has refused it just now.
    pub is_resting: bool,
    /// Whether its node is lost and its run-lease sees to it that it does not run beside another of its name.
    pub is_replaceable: bool,
}

impl Member {
    /// Whether it has run its course.
    pub fn is_finished(&self) -> bool {
        pod::finished(&self.entry)
    }

    /// Whether it is ready, on its way out or not.
    pub fn is_ready(&self) -> bool {
        self.until_available.is_some()
    }

    /// Whether it has been ready for long enough, on its way out or not.
    pub fn was_ready_for_long(&self) -> bool {
        self.until_available == Some(Duration::ZERO)
    }

    /// Whether it can be relied on.
    pub fn is_available(&self) -> bool {
        self.was_ready_for_long() && !self.entry.terminating
    }

    /// The name of the revision that it was made from.
    pub fn revision(&self) -> &str {
        self.entry.labels.get(POD_LABEL).map_or("", String::as_str)
    }
}

/// All pods of one StatefulSet.
#[derive(Debug)]
pub struct Members(BTreeMap<u64, Member>);

impl Members {
    /// Reads them, and plans another look for when the next one will be available, lost, or have rested.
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
            let rest = pod::refused_at(&pod).map(|at| rest(at, now.wall));
            for wait in [until_available, until_lost, rest].into_iter().flatten().filter(|wait| !wait.is_zero()) {
                plan.look_again(wait);
            }
            // What only a finalizer holds was deleted here already.
            let is_held = entry.terminating && pod.metadata.deletion_grace_period_seconds == Some(0);
            let is_replaceable = until_lost == Some(Duration::ZERO) && !is_held;
            let is_resting = rest.is_some_and(|left| !left.is_zero());
            members.insert(ordinal, Member { entry, until_available, is_resting, is_replaceable });
        }
        Self(members)
    }

    /// Finds the pod of an ordinal.
    pub fn get(&self, ordinal: u64) -> Option<&Member> {
        self.0.get(&ordinal)
    }

    /// All pods, in the order of their ordinals.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &Member> {
        self.0.values()
    }

    /// The same, each with its ordinal.
    pub fn numbered(&self) -> impl DoubleEndedIterator<Item = (u64, &Member)> {
        self.0.iter().map(|(ordinal, member)| (*ordinal, member))
    }
}

/// How much longer a pod is let lie that was refused then. What lies ahead was written by a clock that was wrong.
fn rest(refused: Wall, now: Wall) -> Duration {
    let left = u64::try_from((refused + REST).0.saturating_sub(now.0)).unwrap_or(0);
    Some(Duration::from_micros(left)).filter(|left| *left <= REST).unwrap_or_default()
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
