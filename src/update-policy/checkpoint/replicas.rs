//! Tracks the replicas that have a checkpoint, and those that still hold the writes which a restore has undone, so that no
//! failover promotes them.
//!
//! The claim's conditions cannot say so: a new leader may see them late, and their times come from several clocks.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use skein_state::storage::VolumeBinding;
use skein_state::store::Change;

use super::primary::CheckpointKey;
use super::record::{MAX_NAME_BYTES, Phase, Record};

/// Maximum number of nodes that are remembered. A forgotten one is added again by its next sync.
const MAX_RESYNCED: usize = 8;
/// Time for which a move waits for the checkpoint of an update that has not succeeded.
const MOVE_WAIT: Duration = Duration::from_secs(300);
/// The same after it has, when only a manual rollback could need the checkpoint.
const RELEASED_MOVE_WAIT: Duration = Duration::from_secs(10);

/// Lists the checkpoints that every replica should have, newest first.
pub fn wanted(binding: &VolumeBinding) -> Vec<CheckpointKey> {
    let checkpoints = Record::of(binding).unwrap_or_default().checkpoints.into_iter().rev();
    let restorable = checkpoints.filter(|it| it.is_restorable(binding));
    restorable.map(|it| CheckpointKey { generation: binding.generation, serial: it.serial }).collect()
}

/// Returns whether `node` is recorded as having a checkpoint.
pub fn holds(binding: &VolumeBinding, key: CheckpointKey, node: &str) -> bool {
    Record::of(binding)
        .is_some_and(|it| it.numbered(key.serial).is_some_and(|it| it.holders.iter().any(|it| it == node)))
}

/// Returns whether only the primary is known to have the checkpoint of the update `id`.
pub fn is_only_on_primary(binding: &VolumeBinding, id: &str) -> bool {
    let checkpoint = Record::of(binding).and_then(|record| record.into_checkpoint(id));
    checkpoint.is_some_and(|it| it.is_restorable(binding) && it.holders.iter().all(|node| *node == binding.primary))
}

/// Returns whether a checkpoint has ever been on another node.
pub fn was_copied(binding: &VolumeBinding, key: CheckpointKey) -> bool {
    Record::of(binding).is_some_and(|record| record.numbered(key.serial).is_some_and(|it| !it.holders.is_empty()))
}

/// Returns whether a checkpoint is recorded as a volume file.
pub fn is_file(binding: &VolumeBinding, key: CheckpointKey) -> bool {
    Record::of(binding).is_some_and(|record| record.numbered(key.serial).is_some_and(|it| it.is_file))
}

/// Returns whether a request may still need the checkpoint with this serial number, or the binding is too old to tell.
pub fn is_needed(binding: &VolumeBinding, serial: i64) -> bool {
    Record::of(binding).is_none_or(|record| {
        serial > record.serial || record.numbered(serial).is_some_and(|it| it.phase != Phase::Restored)
    })
}

/// The work that the rollback of a synchronous volume has beyond two renames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unprepared {
    /// The checkpoint is a directory, which is copied into a volume file while the app is stopped.
    Primary,
    /// The replica's node lacks the checkpoint, or is not in sync. It catches up while the app runs.
    Replica,
}

/// Returns what is not prepared for restoring the checkpoint of the update `id` to a synchronous volume.
pub fn unprepared(binding: &VolumeBinding, id: &str) -> Option<Unprepared> {
    let checkpoint = Record::of(binding)?.into_checkpoint(id).filter(|it| it.is_restorable(binding))?;
    if !checkpoint.is_file {
        return Some(Unprepared::Primary);
    }
    let has_it = binding.sync.in_sync.as_ref().is_some_and(|node| checkpoint.holders.contains(node));
    (!has_it).then_some(Unprepared::Replica)
}

/// Returns the time for which a move, and so its pod, waits until the target has a checkpoint.
pub fn max_move_wait(binding: &VolumeBinding, key: CheckpointKey) -> Duration {
    let phase = Record::of(binding).and_then(|record| Some(record.numbered(key.serial)?.phase));
    if phase == Some(Phase::Taken) { MOVE_WAIT } else { RELEASED_MOVE_WAIT }
}

/// Returns whether a replica may store a checkpoint. Its snapshot may not show it as taken yet.
pub fn accepts(binding: &VolumeBinding, key: CheckpointKey) -> bool {
    Record::of(binding).is_some_and(|record| record.numbered(key.serial).is_some())
}

/// Returns whether the replica on `node` has not been synced since the volume's last restore.
pub fn is_outdated(binding: &VolumeBinding, node: &str) -> bool {
    Record::of(binding).is_none_or(|record| record.resynced.is_some_and(|nodes| nodes.iter().all(|it| it != node)))
}

/// Returns whether a checkpoint has been restored, after which each replica needs a sync.
pub fn was_restored(binding: &VolumeBinding) -> bool {
    Record::of(binding).is_some_and(|record| record.resynced.is_some())
}

/// Returns the change that records a complete sync to `node`, if it is the first since a restore.
pub fn synced(binding: &VolumeBinding, node: &str) -> Option<Change> {
    with_synced(binding, node)?.write(binding)
}

pub(super) fn with_synced(binding: &VolumeBinding, node: &str) -> Option<Record> {
    let mut record = Record::of(binding).filter(|_| node.len() <= MAX_NAME_BYTES)?;
    let nodes = record.resynced.as_mut().filter(|nodes| nodes.iter().all(|it| it != node))?;
    if nodes.len() >= MAX_RESYNCED {
        nodes.remove(0);
    }
    nodes.push(node.to_owned());
    Some(record)
}
