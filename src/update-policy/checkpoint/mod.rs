//! The checkpoint protocol. A *checkpoint* is the copy of a local volume from before an update.
//!
//! The leader asks and the volume's primary answers, both in one annotation of the [`VolumeBinding`]. Each of those
//! writes is a compare-and-swap, so they are totally ordered with each other and with moves and failovers.
//!
//! ```text
//! leader:   Preparing           Taking        Released   Restoring
//!                   \          /      \      /        \ /         \
//! primary:           Prepared          Taken ----------+           Restored
//! ```
//!
//! The primary sends a checkpoint to the volume's replicas and lists them as its *holders*. A holder that becomes the next
//! primary adopts it, and until then the list keeps it from counting as lost.
//!
//! This file is the leader's side, and [`primary`] the node's.

pub mod primary;
mod record;
pub mod replicas;
mod rights;
mod spare;

#[cfg(test)]
mod tests;

use std::time::Duration;

use skein_base::time::Wall;
use skein_object::keys::CHECKPOINTS;
use skein_state::storage::VolumeBinding;
use skein_state::store::Change;

use record::{Checkpoint, Phase, Record, seconds};

pub use rights::is_answer;

/// Time for which a checkpoint is kept after its update has succeeded.
pub const RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// Time for which a checkpoint is kept if its update never ends, as when the workload is deleted.
pub const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A request to a volume's primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Copy the volume while it is in use.
    Prepare,
    /// Once no pod uses the volume, complete the copy.
    Take,
    /// Once no pod uses the volume, set its data aside and put the checkpoint in its place.
    Restore,
}

/// The state of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step has not been requested.
    Unrequested,
    /// The primary has not answered yet.
    Pending,
    /// The step is complete and durable.
    Done,
    /// The step failed for the given reason, and the volume is untouched.
    Failed(String),
    /// The checkpoint can no longer be restored, for the given reason. The volume may hold later writes.
    Lost(String),
}

/// Returns the change that requests a step, unless it is requested already or cannot be now. `id` must be unique to one
/// attempt at an update.
pub fn request(binding: &VolumeBinding, id: &str, step: Step, now: Wall) -> Option<Change> {
    let mut record = Record::of(binding).filter(|_| outcome(binding, id, step) == Outcome::Unrequested)?;
    if record.is_restoring(binding) {
        return None;
    }
    let phase = match step {
        Step::Prepare => Phase::Preparing,
        Step::Take => Phase::Taking,
        Step::Restore => Phase::Restoring,
    };
    if let Some(checkpoint) = record.checkpoints.iter_mut().find(|it| it.id == id) {
        checkpoint.phase = phase;
        return record.write(binding);
    }
    record.note_losses(binding);
    let mut previous = record.checkpoints.drain(..).rfind(|it| it.is_restorable(binding));
    previous.iter_mut().for_each(|it| it.release(now));
    // Starting from the time keeps serial numbers unique even if the binding is recreated.
    record.serial = seconds(now).max(record.serial.saturating_add(1));
    let (id, serial, expires) = (id.to_owned(), record.serial, seconds(now + MAX_AGE));
    record.checkpoints.extend(previous);
    let (holders, detail) = (Vec::new(), String::new());
    record.checkpoints.push(Checkpoint { id, serial, phase, expires, taken: None, holders, is_file: false, detail });
    record.write(binding)
}

/// Returns the state of a step. A restore is [`Outcome::Lost`] as soon as it is impossible, even if not requested.
pub fn outcome(binding: &VolumeBinding, id: &str, step: Step) -> Outcome {
    let VolumeBinding { volume, primary, .. } = binding;
    let Some(record) = Record::of(binding) else {
        return Outcome::Failed(format!("the annotation {CHECKPOINTS} of {} is invalid", VolumeBinding::key(volume)));
    };
    let none = || Outcome::Lost(format!("volume {volume} has no checkpoint of this update, or it has expired"));
    let Some(checkpoint) = record.into_checkpoint(id) else {
        return if step == Step::Restore { none() } else { Outcome::Unrequested };
    };
    match (step, checkpoint.phase) {
        (Step::Restore, Phase::Preparing | Phase::Prepared | Phase::Taking | Phase::Failed) => none(),
        (_, Phase::Failed) => Outcome::Failed(checkpoint.detail),
        (Step::Prepare, Phase::Preparing) | (Step::Take, Phase::Taking) => Outcome::Pending,
        (Step::Prepare, _) | (_, Phase::Restored) => Outcome::Done,
        (Step::Take, Phase::Preparing | Phase::Prepared) => Outcome::Unrequested,
        (_, Phase::Missing) => Outcome::Lost(format!("the checkpoint of volume {volume} was deleted from its disk")),
        _ if checkpoint.is_left_behind(binding) => {
            Outcome::Lost(format!("volume {volume} has moved to node {primary}, which had no copy of its checkpoint"))
        }
        (Step::Take, _) => Outcome::Done,
        (Step::Restore, Phase::Restoring) => Outcome::Pending,
        (Step::Restore, _) => Outcome::Unrequested,
    }
}

/// Returns the change that keeps the checkpoint of a successful update for [`RETENTION`], in place of the one before.
pub fn release(binding: &VolumeBinding, id: &str, now: Wall) -> Option<Change> {
    let mut record = Record::of(binding)?;
    record.checkpoints.iter_mut().find(|it| it.id == id && it.phase == Phase::Taken)?.release(now);
    record.checkpoints.retain(|it| it.id == id || it.phase != Phase::Released);
    record.write(binding)
}

/// Returns the change that cancels or deletes a checkpoint. A restore cannot be cancelled: it may have happened.
pub fn discard(binding: &VolumeBinding, id: &str) -> Option<Change> {
    let mut record = Record::of(binding)?;
    let at = record.checkpoints.iter().position(|it| it.id == id && it.phase != Phase::Restoring)?;
    record.note_losses(binding);
    record.checkpoints.remove(at);
    record.write(binding)
}

/// Returns the time that a checkpoint reflects, while it can be restored.
pub fn taken_at(binding: &VolumeBinding, id: &str) -> Option<Wall> {
    let checkpoint = Record::of(binding)?.into_checkpoint(id).filter(|it| it.is_restorable(binding))?;
    Some(Wall(checkpoint.taken?.at.saturating_mul(1_000_000)))
}

/// Returns the directory and node that keep the data which a restore replaced.
pub fn kept(binding: &VolumeBinding, id: &str) -> Option<String> {
    Record::of(binding)?.into_checkpoint(id).filter(|it| it.phase == Phase::Restored).map(|it| it.detail)
}

/// Returns whether a workload is stopped until the primary has taken or restored a checkpoint.
pub fn is_urgent(binding: &VolumeBinding) -> bool {
    Record::of(binding).is_some_and(|record| record.checkpoints.iter().any(|it| it.is_urgent(binding)))
}

/// Returns the serial number of the newest checkpoint that was taken, from the JSON of a binding.
pub fn last_taken(lease: &serde_json::Value) -> Option<i64> {
    Record::of_lease(lease)?.checkpoints.iter().filter(|it| it.taken.is_some()).map(|it| it.serial).max()
}
