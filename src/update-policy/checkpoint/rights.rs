//! Authorization of an untrusted primary's writes to its volume's checkpoints.

use serde_json::Value;

use skein_object::keys;
use skein_object::typed::Object;
use skein_state::storage::VolumeBinding;

use crate::edit::annotate;

use super::primary::{Answer, CheckpointKey, answered};
use super::record::{Phase, Record};
use super::replicas::with_synced;

/// Returns whether `lease` differs from the binding by exactly one report that its primary may make.
pub fn is_answer(binding: &VolumeBinding, lease: &Value) -> bool {
    let (Some(entry), Some(record)) = (&binding.entry, replay(binding, lease)) else { return false };
    let mut expected = entry.value();
    annotate(&mut expected, keys::CHECKPOINTS, record.encode());
    let [expected, written] = [&expected, lease]
        .map(Object::of)
        .map(|it| [it.spec(), it.metadata().labels().json(), it.metadata().annotations().json()]);
    expected == written
}

/// Infers the report that `lease` makes, and returns the record that follows from it.
fn replay(binding: &VolumeBinding, lease: &Value) -> Option<Record> {
    let (old, new) = (Record::of(binding)?, Record::of_lease(lease)?);
    let Some(changed) = old.checkpoints.iter().find(|it| !new.checkpoints.contains(it)) else {
        return with_synced(binding, new.resynced?.last()?);
    };
    let key = CheckpointKey { generation: binding.generation, serial: changed.serial };
    let Some(claimed) = new.numbered(key.serial) else { return answered(binding, key, &Answer::Expired, 0) };
    let answer = match claimed.phase {
        _ if claimed.is_file && !changed.is_file => Answer::TakenAsFile(claimed.holders.last().cloned()),
        _ if changed.is_file && !claimed.is_file => Answer::AdoptedAsDirectory,
        _ if claimed.holders != changed.holders => Answer::Copied(claimed.holders.last()?.clone()),
        phase if phase == changed.phase => Answer::Adopted,
        Phase::Prepared => Answer::Prepared,
        Phase::Taken => Answer::Taken,
        Phase::Restored => Answer::Restored(claimed.detail.clone()),
        Phase::Failed => Answer::Failed(claimed.detail.clone()),
        Phase::Missing => Answer::Missing,
        Phase::Preparing | Phase::Taking | Phase::Released | Phase::Restoring => return None,
    };
    answered(binding, key, &answer, u32::try_from(claimed.taken.map_or(0, |taken| taken.at)).ok()?.into())
}
