//! The files of a repository, on either kind of [`Target`].

mod directory;
mod http;
mod s3;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::{FileType, Id};
use sha2::{Digest, Sha256};

use crate::{Error, Result};

pub use s3::{S3Target, validate_s3_url};

/// The file whose presence makes a target a repository.
pub const CONFIG: &str = "config";

/// The place of a repository.
#[derive(Clone, Debug)]
pub enum Target {
    /// A directory, local or on a mounted network file system.
    Directory(PathBuf),
    /// A prefix in an S3 bucket.
    S3(S3Target),
}

trait Driver: Send + Sync {
    /// Prepares the target for a new repository.
    fn create(&self) -> io::Result<()>;
    /// Returns the base name and size of each file below `directory`, at any depth.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;
    /// Returns `None` if the file is lost, and fewer bytes than `range` if it ends early.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>>;
    /// Writes a file atomically and durably.
    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()>;
    /// Removes a file durably, if it exists.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes what interrupted writes have left.
    fn sweep(&self) {}
}

/// A [`Driver`] whose errors name the target.
#[derive(Clone)]
pub struct Storage {
    pub name: String,
    driver: Arc<dyn Driver>,
}

impl Storage {
    pub fn new(target: &Target) -> Result<Self> {
        Ok(match target {
            Target::Directory(path) => {
                Self { name: path.display().to_string(), driver: Arc::new(directory::Directory::new(path)) }
            }
            Target::S3(target) => Self { name: target.url.clone(), driver: Arc::new(s3::S3::new(target)?) },
        })
    }

    pub fn create(&self) -> Result<()> {
        self.driver.create().map_err(|error| self.error("create a repository in", &error))
    }

    /// Lists the files that are named by an id. Others, such as those that a NAS adds, are not the repository's.
    pub fn list(&self, directory: &str) -> Result<Vec<(Id, u64)>> {
        let files = self.driver.list(directory).map_err(|error| self.error("list", &error))?;
        Ok(files.into_iter().filter_map(|(name, size)| Some((name.parse().ok()?, size))).collect())
    }

    pub fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.driver.read(path, range).map_err(|error| self.error("read from", &error))
    }

    pub fn write(&self, path: &str, parts: Vec<Bytes>) -> Result<()> {
        self.driver.write(path, parts).map_err(|error| self.error("write to", &error))
    }

    /// Writes a file under its hash, which it returns.
    pub fn add(&self, directory: &str, data: Vec<u8>) -> Result<Id> {
        let id = hash(&data);
        self.write(&path(directory, &id), vec![data.into()])?;
        Ok(id)
    }

    pub fn remove(&self, directory: &str, id: &Id) -> Result<()> {
        self.driver.remove(&path(directory, id)).map_err(|error| self.error("delete from", &error))
    }

    pub fn sweep(&self) {
        self.driver.sweep();
    }

    fn error(&self, action: &str, error: &io::Error) -> Error {
        Error::Target(format!("failed to {action} {}: {error}", self.name))
    }
}

pub const PACKS: &str = FileType::Pack.dirname();
pub const INDEX: &str = FileType::Index.dirname();
pub const KEYS: &str = FileType::Key.dirname();
pub const SNAPSHOTS: &str = FileType::Snapshot.dirname();
pub const LOCKS: &str = "locks";

/// Returns a file's path in restic's default layout.
pub fn path(directory: &str, id: &Id) -> String {
    let name = &*id.to_hex();
    if directory == PACKS { format!("{PACKS}/{}/{name}", &name[..2]) } else { format!("{directory}/{name}") }
}

pub fn hash(data: &[u8]) -> Id {
    Id::new(Sha256::digest(data).into())
}
