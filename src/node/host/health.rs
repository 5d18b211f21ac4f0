//! How this node's disk is: whether it can be written, and whether all is there that was written.
//!
//! *A disk that refuses*: the node goes on from memory; what clients ask to be written is refused, since nobody can say
//! when it could be answered, and a leader decides nothing. What other members tell is merged as long as what waits for
//! the disk is little ([`MOST_RECORDS`], [`MOST_BYTES`]); then only what is shown at once is. The rest comes with an
//! exchange when the disk can be written again.
//!
//! *Records that are lost*: an owner that is not here may be one of them, so nothing is taken for gone because it is absent
//! ([`Snapshot::is_complete`](skein_state::store::Snapshot::is_complete)), and a leader decides nothing on what it lacks. That
//! ends when a majority of the members has shown what it holds, or when somebody says that what is lost is lost.

use std::time::Duration;

use skein_base::time::{Mono, Now};
use skein_kubelet::{self as kubelet, Kubelet};
use skein_object::kinds;
use skein_state::store::record::{Body, Record};
use skein_state::store::{Rejected, Store};

use crate::ledger::Ledger;

use super::Host;

/// For how long a leader waits for what others hold before it decides on what it has.
const PATIENCE: Duration = Duration::from_secs(30);

/// How many records may wait for a disk that refuses.
const MOST_RECORDS: usize = 10_000;
/// How many bytes they may have.
const MOST_BYTES: usize = 16 << 20;

/// What is wrong with the disk.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// Why it cannot be written.
    trouble: Option<String>,
    /// Whether records of members were let go meanwhile.
    missed: bool,
    /// What is lost, a sentence each.
    lost: Vec<String>,
    /// Since when this run knows.
    since: Option<Mono>,
}

impl Health {
    /// Tells whether nothing is lost, as far as this node knows.
    pub fn is_whole(&self) -> bool {
        self.lost.is_empty()
    }

    /// Returns whether the disk takes writes.
    pub fn is_writable(&self) -> bool {
        self.trouble.is_none()
    }

    /// Returns whether records of members were dropped since the disk refuses writes.
    pub fn has_dropped_records(&self) -> bool {
        self.missed
    }

    /// Refuses what could not be answered.
    ///
    /// # Errors
    /// If the disk of this node, `name`, takes no writes.
    pub fn check(&self, name: &str) -> Result<(), Rejected> {
        let Some(trouble) = &self.trouble else { return Ok(()) };
        Err(Rejected::Unavailable { message: format!("the disk of node {name} takes no writes: {trouble}") })
    }

    /// Tells whether more waits for a disk that refuses than is good for the memory; notes that something is let go.
    pub fn must_let_go(&mut self, store: &Store) -> bool {
        let (records, bytes) = store.unsaved();
        let must = self.trouble.is_some() && (records >= MOST_RECORDS || bytes >= MOST_BYTES);
        self.missed |= must;
        must
    }

    /// The same for one record. The deletion of a pod that is shown is never dropped, since the pod must stop. Such records are few.
    pub fn must_drop(&mut self, store: &Store, record: &Record) -> bool {
        let deletes_pod = matches!(record.body, Body::Mark { uid, .. } | Body::Tombstone { uid, .. }
            if store.snapshot().by_uid(uid).is_some_and(|entry| *entry.key.kind == kinds::POD));
        !deletes_pod && self.must_let_go(store)
    }

    /// Tells whether this node, one of so many `members`, must not decide yet, since it may lack what its disk has lost and
    /// others hold.
    pub fn must_learn_first(&mut self, now: Mono, members: usize) -> bool {
        if self.is_whole() || members < 2 {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        now.since(since) < PATIENCE
    }

    fn show(&self, kubelet: &mut Kubelet) {
        kubelet.set_disk(kubelet::Disk { trouble: self.trouble.clone(), lost: self.lost.clone() });
    }
}

impl Host {
    /// Notes what the disk has lost, a sentence each: nothing is concluded from an absence.
    pub(super) fn lost_records(&mut self, store: &mut Store, lost: Vec<String>) {
        store.lost_records();
        self.health.lost = lost;
        self.health.show(&mut self.kubelet);
    }

    /// What was lost is back, or somebody has said that it is lost.
    pub(super) fn forget_the_loss(&mut self, now: Now, ledger: &mut Ledger) {
        self.health.lost.clear();
        ledger.store.is_complete_again();
        self.health.show(&mut self.kubelet);
        self.wake(now, ledger, kubelet::Input::Changed);
    }

    /// The disk refuses to be written, or takes writes again. Returns whether records of members were let go meanwhile, which
    /// they are to be asked for now.
    pub fn disk_changed(&mut self, now: Now, ledger: &mut Ledger, trouble: Option<String>) -> bool {
        self.health.trouble = trouble;
        self.health.show(&mut self.kubelet);
        self.wake(now, ledger, kubelet::Input::Changed);
        if let Err(refused) = self.health.check(&ledger.name) {
            let why = format!("{refused}; what was asked before may take effect when it can be written again");
            ledger.refuse_who_waits(&why);
            return false;
        }
        std::mem::take(&mut self.health.missed)
    }
}
