//! The write-ahead log (WAL): an append-only sequence of records in numbered segment files.
//!
//! A write-ahead log makes in-memory state survive crashes. Each change is appended ([`Wal::append`]) and flushed to
//! disk ([`Wal::sync`]) *before* it is shown or acknowledged, and at startup [`Wal::open`] returns all records so that
//! the state can be rebuilt. Appending never overwrites a record, so a crash can only tear the tail, which no
//! client was told about. The WAL is the only copy of the state on disk: there is no separate snapshot file.
//!
//! # Segments
//!
//! Segments are named like `000000000001.log`. A new one is started when the current one exceeds [`SEGMENT_BYTES`],
//! after a failed write, and by each new process. Every segment begins with a `SegmentHeader` that lists the earlier
//! segments and their durable lengths, so recovery notices one that is missing or truncated. Nothing vouches for the
//! tail of the newest segment; the `frame` module tells a torn write from damage there.
//!
//! # Preallocation
//!
//! Syncing a file that has grown also writes its inode, and commits the file system's journal. An append that nears the
//! end of the file therefore adds zeros, which the next appends overwrite. `fallocate` would not do: the first write to
//! each of its blocks changes metadata too.
//!
//! # Failed syncs
//!
//! After a failed fsync, Linux may mark the pages clean although they never reach the disk, so a retry proves nothing.
//! The segment is abandoned and the records are appended to a new one. For the same reason, a new process rewrites the
//! newest segment's unconfirmed tail with its first append.
//!
//! # Compaction
//!
//! [`Wal::compact`] writes all live records to a temporary file, syncs it, and renames it into place as a segment that
//! replaces all earlier ones. A crash at any point leaves either the old log or the new one.

use std::io;

use super::files::{Files, remove_if_exists};
pub use super::frame::MAX_RECORD_BYTES;
use super::frame::{self, END_MARK, SECTOR_BYTES, SEGMENT_MAGIC, SegmentHeader, SegmentScan};

/// Size beyond which a new segment is started.
pub const SEGMENT_BYTES: u64 = 4 << 20;
/// A segment doubles in size until it grows by this much at a time, so a short run leaves a small file.
const MAX_PREALLOCATION_BYTES: u64 = 64 << 10;
/// Minimum number of zeros at the end of a segment. Releases report damage unless they include a whole sector.
const MIN_PREALLOCATION_BYTES: u64 = 2 * SECTOR_BYTES as u64;
/// Number of bytes that [`Wal::probe`] must be able to write for the disk to count as writable.
const PROBE_BYTES: usize = 1 << 18;
/// The amount that a compaction buffers before it writes.
const COMPACTION_BUFFER_BYTES: usize = 1 << 20;

/// A write-ahead log that is open for appending.
#[derive(Debug)]
pub struct Wal<F> {
    files: F,
    /// The number and durable length of each earlier segment, oldest first.
    old: Vec<(u64, u64)>,
    /// The number of the segment being written.
    current: u64,
    /// The bytes written to `current`, and how many of them are durable.
    written: u64,
    durable: u64,
    /// The size of the file of `current`, including the preallocated zeros.
    allocated: u64,
    /// Whether the directory entry of `current` is durable.
    name_synced: bool,
    /// Size beyond which a new segment is started.
    segment_bytes: u64,
    /// Recovered records that may not be durable. They are rewritten ahead of the next append.
    unconfirmed: Vec<Vec<u8>>,
    /// Whether `unconfirmed` has been appended to the current segment.
    rewritten: bool,
}

/// The result of reading the WAL.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Every readable record, in write order.
    pub records: Vec<Vec<u8>>,
    /// Every damaged or missing part.
    pub damage: Vec<DamagedRange>,
    /// One message for each torn write, which was never acknowledged.
    pub torn: Vec<String>,
}

/// A damaged or missing part of the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamagedRange {
    /// A message with the location and the problem.
    pub message: String,
    /// The raw bytes; empty if they are missing.
    pub bytes: Vec<u8>,
}

