//! Disk health: whether the disk is writable, and whether it still has everything that was written.
//!
//! *Failing writes*: the node keeps running from memory. Client writes are rejected, because there is no telling when
//! they could be acknowledged, and a leader makes no decisions. Peers' records are merged while the unsaved backlog is
//! small ([`MAX_UNSAVED_RECORDS`], [`MAX_UNSAVED_BYTES`]); after that, only records that are visible without being
//! durable. Anti-entropy brings the rest once the disk is writable again.
//!
//! *Lost records*: a missing owner may be among them, so absence is not taken as deletion
//! ([`Snapshot::is_complete`](skein_state::store::Snapshot::is_complete)), and a leader makes no decisions based on what it
//! lacks. This ends when a majority of the members has synced, or when an operator accepts the loss.

use std::time::Duration;

use skein_base::time::{Mono, Now};
use skein_kubelet::{self as kubelet, Kubelet};
use skein_object::kinds;
use skein_state::store::record::{Body, Record};
use skein_state::store::{Rejected, Store};

use crate::ledger::Ledger;

use super::Host;

/// Time for which a leader that has lost records waits for its peers' before it decides on what it has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of records that may wait for a failing disk.
const MAX_UNSAVED_RECORDS: usize = 10_000;
/// Maximum total size of those records, in bytes.
const MAX_UNSAVED_BYTES: usize = 16 << 20;

/// The health of the local disk.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    /// The write error, while the disk is failing.
    error: Option<String>,
    /// Whether peers' records were dropped during the failure.
    has_dropped: bool,
    /// Descriptions of the lost data.
    lost: Vec<String>,
    /// Start of the catch-up wait in this run.
    since: Option<Mono>,
}

impl DiskHealth {
    /// Returns whether no records are known to be lost.
    pub fn is_complete(&self) -> bool {
        self.lost.is_empty()
    }

    /// Returns whether the disk accepts writes.
    pub fn is_writable(&self) -> bool {
        self.error.is_none()
    }

    /// Returns whether peers' records were dropped since the disk started failing.
    pub fn has_dropped_records(&self) -> bool {
        self.has_dropped
    }

    /// Rejects a write that could not be acknowledged.
    ///
    /// # Errors
    /// If the disk of this node, called `name`, is not writable.
    pub fn check(&self, name: &str) -> Result<(), Rejected> {
        let Some(error) = &self.error else { return Ok(()) };
        Err(Rejected::Unavailable { message: format!("the disk of node {name} takes no writes: {error}") })
    }

    /// Returns whether the backlog of a failing disk has reached its memory limit, and if so records that data is
    /// dropped.
    pub fn must_shed(&mut self, store: &Store) -> bool {
        let (records, bytes) = store.unsaved();
        let must = self.error.is_some() && (records >= MAX_UNSAVED_RECORDS || bytes >= MAX_UNSAVED_BYTES);
        self.has_dropped |= must;
        must
    }

    /// Returns whether `record` must be dropped under [`Self::must_shed`]. The deletion of a visible pod is never
    /// dropped, because the pod must stop. Such records are few.
    pub fn must_drop(&mut self, store: &Store, record: &Record) -> bool {
        let deletes_pod = matches!(record.body, Body::Mark { uid, .. } | Body::Tombstone { uid, .. }
            if store.snapshot().by_uid(uid).is_some_and(|entry| *entry.key.kind == kinds::POD));
        !deletes_pod && self.must_shed(store)
    }

    /// Returns whether this node, in a cluster of `members` nodes, must not make decisions yet because its peers may
    /// hold records that it has lost.
    pub fn must_catch_up(&mut self, now: Mono, members: usize) -> bool {
        if self.is_complete() || members < 2 {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        now.since(since) < CATCH_UP_TIMEOUT
    }

    fn report_to(&self, kubelet: &mut Kubelet) {
        kubelet.set_disk(kubelet::DiskHealth { error: self.error.clone(), lost: self.lost.clone() });
    }
}

impl Host {
    /// Records the data that the disk has lost, one message per loss. From then on an object's absence is not taken as
    /// proof of its deletion.
    pub(super) fn lost_records(&mut self, store: &mut Store, lost: Vec<String>) {
        store.mark_records_lost();
        self.health.lost = lost;
        self.health.report_to(&mut self.kubelet);
    }

    /// Clears the data loss state, because the records were recovered or an operator accepted the loss.
    pub(super) fn clear_data_loss(&mut self, now: Now, ledger: &mut Ledger) {
        self.health.lost.clear();
        ledger.store.clear_records_lost();
        self.health.report_to(&mut self.kubelet);
        self.wake(now, ledger, kubelet::Input::Changed);
    }

    /// Handles the disk failing writes, or accepting them again. Returns whether peers' records were dropped in the
    /// meantime and must be fetched now.
    pub fn disk_changed(&mut self, now: Now, ledger: &mut Ledger, error: Option<String>) -> bool {
        self.health.error = error;
        self.health.report_to(&mut self.kubelet);
        self.wake(now, ledger, kubelet::Input::Changed);
        if let Err(refused) = self.health.check(&ledger.name) {
            let why = format!("{refused}; earlier requests may still take effect once the disk is writable again");
            ledger.fail_waiting_requests(&why);
            return false;
        }
        std::mem::take(&mut self.health.has_dropped)
    }
}
