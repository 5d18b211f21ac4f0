//! Feeds a [`Source`] to rustic, one *leg* at a time: a run of its archiver from the first entry to some later one.
//!
//! rustic trusts paths and sizes. A source may be an untrusted worker, so its entries are checked here. rustic leaves a
//! file that it cannot read out of the snapshot, so a leg that is stopped still yields a snapshot of whole files.

use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rustic_core::repofile::SnapshotFile;
use rustic_core::{ReadSource, ReadSourceEntry, ReadSourceOpen, RusticResult};

use skein_volumes::capture::Misread;

use crate::backend::Backend;
use crate::capture::{Limits, Meter};
use crate::entry::is_name;
use crate::{Entry, EntryKind, Error, Result};

const MAX_PATH_BYTES: usize = 4096;
const BUFFER_BYTES: u64 = 64 << 10;
/// The packs that may be on their way to the target, and the chunks that may be on their way into one.
const PACKS_IN_FLIGHT: u64 = 3;
const CHUNK_BYTES_IN_FLIGHT: u64 = 4 << 20;
/// A leg lasts this many times as long as it took to get to its first new file.
const LEG_FACTOR: u32 = 10;
/// Small files get a leg of their own from this number on, if they are also one in [`SMALL_FILE_RATIO`] files so far.
const MANY_SMALL_FILES: u64 = 200;
const SMALL_FILE_RATIO: u64 = 4;

/// The contents of a volume. The implementation is responsible for timeouts.
pub trait Source: Send + Sync {
    /// Returns the root first, and then the other entries in ascending [`Path`] order.
    fn next(&self) -> io::Result<Option<Entry>>;

    /// Returns exactly `entry.size` bytes of a regular file. It is called from several threads, some entries behind
    /// [`next`](Self::next), and only for files that have changed.
    fn open(&self, entry: &Entry) -> io::Result<Box<dyn Read + Send>>;

    /// Returns the same entries and contents from the start, if it can. Only such a source gets checkpoints.
    fn restart(&self) -> Option<Arc<dyn Source>> {
        None
    }
}

/// The files that a leg reads. rustic computes the tables of its chunker for each file, which takes longer than
/// storing a small one, so many files of one chunk each are stored without it.
#[derive(Clone, Copy, PartialEq)]
pub enum Scope {
    All,
    /// All, but the leg ends when it finds many small ones.
    UntilManySmall,
    Small,
}

/// The settings of a leg.
pub struct Plan {
    /// The source's path in the snapshot.
    pub root: PathBuf,
    pub scope: Scope,
    /// The size below which a file is one chunk.
    pub small_bytes: u64,
    pub pack_bytes: u64,
    pub limits: Option<Limits>,
    pub meter: Arc<Meter>,
    pub started: Instant,
    /// The time after which it ends with the files that it has begun.
    pub checkpoint: Option<Duration>,
}

/// The part of a source that a leg has stored.
#[derive(Default)]
pub struct Reach {
    /// The last entry, if the leg has ended before the source.
    pub end: Option<PathBuf>,
    /// The first file that is left for another leg.
    pub first_missing: Option<PathBuf>,
    /// The last file of several chunks that it has begun.
    pub last_large: PathBuf,
    pub has_many_small: bool,
    /// The reason why no other leg can follow.
    pub failure: Option<Error>,
}

pub struct Leg(Arc<Shared>);

struct Shared {
    source: Arc<dyn Source>,
    backend: Arc<Backend>,
    plan: Plan,
    failure: OnceLock<Error>,
    /// The time of the checkpoint, which is set by the first file that is read.
    checkpoint: OnceLock<Instant>,
    reach: Mutex<Reach>,
    /// The entries other than directories that the snapshot must have.
    files: AtomicU64,
    small_files: AtomicU64,
    done_bytes: AtomicU64,
}

impl Leg {
    pub fn new(source: Arc<dyn Source>, backend: Arc<Backend>, plan: Plan) -> Self {
        let (failure, checkpoint, reach, files, small_files, done_bytes) = Default::default();
        Self(Arc::new(Shared { source, backend, plan, failure, checkpoint, reach, files, small_files, done_bytes }))
    }

    pub fn last_large(&self) -> PathBuf {
        self.0.reach().last_large.clone()
    }

    /// Ends the leg as soon as possible.
    pub fn stop(&self, error: Error) {
        let _ = self.0.failure.set(error);
    }

    /// Returns rustic's snapshot if it holds all that it was given.
    pub fn finish(self, result: RusticResult<SnapshotFile>) -> Result<(SnapshotFile, Reach)> {
        self.0.backend.check()?;
        let file = result?;
        if file.summary.as_ref().is_none_or(|saved| saved.total_files_processed != self.0.files.load(Relaxed)) {
            return Err(Error::Source(format!("failed to save some files of {}", self.0.plan.root.display())));
        }
        Ok((file, Reach { failure: self.0.failure.get().cloned(), ..std::mem::take(&mut *self.0.reach()) }))
    }
}

