//! An in-memory file layer with crash and fault injection, for tests and the simulator.
//!
//! The model is as harsh as POSIX allows. Contents are durable only after [`Files::sync`], and names only after
//! [`Files::sync_dir`]. A crash may keep any subset of the unsynced name changes and any part of a file's unsynced
//! tail. A failed sync loses the tail for good, even if later syncs succeed.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::files::Files;

/// An in-memory directory. Clones share it, as two processes share a disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    /// The inode of each name, as seen by a running process.
    live: BTreeMap<String, u64>,
    /// The inode of each name after a crash.
    durable: BTreeMap<String, u64>,
    /// Name changes since the directory was last synced.
    renames: Vec<NameChange>,
    /// File contents by inode.
    files: BTreeMap<u64, Contents>,
    next: u64,
    /// Number of operations until the disk starts failing; `None` for never.
    budget: Option<u64>,
    /// The index of a single operation that fails.
    failing: Option<u64>,
    /// The index of the operation at which the process dies. From then on, operations have no effect.
    dies_at: Option<u64>,
    /// Number of operations so far.
    operations: u64,
    /// Number of bytes written so far.
    written: u64,
    /// Number of preallocated zeros written besides.
    preallocated: u64,
}

#[derive(Clone, Debug, Default)]
struct Contents {
    /// The contents as read by a running process.
    live: Vec<u8>,
    /// The contents after a crash.
    synced: Vec<u8>,
    /// The unsynced tail: the range of `live` that was written since the last sync.
    dirty: Option<Range<usize>>,
}

/// A change to a directory entry.
#[derive(Clone, Debug)]
enum NameChange {
    Created(String, u64),
    Moved(String, String, u64),
    Removed(String),
}

/// The part of a file's unsynced tail that survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// Only this many leading bytes survive.
    Kept(usize),
    /// Everything survives except this many leading bytes, which stay as they were or are zeros: later blocks reached
    /// the disk before earlier ones.
    Hole(usize),
}

impl MemoryFiles {
    /// Lets `writes` more operations succeed and fails all later ones. A failed append writes half of its bytes.
    pub fn fail_after(&self, writes: u64) {
        self.disk().budget = Some(writes);
    }

    /// Fails only the operation with this index, counted from 0.
    pub fn fail_at(&self, number: u64) {
        self.disk().failing = Some(number);
    }

    /// Simulates the process dying after `number` operations. Later operations have no effect.
    pub fn die_at(&self, number: u64) {
        self.disk().dies_at = Some(number);
    }

    /// Lets all operations succeed again.
    pub fn repair(&self) {
        let mut disk = self.disk();
        (disk.budget, disk.failing, disk.dies_at) = (None, None, None);
    }

    /// Returns the number of operations so far.
    pub fn operations(&self) -> u64 {
        self.disk().operations
    }

    /// Returns the total number of bytes written, without preallocated zeros.
    pub fn written(&self) -> u64 {
        self.disk().written
    }

    /// Returns the total number of preallocated zeros written.
    pub fn preallocated(&self) -> u64 {
        self.disk().preallocated
    }

    /// Returns an independent copy of the directory.
    pub fn copy(&self) -> Self {
        Self { disk: Arc::new(Mutex::new(self.disk().clone())) }
    }

    /// Returns the number of name changes that are not durable.
    pub fn unsynced_names(&self) -> usize {
        self.disk().renames.len()
    }

    /// Returns the length of the longest tail that is not durable.
    pub fn longest_tail(&self) -> usize {
        self.disk().files.values().filter_map(|c| c.dirty.as_ref()).map(Range::len).max().unwrap_or_default()
    }

    /// Simulates a power cut. Unsynced data is lost, except for the first `torn` bytes of each file's unsynced tail.
    pub fn crash(&self, torn: usize) {
        self.crash_with(0, |_| Tail::Kept(torn));
    }

    /// Simulates a power cut. Bit `i` of `names` keeps the `i`th unsynced name change, and `tail` decides by file name
    /// what survives of each unsynced tail.
    pub fn crash_with(&self, names: u64, tail: impl Fn(&str) -> Tail) {
        let mut disk = self.disk();
        let renames = std::mem::take(&mut disk.renames);
        for (number, change) in renames.into_iter().enumerate() {
            if number < 64 && names >> number & 1 == 1 {
                change.apply(&mut disk.durable);
            }
        }
        let after = disk.durable.clone();
        let mut files = std::mem::take(&mut disk.files);
        files.retain(|inode, _| after.values().any(|named| named == inode));
        for (name, inode) in &after {
            let Some(contents) = files.get_mut(inode) else { continue };
            contents.crash(tail(name));
        }
        disk.files = files;
        disk.live = after;
        (disk.budget, disk.failing, disk.dies_at) = (None, None, None);
    }

    /// Durably inverts one byte of a file. Returns whether that byte exists.
    pub fn damage(&self, name: &str, offset: usize) -> bool {
        self.change(name, |bytes| bytes.get_mut(offset).map(|byte| *byte = !*byte).is_some())
    }

