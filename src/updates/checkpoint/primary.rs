//! Decides a node's next action for the checkpoints of one volume, from the binding and the node's disk.
//!
//! The disk changes first and the answer follows from the disk, so a crash between the two repeats only the answer. A
//! restore consumes its checkpoint, so no repeated or stale request can undo later writes.

use std::collections::BTreeMap;

use skein_base::time::Wall;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::{Claim, VolumeBinding};
use skein_state::store::{Change, Entry, Snapshot};

use super::record::{Checkpoint, MAX_DETAIL_BYTES, Phase, Record, Taken, seconds};

/// The identity of a checkpoint on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointKey {
    /// The volume generation that it is a copy of.
    pub generation: u32,
    /// Its serial number among the volume's checkpoints.
    pub serial: i64,
}

/// The state of a checkpoint on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// An incomplete copy.
    Draft,
    /// A complete and durable copy.
    Taken,
    /// A restore has begun, and must be finished before anything else.
    Restoring,
    /// The copy has become the volume, and only a marker is left.
    Restored,
}

/// The checkpoints of one volume on a node's disk.
pub type LocalCheckpoints = BTreeMap<CheckpointKey, Stage>;

/// The next action for one checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointAction {
    /// Copy the volume into a draft, then answer [`Answer::Prepared`] or [`Answer::Failed`].
    Prepare,
    /// Once there is no [`user`] and no container, complete the draft, or answer [`Answer::Failed`].
    Take,
    /// Once there is no [`user`] and no container, swap the checkpoint in.
    Restore,
    /// Finish an interrupted swap.
    FinishRestore,
    /// Answer [`Answer::Restored`].
    ReportRestored,
    /// Commit this [`answer`].
    Report(Answer),
    /// The volume has moved during an update: keep the checkpoint for the administrator.
    SetAside,
    /// Delete the checkpoint from the disk.
    Delete,
}

/// A report of the primary about one checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The draft is nearly up to date.
    Prepared,
    /// The checkpoint is durable.
    Taken,
    /// The checkpoint is the volume again, and the replaced data is at the given place.
    Restored(String),
    /// The copy failed for the given reason.
    Failed(String),
    /// The checkpoint is not on the disk.
    Missing,
    /// The checkpoint is too old.
    Expired,
}

/// Returns a node's next action, which goes before the volume's own. `is_primary` says that the node is the primary
/// and has the volume's data.
pub fn next(
    view: &Snapshot,
    binding: &VolumeBinding,
    is_primary: bool,
    local: &LocalCheckpoints,
    now: Wall,
) -> Option<(CheckpointKey, CheckpointAction)> {
    if let Some((key, _)) = local.iter().find(|(_, stage)| **stage == Stage::Restoring) {
        return Some((*key, CheckpointAction::FinishRestore));
    }
    let record = Record::of(binding)?;
    let requested = |is_urgent: bool| {
        let checkpoints = record.checkpoints.iter().filter(|_| is_primary && !binding.forced);
        checkpoints.filter(|it| it.is_urgent(binding) == is_urgent).find_map(|checkpoint| {
            let key = CheckpointKey { generation: binding.generation, serial: checkpoint.serial };
            Some((key, serve(view, binding, checkpoint, local.get(&key).copied(), now)?))
        })
    };
    // Deleting takes time, which a stopped workload should not wait for, and frees space, which a new copy may need.
    requested(true)
        .or_else(|| local.iter().find_map(|(key, stage)| Some((*key, clean_up(binding, &record, *key, *stage)?))))
        .or_else(|| requested(false))
}

fn serve(
    view: &Snapshot,
    binding: &VolumeBinding,
    checkpoint: &Checkpoint,
    stage: Option<Stage>,
    now: Wall,
) -> Option<CheckpointAction> {
    use CheckpointAction::{Prepare, Report, ReportRestored, Restore, Take};
    if checkpoint.expires <= seconds(now) && !checkpoint.is_urgent(binding) {
        return Some(Report(Answer::Expired));
    }
    let unless_leaving = |action| refusal(view, binding).map_or(action, |why| Report(Answer::Failed(why)));
    match (checkpoint.phase, stage) {
        _ if checkpoint.is_left_behind(binding) => None,
        // A move goes first, and the next primary makes the copy.
        (Phase::Preparing | Phase::Taking, _) if binding.to.is_some() => None,
        (Phase::Preparing, None | Some(Stage::Draft)) => Some(unless_leaving(Prepare)),
        (Phase::Preparing, Some(Stage::Taken)) => Some(Report(Answer::Prepared)),
        (Phase::Taking, None | Some(Stage::Draft)) => Some(unless_leaving(Take)),
        (Phase::Taking, Some(Stage::Taken)) => Some(Report(Answer::Taken)),
        (Phase::Preparing | Phase::Taking, Some(Stage::Restored)) => {
            Some(Report(Answer::Failed("this update was already rolled back".into())))
        }
        (Phase::Restoring, Some(Stage::Taken)) => Some(Restore),
        (Phase::Restoring, Some(Stage::Restored)) => Some(ReportRestored),
        (Phase::Taken | Phase::Released | Phase::Restoring, None | Some(Stage::Draft)) => Some(Report(Answer::Missing)),
        _ => None,
    }
}

