//! What tells a pod why it has to go, and the ledger of evictions: which pods of a disruption budget were evicted of late.
//!
//! Two nodes must not both spend the last disruption that a budget allows. So whoever evicts first writes the pod down in a
//! Lease beside the budget, and Leases are decided by a majority, one after the other: the second finds the first one's entry.
//! The budget's status, which the leader computes, names the entries that it has taken into account; those that it does not
//! name yet are taken off what it allows.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use skein_base::time::Wall;

use super::{Key, kinds};

/// For how long an eviction is held against a budget if its pod does not go (upstream's bound), in seconds.
pub const HELD_FOR: i64 = 120;
/// Most evictions that are in the ledger at once.
pub const MOST: usize = 100;

/// The annotation of the Lease with the entries, as JSON: pod to time.
const ENTRIES: &str = "skein.dev/disrupted-pods";
/// What a ledger's name begins with.
const PREFIX: &str = "disruptions-";
/// As long as a name may be.
const LONGEST: usize = 253;

/// Pods that were evicted, and when.
pub type Ledger = BTreeMap<String, String>;

/// Returns where the ledger of the budget at `budget` is. A name that is too long is cut; budgets that share a ledger are
/// held more strictly than they ask for, never less.
pub fn key(budget: &Key) -> Key {
    let name: String = format!("{PREFIX}{}", budget.name).chars().take(LONGEST).collect();
    Key::new(&kinds::LEASE, budget.namespace.clone(), name.trim_end_matches(['-', '.']))
}

/// Tells whether an object may be a budget's ledger, by its name.
pub fn is_ledger(key: &Key) -> bool {
    *key.kind == kinds::LEASE && key.name.starts_with(PREFIX)
}

/// Reads the entries that still count.
pub fn entries(lease: &Value, now: Wall) -> Ledger {
    let text = lease["metadata"]["annotations"][ENTRIES].as_str().unwrap_or_default();
    let all: Ledger = serde_json::from_str(text).unwrap_or_default();
    all.into_iter().filter(|(_, at)| left(at, now).is_some()).collect()
}

/// Tells for how many microseconds an entry still counts; `None` if it does not.
pub fn left(at: &str, now: Wall) -> Option<u64> {
    let at: jiff::Timestamp = at.parse().ok()?;
    let end = Wall::from_secs(at.as_second().saturating_add(HELD_FOR));
    u64::try_from(end.0.saturating_sub(now.0)).ok().filter(|left| *left > 0)
}

/// Returns how many of `ledger` a budget's status does not know of yet.
pub fn unknown_to(status: &Value, ledger: &Ledger) -> usize {
    ledger.iter().filter(|(pod, at)| status["disruptedPods"][pod.as_str()] != at.as_str()).count()
}

/// Makes the Lease that holds `ledger` for the budget that `budget` shows; `lease` is as it is now, if it is.
pub fn written(budget: &Value, at: &Key, lease: Option<Value>, ledger: &Ledger) -> Value {
    let mut lease = lease.unwrap_or_else(|| {
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {},
            "metadata": {"name": at.name, "namespace": at.namespace}})
    });
    if !lease["metadata"]["annotations"].is_object() {
        lease["metadata"]["annotations"] = Map::new().into();
    }
    lease["metadata"]["annotations"][ENTRIES] = json!(ledger).to_string().into();
    let metadata = &budget["metadata"];
    lease["metadata"]["ownerReferences"] = json!([{"apiVersion": budget["apiVersion"], "kind": budget["kind"],
        "name": metadata["name"], "uid": metadata["uid"]}]);
    lease
}

/// Who has a pod go, as its condition `DisruptionTarget` says it: upstream's reasons and messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    /// Somebody asked for its eviction.
    Eviction,
    /// The scheduler needs its room.
    Preemption,
    /// Its node has a taint that it does not tolerate.
    Taint,
    /// Its node is no more.
    Orphaned,
}

