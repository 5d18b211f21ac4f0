//! The primary's end of a capture. It holds a fingerprint of each entry rather than the listing, to stay small.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader, BufWriter, Error, Write};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use cap_std::fs::Dir;

use skein_io::safe_fs;

use crate::precopy::{Attributes, EntryKind, Stamp};
use crate::replication::{Freeze, with_path, write_back};
use crate::trash;

use super::frozen::{FrozenFiles, number};
use super::walk::{Visited, open, read_block, walk};
use super::wire::{self, BLOCK_BYTES, BUFFER_BYTES, Entry, Hash, MAX_LIVE_PASSES, Message, SMALL_FILE_BYTES};

/// Timeout for a silent client. It may be waiting for a slow upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Time for which requests are still accepted after a failure, so that the client gets to read the reason.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A file that changed this recently is likely to change again, so its blocks are hashed as they are sent.
const RECENT_SECONDS: i64 = 600;
/// Maximum number of block hashes: 16 MiB, for more data than a freeze can compare.
const MAX_HASHES: usize = 1 << 20;
/// If a freeze would surely spool more than this, another live pass comes first.
const MAX_UNHASHED_BYTES: u64 = 32 << 20;
/// After a first pass longer than this, many blocks may have changed, so another live pass comes first.
const LONG_PASS: Duration = Duration::from_secs(60);
/// Limit of the holes in a volume. A repository reads them as zeros, so one `truncate` could stall all backups.
const MAX_HOLE_BYTES: u64 = 1 << 40;

/// Serves one capture of `dir`. Temporary files go into `volumes`. The client is sent any error too.
pub fn serve(mut stream: &UnixStream, dir: &Path, volumes: &Path, freeze: Freeze<'_>) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    let done = Server::new(dir, volumes, freeze).and_then(|mut server| server.run(stream));
    if let Err(error) = &done {
        stream.write_all(&super::refusal(&error.to_string()))?;
        stream.set_read_timeout(Some(DRAIN_TIMEOUT))?;
        io::copy(&mut stream, &mut io::sink()).ok();
    }
    done
}

struct Server<'a> {
    dir: &'a Path,
    volumes: &'a Path,
    freeze: Freeze<'a>,
    root: Dir,
    /// A random key for fingerprints, so that collisions cannot be crafted.
    key: RandomState,
    /// The fingerprint and position of each listed entry in whose metadata a change would show, sorted.
    listed: Vec<(u64, usize)>,
    /// The length of the listing.
    count: usize,
    /// The paths at which a read did not find the listed file. A directory above may have been moved away and back.
    misread: BTreeSet<Vec<u8>>,
    /// The hashes of the blocks that the client has, by path.
    sent: BTreeMap<Vec<u8>, Vec<Hash>>,
    hashes: usize,
    passes: usize,
    started: Instant,
    frozen: Option<FrozenFiles>,
}

impl<'a> Server<'a> {
    fn new(dir: &'a Path, volumes: &'a Path, freeze: Freeze<'a>) -> io::Result<Self> {
        Ok(Self {
            dir,
            volumes,
            freeze,
            root: safe_fs::open_root(dir).map_err(with_path(dir.as_os_str().as_encoded_bytes()))?,
            key: RandomState::new(),
            listed: Vec::new(),
            count: 0,
            misread: BTreeSet::new(),
            sent: BTreeMap::new(),
            hashes: 0,
            passes: 0,
            started: Instant::now(),
            frozen: None,
        })
    }

    fn run(&mut self, stream: &UnixStream) -> io::Result<()> {
        let (mut input, mut out) = (BufReader::new(stream), BufWriter::with_capacity(BUFFER_BYTES, stream));
        self.list(&mut out)?;
        loop {
            if input.buffer().is_empty() {
                out.flush()?;
            }
            if input.fill_buf()?.is_empty() {
                return Ok(());
            }
            match Message::read(&mut input)? {
                Message::Read(path, size, offset) => {
                    self.read(&path, size, offset, &mut out).map_err(with_path(&path))?;
                }
                Message::NextPass if self.frozen.is_none() => self.next_pass(&mut out)?,
                _ => return Err(wire::invalid_message()),
            }
        }
    }