/// Refuses a checkpoint that would be useless, because the next pod takes the volume to another node.
fn refusal(view: &Snapshot, binding: &VolumeBinding) -> Option<String> {
    let VolumeBinding { volume, primary, .. } = binding;
    let is_leaving = StorageNode::of(view, primary)?.is_cordoned()
        && Claim::by_uid(view, binding.claim?)?.replica_policy(view).replicas > 0;
    is_leaving.then(|| {
        format!("node {primary} is cordoned, so volume {volume} would leave its checkpoint; drain or uncordon it first")
    })
}

fn clean_up(binding: &VolumeBinding, record: &Record, key: CheckpointKey, stage: Stage) -> Option<CheckpointAction> {
    let phase = record.numbered(key.serial).map(|it| it.phase);
    if key.generation < binding.generation {
        let may_be_needed = stage == Stage::Taken && phase != Some(Phase::Released);
        return Some(if may_be_needed { CheckpointAction::SetAside } else { CheckpointAction::Delete });
    }
    // The disk can be ahead of the snapshot of a node that has just restarted.
    let is_known = key.generation == binding.generation && key.serial <= record.serial;
    (is_known && matches!(phase, None | Some(Phase::Failed))).then_some(CheckpointAction::Delete)
}

/// Returns whether the binding lists any checkpoint.
pub fn has_checkpoints(binding: &VolumeBinding) -> bool {
    Record::of(binding).is_some_and(|record| !record.checkpoints.is_empty())
}

/// Returns a pod on the primary that uses the volume or may start to, preferably one that is not terminating.
pub fn user(view: &Snapshot, binding: &VolumeBinding) -> Option<std::sync::Arc<Entry>> {
    let claim = Claim::by_uid(view, binding.claim?)?;
    let pods = claim.users(view).filter(|(_, node)| *node == binding.primary).map(|(pod, _)| pod);
    pods.min_by_key(|pod| pod.terminating).cloned()
}

/// Returns whether a copy that is in progress should go on.
pub fn is_wanted(binding: &VolumeBinding, key: CheckpointKey) -> bool {
    let is_requested = |record: Record| record.numbered(key.serial).is_some() && !record.is_restoring(binding);
    binding.generation == key.generation && binding.to.is_none() && Record::of(binding).is_some_and(is_requested)
}

/// Returns the change that records an answer; `None` if the binding does not await it.
pub fn answer(binding: &VolumeBinding, key: CheckpointKey, answer: &Answer, now: Wall) -> Option<Change> {
    answered(binding, key, answer, seconds(now))?.write(binding)
}

pub(super) fn answered(binding: &VolumeBinding, key: CheckpointKey, answer: &Answer, now: i64) -> Option<Record> {
    // A failover has already chosen its replica, which a restore would make the wrong one.
    let mut record = Record::of(binding).filter(|_| binding.generation == key.generation && !binding.forced)?;
    let at = record.checkpoints.iter().position(|it| it.serial == key.serial)?;
    let checkpoint = &mut record.checkpoints[at];
    let bounded = |text: &str| text[..text.floor_char_boundary(MAX_DETAIL_BYTES)].replace(char::is_control, " ");
    match (checkpoint.phase, answer) {
        (_, Answer::Expired) if !checkpoint.is_urgent(binding) => drop(record.checkpoints.remove(at)),
        _ if checkpoint.is_left_behind(binding) => return None,
        (Phase::Preparing, Answer::Prepared) => checkpoint.phase = Phase::Prepared,
        (Phase::Taking, Answer::Taken) => {
            (checkpoint.phase, checkpoint.taken) = (Phase::Taken, Some(Taken { generation: key.generation, at: now }));
        }
        (Phase::Preparing | Phase::Taking, Answer::Failed(why)) => {
            (checkpoint.phase, checkpoint.detail) = (Phase::Failed, bounded(why));
        }
        (Phase::Restoring, Answer::Restored(kept)) => {
            (checkpoint.phase, checkpoint.detail) = (Phase::Restored, bounded(kept));
            // The leader must get to read this answer, however long the node was away.
            checkpoint.expires = i64::MAX;
            record.resynced = Some(vec![binding.primary.clone()]);
        }
        (Phase::Taken | Phase::Released | Phase::Restoring, Answer::Missing) => checkpoint.phase = Phase::Missing,
        _ => return None,
    }
    Some(record)
}
