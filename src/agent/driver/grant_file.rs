//! The file in which a worker stores its encrypted key grant, so that its pods start after a reboot without a leader.

use std::path::{Path, PathBuf};

use skein_auth::trust::ring::KeyEnvelope;
use skein_node::Input;

use skein_disk::{DirFiles, checksummed};

/// The file's name in the data directory.
pub const FILE: &str = "grants";

/// Reads the stored grant. A damaged file counts as none: the leader sends the grant again.
pub fn load(files: &DirFiles) -> Option<KeyEnvelope> {
    checksummed::read(files, FILE)
        .inspect_err(|error| tracing::warn!(%error, "failed to read the key grant; Secrets wait for the leader"))
        .ok()?
}

/// Replaces the stored grant, durably, and returns the result for the node. Blocks.
pub fn save(directory: &Path, envelope: &KeyEnvelope) -> Input {
    let write = || anyhow::Ok(checksummed::write(&mut DirFiles::open(PathBuf::from(directory))?, FILE, envelope)?);
    let result = write().inspect_err(|error| {
        tracing::warn!(%error, "failed to store the key grant; after a reboot, pods may wait for the leader");
    });
    Input::GrantSaved { is_durable: result.is_ok() }
}

#[cfg(test)]
mod tests {
    use skein_auth::trust::fixtures::{id, key};

    use super::*;

    #[test]
    fn a_saved_grant_is_loaded_and_a_damaged_file_is_none() {
        let directory = tempfile::tempdir().unwrap();
        let files = DirFiles::open(directory.path().to_owned()).unwrap();
        assert_eq!(load(&files), None);
        let envelope = KeyEnvelope::encrypt(&"keys", "digest".into(), &key(1), &id(2)).unwrap();
        assert!(matches!(save(directory.path(), &envelope), Input::GrantSaved { is_durable: true }));
        assert_eq!(load(&files), Some(envelope.clone()));
        std::fs::write(directory.path().join(FILE), "damaged\n").unwrap();
        assert_eq!(load(&files), None);
        assert!(matches!(save(&directory.path().join(FILE), &envelope), Input::GrantSaved { is_durable: false }));
    }
}