    fn next_pass(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let Some(unhashed) = self.changes()? else { return Message::Unchanged.write(out) };
        let was_long = self.passes == 1 && self.started.elapsed() > LONG_PASS;
        if self.passes < MAX_LIVE_PASSES && (unhashed > MAX_UNHASHED_BYTES || was_long) {
            return self.list(out);
        }
        trash::make_room(self.volumes, unhashed);
        // The listing is buffered, so that the writers do not wait for the network.
        let (thaw, mut listing) = ((self.freeze)()?, Vec::new());
        let listed = FrozenFiles::new(self.volumes).and_then(|files| {
            self.frozen = Some(files);
            self.list(&mut listing)
        });
        let frozen = thaw()?;
        tracing::info!(dir = ?self.dir, ?frozen, "froze a volume for a backup");
        listed.and_then(|()| out.write_all(&listing))
    }

    /// Returns how many bytes of changed files have no hashes; `None` if nothing has changed since the listing.
    fn changes(&self) -> io::Result<Option<u64>> {
        let (mut same, mut unhashed) = (0, None::<u64>);
        let skipped = walk(&self.root, &mut |Visited { path, metadata, .. }| {
            if self.position(path, metadata).is_some() {
                same += 1;
            } else {
                let hashed = self.sent.get(*path).map_or(0, Vec::len) as u64 * BLOCK_BYTES as u64;
                unhashed = Some(unhashed.unwrap_or(0).saturating_add(metadata.len().saturating_sub(hashed)));
            }
            Ok(true)
        })?;
        self.check_root()?;
        Ok(unhashed.or((same != self.count || skipped.is_some()).then_some(0)))
    }

    /// Sends a listing, as its differences from the previous one.
    fn list(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let (mut listed, mut count, mut same, mut holes) = (Vec::new(), 0, 0..0, 0_u64);
        let (is_frozen, device) = (self.frozen.is_some(), fs::metadata(self.dir)?.dev());
        let skipped = walk(&self.root.try_clone()?, &mut |visited| {
            let (position, found) = (self.position(visited.path, visited.metadata), visited.metadata);
            if position != Some(same.end) {
                if !same.is_empty() {
                    Message::Same(same.start, same.end).write(out)?;
                }
                same = position.map_or(0..0, |position| position..position);
            }
            let is_settled = position.is_some() || Stamp::of(found).is_settled();
            if position.is_some() {
                same.end += 1;
            } else {
                match self.describe(visited, is_settled, device) {
                    Ok(entry) => Message::Entry(entry).write(out)?,
                    Err(error) if is_frozen => return Err(with_path(visited.path)(error)),
                    // The next pass finds an entry that was not listed.
                    Err(_) => return Ok(false),
                }
            }
            listed.extend(is_settled.then(|| (self.fingerprint(visited.path, found), count)));
            count += 1;
            holes = holes.saturating_add(found.len().saturating_sub(found.blocks() * 512));
            Ok(true)
        })?;
        skipped.filter(|_| is_frozen).map_or_else(|| self.check_root(), Err)?;
        if holes > MAX_HOLE_BYTES {
            return Err(Error::other(format!(
                "its sparse files have {} GiB of holes; the limit is 1 TiB",
                holes >> 30
            )));
        }
        listed.sort_unstable();
        (self.listed, self.count, self.misread, self.passes) = (listed, count, BTreeSet::new(), self.passes + 1);
        Message::Same(same.start, same.end).write(out)?;
        Message::End(is_frozen).write(out)
    }

