//! Finds the volume generation that a backup reads, by which [its copies are ordered](skein_backup_repository::order).

use std::io;
use std::path::Path;

use skein_backup_repository::order::VolumeGeneration;
use skein_client as client;
use skein_pki::node_dir;
use skein_state::storage::VolumeBinding;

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
        let path = path(&VolumeBinding::key(volume), &serde_json::Value::Null);
        let lease = client::wait(local_client(dir)?.find(&path))?;
        let Some(binding) = lease.and_then(|lease| VolumeBinding::read(&entry(&lease))) else { return Ok(None) };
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