impl<F: Files> Wal<F> {
    /// Opens the WAL and reads all of it.
    ///
    /// First syncs what a killed process may have left in the page cache, because the caller relies on what is read.
    /// Removes compacted segments and temporary files, but writes nothing new.
    ///
    /// # Errors
    /// Returns any error from the file layer.
    pub fn open(mut files: F) -> io::Result<(Self, Recovered)> {
        for name in files.list()?.iter().filter(|name| segment_number(name).is_some()) {
            unless_read_only(files.sync(name))?;
        }
        unless_read_only(files.sync_dir())?;
        let mut segments = read_segments(&files)?;
        let superseded = take_superseded(&mut segments).into_iter().map(segment_name);
        let temp_files = files.list()?.into_iter().filter(|name| name.ends_with(".tmp"));
        for name in superseded.chain(temp_files) {
            // On a read-only disk the file stays, which is harmless.
            let _ = files.remove(&name);
        }
        let recovered = recover(&mut segments);
        let unconfirmed = in_doubt(&segments, &recovered);
        let old: Vec<_> = segments.iter().map(|(number, scan)| (*number, scan.end)).collect();
        let current = old.last().map_or(1, |(number, _)| number + 1);
        let segment_bytes = SEGMENT_BYTES;
        let (written, durable, name_synced, rewritten) = (0, 0, false, false);
        Ok((
            Self {
                files,
                old,
                current,
                written,
                durable,
                allocated: 0,
                name_synced,
                segment_bytes,
                unconfirmed,
                rewritten,
            },
            recovered,
        ))
    }

    /// Sets the size at which a new segment is started.
    #[cfg(test)]
    pub(super) fn roll_at(&mut self, bytes: u64) {
        self.segment_bytes = bytes;
    }

    /// Returns the WAL's size in bytes.
    pub fn bytes(&self) -> u64 {
        self.old.iter().map(|(_, bytes)| bytes).sum::<u64>() + self.written
    }