    /// Reads a new or changed entry, and during a freeze preserves its contents.
    fn describe(&mut self, visited: &Visited<'_>, is_settled: bool, device: u64) -> io::Result<Entry> {
        let Visited { path, fd_path, metadata } = *visited;
        let sent = self.sent.remove(path).unwrap_or_default();
        self.hashes -= sent.len();
        if let Some(frozen) = self.frozen.as_mut().filter(|_| metadata.is_file()) {
            frozen.add(path, &open(&self.root, path)?, metadata.len(), &sent)?;
        }
        Ok(Entry {
            path: path.to_vec().into(),
            kind: EntryKind::read(fd_path, metadata)?,
            attributes: Attributes::read(fd_path, metadata)?,
            changed: if is_settled && self.passes == 0 { (metadata.ctime(), metadata.ctime_nsec()) } else { now() },
            // Btrfs subvolumes repeat each other's inode numbers.
            inode: metadata.ino() ^ (metadata.dev() ^ device).reverse_bits(),
            links: metadata.nlink(),
        })
    }

    fn read(&mut self, path: &[u8], size: u64, offset: u64, out: &mut dyn Write) -> io::Result<()> {
        let file = open(&self.root, path).ok();
        let Some(frozen) = &self.frozen else { return self.read_live(path, file.as_ref(), size, offset, out) };
        for range in wire::blocks(size, offset) {
            if let Some(block) = frozen.read(path, file.as_ref(), range)? {
                block.write(out)?;
                continue;
            }
            let (bytes, found) = (read_block(file.as_ref(), range)?, file.as_ref().map(File::metadata).transpose()?);
            if found.is_none_or(|found| self.position(path, &found).is_none()) {
                return Err(Error::other("the file has changed since the freeze"));
            }
            Message::block(bytes).write(out)?;
        }
        Ok(())
    }

    fn read_live(
        &mut self,
        path: &[u8],
        file: Option<&File>,
        size: u64,
        offset: u64,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let found = file.map(File::metadata).transpose()?;
        if found.as_ref().is_none_or(|found| self.position(path, found).is_none()) {
            self.misread.insert(path.to_vec());
        } else if let Some(file) = file.filter(|_| offset == 0) {
            // A write through `mmap` updates the ctime only if the page was clean.
            write_back(file)?;
        }
        let is_busy = self.passes > 1 || found.is_some_and(|found| now().0 - RECENT_SECONDS < found.ctime());
        if offset == 0 && size > SMALL_FILE_BYTES && is_busy && self.hashes < MAX_HASHES {
            self.hashes -= self.sent.insert(path.to_vec(), Vec::new()).map_or(0, |old| old.len());
        }
        for range in wire::blocks(size, offset) {
            let (bytes, sent) = (read_block(file, range)?, self.sent.get_mut(path));
            if let Some(sent) = sent.filter(|sent| sent.len() == number(range.0) && self.hashes < MAX_HASHES) {
                sent.push(wire::hash(&bytes));
                self.hashes += 1;
            }
            Message::block(bytes).write(out)?;
        }
        Ok(())
    }

    /// Returns the position of an entry in the listing, if it has not changed since.
    fn position(&self, path: &[u8], found: &Metadata) -> Option<usize> {
        let at = self.listed.binary_search_by_key(&self.fingerprint(path, found), |(print, _)| *print).ok()?;
        (!self.misread.contains(path)).then_some(self.listed[at].1)
    }

    fn fingerprint(&self, path: &[u8], found: &Metadata) -> u64 {
        self.key.hash_one((path, Stamp::of(found), found.len()))
    }

    /// Fails if the open directory is no longer the volume, as after a rollback.
    fn check_root(&self) -> io::Result<()> {
        let [named, opened] =
            [self.dir, &safe_fs::fd_path(&self.root)].map(|path| Some(fs::metadata(path).ok()?.ino()));
        if named == opened { Ok(()) } else { Err(Error::other("the volume was replaced during the backup")) }
    }
}

fn now() -> (i64, i64) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    (now.as_secs().cast_signed(), now.subsec_nanos().into())
}
