//! One pass through a folder: the steps that make a copy, of which the index tells, the same.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cap_std::fs::Dir;

use skein_io::safe_fs::{self, unless_gone};

use super::calm::{Calm, Unchanged};
use super::index::{Rows, key, nameless};
use super::item::{Attributes, Item, Shape, Stamp};
use super::wire::{Message, Step, at};
use super::{blocks, cores};

/// From so many bytes on a clone is quicker than reading.
const LARGE: u64 = 4 << 20;
/// How many clones are kept open.
const MOST_CLONES: usize = 64;

/// Under which conditions a folder is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode<'a> {
    /// It is being written to.
    Live,
    /// Its writers wait. Large files are only cloned, into this folder, where the file system can do that.
    Frozen(&'a Path),
    /// It is a copy, and nothing is wanted but the index.
    Describe,
}

/// What a pass has come to.
#[derive(Default)]
pub struct Found {
    /// Whether anything had to be looked at. If not, the copy is as the folder was when the pass began.
    pub touched: bool,
    /// How many steps were sent.
    pub steps: u64,
    /// What spares the next pass work, if that is a frozen one.
    pub calm: Calm,
    /// Files that are still to be compared.
    clones: Vec<(Vec<u8>, File, Attributes)>,
}

/// A pass.
pub struct Scan<'a, 'r> {
    rows: &'a mut Rows<'r>,
    out: &'a mut dyn Write,
    mode: Mode<'a>,
    found: Found,
    /// The first names of files that have several, by their numbers.
    linked: BTreeMap<(u64, u64), Vec<u8>>,
    folders: Vec<Vec<u8>>,
    /// How many threads read a file.
    threads: usize,
}

impl<'a, 'r> Scan<'a, 'r> {
    pub fn new(rows: &'a mut Rows<'r>, out: &'a mut dyn Write, mode: Mode<'a>) -> Self {
        let threads = if matches!(mode, Mode::Frozen(_)) { cores::count() } else { 1 };
        Self {
            rows,
            out,
            mode,
            found: Found::default(),
            linked: BTreeMap::new(),
            folders: vec![b".".to_vec()],
            threads,
        }
    }

    /// Goes through all, in an order that depends on the names alone.
    pub fn run(self, root: &Dir) -> io::Result<Found> {
        self.run_past(root, Unchanged::new())
    }

    /// The same, but for folders in which there is nothing to do.
    pub fn run_past(mut self, root: &Dir, mut unchanged: Unchanged) -> io::Result<Found> {
        while let Some(path) = self.folders.pop() {
            match unchanged.remove(&path) {
                Some(within) => self.folders.extend(within),
                None => self.folder(root, &path)?,
            }
        }
        Ok(self.found)
    }

    /// Compares what a pass has only cloned. Returns the steps of both.
    pub fn finish(mut self, before: Found) -> io::Result<u64> {
        for (path, file, attributes) in before.clones {
            self.content(&path, &file, file.metadata()?.len())?;
            self.send(&path, Step::Finish(attributes))?;
        }
        Ok(before.steps + self.found.steps)
    }

