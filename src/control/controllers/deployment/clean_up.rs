//! Deletes old ReplicaSets beyond `revisionHistoryLimit`.

use skein_base::order::Order as _;
use skein_state::store::{Change, DeleteOptions, Precondition};

use super::super::MAX_DEPENDENTS_PER_PLAN;
use super::DeploymentSync;
use super::set::ReplicaSetState;

impl DeploymentSync<'_> {
    /// Deletes the sets of the oldest revisions, except those that have pods, want pods, or have a stale status.
    pub fn clean_up(&mut self) {
        let Some(history) = self.params.history else { return };
        let mut older: Vec<&ReplicaSetState> =
            self.older().map(|i| &self.sets[i]).filter(|s| !s.terminating()).collect();
        older.order_by_key(|s| (s.revision().unwrap_or(0), s.created, s.name.clone()));
        let surplus = older.len().saturating_sub(history).min(MAX_DEPENDENTS_PER_PLAN);
        let idle = |s: &&&ReplicaSetState| s.actual == 0 && s.replicas == 0 && s.live == 0 && s.observed;
        let to_delete = older.iter().take(surplus).filter(idle).filter_map(|s| s.entry.as_ref());
        let changes: Vec<Change> = to_delete
            .map(|entry| {
                let options = DeleteOptions { when: Precondition::unchanged(entry), ..DeleteOptions::default() };
                Change::Delete { key: entry.key.clone(), options }
            })
            .collect();
        self.plan.changes.extend(changes);
    }
}
