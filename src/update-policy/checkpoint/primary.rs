//! Decides a node's next action for the checkpoints of one volume, from the binding and the node's disk.
//!
//! The disk changes first and the answer follows from the disk, so a crash between the two repeats only the answer. A
//! restore consumes its checkpoint, so no repeated or stale request can undo later writes. A replica's node only cleans up.

use std::collections::BTreeMap;

use skein_base::time::Wall;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::{Claim, VolumeBinding};
use skein_state::store::{Change, Entry, Snapshot};

use super::record::{Checkpoint, MAX_DETAIL_BYTES, MAX_NAME_BYTES, Phase, Record, Taken, seconds};
use super::{replicas, spare};

/// Maximum number of holders that are remembered. A forgotten one is added again by its next sync.
const MAX_HOLDERS: usize = 6;
/// Maximum length of [`Record::adopted`].
const MAX_ADOPTED: usize = 4;

/// The node that decides.
#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether it is the primary and has the volume's data.
    pub is_primary: bool,
    /// Whether the cluster's feature level lets it send checkpoints to other nodes.
    pub can_send: bool,
    /// Its checkpoints that are volume files, and could take the place of its synchronous replica.
    pub linkable: &'a [CheckpointKey],
}

/// The identity of a checkpoint on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointKey {
    /// The volume generation in which it was taken, received or adopted.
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
    /// Like [`Self::Restored`], at the given time, with an untouched copy beside the marker.
    Spare(Wall),
    /// A complete and durable copy on a node that is not the primary.
    Replica,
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
    /// The volume has come here: make the copy [`Stage::Taken`] in the binding's generation.
    Adopt,
    /// The checkpoint has followed the volume to another node: make it a [`Stage::Replica`].
    Demote,
    /// Keep the checkpoint for the administrator. Of a [`Stage::Spare`] the marker stays.
    SetAside,
    /// Delete the checkpoint from the disk. Of a [`Stage::Spare`] the marker stays.
    Delete,
}

/// A report of the primary about one checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The draft is nearly up to date.
    Prepared,
    /// The checkpoint is durable.
    Taken,
    /// The checkpoint is a durable volume file, and the given node of the synchronous replica has it too.
    TakenAsFile(Option<String>),
    /// The checkpoint is durable on the given node too.
    Copied(String),
    /// The checkpoint of a former primary is durable on this one.
    Adopted,
    /// The same, but this node has got the files of a checkpoint that was a volume file.
    AdoptedAsDirectory,
    /// The checkpoint is the volume again, and the replaced data is at the given place.
    Restored(String),
    /// The copy failed for the given reason.
    Failed(String),
    /// The checkpoint is not on the disk.
    Missing,
    /// The checkpoint is too old.
    Expired,
}

/// Returns a node's next action, which goes before the volume's own.
pub fn next(
    view: &Snapshot,
    binding: &VolumeBinding,
    host: Host<'_>,
    local: &LocalCheckpoints,
    now: Wall,
) -> Option<(CheckpointKey, CheckpointAction)> {
    if let Some((key, _)) = local.iter().find(|(_, stage)| **stage == Stage::Restoring) {
        return Some((*key, CheckpointAction::FinishRestore));
    }
    let record = Record::of(binding)?;
    let requested = |is_urgent: bool| {
        let checkpoints = record.checkpoints.iter().filter(|_| host.is_primary && !binding.forced);
        checkpoints.filter(|it| it.is_urgent(binding) == is_urgent).find_map(|checkpoint| {
            let key = CheckpointKey { generation: binding.generation, serial: checkpoint.serial };
            let is_copy = |(of, stage): &(&CheckpointKey, &Stage)| {
                of.serial == key.serial
                    && of.generation < key.generation
                    && matches!(stage, Stage::Taken | Stage::Replica)
            };
            if let Some((copy, _)) = local.iter().find(is_copy).filter(|_| checkpoint.awaits_adoption(binding)) {
                return Some((*copy, CheckpointAction::Adopt));
            }
            Some((key, serve(view, binding, host, checkpoint, local.get(&key).copied(), now)?))
        })
    };
    let unneeded = |(key, stage): (&CheckpointKey, &Stage)| {
        let action = match *stage {
            Stage::Spare(since) => spare::next(view, binding, since, record.serial > key.serial, now),
            stage => clean_up(binding, &record, host.name, *key, stage),
        };
        // A rollback may have restored this one, in which case the next link makes it the replica.
        let awaits_link = || host.linkable.contains(key) && replicas::is_outdated(binding, host.name);
        if action == Some(CheckpointAction::Delete) && !host.is_primary && awaits_link() {
            return None;
        };
        Some((*key, action?))
    };
    // Deleting takes time, which a stopped workload should not wait for, and frees space, which a new copy may need.
    requested(true).or_else(|| local.iter().find_map(unneeded)).or_else(|| requested(false))
}

