//! A volume's file: the header, and then a sparse image of the block device.

use std::fs::File;
use std::io::{self, Error, ErrorKind};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::libc::{O_DSYNC, O_NOATIME, O_NOFOLLOW};
use rustix::fs::{Advice, FallocateFlags, FlockOperation, SeekFrom};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, Pid, Signal};

use skein_volume_mirror::{Disk, Doubt, HEADER_BYTES, Hash, Header, Regions, STATE_BYTES};

use crate::checksums::Checksums;
use crate::drop_behind::DropBehind;
use crate::fuse::{Fuse, MAX_IO_BYTES, MIN_BULK_BYTES};
use crate::reserve::Reserve;
use crate::set_aside::SetAside;
use crate::splice::Pipe;
use crate::writeback::{self, Writeback};

/// The largest volume: ext4's limit for the file, less the header.
pub const MAX_LENGTH: u64 = (16 << 40) - (1 << 30);
const BITMAP_OFFSET: u64 = 4_096;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Time for a killed helper to exit. It may be waiting for its disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a file with further `flags`, so that reading it writes no access time if this process may ask for that.
pub fn open_noatime(path: &Path, flags: i32) -> io::Result<File> {
    let open = |flags| File::options().read(true).custom_flags(flags).open(path);
    match open(flags | O_NOATIME) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => open(flags),
        opened => opened,
    }
}

/// Returns whether a twentieth of a replica's disk is free, or 1 GiB. That is half of what a primary leaves, so that on
/// equal disks the app is refused first.
///
/// Bytes `to_save` come on top, with half that reserve again: at the reserve itself the node evicts its pods.
pub fn has_room(replica: &File, to_save: u64) -> io::Result<bool> {
    let disk = rustix::fs::fstatvfs(replica)?;
    let reserve = (disk.f_blocks * disk.f_frsize / 20).min(1 << 30);
    let margin = if to_save == 0 { 0 } else { reserve / 2 };
    Ok(disk.f_bavail * disk.f_frsize >= to_save.saturating_add(reserve + margin))
}

/// An open and locked volume file.
pub struct VolumeFile {
    file: File,
    /// The same file, for writes that are durable without flushing the others.
    durable: File,
    saved: Header,
    /// The room that a primary uses on a full disk. After that a write waits, since failing it would make the file
    /// system read-only.
    pub(crate) reserve: Option<Reserve>,
    checksums: Checksums,
    set_aside: Option<SetAside>,
    writeback: Writeback,
    drop_behind: DropBehind,
    pipe: Option<Pipe>,
}

impl VolumeFile {
    /// Creates a file of zeros.
    pub fn create(path: &Path, header: &Header) -> io::Result<()> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all_at(&header.encode(), 0)?;
        file.set_len(HEADER_BYTES + header.length)?;
        file.sync_all()?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }

    /// Reads the header, without its bitmap.
    pub fn header(path: &Path) -> io::Result<Header> {
        // The file keeps changing, so even with `relatime` each poll would write its inode.
        read_state(&open_noatime(path, O_NOFOLLOW)?)
    }

    /// Returns the helper that has the file open.
    pub fn helper(path: &Path) -> Option<Pid> {
        rustix::process::fcntl_getlk(File::open(path).ok()?, &Flock::from(FlockType::WriteLock)).ok()??.pid
    }

    /// Kills the helper that has the file open, and waits for it to exit.
    pub fn stop_helper(path: &Path) -> io::Result<()> {
        let started = Instant::now();
        while let Some(pid) = Self::helper(path) {
            if started.elapsed() > EXIT_TIMEOUT {
                return Err(Error::other(format!("the helper of {} does not exit", path.display())));
            }
            rustix::process::kill_process(pid, Signal::KILL).ok();
            std::thread::sleep(RETRY_INTERVAL / 4);
        }
        Ok(())
    }

    /// Opens and locks a file, and returns its header.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Header)> {
        let open = |flags| File::options().read(true).write(true).custom_flags(O_NOFOLLOW | flags).open(path);
        let (file, durable) = (open(0)?, open(O_DSYNC)?);
        rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
        // Requests arrive cut to `MAX_IO_BYTES`, which hides the size of an app's reads. This doubles the disk's own
        // limit for reading ahead, which applies only where reads are sequential.
        rustix::fs::fadvise(&file, 0, None, Advice::Sequential).ok();
        let mut header = read_state(&file)?;
        let mut bitmap = vec![0; header.length.div_ceil(Self::REGION_BYTES).div_ceil(8) as usize];
        file.read_exact_at(&mut bitmap, BITMAP_OFFSET)?;
        header.dirty = Regions::from_bytes(&bitmap);
        // A killed helper's last header may not be durable yet.
        file.sync_data()?;
        let opened = Self {
            file,
            durable,
            saved: header.clone(),
            reserve: None,
            checksums: Checksums::default(),
            set_aside: None,
            writeback: Writeback::default(),
            drop_behind: DropBehind::default(),
            pipe: None,
        };
        Ok((opened, header))
    }

    /// Like [`open`](Self::open), with the checksums and the place for saved pieces in the volume's directory. The caller
    /// saves the header before it writes.
    pub(crate) fn open_mirrored(path: &Path, volume_dir: &Path) -> io::Result<(Self, Header)> {
        let (mut file, mut header) = Self::open(path)?;
        file.checksums = Checksums::open(volume_dir, &mut header.checksums);
        file.set_aside = Some(SetAside::new(volume_dir));
        Ok((file, header))
    }

    /// Answers a read of the device. `buffer` is only scratch space.
    pub(crate) fn serve_read(
        &mut self,
        fuse: &Fuse,
        id: u64,
        offset: u64,
        length: usize,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        let length = length.min(MAX_IO_BYTES);
        let start = HEADER_BYTES + offset;
        // A small read is copied faster than the further calls of a splice are made.
        let is_answered = length >= MIN_BULK_BYTES && fuse.reply_from(id, &self.file, start, length, &mut self.pipe)?;
        if !is_answered {
            buffer.resize(length, 0);
            self.read(offset, buffer)?;
            fuse.reply(id, Ok(buffer))?;
        }
        self.drop_behind.advance(&self.file, start, length);
        Ok(())
    }

    /// Starts to read a region in the background, unless it is a hole, which would fill the cache with zeros.
    pub(crate) fn prefetch(&mut self, region: u64) {
        let (offset, length) = (region.saturating_mul(Self::REGION_BYTES).min(MAX_LENGTH), Self::REGION_BYTES);
        if !self.is_hole(offset, length) {
            rustix::fs::fadvise(&self.file, HEADER_BYTES + offset, NonZeroU64::new(length), Advice::WillNeed).ok();
        }
    }

    /// Fails if a replica must take no more room on its disk.
    pub(crate) fn check_room(&self) -> io::Result<()> {
        if has_room(&self.file, 0)? { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }

    fn with_room(&self, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        loop {
            match (write(), &self.reserve) {
                (Err(error), Some(reserve)) if error.kind() == ErrorKind::StorageFull => {
                    if !reserve.release() {
                        std::thread::sleep(RETRY_INTERVAL);
                    }
                }
                (done, _) => return done,
            }
        }
    }
}

