//! The receiving end of a sync, and the on-disk format of a replica.
//!
//! ```text
//! data/        the files
//! state        present once they are complete: the sync ID and format version
//! journal/     an incoming sync: one file of operations per pass
//! committed/   the journal after its commit, until it is applied
//! slot         instead of those two, the journal of a small sync
//! next         a synchronous replica's volume file, until it is whole and takes the place of `data`
//! seed         a volume file that is filled beside the link, until a link puts it in one of those two places
//! stage/       temporary: used to test whether this disk supports an operation
//! ```
//!
//! An incomplete replica has nothing to protect, so operations are applied directly, and an interrupted first sync
//! resumes later.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use skein_io::safe_fs::{self, ignore_not_found};
use skein_volume_blockdev::VolumeFile;
use skein_volume_mirror::Header;

use super::apply::Tree;
use super::diff::{Diff, PassMode};
use super::slot::{self, Passes, Pending, Slot};
use super::store::Index;
use super::watched::Watched;
use super::wire::{FileOp, Message, VERSION, check_version, invalid_message, refusal};
use crate::precopy::content::read_noatime;
use crate::precopy::{EntryKind, temp_file, with_path};

const NEXT: &str = "next";
/// Number of bytes between free space checks.
pub const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// Minimum disk usage of a file.
const PAGE: u64 = 4 << 10;
/// Upper bound on the tenth of a disk that is kept free. It is above the threshold at which a node evicts pods.
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// Lower bound on the reserve. Without it, a replica that filled a small disk could not build the index needed to learn
/// what to delete.
const MIN_RESERVE_BYTES: u64 = 4 * SPACE_CHECK_BYTES;
/// A file size that some file systems do not support.
const HUGE_FILE_BYTES: u64 = 1 << 40;

/// Returns the space that is kept free on a disk of the given size.
pub fn reserve_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES)
}

pub fn free_and_reserve(dir: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok((disk.f_bavail * disk.f_frsize, reserve_bytes(disk.f_blocks * disk.f_frsize)))
}

/// Fails with [`ErrorKind::StorageFull`] unless the disk of `dir` can take so many bytes beyond its reserve.
pub fn check_room(dir: &Path, needed: u64) -> io::Result<()> {
    let (free, reserve) = free_and_reserve(dir)?;
    if free >= needed.saturating_add(reserve) {
        return Ok(());
    }
    let [needed, free, reserve] = [needed, free, reserve].map(|bytes| bytes.div_ceil(1 << 20));
    let why = format!("no room: it needs {needed} MiB, and {free} are left, of which {reserve} are kept free");
    Err(io::Error::new(ErrorKind::StorageFull, why))
}

/// The state file of a complete replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The ID of the last sync; `None` for a demoted primary.
    #[serde(rename = "round")]
    pub sync_id: Option<u64>,
    /// The format version of the replica and its journal.
    version: Option<u32>,
}

/// A replica, identified by its directory.
#[derive(Clone, Debug)]
pub struct Replica(pub PathBuf);

/// State of an incoming sync.
#[derive(Default)]
struct IncomingSync {
    /// The ended passes and the current one, while they fit into the slot.
    held: Option<Passes>,
    pass: Option<BufWriter<File>>,
    passes: usize,
    /// Bytes that the operations may need, and that value at the last free space check.
    bytes: u64,
    checked_at: u64,
}

impl IncomingSync {
    fn is_in_pass(&self) -> bool {
        self.pass.is_some() || self.held.as_ref().and_then(|passes| passes.last()).is_some_and(|pass| !pass.is_empty())
    }

    fn end_pass(&mut self) -> io::Result<()> {
        if self.is_in_pass()
            && let Some(passes) = &mut self.held
        {
            passes.push(Vec::new());
        }
        self.pass.take().map_or(Ok(()), |pass| pass.into_inner()?.sync_all())
    }
}

impl Replica {
    /// Returns the directory of the replica's files.
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// Reads the state; `None` unless the replica is complete.
    pub fn state(&self) -> Option<ReplicaState> {
        let of_file = self.whole_file().map(|_| ReplicaState { sync_id: None, version: Some(VERSION) });
        of_file.or_else(|| read_state(&self.0).filter(|_| self.data().is_dir()))
    }

    /// Returns the volume file of a synchronous replica.
    pub fn file(&self) -> Option<PathBuf> {
        [self.data(), self.0.join(NEXT)].into_iter().find(|path| path.is_file())
    }

    fn whole_file(&self) -> Option<PathBuf> {
        self.file().filter(|file| VolumeFile::header(file).is_ok_and(|header| !header.is_torn))
    }

