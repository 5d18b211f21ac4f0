//! The caller's disk, as far as a project needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Read access to files by absolute path. Symbolic links are followed.
pub trait Files {
    /// Returns the contents of a file.
    ///
    /// # Errors
    /// Fails with `FileTooLarge` if it has more than `max_bytes`.
    fn read(&self, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>>;

    /// Describes a path.
    ///
    /// # Errors
    /// Fails with `NotFound` if it does not exist.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// Returns the paths in a directory, sorted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
}

/// The type, size and permissions of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The type.
    pub kind: FileKind,
    /// The size of a regular file in bytes.
    pub len: u64,
    /// The permission bits.
    pub mode: u32,
}

/// The type of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A socket, a device or a pipe.
    Special,
}

/// Files in memory, by absolute path. The directories are their ancestors.
impl Files for BTreeMap<PathBuf, Vec<u8>> {
    fn read(&self, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
        match self.get(path) {
            Some(bytes) if bytes.len() > max_bytes => Err(io::ErrorKind::FileTooLarge.into()),
            Some(bytes) => Ok(bytes.clone()),
            None => Err(self.metadata(path).err().unwrap_or_else(|| io::ErrorKind::IsADirectory.into())),
        }
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        match self.get(path) {
            Some(bytes) => Ok(Metadata { kind: FileKind::File, len: bytes.len() as u64, mode: 0o644 }),
            None if self.keys().any(|file| file.starts_with(path)) => {
                Ok(Metadata { kind: FileKind::Directory, len: 0, mode: 0o755 })
            }
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let child = |file: &PathBuf| Some(dir.join(file.strip_prefix(dir).ok()?.iter().next()?));
        Ok(self.keys().filter_map(child).collect::<BTreeSet<_>>().into_iter().collect())
    }
}