    /// Appends records. They are durable only after [`Wal::sync`].
    ///
    /// # Errors
    /// Returns any error from the file layer. None of the records may then be assumed written, and a retry goes to a
    /// new segment.
    pub fn append<'a>(&mut self, records: impl IntoIterator<Item = &'a Vec<u8>>) -> io::Result<()> {
        let mut bytes = Vec::new();
        if self.written == 0 {
            bytes = self.segment_start(false);
        }
        let mut first = self.written == self.durable && self.written > 0;
        if !self.rewritten {
            self.unconfirmed.iter().for_each(|record| frame::write(record, std::mem::take(&mut first), &mut bytes));
        }
        for record in records {
            frame::write(record, std::mem::take(&mut first), &mut bytes);
        }
        let end = self.written + bytes.len() as u64;
        bytes.push(END_MARK);
        if end + MIN_PREALLOCATION_BYTES > self.allocated {
            let zeros = MIN_PREALLOCATION_BYTES + self.written.min(MAX_PREALLOCATION_BYTES);
            self.allocated = (end + zeros).next_multiple_of(SECTOR_BYTES as u64);
            bytes.resize((self.allocated - self.written) as usize, 0);
        }
        self.files.write_at(&segment_name(self.current), self.written, &bytes).inspect_err(|_| self.abandon())?;
        (self.written, self.rewritten) = (end, true);
        Ok(())
    }

    /// Makes all appended records durable.
    ///
    /// # Errors
    /// Returns any error from the file layer. Everything since the last successful sync must then be appended again.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.written == self.durable {
            return Ok(());
        }
        if let Err(error) = self.sync_current() {
            self.abandon();
            return Err(error);
        }
        self.durable = self.written;
        self.unconfirmed.clear();
        if self.written > self.segment_bytes {
            self.next_segment();
        }
        Ok(())
    }

    /// Checks that the disk is writable, by writing, syncing and removing a temporary file.
    ///
    /// # Errors
    /// Returns any error from the file layer.
    pub fn probe(&mut self) -> io::Result<()> {
        const NAME: &str = "probe.tmp";
        let result = self.files.append(NAME, &[0; PROBE_BYTES]).and_then(|()| self.files.sync(NAME));
        remove_if_exists(&mut self.files, NAME)?;
        result
    }

    /// Replaces the whole WAL with `records`, which must include everything still needed. A crash at any point leaves
    /// either the old log or the new one.
    ///
    /// # Errors
    /// Returns any error from the file layer. The old log is then intact, except that unsynced records must be appended
    /// again.
    pub fn compact(&mut self, records: impl IntoIterator<Item = impl AsRef<[u8]>>) -> io::Result<()> {
        self.sync()?;
        if self.written > 0 {
            self.next_segment();
        }
        // Never reuse this number, even if the compaction fails.
        let number = self.current;
        self.current += 1;
        let (name, temp_name) = (segment_name(number), format!("{}.tmp", segment_name(number)));
        // Free the space after a failure, since the disk may be full.
        let size = self.write_compacted(&temp_name, records).inspect_err(|_| drop(self.files.remove(&temp_name)))?;
        self.files.rename(&temp_name, &name)?;
        self.files.sync_dir()?;
        self.unconfirmed.clear();
        let superseded = std::mem::replace(&mut self.old, vec![(number, size)]);
        for (number, _) in superseded {
            remove_if_exists(&mut self.files, &segment_name(number))?;
        }
        self.files.sync_dir()
    }

    /// Writes and syncs a compacted segment, and returns its size.
    fn write_compacted(&mut self, name: &str, records: impl IntoIterator<Item = impl AsRef<[u8]>>) -> io::Result<u64> {
        remove_if_exists(&mut self.files, name)?;
        let (mut buffer, mut size) = (self.segment_start(true), 0);
        for record in records {
            if buffer.len() >= COMPACTION_BUFFER_BYTES {
                self.files.append(name, &buffer)?;
                size += buffer.len() as u64;
                buffer.clear();
            }
            frame::write(record.as_ref(), false, &mut buffer);
        }
        self.files.append(name, &buffer)?;
        self.files.sync(name)?;
        Ok(size + buffer.len() as u64)
    }

    fn segment_start(&self, compacted: bool) -> Vec<u8> {
        let earlier = if compacted { Vec::new() } else { self.old.clone() };
        let mut bytes = SEGMENT_MAGIC.to_vec();
        frame::write(&SegmentHeader { compacted, earlier }.to_bytes(), true, &mut bytes);
        bytes
    }

    fn sync_current(&mut self) -> io::Result<()> {
        self.files.sync(&segment_name(self.current))?;
        if !self.name_synced {
            self.files.sync_dir()?;
            self.name_synced = true;
        }
        Ok(())
    }

    /// Abandons the current segment, whose tail is in doubt. Deletes it if nothing in it was ever durable, so that
    /// retries do not litter a full disk.
    fn abandon(&mut self) {
        self.rewritten = false;
        if self.name_synced {
            return self.next_segment();
        }
        match remove_if_exists(&mut self.files, &segment_name(self.current)) {
            Ok(()) => self.begin(self.current),
            // The file stays, but no later segment header lists it.
            Err(_) => self.begin(self.current + 1),
        }
    }

    fn next_segment(&mut self) {
        self.old.push((self.current, self.durable));
        self.begin(self.current + 1);
    }

    fn begin(&mut self, number: u64) {
        self.current = number;
        (self.written, self.durable, self.allocated, self.name_synced) = (0, 0, 0, false);
    }
}

/// Ignores the error of a read-only disk, which has nothing to sync.
fn unless_read_only(synced: io::Result<()>) -> io::Result<()> {
    synced.or_else(|error| if error.kind() == io::ErrorKind::ReadOnlyFilesystem { Ok(()) } else { Err(error) })
}

