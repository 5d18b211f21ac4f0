//! Tracks the replicas that still hold the writes which a restore has undone, so that no failover promotes them.
//!
//! The claim's conditions cannot say so: a new leader may see them late, and their times come from several clocks.

use skein_state::storage::VolumeBinding;
use skein_state::store::Change;

use super::record::Record;

/// Maximum number of nodes that are remembered. A forgotten one is added again by its next sync.
const MAX_RESYNCED: usize = 8;
/// Maximum length of a node's name.
const MAX_NAME_BYTES: usize = 253;

/// Returns whether the replica on `node` has not been synced since the volume's last restore.
pub fn is_outdated(binding: &VolumeBinding, node: &str) -> bool {
    Record::of(binding).is_none_or(|record| record.resynced.is_some_and(|nodes| nodes.iter().all(|it| it != node)))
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
