//! Finds the volume generation that a backup reads, by which [its copies are ordered](skein_backup_repository::order).

use std::io;
use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use skein_backup_repository::order::VolumeGeneration;
use skein_base::ids::Revision;
use skein_base::time::Wall;
use skein_client as client;
use skein_host::clock;
use skein_object::{Key, kinds};
use skein_pki::node_dir;
use skein_state::storage::VolumeBinding;
use skein_state::storage::disk::StorageNode;
use skein_state::store::Entry;

use super::updated::entry;
use crate::cluster::{local_client, path};

/// A volume's primary and generation, as this node has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    pub primary: String,
    pub generation: VolumeGeneration,
}

impl Known {
    /// Reads a volume's binding from the agent of `dir`. `None` if it has none.
    pub fn read(dir: &Path, volume: &str) -> anyhow::Result<Option<Self>> {
        let Some(binding) = binding(dir, volume)? else { return Ok(None) };
        let recoveries = node_dir::recoveries(dir)?;
        let generation = VolumeGeneration { volume: binding.volume, generation: binding.generation, recoveries };
        Ok(Some(Self { primary: binding.primary, generation }))
    }

    /// Starts a read with `open`, and returns it with the binding that held throughout. A later change of the binding
    /// ends a read of the primary.
    pub fn during<T>(dir: &Path, volume: &str, open: impl FnOnce() -> io::Result<T>) -> io::Result<(T, Option<Self>)> {
        let read = || Self::read(dir, volume).map_err(|error| io::Error::other(format!("{error:#}")));
        let before = read()?;
        let opened = open()?;
        if read()? != before {
            return Err(io::Error::other("it has moved during the backup"));
        }
        Ok((opened, before))
    }
}

/// Returns the time up to which the replica on `node` has every synced write, if the binding names it as in sync. After
/// this node has lost touch with the primary, that may have gone on alone.
pub fn in_sync_until(dir: &Path, volume: &str, node: &str) -> anyhow::Result<Option<Wall>> {
    let Some(binding) = binding(dir, volume)?.filter(|it| it.sync.in_sync.as_deref() == Some(node)) else {
        return Ok(None);
    };
    // A recovery may have discarded a later record.
    if node_dir::recoveries(dir)? != u64::from(binding.sync.recovery.is_some()) {
        return Ok(None);
    }
    let key = Key::cluster(&kinds::NODE, &binding.primary);
    let primary = find(dir, &key)?.and_then(|it| StorageNode::read(&Arc::new(Entry::of(key, Revision(0), &it))));
    Ok(primary.map(|it| it.lost_since().unwrap_or_else(|| clock::now().wall)))
}

fn binding(dir: &Path, volume: &str) -> anyhow::Result<Option<VolumeBinding>> {
    Ok(find(dir, &VolumeBinding::key(volume))?.and_then(|lease| VolumeBinding::read(&entry(&lease))))
}

fn find(dir: &Path, key: &Key) -> anyhow::Result<Option<Value>> {
    client::wait(local_client(dir)?.find(&path(key, &Value::Null)))
}