/// The type of the condition.
pub const TARGET: &str = "DisruptionTarget";

impl Disruption {
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Eviction => ("EvictionByEvictionAPI", "Eviction API: evicting"),
            Self::Preemption => {
                ("PreemptionByScheduler", "default-scheduler: preempting to accommodate a higher priority pod")
            }
            Self::Taint => ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint"),
            Self::Orphaned => ("DeletionByPodGC", "PodGC: node no longer exists"),
        }
    }

    /// Returns the status of a pod that is told why it has to go. `None` if it says so already.
    pub fn told(self, pod: &Value, now: Wall) -> Option<Value> {
        let (reason, message) = self.words();
        let mut status = pod.get("status").cloned().unwrap_or_else(|| json!({}));
        let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
        let known = conditions.iter().position(|condition| condition["type"] == TARGET);
        let known = known.map(|at| conditions.remove(at));
        let is_true = |condition: &Value| condition["status"] == "True";
        if known.as_ref().is_some_and(|known| is_true(known) && known["reason"] == reason) {
            return None;
        }
        let since = known.filter(is_true).map(|mut known| known["lastTransitionTime"].take());
        conditions.push(json!({"type": TARGET, "status": "True", "reason": reason, "message": message,
            "lastProbeTime": null, "lastTransitionTime": since.unwrap_or_else(|| now.to_string().into())}));
        status["conditions"] = conditions.into();
        Some(status)
    }
}

/// Tells whether a pod has to go because the scheduler needs its room.
pub fn is_preempted(pod: &Value) -> bool {
    let reason = Disruption::Preemption.words().0;
    pod["status"]["conditions"].as_array().into_iter().flatten().any(|c| c["type"] == TARGET && c["reason"] == reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_told_once_why_it_has_to_go() {
        let mut pod = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        pod["status"] = Disruption::Taint.told(&pod, Wall(0)).unwrap();
        assert_eq!(Disruption::Taint.told(&pod, Wall::from_secs(9)), None);
        assert!(!is_preempted(&pod));
        pod["status"] = Disruption::Preemption.told(&pod, Wall::from_secs(9)).unwrap();
        assert!(is_preempted(&pod) && pod["status"]["phase"] == "Running");
        let conditions = pod["status"]["conditions"].as_array().unwrap();
        assert_eq!((conditions.len(), &conditions[1]["lastTransitionTime"]), (2, &json!("1970-01-01T00:00:00Z")));
    }

    #[test]
    fn an_entry_counts_for_two_minutes_and_until_the_status_knows_it() {
        let budget =
            json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b", "uid": "u"}});
        let at = key(&Key::new(&kinds::POD_DISRUPTION_BUDGET, "shop", "b"));
        assert_eq!(at.to_string(), "leases.coordination.k8s.io/shop/disruptions-b");
        let ledger: Ledger = [("p".to_owned(), "1970-01-01T00:01:40Z".to_owned())].into();
        let lease = written(&budget, &at, None, &ledger);
        assert_eq!(entries(&lease, Wall::from_secs(219)), ledger);
        assert_eq!(entries(&lease, Wall::from_secs(220)), Ledger::new());
        assert_eq!(entries(&json!({"metadata": {"annotations": {ENTRIES: "{"}}}), Wall(0)), Ledger::new());
        assert_eq!(unknown_to(&json!({}), &ledger), 1);
        assert_eq!(
            unknown_to(&json!({"disruptedPods": {"p": "1970-01-01T00:01:39Z"}}), &ledger),
            1,
            "another eviction"
        );
        assert_eq!(unknown_to(&json!({"disruptedPods": {"p": "1970-01-01T00:01:40Z"}}), &ledger), 0);
        let again = written(&budget, &at, Some(lease.clone()), &Ledger::new());
        assert_eq!(
            (entries(&again, Wall(0)), &again["metadata"]["ownerReferences"]),
            (Ledger::new(), &lease["metadata"]["ownerReferences"])
        );
    }
}