/// Collects the records of all segments, and reports damage, missing data and torn writes.
fn recover(segments: &mut [(u64, SegmentScan)]) -> Recovered {
    let mut recovered = Recovered::default();
    // Segments that a compaction replaced do not count as missing.
    let compacted = segments.first().filter(|(_, scan)| scan.is_compacted());
    let first = compacted.map_or(0, |(number, _)| *number);
    let listed_before =
        segments.iter().filter_map(|(_, scan)| scan.header.as_ref()).flat_map(|p| p.earlier.iter().copied());
    let mut expected = std::collections::BTreeMap::<u64, u64>::new();
    for (number, durable_len) in listed_before.filter(|(number, durable_len)| *number >= first && *durable_len > 0) {
        let known = expected.entry(number).or_default();
        *known = durable_len.max(*known);
    }
    for (number, scan) in segments {
        let name = segment_name(*number);
        let listed = expected.remove(number);
        let (durable_end, end) =
            (listed.map_or(scan.synced_end, |durable_len| durable_len.max(scan.synced_end)), scan.end);
        for gap in &scan.gaps {
            let prefix = format!("{name}: {} bytes at offset {} are", gap.to - gap.from, gap.from);
            // Bytes past the length that a later header lists were abandoned by their writer.
            if gap.from >= durable_end && (gap.torn || listed.is_some()) {
                recovered.torn.push(format!("{prefix} an unfinished write"));
                scan.end = scan.end.min(gap.from);
            } else {
                recovered.damage.push(DamagedRange { message: format!("{prefix} damaged"), bytes: gap.bytes.clone() });
            }
        }
        let reported = scan.gaps.last().is_some_and(|gap| gap.to > end);
        if let Some(durable_len) = listed.filter(|durable_len| *durable_len > end && !reported) {
            let message = format!("{name}: its end is missing, from offset {end} to {durable_len}");
            recovered.damage.push(DamagedRange { message, bytes: Vec::new() });
        }
        // Later headers must not list bytes that were never known to be durable.
        scan.end = if durable_end > SEGMENT_MAGIC.len() as u64 { scan.end.min(durable_end) } else { 0 };
        recovered.records.append(&mut scan.records);
    }
    for (number, durable_len) in expected {
        let message = format!("{}: missing, {durable_len} bytes", segment_name(number));
        recovered.damage.push(DamagedRange { message, bytes: Vec::new() });
    }
    recovered
}

/// Returns the recovered records that may not be durable.
///
/// A failed sync leaves pages readable that never reach the disk, and the process that saw the error may be gone. This
/// affects the newest segment's records after its last sync marker. Those of older segments have been rewritten
/// already.
fn in_doubt(segments: &[(u64, SegmentScan)], recovered: &Recovered) -> Vec<Vec<u8>> {
    let Some((_, newest)) = segments.last() else { return Vec::new() };
    let count = newest.offsets.iter().filter(|at| **at >= newest.synced_end).count();
    recovered.records[recovered.records.len() - count..].to_vec()
}

/// Reads a WAL that another process may be writing, without modifying it. Returns all durable records and possibly a
/// few more.
///
/// # Errors
/// Returns any error from the file layer, or `NotFound` if compactions keep removing segments during the read.
pub fn read_concurrently(files: &(impl Files + ?Sized)) -> io::Result<Recovered> {
    /// A compaction takes far longer than a read, so even a second collision is rare.
    const MAX_ATTEMPTS: usize = 5;
    let mut result = read_all(files);
    for _ in 1..MAX_ATTEMPTS {
        match &result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => result = read_all(files),
            // A read that the writer overtakes sees zeros and then newer frames, which looks like damage.
            Ok(recovered) if !recovered.damage.is_empty() => result = read_all(files),
            _ => break,
        }
    }
    result
}

fn read_all(files: &(impl Files + ?Sized)) -> io::Result<Recovered> {
    let mut segments = read_segments(files)?;
    take_superseded(&mut segments);
    Ok(recover(&mut segments))
}

fn read_segments(files: &(impl Files + ?Sized)) -> io::Result<Vec<(u64, SegmentScan)>> {
    let numbers = files.list()?.into_iter().filter_map(|name| segment_number(&name));
    numbers.map(|number| Ok((number, frame::read(&files.read(&segment_name(number))?)))).collect()
}

/// Removes the segments that a compaction has replaced from `segments`, and returns their numbers.
fn take_superseded(segments: &mut Vec<(u64, SegmentScan)>) -> Vec<u64> {
    let first = segments.iter().rposition(|(_, scan)| scan.is_compacted()).unwrap_or_default();
    segments.drain(..first).map(|(number, _)| number).collect()
}

fn segment_name(number: u64) -> String {
    format!("{number:012}.log")
}