    fn folder(&mut self, root: &Dir, path: &[u8]) -> io::Result<()> {
        let before = self.found.steps;
        let opened = match root.open_dir(OsStr::from_bytes(path)) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
            other => Some(other.map_err(at(path))?),
        };
        let mut entries = BTreeMap::new();
        if let Some(folder) = &opened {
            for entry in fs::read_dir(safe_fs::itself(folder)).map_err(at(path))? {
                let entry = entry.map_err(at(path))?;
                entries.insert(entry.file_name().into_vec(), entry);
            }
        }
        let is_gone =
            |name: &io::Result<Vec<u8>>| !name.as_ref().is_ok_and(|name| name == b"." || entries.contains_key(name));
        let gone: Vec<_> = self.rows.within(path, &[])?.filter(is_gone).collect::<io::Result<_>>()?;
        gone.iter().try_for_each(|name| self.remove(path, name))?;
        let Some(folder) = opened else {
            self.found.touched = true;
            return Ok(());
        };
        // `None` from the first name on that has to be looked at again.
        let mut sum = Some(0);
        for (name, entry) in entries {
            let looked = entry.metadata().and_then(|found| Ok((self.name(&folder, path, &name, &found)?, found)));
            let looked = unless_gone(looked).map_err(at(&name))?;
            if looked.is_none() {
                self.remove(path, &name)?;
            }
            let calm = looked.filter(|(is_calm, _)| *is_calm);
            sum = sum.zip(calm).map(|(sum, (_, found))| self.found.calm.add(sum, &name, &found));
        }
        let itself = self.folder_itself(&folder, path, self.found.steps > before).map_err(at(path))?;
        if let Some((sum, found)) = sum.zip(itself) {
            let sum = self.found.calm.add(sum, b".", &found);
            self.found.calm.keep(path, sum);
        }
        Ok(())
    }

    /// A folder's attributes come after its names, each of which gives the copy another time. Returns what was found, if a change would
    /// show in that.
    fn folder_itself(&mut self, folder: &Dir, path: &[u8], is_changed: bool) -> io::Result<Option<Metadata>> {
        let (place, key) = (safe_fs::itself(folder).join("."), key(path, b"."));
        let (found, known) = (fs::metadata(&place)?, self.rows.item(&key)?);
        if !is_changed && known.as_ref().is_some_and(|known| known.is_as(&found)) {
            return Ok(Some(found));
        }
        let (stamp, attributes) = (self.stamp(&found), Attributes::read(&place, &found)?);
        if is_changed || known.and_then(|known| known.attributes).as_ref() != Some(&attributes) {
            self.send(&[path, b"/."].concat(), Step::Finish(attributes.clone()))?;
        }
        self.note(&key, &Item { shape: Shape::Folder, attributes: Some(attributes), stamp })?;
        Ok(stamp.map(|_| found))
    }

    /// Returns whether the next pass has nothing to do for it as long as it is found the same. A file with several names is never so:
    /// which is its first depends on other folders.
    fn name(&mut self, folder: &Dir, parent: &[u8], name: &[u8], found: &Metadata) -> io::Result<bool> {
        let (key, path) = (key(parent, name), [parent, b"/", name].concat());
        let known = self.rows.item(&key)?;
        let number = (found.is_file() && found.nlink() > 1).then(|| (found.dev(), found.ino()));
        let shape = if found.is_dir() {
            self.folders.push(path.clone());
            Shape::Folder
        } else if let Some(first) = number.and_then(|number| self.linked.get(&number)) {
            Shape::Link(first.clone().into())
        } else {
            let mut is_settled = true;
            if known.as_ref().is_none_or(|known| !known.is_as(found)) {
                let item = self.read(folder, Path::new(OsStr::from_bytes(name)), &path, found, known.as_ref())?;
                self.note(&key, &item)?;
                is_settled = item.stamp.is_some();
            }
            self.linked.extend(number.map(|number| (number, path)));
            return Ok(is_settled && number.is_none());
        };
        if known.as_ref().is_none_or(|known| known.shape != shape) {
            self.reshape(&path, known.as_ref(), &shape)?;
            self.note(&key, &Item { shape, attributes: None, stamp: None })?;
        }
        Ok(found.is_dir())
    }

    /// Reads what may have changed.
    fn read(
        &mut self,
        folder: &Dir,
        name: &Path,
        path: &[u8],
        found: &Metadata,
        known: Option<&Item>,
    ) -> io::Result<Item> {
        let (place, before) = (safe_fs::itself(folder).join(name), self.found.steps);
        let (stamp, shape, attributes) =
            (self.stamp(found), Shape::read(&place, found)?, Attributes::read(&place, found)?);
        // Opened before any step is sent. If it is gone it is removed, and a pass that first changes and then removes a file cannot be
        // applied again after a crash.
        let file = found.is_file().then(|| open(folder, name)).transpose()?;
        self.reshape(path, known, &shape)?;
        if let Some(file) = file {
            let size = found.len();
            if stamp.is_some() {
                // A write through a mapping gives the file a new time only if the page was on the disk before.
                write_back(&file)?;
            }
            match self.clone_of(&file, size) {
                Some(clone) => self.found.clones.push((path.to_vec(), clone, attributes.clone())),
                None => self.content(path, &file, size)?,
            }
        }
        if self.found.steps > before || known.and_then(|known| known.attributes.as_ref()) != Some(&attributes) {
            self.send(path, Step::Finish(attributes.clone()))?;
        }
        Ok(Item { shape, attributes: Some(attributes), stamp })
    }

    fn reshape(&mut self, path: &[u8], known: Option<&Item>, shape: &Shape) -> io::Result<()> {
        match (known.map(|known| &known.shape), shape) {
            (Some(was), _) if was == shape => return Ok(()),
            (Some(Shape::File(_)), Shape::File(size)) => return self.send(path, Step::Resize(*size)),
            (Some(_), _) => self.rows.empty(path)?,
            (None, _) => {}
        }
        self.send(path, Step::Make(shape.clone()))
    }

    fn clone_of(&self, file: &File, size: u64) -> Option<File> {
        let Mode::Frozen(spool) = self.mode else { return None };
        let clone = (size >= LARGE && self.found.clones.len() < MOST_CLONES).then(|| nameless(spool).ok())??;
        rustix::fs::ioctl_ficlone(&clone, file).ok().map(|()| clone)
    }

    fn content(&mut self, path: &[u8], file: &File, size: u64) -> io::Result<()> {
        let Self { rows, out, mode, found, threads, .. } = self;
        blocks::compare(rows, path, (file, size), *threads, |step| send(out, *mode, found, path, step))
    }

    fn remove(&mut self, parent: &[u8], name: &[u8]) -> io::Result<()> {
        let path = [parent, b"/", name].concat();
        self.rows.set(&key(parent, name), &[])?;
        self.rows.empty(&path)?;
        self.send(&path, Step::Remove)
    }

    fn stamp(&self, found: &Metadata) -> Option<Stamp> {
        Some(Stamp::of(found)).filter(|stamp| self.mode == Mode::Live && stamp.is_settled())
    }

    fn note(&mut self, key: &[u8], item: &Item) -> io::Result<()> {
        self.found.touched = true;
        self.rows.set_item(key, item)
    }

    fn send(&mut self, path: &[u8], step: Step) -> io::Result<()> {
        send(self.out, self.mode, &mut self.found, path, step)
    }
}

fn send(out: &mut dyn Write, mode: Mode<'_>, found: &mut Found, path: &[u8], step: Step) -> io::Result<()> {
    (found.touched, found.steps) = (true, found.steps + 1);
    if mode == Mode::Describe { Ok(()) } else { out.write_all(&Message::Step(path.to_vec().into(), step).frame()) }
}

/// Opens a file to read it. It is looked at first: a pod may have put a device in its place.
fn open(folder: &Dir, name: &Path) -> io::Result<File> {
    let found = safe_fs::find_itself(folder, name)?;
    if found.metadata()?.is_file() { File::open(safe_fs::itself(&found)) } else { Err(ErrorKind::NotFound.into()) }
}

/// Begins to write all changed pages of a file. Unlike `fdatasync` it waits neither for them nor for the disk's cache, which for many
/// small files would take minutes.
#[allow(unsafe_code)]
fn write_back(file: &File) -> io::Result<()> {
    use nix::libc::{SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE, sync_file_range};
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
    // SAFETY: it takes numbers only, and the file is open.
    let done = unsafe { sync_file_range(descriptor, 0, 0, SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE) };
    Ok(nix::errno::Errno::result(done).map(drop)?)
}
