//! Copies a volume that has no writers to a path of this machine: staged beside it, compared, and renamed into place.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Error, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, FileType};
use tar::{EntryType, Header};

use skein_io::safe_fs::ignore_not_found;

use super::place::{Opened, is_content};
use crate::capture::{Attributes, Content, Entry, EntryKind, Pass};
use crate::import::{Member, Packer, XATTR_PREFIXES, pipe};
use crate::replication::{has_mounts, reserve_bytes};

/// The space that a file system needs for an entry besides its data.
const ENTRY_BYTES: u64 = 4 << 10;
/// The unit in which files are compared.
const BUFFER_BYTES: usize = 256 << 10;

/// The path that gets a volume's data.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The absolute path. It need not exist, and is no symbolic link.
    pub path: PathBuf,
    /// The name in the volume of its only file, if the path is a file.
    pub file: Option<PathBuf>,
}

/// The extent of a comparison between a copy and its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Names, types, sizes, times, owners, modes and extended attributes.
    Listing,
    /// Also every byte, as the disk has it.
    Contents,
}

/// The space on one file system.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// The file system's device number.
    pub device: u64,
    /// The bytes that are free.
    pub free: u64,
    /// The part of those that a copy has to leave.
    pub reserve: u64,
}

impl Destination {
    /// Returns the disk space that the copy takes.
    pub fn bytes(pass: &Pass) -> u64 {
        let sizes = pass.entries().iter().map(|entry| entry.size());
        let data = pass.allocated_bytes().unwrap_or_else(|| sizes.fold(0, u64::saturating_add));
        data.saturating_add(pass.entries().len() as u64 * ENTRY_BYTES)
    }

    /// Measures the file system that gets the copy.
    pub fn room(&self) -> io::Result<Room> {
        let existing = self.path.ancestors().find(|path| path.exists()).ok_or(io::ErrorKind::NotFound)?;
        let disk = rustix::fs::statvfs(existing)?;
        let reserve = reserve_bytes(disk.f_blocks * disk.f_frsize);
        Ok(Room { device: existing.metadata()?.dev(), free: disk.f_bavail * disk.f_frsize, reserve })
    }

    /// Whether a file system is mounted below the path. It would move along with the former contents.
    pub fn has_mounts(&self) -> io::Result<bool> {
        let opened = ignore_not_found(Opened::chosen(&self.path))?;
        opened.and_then(|it| it.itself).map_or(Ok(false), |itself| has_mounts(&itself))
    }

    /// Returns the disk space of a staged copy, which [`Self::discard`] frees.
    pub fn staged_bytes(&self) -> u64 {
        let Ok(opened) = Opened::chosen(&self.path) else { return 0 };
        let found = opened.staging().into_iter().flat_map(walkdir::WalkDir::new);
        found.filter_map(|it| it.ok()?.path().symlink_metadata().ok()).map(|it| it.blocks() * 512).sum()
    }

    /// Returns a path at the destination that has changed later than the volume's:
    ///
    /// * a file that was written later. One that the volume lacks is compared with its nearest directory there, whose
    ///   time a deletion would have changed;
    /// * a directory that has a later time and other entries, as after a deletion or a rename.
    ///
    /// An empty destination has nothing to lose, however new it is.
    pub fn newer_path(&self, pass: &Arc<Pass>, cancelled: &AtomicBool) -> io::Result<Option<PathBuf>> {
        if !self.path.try_exists()? {
            return Ok(None);
        }
        let is_later =
            |found: &fs::Metadata, position: usize| found.mtime() > pass.entries()[position].attributes.modified.0;
        // Returns the directory with an entry that only one side has, if the destination's is the newer.
        let newer_parent = |entry: &Path| {
            let parent = entry.parent()?;
            let path = self.path.iter().chain(parent).collect::<PathBuf>();
            is_later(&path.symlink_metadata().ok()?, pass.position(parent)?).then_some(path)
        };
        let mut has_entries = false;
        let is_walked = |it: &walkdir::DirEntry| it.depth() != 1 || is_content(it.file_name().as_bytes());
        for found in walkdir::WalkDir::new(&self.path).into_iter().filter_entry(is_walked) {
            check(cancelled)?;
            let found = found?;
            has_entries |= found.depth() > 0;
            let below = found.path().strip_prefix(&self.path).map_err(Error::other)?;
            if found.file_type().is_file() {
                let nearest = self.file.as_deref().unwrap_or(below).ancestors().find_map(|path| pass.position(path));
                let metadata = found.path().symlink_metadata()?;
                if nearest.is_none_or(|position| is_later(&metadata, position)) {
                    return Ok(Some(found.into_path()));
                }
            }
            if pass.position(below).is_none()
                && !found.path().symlink_metadata()?.file_type().is_socket()
                && let Some(directory) = newer_parent(below)
            {
                return Ok(Some(directory));
            }
        }
        for (_, entry) in self.entries(pass).filter(|(_, entry)| has_entries && is_apps(entry.path())) {
            check(cancelled)?;
            let is_missing = self.path.join(entry.path()).symlink_metadata().is_err();
            if is_missing && let Some(directory) = newer_parent(entry.path()) {
                return Ok(Some(directory));
            }
        }
        Ok(None)
    }