fn read_state(file: &File) -> io::Result<Header> {
    let mut sector = [0; STATE_BYTES];
    file.read_exact_at(&mut sector, 0)?;
    let header = Header::decode(&sector).filter(|header| header.length <= MAX_LENGTH);
    header.ok_or_else(|| Error::new(ErrorKind::InvalidData, "the header of the volume's file is damaged"))
}

impl Disk for VolumeFile {
    type Error = Error;

    fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.file.read_at(buffer, HEADER_BYTES + offset)? {
                0 => break,
                length => (buffer, offset) = (&mut buffer[length..], offset + length as u64),
            }
        }
        buffer.fill(0);
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with_room(|| self.file.write_all_at(data, HEADER_BYTES + offset))?;
        if self.writeback.note_write(data.len()) {
            writeback::start(&self.file);
        }
        self.drop_behind.advance(&self.file, HEADER_BYTES + offset, data.len());
        Ok(())
    }

    fn discard(&mut self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        self.with_room(|| Ok(rustix::fs::fallocate(&self.file, flags, HEADER_BYTES + offset, length)?))
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.file.metadata()?.nlink() == 0 {
            return Err(Error::other("the volume's file was deleted"));
        }
        self.writeback.note_flush();
        self.file.sync_data()
    }

    fn save(&mut self, header: &Header) -> io::Result<()> {
        if header.length > MAX_LENGTH {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let (old, new) = (self.saved.dirty.bytes(), header.dirty.bytes());
        let byte = |bitmap: &[u8], at: usize| bitmap.get(at).copied().unwrap_or(0);
        let mut changed = (0..old.len().max(new.len())).filter(|at| byte(old, *at) != byte(new, *at));
        if let Some(first) = changed.next() {
            let bytes = Vec::from_iter((first..=changed.next_back().unwrap_or(first)).map(|at| byte(new, at)));
            self.with_room(|| self.durable.write_all_at(&bytes, BITMAP_OFFSET + first as u64))?;
        }
        if header.length > self.saved.length {
            self.with_room(|| self.file.set_len(HEADER_BYTES + header.length))?;
            self.file.sync_data()?;
        }
        let state = header.encode();
        if state != self.saved.encode() {
            self.with_room(|| self.durable.write_all_at(&state, 0))?;
        }
        self.saved.clone_from(header);
        Ok(())
    }

    fn is_hole(&mut self, offset: u64, length: u64) -> bool {
        match rustix::fs::seek(&self.file, SeekFrom::Data(HEADER_BYTES + offset)) {
            Ok(data) => data >= HEADER_BYTES + offset + length,
            Err(error) => error == Errno::NXIO,
        }
    }

    fn checksums(&mut self, region: u64) -> io::Result<Vec<Option<Hash>>> {
        self.checksums.get(region)
    }

    fn set_checksums(&mut self, region: u64, checksums: &[Option<Hash>]) -> io::Result<()> {
        self.checksums.set(region, checksums)
    }

    fn flush_checksums(&mut self) -> io::Result<()> {
        self.checksums.flush()
    }

    fn clear_checksums(&mut self) -> io::Result<()> {
        self.checksums.clear()
    }

    fn set_aside(&mut self, offsets: &[u64], doubt: Doubt) -> io::Result<()> {
        if !has_room(&self.file, offsets.len() as u64 * Self::PIECE_BYTES)? {
            // A piece that fails its checksum is better repaired without a way back than left damaged.
            return if doubt == Doubt::Repair { Ok(()) } else { Err(ErrorKind::StorageFull.into()) };
        }
        let mut pieces = Vec::new();
        for offset in offsets {
            let mut piece = vec![0; Self::PIECE_BYTES.min(self.saved.length.saturating_sub(*offset)) as usize];
            self.read(*offset, &mut piece)?;
            pieces.push((*offset, piece));
        }
        self.set_aside.as_mut().ok_or(ErrorKind::Unsupported)?.save(&pieces, doubt)
    }
}
