//! An incremental copy of a directory on the same file system, by reflink where that is supported.
//!
//! Unlike a [`Replica`](super::Replica) it has no journal, so each change is written once. It is consistent only after
//! [`Mirror::finish`], and must be deleted after an error or a crash.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use skein_io::safe_fs;

use super::apply::Tree;
use super::diff::{Diff, PassMode, Sink};
use super::replica::{SPACE_CHECK_BYTES, check_room, free_and_reserve};
use super::store::Index;
use super::wire::FileOp;
use crate::precopy::{Policy, scanner, temp_file};

/// The assumed cost of a change that writes no file data.
const METADATA_BYTES: u64 = 1 << 10;

/// A callback that tries to free the given number of bytes beyond the disk's reserve.
pub type MakeRoom = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// A copy in progress.
pub struct Mirror {
    from: PathBuf,
    to: PathBuf,
    index: Index,
    can_reflink: bool,
    bytes: u64,
    make_room: MakeRoom,
}

impl Mirror {
    /// Starts a copy into the empty directory `to`. Temporary files go beside it.
    ///
    /// # Errors
    /// [`ErrorKind::StorageFull`] if the copy would not fit.
    pub fn new(from: PathBuf, to: PathBuf, make_room: MakeRoom, cancelled: &AtomicBool) -> io::Result<Self> {
        let spool = to.parent().unwrap_or(&to);
        let can_reflink = rustix::fs::ioctl_ficlone(temp_file(spool)?, temp_file(spool)?).is_ok();
        let bytes = |it: Metadata| METADATA_BYTES + if can_reflink && it.is_file() { 0 } else { it.blocks() * 512 };
        let sizes = scanner::inodes(walkdir::WalkDir::new(&from)).map(|it| check(cancelled).map(|()| bytes(it)));
        let needed = sizes.sum::<io::Result<u64>>()?;
        make_room(needed);
        check_room(&to, needed)?;
        Ok(Self { index: Index::temporary(spool)?, from, to, can_reflink, bytes: needed, make_room })
    }

    /// Returns the disk space that the copy was estimated to need.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Copies the source while it is being written to, until little is left for [`Self::finish`].
    pub fn catch_up(&self, cancelled: &AtomicBool) -> io::Result<()> {
        // The writers go on until they are stopped, so even a pass that found no change does not end the copy.
        Policy::CHECKPOINT.run_live(&mut || self.pass(PassMode::Live, cancelled).map(|()| Some(0))).map(drop)
    }

    /// Makes the copy equal to the source, which must have no writers, and durable.
    pub fn finish(&self, cancelled: &AtomicBool) -> io::Result<()> {
        self.pass(PassMode::Idle, cancelled)
    }

    fn pass(&self, mode: PassMode<'_>, cancelled: &AtomicBool) -> io::Result<()> {
        let root = safe_fs::open_root(&self.from)?;
        let mut sink = MirrorSink { mirror: self, tree: Tree::open(&self.to)?, cancelled, unchecked_bytes: 0 };
        self.index.with(|rows| Diff::new(rows, &mut sink, mode).run(&root))?;
        sink.tree.sync()
    }
}

struct MirrorSink<'a> {
    mirror: &'a Mirror,
    tree: Tree,
    cancelled: &'a AtomicBool,
    unchecked_bytes: u64,
}

impl Sink for MirrorSink<'_> {
    fn send(&mut self, path: &[u8], op: FileOp) -> io::Result<()> {
        self.check()?;
        self.unchecked_bytes += if let FileOp::Write(_, bytes) = &op { bytes.len() as u64 } else { METADATA_BYTES };
        if self.unchecked_bytes >= SPACE_CHECK_BYTES {
            self.unchecked_bytes = 0;
            let (free, reserve) = free_and_reserve(&self.mirror.to)?;
            if free < reserve && !(self.mirror.make_room)(0) {
                return Err(io::Error::new(ErrorKind::StorageFull, "no room: the disk filled up during the copy"));
            }
        }
        // The scan would take `NotFound` to mean that the source file is gone, and go on without it.
        self.tree.apply(path, &op).map_err(io::Error::other)
    }

    fn check(&self) -> io::Result<()> {
        check(self.cancelled)
    }

    fn can_reflink(&self) -> bool {
        self.mirror.can_reflink
    }

    fn reflink(&mut self, path: &[u8], source: &File) -> io::Result<bool> {
        Ok(rustix::fs::ioctl_ficlone(self.tree.file(path).map_err(io::Error::other)?, source).is_ok())
    }
}

fn check(cancelled: &AtomicBool) -> io::Result<()> {
    if cancelled.load(Ordering::Relaxed) { Err(ErrorKind::Interrupted.into()) } else { Ok(()) }
}
