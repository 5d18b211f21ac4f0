//! The volume generations in a backup directory. Each backup replaces the previous one there, so a node that has missed a
//! failover would overwrite the newer data with its old copy.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use skein_backup_repository::order::VolumeGeneration;
use skein_io::safe_fs::ignore_not_found;

/// The file's name, which no volume can have.
const FILE: &str = ".volume-generations";

/// The generations of the volumes that one cluster has saved in a directory.
pub struct Ledger {
    file: PathBuf,
    stored: Stored,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    cluster: String,
    volumes: Vec<VolumeGeneration>,
}

impl Ledger {
    /// Returns a ledger without volumes.
    pub fn empty(directory: &Path, cluster: &str) -> Self {
        Self { file: directory.join(FILE), stored: Stored { cluster: cluster.into(), volumes: Vec::new() } }
    }

    /// Reads the ledger. It is empty in a new directory, and in that of another cluster or of an older build.
    pub fn read(directory: &Path, cluster: &str) -> anyhow::Result<Self> {
        let mut ledger = Self::empty(directory, cluster);
        let context = || format!("failed to read {}", directory.join(FILE).display());
        if let Some(bytes) = ignore_not_found(fs::read(&ledger.file)).with_context(context)? {
            let stored: Stored = serde_json::from_slice(&bytes).with_context(context)?;
            if stored.cluster == cluster {
                ledger.stored = stored;
            }
        }
        Ok(ledger)
    }

    /// Returns whether the directory has newer data than a node without a leader would `read`.
    pub fn is_ahead_of(&self, read: &VolumeGeneration) -> bool {
        self.stored.volumes.iter().any(|saved| read.is_behind(saved))
    }

    /// Records the generation of a volume that has been saved.
    pub fn record(&mut self, read: VolumeGeneration) -> io::Result<()> {
        if self.stored.volumes.contains(&read) {
            return Ok(());
        }
        self.stored.volumes.retain(|saved| saved.volume != read.volume);
        self.stored.volumes.push(read);
        // It is a new file, so that a symbolic link in its place leads nowhere.
        let draft = self.file.with_extension("new");
        ignore_not_found(fs::remove_file(&draft))?;
        let mut file = File::create_new(&draft)?;
        file.write_all(&serde_json::to_vec(&self.stored)?)?;
        file.sync_all()?;
        fs::rename(draft, &self.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(volume: &str, generation: u32, recoveries: u64) -> VolumeGeneration {
        VolumeGeneration { volume: volume.into(), generation, recoveries }
    }

    #[test]
    fn only_a_later_generation_of_the_same_volume_and_cluster_is_ahead() {
        let directory = tempfile::tempdir().unwrap();
        let open = |cluster| Ledger::read(directory.path(), cluster).unwrap();
        open("home").record(read("a", 2, 0)).unwrap();
        open("home").record(read("b", 0, 0)).unwrap();
        assert!(open("home").is_ahead_of(&read("a", 1, 0)));
        assert!(!open("other").is_ahead_of(&read("a", 1, 0)));
        for current in [read("a", 2, 0), read("a", 3, 0), read("a", 1, 1), read("b", 0, 0), read("c", 0, 0)] {
            assert!(!open("home").is_ahead_of(&current), "{current:?}");
        }
        // A backup with a leader replaces the data whatever its generation.
        open("home").record(read("a", 1, 0)).unwrap();
        assert!(!open("home").is_ahead_of(&read("a", 1, 0)));
    }

    #[test]
    fn a_damaged_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), "{").unwrap();
        assert!(Ledger::read(directory.path(), "home").is_err());
    }
}
