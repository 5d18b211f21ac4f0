//! Leader only: resolves the name conflicts left by merges.

use skein_base::time::Now;
use skein_control::controllers::Controller;

use crate::cluster::Cluster;
use crate::ledger::Ledger;

use super::LeaderTasks;

impl LeaderTasks {
    /// Resolves the conflicts left by merges, once every reachable member has synced.
    pub(super) fn resolve_conflicts(&mut self, now: Now, ledger: &mut Ledger, cluster: &mut Cluster) {
        let (Some(leader_since), Some(since)) = (cluster.leadership.since(), ledger.store.unresolved_since()) else {
            return;
        };
        let since = since.max(leader_since);
        let unsynced = cluster.peers.unsynced_since(since);
        if !unsynced.is_empty() {
            for peer in unsynced {
                cluster.exchange_soon(now, ledger, peer);
            }
            return;
        }
        if cluster.rejoin_barrier.is_paused() {
            // The controllers must be able to adopt released objects at once, before their new owner is deleted.
            return;
        }
        let orders = ledger.store.resolve_conflicts(now, ledger.term);
        self.work.add_all(orders.release.into_iter().map(|key| (Controller::Garbage, key)), now.mono);
        for note in orders.notes {
            ledger.note(now, &note);
        }
    }
}
