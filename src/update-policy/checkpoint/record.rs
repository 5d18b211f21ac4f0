//! The stored form of a volume's checkpoints: JSON in an annotation of its binding.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_base::time::Wall;
use skein_object::keys;
use skein_state::storage::{self, VolumeBinding};
use skein_state::store::Change;

use crate::edit::annotate;

use super::RETENTION;

/// Maximum length of [`Checkpoint::detail`]. Bindings count against the budget of the quorum registers.
pub(super) const MAX_DETAIL_BYTES: usize = 400;
/// Maximum length of a node's name.
pub(super) const MAX_NAME_BYTES: usize = 253;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The highest serial number so far. A node with a higher one on its disk knows that its snapshot is stale.
    pub serial: i64,
    /// At most two, oldest first: that of the last successful update, and that of the current one.
    pub checkpoints: Vec<Checkpoint>,
    /// The nodes that have received the volume since its last restore; `None` if there was no restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resynced: Option<Vec<String>>,
    /// The serial numbers of the last checkpoints that followed the volume, for a holder that returns after they
    /// were dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub id: String,
    /// The number that names its directory.
    pub serial: i64,
    pub phase: Phase,
    /// The Unix time from which the primary may drop it.
    pub expires: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Taken>,
    /// The nodes that have had it on their disks, once there is more than one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<String>,
    /// Whether it is a volume file, which a synchronous volume takes over without a conversion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_file: bool,
    /// The cause of a failure, or the place of the data that a restore replaced.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The volume generation that has taken or adopted a checkpoint, and the Unix time that it reflects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Taken {
    pub generation: u32,
    pub at: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Preparing,
    Prepared,
    Taking,
    Taken,
    Released,
    Restoring,
    Restored,
    Failed,
    Missing,
}

impl Record {
    /// Reads the record of a binding; `None` if it is invalid. A binding without one is not parsed.
    pub fn of(binding: &VolumeBinding) -> Option<Self> {
        match &binding.entry {
            Some(entry) if entry.mentions(keys::CHECKPOINTS) => Self::of_lease(&entry.value()),
            _ => Some(Self::default()),
        }
    }

    pub fn of_lease(lease: &Value) -> Option<Self> {
        // A view would read a value that is no string as absent, and so as a volume without checkpoints.
        match &lease["metadata"]["annotations"][keys::CHECKPOINTS] {
            Value::Null => Some(Self::default()),
            text => serde_json::from_str(text.as_str()?).ok(),
        }
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("a record has only strings and numbers")
    }

    /// Returns the change that stores the record, on condition that the binding is unchanged.
    pub fn write(&self, binding: &VolumeBinding) -> Option<Change> {
        let entry = binding.entry.as_ref()?;
        let mut lease = entry.value();
        annotate(&mut lease, keys::CHECKPOINTS, self.encode());
        Some(storage::update(entry, lease))
    }

    pub fn into_checkpoint(self, id: &str) -> Option<Checkpoint> {
        self.checkpoints.into_iter().find(|it| it.id == id)
    }

    pub fn is_restoring(&self, binding: &VolumeBinding) -> bool {
        self.checkpoints.iter().any(|it| it.phase == Phase::Restoring && !it.is_left_behind(binding))
    }

    /// Forgets the adoption of checkpoints that a later move has lost, so that their holders keep them once they are
    /// dropped.
    pub fn note_losses(&mut self, binding: &VolumeBinding) {
        let is_lost = |it: &&Checkpoint| match it.phase {
            Phase::Taken | Phase::Restoring => it.is_left_behind(binding),
            phase => phase == Phase::Missing,
        };
        self.adopted.retain(|serial| self.checkpoints.iter().filter(is_lost).all(|it| it.serial != *serial));
    }

    pub fn numbered(&self, serial: i64) -> Option<&Checkpoint> {
        self.checkpoints.iter().find(|it| it.serial == serial)
    }
}

impl Checkpoint {
    /// Returns whether the volume has moved on without it. That is final, so no later move revives a request.
    pub fn is_left_behind(&self, binding: &VolumeBinding) -> bool {
        self.taken.is_some_and(|taken| taken.generation != binding.generation) && !self.awaits_adoption(binding)
    }

    /// Returns whether the volume has just moved to one of its holders.
    pub fn awaits_adoption(&self, binding: &VolumeBinding) -> bool {
        matches!(self.phase, Phase::Taken | Phase::Released | Phase::Restoring)
            && self.taken.is_some_and(|taken| taken.generation.checked_add(1) == Some(binding.generation))
            && self.holders.contains(&binding.primary)
    }

    pub fn is_restorable(&self, binding: &VolumeBinding) -> bool {
        matches!(self.phase, Phase::Taken | Phase::Released) && !self.is_left_behind(binding)
    }

    pub fn is_urgent(&self, binding: &VolumeBinding) -> bool {
        matches!(self.phase, Phase::Taking | Phase::Restoring) && !self.is_left_behind(binding)
    }

    pub fn release(&mut self, now: Wall) {
        if self.phase == Phase::Taken {
            (self.phase, self.expires) = (Phase::Released, seconds(now + RETENTION));
        }
    }
}

pub(super) fn seconds(time: Wall) -> i64 {
    time.millis() / 1_000
}
