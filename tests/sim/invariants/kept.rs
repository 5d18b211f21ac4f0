//! Invariant: a leader does not delete a ready pod while a newer pod in the same slot survives, unless a third, even
//! older pod holds the slot.
//!
//! Nodes judge age by timestamps alone, so pods stamped by a wrong clock are excluded.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::NodeId;
use skein_object::kinds;
use skein_state::store::{Entry, Snapshot};

use crate::ledger::Ledger;

pub const NAME: &str = "the older healthy pod is kept";

/// The pod annotation that identifies its replica slot.
const SLOT: &str = "skein.dev/slot";

/// Compares the snapshots that the leader `me` published before and now.
pub fn check(now: Duration, ledger: &Ledger, me: NodeId, before: &Snapshot, after: &Snapshot) -> Result<(), String> {
    for old in before.list(&kinds::POD, None).filter(|pod| !pod.terminating) {
        let new = after.get(&old.key).filter(|new| new.uid == old.uid);
        if new.is_some_and(|new| Arc::ptr_eq(new, old) || !new.terminating) || ledger.unwanted.contains(&old.uid) {
            continue;
        }
        if !ledger.marked.get(&old.uid).is_some_and(|nodes| nodes.contains(&me)) {
            continue;
        }
        let Some(set) = old.controller.filter(|set| after.by_uid(*set).is_some_and(|set| !set.terminating)) else {
            continue;
        };
        let value = old.value();
        // A pod that only just became ready was not ready when the decision was made.
        let was_ready = ledger.ready.get(&old.uid).is_some_and(|since| now > *since + Duration::from_secs(1));
        if !was_ready || !is_ready(&value) || ledger.misdated.contains(&old.uid) {
            continue;
        }
        let slot = |pod: &Value| pod["metadata"]["annotations"][SLOT].clone();
        if slot(&value).is_null() {
            // DaemonSet pods have no slot: each has its own node.
            continue;
        }
        let shares = |pod: &&Arc<Entry>| !pod.terminating && slot(&pod.value()) == slot(&value);
        let siblings: Vec<_> = after.controlled_by(set, &kinds::POD).filter(shares).collect();
        let age = first_seen(ledger, old);
        let has_older = siblings.iter().any(|pod| first_seen(ledger, pod) <= age && is_ready(&pod.value()));
        // The leader ignores lost pods, so it never deletes another pod in favour of one.
        let counts = |pod: &Arc<Entry>| !crate::effects::is_lost(pod) && !ledger.misdated.contains(&pod.uid);
        let younger = siblings.iter().find(|pod| first_seen(ledger, pod) > age + Duration::from_secs(2) && counts(pod));
        if let (false, Some(younger)) = (has_older, younger) {
            return Err(format!("{NAME}: {} on {:?} goes, {} stays", old.key, old.node, younger.key));
        }
    }
    Ok(())
}

/// Returns whether a pod's status is ready.
pub fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
}

fn first_seen(ledger: &Ledger, pod: &Entry) -> Duration {
    ledger.first_seen.get(&pod.uid).copied().unwrap_or_default()
}