impl Shared {
    fn reach(&self) -> MutexGuard<'_, Reach> {
        self.reach.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stopped(&self) -> bool {
        if self.failure.get().is_some() || self.backend.check().is_err() {
            return true;
        }
        let Plan { root, pack_bytes, limits: Some(limits), meter, .. } = &self.plan else { return false };
        // A leg has to end early enough for what is in flight. It may always get that far.
        let added = meter.added_bytes.load(Relaxed);
        let packs = if added == 0 { 0 } else { PACKS_IN_FLIGHT * pack_bytes };
        let flush = if added == 0 { Duration::ZERO } else { self.backend.time_to_write(packs + CHUNK_BYTES_IN_FLIGHT) };
        let error = if Instant::now() + flush >= limits.deadline {
            Error::OutOfTime(format!("the time for {} has run out", root.display()))
        } else if limits.max_added_bytes.is_some_and(|most| added + packs > most) {
            Error::TooLarge(format!("{} needs more than its share of the target", root.display()))
        } else {
            return false;
        };
        let _ = self.failure.set(error);
        true
    }

    fn is_over(&self) -> bool {
        let is_many = |small| small >= MANY_SMALL_FILES && small * SMALL_FILE_RATIO >= self.files.load(Relaxed);
        if self.plan.scope == Scope::UntilManySmall && is_many(self.small_files.load(Relaxed)) {
            self.reach().has_many_small = true;
            return true;
        }
        self.is_stopped() || self.checkpoint.get().is_some_and(|time| Instant::now() >= *time)
    }

    fn fail(&self, path: &Path, error: &io::Error) {
        let _ = self.failure.set(Error::Source(format!("failed to read {:?}: {error}", self.plan.root.join(path))));
    }

    fn count_done(&self, bytes: u64) {
        self.plan.meter.done_bytes.fetch_max(self.done_bytes.fetch_add(bytes, Relaxed).saturating_add(bytes), Relaxed);
    }
}

impl ReadSource for Leg {
    type Open = Unopened;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        let above = self.0.plan.root.ancestors().skip(1).filter(|path| path.parent().is_some());
        let above = above.map(Path::to_owned).collect();
        Entries { shared: Arc::clone(&self.0), above, last: None }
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
        Ok(Some(entry))
    }

    fn next_node(&mut self) -> Option<ReadSourceEntry<Unopened>> {
        let shared = Arc::clone(&self.shared);
        let (path, entry) = match self.above.pop() {
            Some(path) => (path, private_directory()),
            None if shared.is_over() => return self.end_early(),
            None => match self.next_checked().map_err(|error| shared.fail(Path::new(""), &error)) {
                Ok(entry) => entry.map(|entry| (shared.plan.root.join(&entry.path), entry))?,
                Err(()) => return self.end_early(),
            },
        };
        let node = entry.to_node(path.file_name().unwrap_or_default());
        let Ok(node) = node.map_err(|error| shared.fail(&entry.path, &error)) else { return self.end_early() };
        shared.files.fetch_add((!node.is_dir()).into(), Relaxed);
        Some(ReadSourceEntry { path, node, open: Some(Unopened { shared, entry, is_opened: false }) })
    }

    fn end_early<T>(&mut self) -> Option<T> {
        self.shared.reach().end = Some(self.last.take().unwrap_or_default().0);
        None
    }
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<Unopened>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_node().map(Ok)
    }
}

/// Returns a directory that keeps what `restic restore` puts in it from other users.
pub fn private_directory() -> Entry {
    Entry { kind: EntryKind::Directory, mode: 0o700, ..Entry::default() }
}

pub struct Unopened {
    shared: Arc<Shared>,
    entry: Entry,
    is_opened: bool,
}

impl Unopened {
    /// Returns the error at which rustic leaves the file out.
    fn leave_out(&self, cause: Option<io::Error>) -> io::Error {
        let (shared, path) = (&self.shared, &self.entry.path);
        shared.files.fetch_sub(1, Relaxed);
        match cause {
            Some(cause) if cause.get_ref().is_some_and(|it| it.is::<Misread>()) => return cause,
            Some(cause) => shared.fail(path, &cause),
            None => {}
        }
        let first = &mut shared.reach().first_missing;
        if first.as_ref().is_none_or(|first| path < first) {
            *first = Some(path.clone());
        }
        io::Error::other("the file is left for later")
    }
}

impl Drop for Unopened {
    fn drop(&mut self) {
        if !self.is_opened {
            self.shared.count_done(self.entry.size);
        }
    }
}

impl ReadSourceOpen for Unopened {
    type Reader = Opened;

    fn open(mut self) -> RusticResult<Opened> {
        self.is_opened = true;
        let (shared, size) = (&self.shared, self.entry.size);
        let left_out = |cause| Error::Source(self.leave_out(cause).to_string());
        let is_small = size < shared.plan.small_bytes;
        if shared.is_stopped() || !is_small && shared.plan.scope == Scope::Small {
            return Err(left_out(None).into());
        }
        if let Some(interval) = shared.plan.checkpoint {
            shared.checkpoint.get_or_init(|| Instant::now() + interval.max(shared.plan.started.elapsed() * LEG_FACTOR));
        }
        if is_small {
            shared.small_files.fetch_add(1, Relaxed);
        } else {
            let last = &mut shared.reach().last_large;
            *last = self.entry.path.clone().max(std::mem::take(last));
        }
        let reader = shared.source.open(&self.entry).map_err(|error| left_out(Some(error)))?;
        let reader = BufReader::with_capacity(size.min(BUFFER_BYTES) as usize, reader);
        Ok(Opened { reader, remaining: size, file: self })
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
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining > 0 && self.reader.buffer().is_empty() && self.file.shared.is_stopped() {
            return Err(self.file.leave_out(None));
        }
        let length = self.fill(buffer).map_err(|error| self.file.leave_out(Some(error)))?;
        self.file.shared.count_done(length as u64);
        Ok(length)
    }
}