fn segment_number(name: &str) -> Option<u64> {
    name.strip_suffix(".log")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::memory::MemoryFiles;
    use super::*;

    fn record(n: usize) -> Vec<u8> {
        format!("record {n} {}", "x".repeat(n % 50)).into_bytes()
    }

    fn reopen(files: &MemoryFiles) -> Recovered {
        Wal::open(files.clone()).expect("opens").1
    }

    #[test]
    fn a_retry_after_a_full_disk_loses_nothing() {
        let files = MemoryFiles::default();
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        log.append([&record(1)]).and_then(|()| log.sync()).expect("writes");
        files.fail_after(0);
        log.append([&record(2)]).expect_err("the disk is full");
        files.repair();
        log.append([&record(2)]).and_then(|()| log.sync()).expect("writes again");
        files.crash(0);
        let recovered = reopen(&files);
        assert_eq!(recovered.records, [record(1), record(2)]);
    }

    #[test]
    fn retries_on_a_full_disk_leave_no_litter() {
        let files = MemoryFiles::default();
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        log.append([&record(1)]).and_then(|()| log.sync()).expect("writes");
        for _ in 0..10 {
            files.fail_after(1);
            log.append([&record(2)]).and_then(|()| log.sync()).expect_err("the disk is full");
            files.repair();
        }
        assert!(files.list().expect("lists").len() <= 2, "{:?}", files.list());
        log.append([&record(2)]).and_then(|()| log.sync()).expect("writes again");
        files.crash(0);
        assert_eq!(reopen(&files).records, [record(1), record(2)]);
    }

    #[test]
    fn next_process_rewrites_tail_of_failed_sync() {
        let files = MemoryFiles::default();
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        log.append([&record(1)]).and_then(|()| log.sync()).expect("writes");
        log.append([&record(2)]).expect("writes");
        files.fail_at(files.operations());
        log.sync().expect_err("the disk is broken");
        drop(log);
        // The page cache still holds data that never reached the disk.
        let (mut log, recovered) = Wal::open(files.clone()).expect("opens");
        assert_eq!(recovered.records, [record(1), record(2)]);
        log.append([&record(3)]).and_then(|()| log.sync()).expect("writes");
        files.crash(0);
        let recovered = reopen(&files);
        assert_eq!((recovered.records, recovered.damage), (vec![record(1), record(2), record(3)], vec![]));
    }

    #[test]
    fn one_damaged_byte_loses_at_most_one_record() {
        let pristine = MemoryFiles::default();
        let (mut log, _) = Wal::open(pristine.clone()).expect("opens");
        let all: Vec<_> = (0..8).map(record).collect();
        log.append(&all).and_then(|()| log.sync()).expect("writes");
        let size = pristine.read("000000000001.log").expect("is there").len();
        for offset in 0..size {
            let files = pristine.copy();
            assert!(files.damage("000000000001.log", offset));
            let scan = reopen(&files);
            assert!(scan.records.len() >= 7, "offset {offset}: {} records left", scan.records.len());
            assert!(scan.records.iter().all(|r| all.contains(r)), "offset {offset}: an invented record");
            assert!(scan.records.len() == 8 || !scan.damage.is_empty(), "offset {offset}: the loss is not reported");
        }
    }

    #[test]
    fn compaction_larger_than_its_buffer_is_read_back_whole() {
        let files = MemoryFiles::default();
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        let all: Vec<_> = (0..8).map(|n| vec![n; COMPACTION_BUFFER_BYTES / 3]).collect();
        log.compact(&all).expect("compacts");
        files.crash(0);
        let (reopened, contents) = Wal::open(files).expect("opens");
        assert!(contents.records.iter().map(|record| record.to_vec()).eq(all));
        assert_eq!(reopened.bytes(), log.bytes());
    }

    #[test]
    fn compaction_drops_old_records_and_keeps_later_appends() {
        let files = MemoryFiles::default();
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        let all: Vec<_> = (0..100).map(record).collect();
        log.append(&all).and_then(|()| log.sync()).expect("writes");
        let before = log.bytes();
        log.compact(&[record(7)]).expect("compacts");
        assert!(log.bytes() < before / 10);
        log.append([&record(200)]).and_then(|()| log.sync()).expect("writes");
        files.crash(0);
        assert_eq!(reopen(&files).records, [record(7), record(200)]);
    }
}
