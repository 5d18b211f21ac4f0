//! The agent's decisions about a primary, which keep the quorum's record true.
//!
//! The agent takes one step at a time, on a status that it has read after its previous step.

use crate::{Phase, Status};

/// The quorum's record, as far as this node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// No replica is in sync.
    None,
    /// The linked replica is.
    Linked,
    /// It names another node, or is from before a recovery.
    Other,
    /// A failover relies on it, so it must not change.
    Frozen,
}

/// The node that should hold the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// There is none, or it cannot be reached.
    None,
    /// The link goes there, or last went there.
    Linked,
    /// Another one.
    Other,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write to the quorum that no replica is in sync, even if it says so already: an earlier write may be under way.
    /// Only if that succeeds, call [`Primary::go_alone`](crate::Primary::go_alone).
    Release,
    /// Write to the quorum that the linked replica is in sync. Only if that succeeds, call
    /// [`Primary::confirm`](crate::Primary::confirm).
    Record,
}

/// Returns the next write to the quorum. `is_overdue` says that the primary has been unable to flush for a while.
pub fn next(status: &Status, record: Record, target: Target, is_overdue: bool) -> Option<Step> {
    match (status.phase, record) {
        (_, Record::Frozen) => None,
        (Phase::InSync, _) if target == Target::Other => Some(Step::Release),
        (Phase::InSync, record) => (record != Record::Linked || status.is_switching()).then_some(Step::Record),
        // A person has let it go on without a quorum.
        (_, record) if status.is_alone => (record != Record::None).then_some(Step::Release),
        (phase, _) => {
            // A switch has ended the link on purpose, and the next one follows at once.
            let has_failed = status.is_blocked && !status.is_switching();
            let is_hopeless = phase == Phase::Unlinked && (has_failed || target == Target::None);
            (is_hopeless || is_overdue).then_some(Step::Release)
        }
    }
}

/// Returns whether a link to the target should be opened.
pub fn should_link(status: &Status, target: Target) -> bool {
    match target {
        Target::None => false,
        Target::Linked => status.phase == Phase::Unlinked,
        Target::Other => status.phase == Phase::Unlinked || status.is_alone,
    }
}

/// Returns whether the primary may [switch](crate::Primary::switch) to a seed on the target. The record must be true until
/// then, or another replica would hide that the primary is ahead of the one on record.
pub fn may_switch(status: &Status, record: Record, target: Target) -> bool {
    let is_true = match record {
        Record::None => status.is_alone,
        Record::Linked => status.phase == Phase::InSync && !status.is_switching(),
        Record::Other | Record::Frozen => false,
    };
    target == Target::Other && is_true
}
