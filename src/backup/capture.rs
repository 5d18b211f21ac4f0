//! Saves a local volume in a backup repository, by storing each pass of its capture on top of the one before.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use nix::libc::{S_IFBLK, S_IFCHR, S_IFIFO, S_IFSOCK};

use skein_volumes::capture::{self, Capture, Pass};

use crate::{Backup, Claim, Content, Entry, EntryKind, Error, Result, Source, Volume};

/// Adds a crash-consistent copy of `volume` to a backup, through the agent at `socket`.
///
/// # Errors
/// Returns [`Error::Source`] if the volume cannot be read by `deadline`. After any error the claim counts as failed.
pub fn save(backup: &mut Backup, claim: &Claim, socket: &Path, volume: &str, deadline: Instant) -> Result<Volume> {
    let unreadable = |error: io::Error| Error::Source(error.to_string());
    let saved = Capture::open(socket, volume, deadline).map_err(unreadable).and_then(|mut capture| {
        loop {
            let source = PassSource::new(backup, claim, capture.pass())?;
            let saved = backup.add_volume(claim, Arc::new(source))?;
            match capture.next_pass().map_err(unreadable)? {
                Some(next) => capture = next,
                None => return Ok(saved),
            }
        }
    });
    saved.inspect_err(|_| backup.fail_volume(claim))
}

struct PassSource {
    pass: Arc<Pass>,
    next: AtomicUsize,
    /// The contents from the previous pass that this one may refer to, by position.
    previous: BTreeMap<usize, Content>,
}

impl PassSource {
    fn new(backup: &mut Backup, claim: &Claim, pass: Arc<Pass>) -> Result<Self> {
        let mut previous = BTreeMap::new();
        if (0..pass.entries().len()).any(|position| pass.needs_previous(position)) {
            for stored in backup.previous(claim)?.into_iter().flatten() {
                let (entry, content) = stored?;
                previous.extend(pass.position(&entry.path).filter(|at| pass.needs_previous(*at)).zip(Some(content)));
            }
        }
        Ok(Self { pass, next: AtomicUsize::new(0), previous })
    }
}

impl Source for PassSource {
    fn next(&self) -> io::Result<Option<Entry>> {
        self.pass.entries().get(self.next.fetch_add(1, Ordering::Relaxed)).map(|entry| convert(entry)).transpose()
    }

    fn open(&self, entry: &Entry) -> io::Result<Box<dyn Read + Send>> {
        let position = self.pass.position(&entry.path).ok_or(ErrorKind::NotFound)?;
        let previous: Box<dyn Read + Send> = match self.previous.get(&position) {
            Some(content) => Box::new(content.clone()),
            None => Box::new(io::empty()),
        };
        Ok(Box::new(self.pass.open(position, previous)))
    }
}

fn convert(entry: &capture::Entry) -> io::Result<Entry> {
    use capture::EntryKind as Listed;
    let kind = match &entry.kind {
        Listed::Dir => EntryKind::Directory,
        Listed::File(_) => EntryKind::File,
        Listed::Symlink(target) => EntryKind::Symlink(OsStr::from_bytes(target).into()),
        Listed::Special(S_IFIFO, _) => EntryKind::Fifo,
        Listed::Special(S_IFSOCK, _) => EntryKind::Socket,
        Listed::Special(S_IFCHR, device) => EntryKind::CharDevice(*device),
        Listed::Special(S_IFBLK, device) => EntryKind::BlockDevice(*device),
        _ => return Err(io::Error::other(format!("{:?} has an unknown file type", entry.path()))),
    };
    let capture::Attributes { owner, mode, modified, extended } = &entry.attributes;
    Ok(Entry {
        path: entry.path().to_owned(),
        kind,
        size: entry.size(),
        mode: mode & 0o7777,
        uid: owner.0,
        gid: owner.1,
        modified: *modified,
        changed: entry.changed,
        inode: entry.inode,
        links: entry.links,
        xattrs: extended.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect(),
    })
}