    /// Returns the volume file. A new one goes beside the files of an asynchronous replica, which stay usable.
    pub fn prepare_file(&self) -> io::Result<PathBuf> {
        let (next, header) = (self.0.join(NEXT), Header { is_torn: true, ..Header::default() });
        self.file().map_or_else(|| VolumeFile::create(&next, &header).map(|()| next), Ok)
    }

    /// Returns the path that the volume file has, or would get.
    pub fn file_place(&self) -> PathBuf {
        self.file().unwrap_or_else(|| self.0.join(NEXT))
    }

    /// Returns the path of the seed.
    pub fn seed(&self) -> PathBuf {
        self.0.join("seed")
    }

    /// Makes the seed the volume file if it is of `pair`, and deletes any other. No helper may have that file.
    pub fn use_seed(&self, pair: u64) -> io::Result<()> {
        if pair != 0 && VolumeFile::header(&self.seed()).is_ok_and(|header| header.pair == pair) {
            return safe_fs::rename(&self.seed(), &self.file_place());
        }
        ignore_not_found(fs::remove_file(self.seed())).map(drop)
    }

    /// Puts a new volume file in the place of the files, once it is whole.
    pub fn settle(&self) -> io::Result<()> {
        let Some(next) = self.whole_file().filter(|file| *file != self.data()) else { return Ok(()) };
        self.mark_incomplete()?;
        safe_fs::delete(&self.data(), &self.0.join("heap"))?;
        safe_fs::rename(&next, &self.data())
    }

    /// Deletes the volume file, so that syncs can fill the replica.
    pub fn remove_file(&self) -> io::Result<()> {
        self.stop_helper()?;
        ignore_not_found(fs::remove_file(self.seed()))?;
        self.file().map_or(Ok(()), fs::remove_file)
    }

    fn stop_helper(&self) -> io::Result<()> {
        self.file().map_or(Ok(()), |file| VolumeFile::stop_helper(&file))
    }

    /// Returns whether the replica is complete, and no sync is partly applied to it.
    pub fn is_whole(&self) -> bool {
        self.state().is_some() && !self.0.join("committed").exists() && matches!(self.pending(), Ok(None))
    }

    /// Lets small syncs use a journal that costs fewer disk writes, but that older builds would not replay.
    pub fn create_slot(&self) -> io::Result<()> {
        File::options().append(true).create(true).open(Slot::of(&self.0).0).map(drop)
    }

    fn pending(&self) -> io::Result<Option<Pending>> {
        read_state(&self.0).and_then(|state| state.sync_id).map_or(Ok(None), |id| Slot::of(&self.0).pending(id))
    }