    /// Copies the volume beside the path, which stays as it is. A failure leaves nothing of the copy.
    pub fn stage(&self, pass: &Arc<Pass>, cancelled: &AtomicBool) -> io::Result<()> {
        self.path.parent().map(fs::create_dir_all).transpose()?;
        let opened = Opened::chosen(&self.path)?;
        pipe(&|out| self.pack(pass, out, cancelled), &|archive| opened.stage(archive))
    }

    /// Returns the first path in which the staged copy differs from the volume.
    pub fn staged_difference(&self, pass: &Arc<Pass>, cancelled: &AtomicBool) -> io::Result<Option<PathBuf>> {
        let opened = Opened::chosen(&self.path)?;
        let mut top = opened.staged()?;
        top.extend(&self.file);
        self.compare(&top, pass, Depth::Contents, cancelled)
    }

    /// Returns the first path in which the destination itself differs from the volume.
    pub fn difference(&self, pass: &Arc<Pass>, depth: Depth, cancelled: &AtomicBool) -> io::Result<Option<PathBuf>> {
        self.compare(&self.path, pass, depth, cancelled)
    }

    /// Puts the staged copy in place. Returns where the former contents are, if there were any. `time` names them.
    pub fn swap(&self, time: &str) -> io::Result<Option<String>> {
        Opened::chosen(&self.path)?.swap(self.file.is_some(), time)
    }

    /// Deletes the staged copy, if there is one.
    pub fn discard(&self) -> io::Result<()> {
        ignore_not_found(Opened::chosen(&self.path))?.map_or(Ok(()), |opened| opened.discard())
    }

    /// Lists the entries that are copied, with their positions. A socket means nothing without its process.
    fn entries<'a>(&'a self, pass: &'a Pass) -> impl Iterator<Item = (usize, &'a Arc<Entry>)> {
        let is_socket = |entry: &Entry| matches!(entry.kind, EntryKind::Special(mode, _) if FileType::from_raw_mode(mode) == FileType::Socket);
        let is_wanted = |entry: &Entry| self.file.as_ref().is_none_or(|name| entry.path() == name);
        pass.entries().iter().enumerate().filter(move |(_, entry)| is_wanted(entry) && !is_socket(entry))
    }

    fn pack(&self, pass: &Arc<Pass>, out: &mut dyn Write, cancelled: &AtomicBool) -> io::Result<()> {
        let mut packer = Packer::new(out);
        for (position, entry) in self.entries(pass) {
            check(cancelled)?;
            packer.append(member(entry)?, &mut Source { pass, position, content: None, cancelled })?;
        }
        packer.finish()
    }

    fn compare(
        &self,
        top: &Path,
        pass: &Arc<Pass>,
        depth: Depth,
        cancelled: &AtomicBool,
    ) -> io::Result<Option<PathBuf>> {
        let place = |entry: &Entry| match self.file.is_some() || entry.path().as_os_str().is_empty() {
            true => top.to_owned(),
            false => top.join(entry.path()),
        };
        let compared = || self.entries(pass).filter(|(_, entry)| self.file.is_some() || is_apps(entry.path()));
        if compared().next().is_none() {
            return Ok(Some(".".into()));
        }
        // A directory comes before its entries, so no link is followed.
        for (_, entry) in compared() {
            check(cancelled)?;
            if !has_metadata(&place(entry), entry)? {
                return Ok(Some(Path::new(".").join(entry.path())));
            }
        }
        for found in walkdir::WalkDir::new(top).min_depth(1) {
            let found = found?;
            let path = found.path().strip_prefix(top).map_err(Error::other)?;
            if is_apps(path) && pass.position(path).is_none() {
                return Ok(Some(Path::new(".").join(path)));
            }
        }
        for (position, entry) in compared().filter(|(_, entry)| depth == Depth::Contents && entry.size() > 0) {
            if !has_contents(&place(entry), &mut Source { pass, position, content: None, cancelled })? {
                return Ok(Some(Path::new(".").join(entry.path())));
            }
        }
        Ok(None)
    }
}

