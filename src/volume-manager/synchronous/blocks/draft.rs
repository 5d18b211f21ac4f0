//! A volume file that is being filled.

use std::fs::{self, File};
use std::io::{self, Error, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc::O_NOFOLLOW;
use rustix::fs::FallocateFlags;

use skein_io::safe_fs::ignore_not_found;
use skein_volume_blockdev::{MAX_LENGTH, VolumeFile};
use skein_volume_mirror::{HEADER_BYTES, Header};

use crate::replication::MakeRoom;

use super::{MAX_RANGE_BYTES, Round, is_hole};

/// The data between two checks of the free space.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// The data between two flushes. On most file systems the app's own would wait behind a larger one.
const FLUSH_BYTES: u64 = 32 << 20;

/// An open copy.
pub struct DraftFile {
    file: File,
    length: u64,
    has_room: MakeRoom,
    unchecked_bytes: u64,
    unflushed_bytes: u64,
}

impl DraftFile {
    /// Starts an empty copy in the place of any other. Whoever still writes to that one no longer reaches `path`.
    pub fn create(path: &Path) -> io::Result<()> {
        ignore_not_found(fs::remove_file(path))?;
        VolumeFile::create(path, &Header { is_torn: true, ..Header::default() })
    }

    /// Opens a copy, and makes it `length` bytes long. `has_room` says whether its disk can take some more bytes.
    pub fn open(path: &Path, length: u64, has_room: MakeRoom) -> io::Result<Self> {
        if length > MAX_LENGTH {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let file = File::options().read(true).write(true).custom_flags(O_NOFOLLOW).open(path)?;
        file.set_len(HEADER_BYTES + length)?;
        Ok(Self { file, length, has_room, unchecked_bytes: SPACE_CHECK_BYTES, unflushed_bytes: 0 })
    }

    /// Copies the blocks of a round from a volume file on the same disk.
    pub fn fill(&mut self, source: &File, round: &Round, cancelled: &AtomicBool) -> io::Result<()> {
        for range in round.ranges(source) {
            let range = range?;
            if cancelled.load(Ordering::Relaxed) {
                return Err(ErrorKind::Interrupted.into());
            }
            // The volume has grown since this round began. The next one has those writes.
            let range = range.start.min(self.length)..range.end.min(self.length);
            if range.is_empty() {
                continue;
            }
            if is_hole(source, &range)? { self.discard(&range)? } else { self.copy(source, &range)? }
        }
        Ok(())
    }

    /// Copies a range, or as much of it as `source` has. The kernel shares the blocks where it can.
    pub(super) fn copy(&mut self, mut source: &File, range: &Range<u64>) -> io::Result<()> {
        self.admit(range)?;
        source.seek(SeekFrom::Start(HEADER_BYTES + range.start))?;
        self.file.seek(SeekFrom::Start(HEADER_BYTES + range.start))?;
        io::copy(&mut source.take(range.end - range.start), &mut self.file).map(drop)
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.admit(&(offset..offset.saturating_add(data.len() as u64)))?;
        self.file.write_all_at(data, HEADER_BYTES + offset)
    }

    pub(super) fn discard(&mut self, range: &Range<u64>) -> io::Result<()> {
        self.check(range)?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, flags, HEADER_BYTES + range.start, range.end - range.start)?)
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Makes the blocks durable, and then `header` with this copy's length.
    pub fn save(&self, header: Header) -> io::Result<()> {
        self.file.sync_data()?;
        self.file.write_all_at(&Header { length: self.length, ..header }.encode(), 0)?;
        self.file.sync_data()
    }

    /// Lets a range be written.
    fn admit(&mut self, range: &Range<u64>) -> io::Result<()> {
        self.check(range)?;
        // The room is checked only between two ranges.
        if range.end - range.start > MAX_RANGE_BYTES {
            return Err(Error::new(ErrorKind::InvalidData, format!("the bytes {range:?} are too many at once")));
        }
        self.unchecked_bytes += range.end - range.start;
        self.unflushed_bytes += range.end - range.start;
        if self.unchecked_bytes >= SPACE_CHECK_BYTES {
            self.unchecked_bytes = 0;
            if !(self.has_room)(0) {
                return Err(Error::new(ErrorKind::StorageFull, "no room: the disk filled up during the copy"));
            }
        }
        if self.unflushed_bytes >= FLUSH_BYTES {
            self.unflushed_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    /// A sender may be an untrusted worker, so it cannot reach beyond the volume.
    fn check(&self, range: &Range<u64>) -> io::Result<()> {
        if range.is_empty() || range.end > self.length {
            return Err(Error::new(ErrorKind::InvalidData, format!("the bytes {range:?} are not in the volume")));
        }
        Ok(())
    }
}
