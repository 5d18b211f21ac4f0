//! The data directory, locked so that only one agent uses it at a time.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use super::files::DirFiles;

/// An open, locked data directory. The agent holds it for its whole lifetime.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Flock<File>,
}

/// An error opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory cannot be created or written.
    #[error("failed to write the data directory {path}: {error}")]
    Unwritable {
        /// The directory.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Another agent holds the lock.
    #[error("data directory {path} is in use by another agent")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
}

/// Opens the lock file. On a read-only disk an existing one is opened for reading, which suffices to lock it.
fn lock_file(path: &Path) -> io::Result<File> {
    let path = path.join("lock");
    let lock = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path);
    match lock {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => File::open(&path),
        lock => lock,
    }
}

impl DataDir {
    /// Opens and locks the directory. If it is missing, creates it with access for its owner only.
    ///
    /// # Errors
    /// Fails if the directory is not writable or another agent holds the lock.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let unwritable = |error| DataDirError::Unwritable { path: path.to_owned(), error };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unwritable)?;
        let lock = lock_file(path);
        let lock = Flock::lock(lock.map_err(unwritable)?, FlockArg::LockExclusiveNonblock)
            .map_err(|_| DataDirError::InUse { path: path.to_owned() })?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the top-level files, such as the identity and the vote.
    ///
    /// # Errors
    /// Returns [`DataDirError::Unwritable`] if the directory cannot be opened.
    pub fn files(&self) -> Result<DirFiles, DataDirError> {
        self.open_files(self.path.clone())
    }

    /// Opens the WAL's subdirectory.
    ///
    /// # Errors
    /// Returns [`DataDirError::Unwritable`] if the directory cannot be opened.
    pub fn log_files(&self) -> Result<DirFiles, DataDirError> {
        self.open_files(self.path.join("log"))
    }

    fn open_files(&self, path: PathBuf) -> Result<DirFiles, DataDirError> {
        DirFiles::open(path.clone()).map_err(|error| DataDirError::Unwritable { path, error })
    }
}