/// Whether a path is the app's. A mount point also has `lost+found`, and its former contents.
fn is_apps(path: &Path) -> bool {
    path.iter().next().is_none_or(|first| is_content(first.as_bytes()))
}

fn check(cancelled: &AtomicBool) -> io::Result<()> {
    // A reader retries after `ErrorKind::Interrupted`.
    if cancelled.load(Ordering::Relaxed) { Err(Error::other("interrupted")) } else { Ok(()) }
}

/// A file of the volume. It is requested at the first read, which a further name of it never gets.
struct Source<'a> {
    pass: &'a Arc<Pass>,
    position: usize,
    content: Option<Content>,
    cancelled: &'a AtomicBool,
}

impl Read for Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check(self.cancelled)?;
        self.content.get_or_insert_with(|| self.pass.open(self.position, Box::new(io::empty()))).read(buffer)
    }
}

fn member(entry: &Entry) -> io::Result<Member> {
    let Attributes { owner, mode, modified, extended } = &entry.attributes;
    let mut header = Header::new_gnu();
    let mut target = None;
    let mut device = 0;
    let kind = match &entry.kind {
        EntryKind::Dir => EntryType::Directory,
        EntryKind::File(_) => EntryType::Regular,
        EntryKind::Symlink(text) => {
            target = Some(OsStr::from_bytes(text).into());
            EntryType::Symlink
        }
        EntryKind::Special(mode, number) => {
            device = *number;
            match FileType::from_raw_mode(*mode) {
                FileType::Fifo => EntryType::Fifo,
                FileType::CharacterDevice => EntryType::Char,
                _ => EntryType::Block,
            }
        }
        EntryKind::Link(_) => return Err(io::ErrorKind::InvalidData.into()),
    };
    header.set_entry_type(kind);
    header.set_size(entry.size());
    header.set_mode(*mode);
    header.set_uid(owner.0.into());
    header.set_gid(owner.1.into());
    header.set_mtime(0);
    header.set_device_major(rustix::fs::major(device))?;
    header.set_device_minor(rustix::fs::minor(device))?;
    Ok(Member {
        name: Path::new(".").join(entry.path()),
        header,
        modified: *modified,
        xattrs: extended.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect(),
        inode: (kind == EntryType::Regular && entry.links > 1).then_some((0, entry.inode)),
        target,
    })
}

fn has_metadata(path: &Path, entry: &Entry) -> io::Result<bool> {
    let Some(found) = ignore_not_found(fs::symlink_metadata(path))? else { return Ok(false) };
    let essence = |attributes: &Attributes| {
        let mut kept = attributes.clone();
        kept.extended.retain(|name, _| XATTR_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
        // Not every file system has fractions of seconds, and the time of a mount point changes with the swap.
        kept.modified = if found.is_dir() { (0, 0) } else { (kept.modified.0, 0) };
        kept
    };
    Ok(EntryKind::read(path, &found)? == entry.kind
        && essence(&Attributes::read(path, &found)?) == essence(&entry.attributes))
}

fn has_contents(path: &Path, source: &mut dyn Read) -> io::Result<bool> {
    let file = File::open(path)?;
    // A copy has been flushed, so this makes it come from its disk.
    rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).ok();
    let mut copy = BufReader::with_capacity(BUFFER_BYTES, file);
    let mut original = Vec::new();
    loop {
        let block = copy.fill_buf()?;
        let length = block.len();
        original.clear();
        // At the copy's end, one more byte shows whether the original goes on.
        source.take(length.max(1) as u64).read_to_end(&mut original)?;
        if original != block || length == 0 {
            return Ok(original == block);
        }
        copy.consume(length);
    }
}