fn serve(
    view: &Snapshot,
    binding: &VolumeBinding,
    host: Host<'_>,
    checkpoint: &Checkpoint,
    stage: Option<Stage>,
    now: Wall,
) -> Option<CheckpointAction> {
    use CheckpointAction::{Prepare, Report, ReportRestored, Restore, Take};
    if checkpoint.expires <= seconds(now) && !checkpoint.is_urgent(binding) {
        return Some(Report(Answer::Expired));
    }
    let unless_leaving =
        |action| refusal(view, binding).filter(|_| !host.can_send).map_or(action, |why| Report(Answer::Failed(why)));
    match (checkpoint.phase, stage) {
        _ if checkpoint.is_left_behind(binding) => None,
        (_, Some(Stage::Taken)) if checkpoint.awaits_adoption(binding) => Some(Report(Answer::Adopted)),
        // A move goes first, and the next primary makes the copy.
        (Phase::Preparing | Phase::Taking, _) if binding.to.is_some() => None,
        (Phase::Preparing, None | Some(Stage::Draft)) => Some(unless_leaving(Prepare)),
        (Phase::Preparing, Some(Stage::Taken)) => Some(Report(Answer::Prepared)),
        (Phase::Taking, None | Some(Stage::Draft)) => Some(unless_leaving(Take)),
        (Phase::Taking, Some(Stage::Taken)) => Some(Report(Answer::Taken)),
        (Phase::Preparing | Phase::Taking, Some(Stage::Restored | Stage::Spare(_))) => {
            Some(Report(Answer::Failed("this update was already rolled back".into())))
        }
        (Phase::Restoring, Some(Stage::Taken)) => Some(Restore),
        (Phase::Restoring, Some(Stage::Restored | Stage::Spare(_))) => Some(ReportRestored),
        (Phase::Taken | Phase::Released | Phase::Restoring, None | Some(Stage::Draft)) => Some(Report(Answer::Missing)),
        _ => None,
    }
}

/// Refuses a checkpoint that is useless unless it can be sent, because the next pod takes the volume to another node.
fn refusal(view: &Snapshot, binding: &VolumeBinding) -> Option<String> {
    let VolumeBinding { volume, primary, .. } = binding;
    let is_leaving = StorageNode::of(view, primary)?.is_cordoned()
        && Claim::by_uid(view, binding.claim?)?.replica_policy(view).replicas > 0;
    is_leaving.then(|| {
        format!("node {primary} is cordoned, so volume {volume} would leave its checkpoint; drain or uncordon it first")
    })
}

fn clean_up(
    binding: &VolumeBinding,
    record: &Record,
    me: &str,
    key: CheckpointKey,
    stage: Stage,
) -> Option<CheckpointAction> {
    use CheckpointAction::{Delete, Demote, SetAside};
    let checkpoint = record.numbered(key.serial);
    let phase = checkpoint.map(|it| it.phase);
    if key.generation < binding.generation {
        let followed =
            checkpoint.filter(|it| it.taken.is_some() && (it.is_restorable(binding) || it.is_urgent(binding)));
        return match (stage, phase) {
            (Stage::Replica, _) if followed.is_some() => None,
            (Stage::Taken, _) if followed.is_some_and(|it| it.holders.iter().any(|it| it == me)) => Some(Demote),
            (Stage::Taken | Stage::Replica, None) if record.adopted.contains(&key.serial) => Some(Delete),
            (_, Some(Phase::Released | Phase::Restored)) => Some(Delete),
            // It may be the only copy of data that the volume left behind. If it is taken but not by a holder, its answer
            // was lost, and a later primary has taken other data.
            (Stage::Taken | Stage::Replica, _) => Some(SetAside),
            _ => Some(Delete),
        };
    }
    // The disk can be ahead of the snapshot of a node that has just restarted.
    let is_known = key.generation == binding.generation && key.serial <= record.serial;
    let is_over = match phase {
        None | Some(Phase::Failed) => true,
        Some(Phase::Restored | Phase::Missing) => matches!(stage, Stage::Draft | Stage::Replica),
        Some(_) => false,
    };
    (is_known && is_over).then_some(Delete)
}

/// Returns whether a move would lose a checkpoint, because the primary has yet to adopt it.
pub fn awaits_adoption(binding: &VolumeBinding) -> bool {
    Record::of(binding).is_some_and(|record| record.checkpoints.iter().any(|it| it.awaits_adoption(binding)))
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
        (_, Answer::Expired) if !checkpoint.is_urgent(binding) => {
            record.note_losses(binding);
            record.checkpoints.remove(at);
        }
        _ if checkpoint.is_left_behind(binding) => return None,
        (_, Answer::Adopted | Answer::AdoptedAsDirectory) if checkpoint.awaits_adoption(binding) => {
            checkpoint.is_file &= *answer == Answer::Adopted;
            checkpoint.taken.as_mut()?.generation = key.generation;
            record.adopted.retain(|serial| *serial != key.serial);
            record.adopted.drain(..record.adopted.len().saturating_sub(MAX_ADOPTED - 1));
            record.adopted.push(key.serial);
        }
        (_, Answer::Restored(_) | Answer::Copied(_)) if checkpoint.awaits_adoption(binding) => return None,
        (Phase::Taken | Phase::Released, Answer::Copied(node))
            if node.len() <= MAX_NAME_BYTES && *node != binding.primary && !checkpoint.holders.contains(node) =>
        {
            let holders = &mut checkpoint.holders;
            holders.retain(|it| *it != binding.primary);
            holders.drain(..holders.len().saturating_sub(MAX_HOLDERS - 2));
            holders.extend([binding.primary.clone(), node.clone()]);
        }
        (Phase::Preparing, Answer::Prepared) => checkpoint.phase = Phase::Prepared,
        (_, Answer::TakenAsFile(Some(node))) if node.len() > MAX_NAME_BYTES || *node == binding.primary => return None,
        (Phase::Taking, Answer::Taken | Answer::TakenAsFile(_)) => {
            (checkpoint.phase, checkpoint.taken) = (Phase::Taken, Some(Taken { generation: key.generation, at: now }));
            if let Answer::TakenAsFile(holder) = answer {
                checkpoint.is_file = true;
                // In the same write, so that no new version starts before a failover would keep the checkpoint.
                checkpoint.holders.extend(holder.iter().flat_map(|node| [binding.primary.clone(), node.clone()]));
            }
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