    /// Creates the replica's directories. Returns whether they are new.
    pub fn prepare(&self) -> io::Result<bool> {
        if self.data().exists() {
            return Ok(false);
        }
        self.mark_incomplete()?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.data()).map(|()| true)
    }

    /// Turns a directory into the replica, which must not exist yet.
    pub fn adopt(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        write_state(&self.0, None)?;
        safe_fs::rename(dir, &self.data())
    }

    /// Replays a committed journal and discards an uncommitted one. A synchronous replica's link ends.
    pub fn recover(&self) -> io::Result<()> {
        self.stop_helper()?;
        self.settle()?;
        let committed = self.0.join("committed");
        // Check the version first, or a newer build's journal would be discarded as corrupt.
        [&self.0, &committed]
            .into_iter()
            .filter_map(|dir| read_state(dir))
            .try_for_each(|state| check_version(state.version))?;
        // A backup may be on a read-only disk.
        if self.0.join("journal").exists() {
            fs::remove_dir_all(self.0.join("journal"))?;
        }
        self.replay_slot()?;
        let Some(passes) = ignore_not_found(fs::read_dir(&committed))? else { return Ok(()) };
        let mut passes: Vec<PathBuf> = passes.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        passes.sort();
        for pass in passes.iter().filter(|path| !path.ends_with("state")) {
            self.replay(&mut BufReader::new(File::open(pass)?))?;
            fs::remove_file(pass)?;
            File::open(&committed)?.sync_all()?;
        }
        ignore_not_found(safe_fs::rename(&committed.join("state"), &self.0.join("state")))?;
        fs::remove_dir(committed)
    }

    /// Marks the replica incomplete without needing free space. A crash in the deletion that follows then leaves
    /// nothing that could be promoted.
    pub fn invalidate(&self) -> io::Result<()> {
        self.stop_helper()?;
        ["committed/state", "state"]
            .iter()
            .try_for_each(|file| ignore_not_found(fs::remove_file(self.0.join(file))).map(drop))
    }

    /// Marks the replica incomplete after tampering or an unusable journal, until the next sync has reread all of it.
    fn mark_incomplete(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.0.join("state")))?;
        ignore_not_found(fs::remove_dir_all(self.0.join("committed"))).map(drop)
    }

    fn replay_slot(&self) -> io::Result<()> {
        let Some(Pending { sync_id, passes, applied }) = self.pending()? else { return Ok(()) };
        for (number, pass) in (0..=u8::MAX).zip(&passes).skip(applied.into()) {
            Slot::of(&self.0).set_applied(number)?;
            self.replay(&mut &pass[..])?;
        }
        slot::overwrite(&self.0.join("state"), &self.padded_state(sync_id)?.ok_or_else(invalid_message)?)
    }

    /// Returns a state with the length of the present one, if it fits. A change of length would not be atomic.
    fn padded_state(&self, sync_id: u64) -> io::Result<Option<Vec<u8>>> {
        let mut state = serde_json::to_vec(&ReplicaState { sync_id: Some(sync_id), version: Some(VERSION) })?;
        let (needed, length) = (state.len(), fs::metadata(self.0.join("state"))?.len() as usize);
        state.resize(length, b' ');
        Ok((needed <= length).then_some(state))
    }

    fn replay(&self, ops: &mut dyn BufRead) -> io::Result<()> {
        match self.apply(ops) {
            Err(error) if is_permanent(&error) => self.mark_incomplete().and(Err(error)),
            done => done,
        }
    }

    fn apply(&self, mut ops: &mut dyn BufRead) -> io::Result<()> {
        let mut tree = Tree::open(&self.data())?;
        while !ops.fill_buf()?.is_empty() {
            let (Message::Op(path, op), _) = Message::read(&mut ops)? else { return Err(invalid_message()) };
            tree.apply(&path, &op)?;
        }
        tree.sync()
    }

    /// Receives one sync. Calls `make_room` with the bytes still needed before each check of the free space.
    ///
    /// # Errors
    /// Fails if the sync does not complete. The sender is sent the reason too.
    pub fn receive(&self, mut stream: &UnixStream, make_room: &dyn Fn(u64)) -> io::Result<()> {
        self.run_protocol(&mut BufReader::with_capacity(64 << 10, stream), stream, make_room).inspect_err(|error| {
            fs::remove_dir_all(self.0.join("journal")).ok();
            // Wait for the sender to close after reading the error. Closing first could lose it in transit.
            stream.write_all(&refusal(&error.to_string())).and_then(|()| io::copy(&mut stream, &mut io::sink())).ok();
        })
    }

    fn run_protocol(&self, input: &mut impl BufRead, mut out: &UnixStream, make_room: &dyn Fn(u64)) -> io::Result<()> {
        self.prepare()?;
        self.recover()?;
        let (state, mut incoming, mut tree) = (self.state(), IncomingSync::default(), Tree::open(&self.data())?);
        let previous = state.and_then(|state| state.sync_id);
        incoming.held = (previous.is_some() && Slot::of(&self.0).0.exists()).then(|| vec![Vec::new()]);
        out.write_all(&Message::Hello(previous, Some(VERSION)).frame())?;
        let sync_id = loop {
            match Message::read(input)? {
                (Message::Describe, _) => self.describe(out)?,
                (Message::Op(path, op), frame) => {
                    self.check_space(&mut incoming, &op, state.is_some(), make_room)?;
                    if state.is_some() {
                        self.check_supported(&op).map_err(with_path(&path))?;
                        self.append(&mut incoming, &frame)?;
                    } else {
                        tree.apply(&path, &op)?;
                    }
                }
                (Message::EndPass, _) => incoming.end_pass()?,
                (Message::Commit(sync_id), _) if !incoming.is_in_pass() => break sync_id,
                _ => return Err(invalid_message()),
            }
        };
        if previous.is_some_and(|id| id != sync_id) {
            // A killed agent may have left the ID that this sync builds on unflushed.
            File::open(self.0.join("state"))?.sync_data()?;
        }
        if let Some((passes, previous)) = incoming.held.as_ref().zip(previous.filter(|id| *id != sync_id))
            && self.padded_state(sync_id)?.is_some()
        {
            Slot::of(&self.0).write(previous, sync_id, passes)?;
            self.replay_slot()?;
            if self.state().and_then(|state| state.sync_id) != Some(sync_id) {
                return Err(io::Error::other("the replica has changed during the sync"));
            }
        } else if Some(sync_id) != previous {
            self.spill(&mut incoming)?;
            if state.is_none() {
                tree.sync_all()?;
            }
            let journal = self.0.join("journal");
            fs::create_dir_all(&journal)?;
            write_state(&journal, Some(sync_id))?;
            safe_fs::rename(&journal, &self.0.join("committed"))?;
            self.recover()?;
        }
        out.write_all(&Message::Done.frame())
    }

    fn append(&self, incoming: &mut IncomingSync, frame: &[u8]) -> io::Result<()> {
        let Some(passes) = &mut incoming.held else { return self.journal(incoming)?.write_all(frame) };
        passes.last_mut().expect("there is a current pass").extend(frame);
        if Slot::fits(passes) { Ok(()) } else { self.spill(incoming) }
    }

    /// Moves the held passes into the journal.
    fn spill(&self, incoming: &mut IncomingSync) -> io::Result<()> {
        for pass in incoming.held.take().unwrap_or_default() {
            incoming.end_pass()?;
            if !pass.is_empty() {
                self.journal(incoming)?.write_all(&pass)?;
            }
        }
        Ok(())
    }

    fn journal<'a>(&self, incoming: &'a mut IncomingSync) -> io::Result<&'a mut BufWriter<File>> {
        let pass = incoming.pass.take().map(Ok).unwrap_or_else(|| {
            incoming.passes += 1;
            fs::create_dir_all(self.0.join("journal"))?;
            File::create(self.0.join(format!("journal/{:08}", incoming.passes))).map(BufWriter::new)
        });
        Ok(incoming.pass.insert(pass?))
    }

    /// Rejects a sync early if space is short. Running out while the journal is applied would leave no usable replica.
    fn check_space(
        &self,
        incoming: &mut IncomingSync,
        op: &FileOp,
        is_deferred: bool,
        make_room: &dyn Fn(u64),
    ) -> io::Result<()> {
        incoming.bytes += match op {
            FileOp::Write(_, bytes) => bytes.len() as u64,
            FileOp::Create(_) => PAGE,
            _ => 0,
        };
        if incoming.bytes == incoming.checked_at
            || incoming.checked_at > 0 && incoming.bytes < incoming.checked_at + SPACE_CHECK_BYTES
        {
            return Ok(());
        }
        incoming.checked_at = incoming.bytes;
        make_room(if is_deferred { incoming.bytes } else { 0 });
        let (left, reserve) = free_and_reserve(&self.0)?;
        if left < reserve + if is_deferred { incoming.bytes } else { 0 } {
            let why = format!(
                "the replica's disk is too full: {} MiB are left, of which {} are kept free",
                left >> 20,
                reserve >> 20
            );
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        Ok(())
    }

    /// Rejects an operation that this disk does not support although the source's does, such as a large xattr, before
    /// any file is touched.
    fn check_supported(&self, op: &FileOp) -> io::Result<()> {
        let tried = match op {
            FileOp::Resize(size) | FileOp::Create(EntryKind::File(size)) if *size >= HUGE_FILE_BYTES => {
                temp_file(&self.0)?.set_len(*size)
            }
            FileOp::SetAttributes(attributes) if !attributes.extended.is_empty() => {
                let stage = self.0.join("stage");
                fs::create_dir_all(&stage)?;
                attributes.write(&stage).and(fs::remove_dir(&stage))
            }
            _ => Ok(()),
        };
        tried.map_err(|why| {
            io::Error::other(format!("the replica's disk cannot hold its size or extended attributes: {why}"))
        })
    }

    fn describe(&self, stream: &UnixStream) -> io::Result<()> {
        let (mut out, mut sink) = (BufWriter::new(stream), Watched { out: io::sink(), stream });
        Index::temporary(&self.0)?.with(|rows| {
            Diff::new(rows, &mut sink, PassMode::Describe).run(&safe_fs::open_root(&self.data())?)?;
            rows.for_each(|key, value| out.write_all(&Message::Row(key.to_vec().into(), value.to_vec().into()).frame()))
        })?;
        out.write_all(&Message::Done.frame())?;
        out.flush()
    }
}

/// Returns whether a journal would fail the same way on every replay, and so block the syncs that could repair the
/// replica. A full or temporarily unwritable disk does not count: there the journal is what completes the replica.
fn is_permanent(error: &io::Error) -> bool {
    use ErrorKind as Is;
    let is_tampered_with =
        matches!(error.kind(), Is::NotFound | Is::NotADirectory | Is::IsADirectory | Is::AlreadyExists);
    let is_damaged = matches!(error.kind(), Is::InvalidData | Is::UnexpectedEof);
    let is_unsupported = matches!(
        error.kind(),
        Is::InvalidInput
            | Is::InvalidFilename
            | Is::FileTooLarge
            | Is::TooManyLinks
            | Is::Unsupported
            | Is::PermissionDenied
    );
    is_tampered_with || is_damaged || is_unsupported
}

fn read_state(dir: &Path) -> Option<ReplicaState> {
    serde_json::from_slice(&read_noatime(&dir.join("state")).ok()?).ok()
}

fn write_state(dir: &Path, sync_id: Option<u64>) -> io::Result<()> {
    let mut file = File::create(dir.join("state"))?;
    file.write_all(&serde_json::to_vec(&ReplicaState { sync_id, version: Some(VERSION) })?)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}
