//! Feeds a [`Source`] to rustic.
//!
//! rustic skips what it cannot read and trusts paths and sizes. A source may be an untrusted worker, so its entries are
//! checked here, and its first error is kept to fail the snapshot.

use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use rustic_core::repofile::SnapshotFile;
use rustic_core::{ReadSource, ReadSourceEntry, ReadSourceOpen, RusticResult};

use crate::backend::Backend;
use crate::entry::is_name;
use crate::{Entry, EntryKind, Error, Result};

const MAX_PATH_BYTES: usize = 4096;
const BUFFER_BYTES: u64 = 64 << 10;

/// The contents of a volume. The implementation is responsible for timeouts.
pub trait Source: Send + Sync {
    /// Returns the root first, and then the other entries in ascending [`Path`] order.
    fn next(&self) -> io::Result<Option<Entry>>;

    /// Returns exactly `entry.size` bytes of a regular file. It is called from several threads, some entries behind
    /// [`next`](Self::next), and only for files that have changed.
    fn open(&self, entry: &Entry) -> io::Result<Box<dyn Read + Send>>;
}

/// One pass over a source.
pub struct Pass(Arc<Shared>);

struct Shared {
    source: Arc<dyn Source>,
    /// The source's path in the snapshot.
    root: PathBuf,
    backend: Arc<Backend>,
    failure: OnceLock<Error>,
    files: AtomicU64,
}

impl Pass {
    pub fn new(source: Arc<dyn Source>, root: PathBuf, backend: Arc<Backend>) -> Self {
        Self(Arc::new(Shared { source, root, backend, failure: OnceLock::new(), files: 0.into() }))
    }

    /// Returns rustic's snapshot if it holds everything.
    pub fn finish(self, result: RusticResult<SnapshotFile>) -> Result<SnapshotFile> {
        self.0.check()?;
        let file = result?;
        if file.summary.as_ref().is_none_or(|saved| saved.total_files_processed != self.0.files.load(Ordering::Relaxed))
        {
            return Err(Error::Source(format!("failed to save some files of {}", self.0.root.display())));
        }
        Ok(file)
    }
}

impl Shared {
    fn check(&self) -> Result<()> {
        self.backend.check()?;
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn fail(&self, path: &Path, error: &io::Error) {
        let _ = self.failure.set(Error::Source(format!("failed to read {:?}: {error}", self.root.join(path))));
    }
}

impl ReadSource for Pass {
    type Open = Unopened;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        let above = self.0.root.ancestors().skip(1).filter(|path| path.parent().is_some());
        Entries { shared: Arc::clone(&self.0), above: above.map(Path::to_owned).collect(), last: None }
    }
}

pub struct Entries {
    shared: Arc<Shared>,
    /// The directories above the root that are still to come, the outermost last.
    above: Vec<PathBuf>,
    /// The previous entry, and the innermost directory that is still open.
    last: Option<(PathBuf, PathBuf)>,
}

impl Entries {
    fn next_checked(&mut self) -> io::Result<Option<Entry>> {
        let Some(entry) = self.shared.source.next()? else {
            return if self.last.is_some() { Ok(None) } else { Err(io::Error::other("it has no root directory")) };
        };
        let (path, is_directory) = (&entry.path, entry.kind == EntryKind::Directory);
        let (bytes, parent) = (path.as_os_str().as_bytes(), path.parent().unwrap_or(path));
        if bytes.len() > MAX_PATH_BYTES {
            return Err(io::Error::other(format!("a path is longer than {MAX_PATH_BYTES} bytes")));
        }
        let valid = match &self.last {
            None => bytes.is_empty() && is_directory,
            Some((last, open)) => {
                bytes.split(|byte| *byte == b'/').all(is_name) && path > last && open.starts_with(parent)
            }
        };
        if !valid {
            return Err(io::Error::other(format!("the path {path:?} is invalid or out of order")));
        }
        self.last = Some((path.clone(), if is_directory { path } else { parent }.to_owned()));
        self.shared.files.fetch_add((!is_directory).into(), Ordering::Relaxed);
        Ok(Some(entry))
    }
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<Unopened>>;

    fn next(&mut self) -> Option<Self::Item> {
        let shared = Arc::clone(&self.shared);
        shared.check().ok()?;
        let (path, entry) = match self.above.pop() {
            Some(path) => (path, private_directory()),
            None => {
                let entry = self.next_checked().map_err(|error| shared.fail(Path::new(""), &error)).ok()??;
                (shared.root.join(&entry.path), entry)
            }
        };
        let node = entry.to_node(path.file_name().unwrap_or_default());
        let node = node.map_err(|error| shared.fail(&entry.path, &error)).ok()?;
        Some(Ok(ReadSourceEntry { path, node, open: Some(Unopened { shared, entry }) }))
    }
}

/// Returns a directory that keeps what `restic restore` puts in it from other users.
pub fn private_directory() -> Entry {
    Entry { kind: EntryKind::Directory, mode: 0o700, ..Entry::default() }
}

pub struct Unopened {
    shared: Arc<Shared>,
    entry: Entry,
}

impl ReadSourceOpen for Unopened {
    type Reader = Opened;

    fn open(self) -> RusticResult<Opened> {
        // Even after a failure, since a source that multiplexes files may wait for each to be taken.
        let reader = self.shared.source.open(&self.entry).unwrap_or_else(|error| {
            self.shared.fail(&self.entry.path, &error);
            Box::new(io::empty())
        });
        let reader = BufReader::with_capacity(self.entry.size.min(BUFFER_BYTES) as usize, reader);
        Ok(Opened { reader, remaining: self.entry.size, file: self })
    }
}

pub struct Opened {
    file: Unopened,
    reader: BufReader<Box<dyn Read + Send>>,
    remaining: u64,
}

impl Opened {
    /// Fills the buffer, because a short read shrinks that of rustic's chunker for the rest of the file.
    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = self.file.entry.size;
        if self.remaining == 0 && self.reader.read(&mut [0])? > 0 {
            return Err(io::Error::other(format!("it is longer than its size of {size} bytes")));
        }
        let length = self.remaining.min(buffer.len() as u64) as usize;
        self.reader.read_exact(&mut buffer[..length]).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other(format!("it ended before its size of {size} bytes")),
            _ => error,
        })?;
        self.remaining -= length as u64;
        Ok(length)
    }
}

impl Read for Opened {
    /// Ends the file at any failure, which [`Pass::finish`] reports. rustic would only log it.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.file.shared.check().is_err() {
            return Ok(0);
        }
        Ok(self.fill(buffer).map_err(|error| self.file.shared.fail(&self.file.entry.path, &error)).unwrap_or(0))
    }
}