    /// Durably truncates a file. Returns whether it was longer.
    pub fn truncate(&self, name: &str, length: usize) -> bool {
        self.change(name, |bytes| {
            let longer = bytes.len() > length;
            bytes.truncate(length);
            longer
        })
    }

    fn change(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        let mut disk = self.disk();
        let Some(inode) = disk.live.get(name).copied() else { return false };
        let Some(contents) = disk.files.get_mut(&inode) else { return false };
        let changed = edit(&mut contents.live);
        (contents.synced, contents.dirty) = (contents.live.clone(), None);
        changed
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        overwrite(&mut self.live, offset, bytes);
        let dirty = self.dirty.take().unwrap_or(offset..offset);
        self.dirty = Some(dirty.start.min(offset)..dirty.end.max(offset + bytes.len()));
    }

    /// Makes a part of the unsynced tail durable. The rest never reaches the disk.
    fn write_back(&mut self, tail: Tail) {
        let Some(dirty) = self.dirty.take() else { return };
        let kept = match tail {
            Tail::Kept(torn) => dirty.start..dirty.start + torn.min(dirty.len()),
            Tail::Hole(hole) => dirty.start + hole.min(dirty.len())..dirty.end,
        };
        overwrite(&mut self.synced, kept.start, &self.live[kept]);
    }

    fn crash(&mut self, tail: Tail) {
        self.write_back(tail);
        self.live = self.synced.clone();
    }
}

fn overwrite(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset), 0);
    let (within, beyond) = bytes.split_at(bytes.len().min(file.len() - offset));
    file[offset..][..within.len()].copy_from_slice(within);
    file.extend_from_slice(beyond);
}

impl NameChange {
    fn apply(self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Created(name, inode) => drop(names.insert(name, inode)),
            Self::Moved(from, to, inode) => {
                if names.get(&from) == Some(&inode) {
                    names.remove(&from);
                }
                names.insert(to, inode);
            }
            Self::Removed(name) => drop(names.remove(&name)),
        }
    }
}

impl Disk {
    /// Counts one operation. Returns its result, and whether it may still have an effect.
    fn count_operation(&mut self) -> (io::Result<()>, bool) {
        let number = self.operations;
        self.operations += 1;
        let full = || Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on device"));
        if self.dies_at.is_some_and(|limit| number >= limit) {
            return (full(), false);
        }
        if self.failing == Some(number) {
            return (full(), true);
        }
        match &mut self.budget {
            Some(0) => (full(), true),
            Some(left) => {
                *left -= 1;
                (Ok(()), true)
            }
            None => (Ok(()), true),
        }
    }

    fn contents_mut(&mut self, name: &str) -> io::Result<&mut Contents> {
        let inode = self.live.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.files.get_mut(inode).expect("every name has its file"))
    }

    fn rename(&mut self, change: NameChange) {
        change.clone().apply(&mut self.live);
        self.renames.push(change);
    }
}

impl Files for MemoryFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.disk().live.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        Ok(self.disk().contents_mut(name)?.live.clone())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let end = self.disk().contents_mut(name).map_or(0, |contents| contents.live.len());
        self.write_at(name, end as u64, bytes)
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.disk();
        let (result, has_effect) = disk.count_operation();
        if !has_effect {
            return result;
        }
        if !disk.live.contains_key(name) {
            let inode = disk.next;
            disk.next += 1;
            disk.files.insert(inode, Contents::default());
            disk.rename(NameChange::Created(name.to_owned(), inode));
        }
        let written = if result.is_ok() { bytes } else { &bytes[..bytes.len() / 2] };
        let data = super::files::preallocation_start(written).unwrap_or(written.len());
        disk.written += data as u64;
        disk.preallocated += (written.len() - data) as u64;
        disk.contents_mut(name)?.write_at(offset as usize, written);
        result
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let mut disk = self.disk();
        let (result, has_effect) = disk.count_operation();
        let contents = disk.contents_mut(name)?;
        match (&result, has_effect) {
            (_, false) => {}
            (Ok(()), true) => contents.write_back(Tail::Kept(usize::MAX)),
            // The kernel marks the pages clean, so they never reach the disk.
            (Err(_), true) => contents.write_back(Tail::Hole(usize::MAX)),
        }
        result
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let mut disk = self.disk();
        disk.count_operation().0?;
        let inode = *disk.live.get(from).ok_or(io::ErrorKind::NotFound)?;
        disk.rename(NameChange::Moved(from.to_owned(), to.to_owned(), inode));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let mut disk = self.disk();
        // Removing works on a full disk too.
        if !disk.count_operation().1 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        disk.contents_mut(name)?;
        disk.rename(NameChange::Removed(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        let mut disk = self.disk();
        disk.count_operation().0?;
        disk.durable = disk.live.clone();
        disk.renames.clear();
        Ok(())
    }
}
