//! The format of a WAL segment, and recovery of a segment that is torn or damaged.
//!
//! A segment is [`SEGMENT_MAGIC`] followed by frames. The first frame holds a [`SegmentHeader`], and each other frame
//! one record. Integers are little-endian.
//!
//! ```text
//! | marker (4) | payload length (4) | CRC-32 of length and payload (4) | payload |
//! ```
//!
//! A reader that hits an invalid frame scans ahead for the next valid one, so damage loses only the frames it touches.
//!
//! An unreadable gap is either a torn write, which a power cut interrupted before it was acknowledged and is harmless,
//! or damage to durable data, which must be reported. Two markers tell them apart. [`SYNC_MARKER`] starts the first
//! frame appended after a sync, so everything before it was durable and any gap there is damage. A gap after the last
//! such frame could be either, and is judged by its shape (see `looks_torn`).
//!
//! [`END_MARK`] and preallocated zeros may follow the last frame. Releases that do not preallocate take them for a torn
//! write.

/// The first bytes of every segment. The last character is the format version.
pub(super) const SEGMENT_MAGIC: &[u8; 8] = b"SKEINLG1";
/// Starts an ordinary frame.
const FRAME_MARKER: [u8; 4] = [0xf1, b'S', b'K', 0x1f];
/// Starts the first frame appended after a sync.
const SYNC_MARKER: [u8; 4] = [0xf1, b'S', b'K', 0x1e];
/// Follows the last frame, so that a record that ends in zeros does not look truncated. Both markers start with this
/// byte, so the next frame overwrites it with itself.
pub(super) const END_MARK: u8 = FRAME_MARKER[0];
const HEADER_BYTES: usize = 12;
/// The unit in which a disk writes atomically.
pub(super) const SECTOR_BYTES: usize = 512;
/// Minimum run of zeros that counts as never written.
const MIN_HOLE_BYTES: usize = 16;
/// Starts the payload of a [`SegmentHeader`]. No record starts with these bytes.
const SEGMENT_HEADER_MAGIC: &[u8; 8] = b"\0SKEINP1";

/// Maximum size of a record. A frame with a greater length is damaged.
pub const MAX_RECORD_BYTES: usize = 4 << 20;

/// The first frame of a segment, which describes the segments before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Whether this segment is the result of a compaction and replaces all earlier ones.
    pub compacted: bool,
    /// The number and durable length of each earlier segment.
    pub earlier: Vec<(u64, u64)>,
}

impl SegmentHeader {
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = SEGMENT_HEADER_MAGIC.to_vec();
        bytes.push(u8::from(self.compacted));
        for (number, durable_len) in &self.earlier {
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend_from_slice(&durable_len.to_le_bytes());
        }
        bytes
    }

    fn read(payload: &[u8]) -> Option<Self> {
        let (compacted, pairs) = payload.strip_prefix(SEGMENT_HEADER_MAGIC)?.split_first()?;
        let word = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        let earlier = pairs.chunks_exact(16).map(|pair| (word(&pair[..8]), word(&pair[8..]))).collect();
        Some(Self { compacted: *compacted != 0, earlier })
    }
}

/// Appends a frame to `out`. Set `first` if everything before it is durable.
pub(super) fn write(payload: &[u8], first: bool, out: &mut Vec<u8>) {
    let length = u32::try_from(payload.len()).expect("records are bounded").to_le_bytes();
    out.extend_from_slice(if first { &SYNC_MARKER } else { &FRAME_MARKER });
    out.extend_from_slice(&length);
    out.extend_from_slice(&checksum(length, payload).to_le_bytes());
    out.extend_from_slice(payload);
}

fn checksum(length: [u8; 4], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(payload);
    hasher.finalize()
}

/// The result of scanning a segment.
#[derive(Debug, Default)]
pub(super) struct SegmentScan {
    pub header: Option<SegmentHeader>,
    pub records: Vec<Vec<u8>>,
    /// The offset of each record.
    pub offsets: Vec<u64>,
    /// The unreadable byte ranges.
    pub gaps: Vec<Gap>,
    /// The end of the last readable frame. Recovery later lowers it to the length known to be valid.
    pub end: u64,
    /// The offset up to which the segment was certainly durable.
    pub synced_end: u64,
}

impl SegmentScan {
    /// Returns whether the segment replaces all earlier ones.
    pub fn is_compacted(&self) -> bool {
        self.header.as_ref().is_some_and(|header| header.compacted)
    }
}

/// An unreadable byte range of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub from: u64,
    pub to: u64,
    /// Whether the gap looks like a torn write.
    pub torn: bool,
    /// The raw contents of the gap.
    pub bytes: Vec<u8>,
}

/// Scans a segment, collecting its valid frames and the gaps between them.
pub(super) fn read(bytes: &[u8]) -> SegmentScan {
    let mut scan = SegmentScan::default();
    let mut at = SEGMENT_MAGIC.len();
    if bytes.get(..at) != Some(SEGMENT_MAGIC.as_slice()) {
        at = 0;
    }
    let (mut marked, written) = (false, without_preallocation(bytes));
    while at < bytes.len() {
        if let Some((payload, first)) = read_frame(&bytes[at..]) {
            if first {
                marked = true;
                scan.synced_end = at as u64;
            }
            match SegmentHeader::read(payload) {
                Some(header) => scan.header = Some(header),
                None => {
                    scan.records.push(payload.to_vec());
                    scan.offsets.push(at as u64);
                }
            }
            at += HEADER_BYTES + payload.len();
            scan.end = at as u64;
            continue;
        }
        if written.get(at..) == Some(&[END_MARK]) && !scan.is_compacted() {
            break;
        }
        let next = (at + 1..written.len()).find(|i| read_frame(&bytes[*i..]).is_some());
        let to = next.unwrap_or(if at < written.len() { written.len() } else { bytes.len() });
        let torn = at >= written.len() || looks_torn(written, at, to);
        scan.gaps.push(Gap { from: at as u64, to: to as u64, torn, bytes: bytes[at..to].to_vec() });
        at = next.unwrap_or(bytes.len());
    }
    if scan.is_compacted() {
        // A compacted segment is fully synced before it is renamed into place.
        scan.synced_end = u64::MAX;
    } else if !marked && !is_unwritten(bytes) {
        // Written by an older release, which had no sync markers.
        scan.synced_end = scan.end;
    }
    scan
}

/// Strips the trailing zeros of a preallocated segment, which consists of whole sectors.
fn without_preallocation(bytes: &[u8]) -> &[u8] {
    if !bytes.len().is_multiple_of(SECTOR_BYTES) {
        return bytes;
    }
    let mut end = bytes.len();
    for step in [SECTOR_BYTES, 64, 8, 1] {
        while bytes[..end].ends_with(&[0; SECTOR_BYTES][..step]) {
            end -= step;
        }
    }
    &bytes[..end]
}

/// Returns whether the start of a segment never reached the disk.
fn is_unwritten(bytes: &[u8]) -> bool {
    bytes.iter().take(SEGMENT_MAGIC.len()).all(|byte| *byte == 0)
}

fn read_frame(bytes: &[u8]) -> Option<(&[u8], bool)> {
    let header = bytes.get(..HEADER_BYTES)?;
    let first = header[..4] == SYNC_MARKER;
    if !first && header[..4] != FRAME_MARKER {
        return None;
    }
    let length = length(header)?;
    let payload = bytes.get(HEADER_BYTES..HEADER_BYTES + length)?;
    (checksum(word(header, 4), payload) == u32::from_le_bytes(word(header, 8))).then_some((payload, first))
}

fn word(header: &[u8], at: usize) -> [u8; 4] {
    header[at..at + 4].try_into().expect("four bytes")
}

fn length(header: &[u8]) -> Option<usize> {
    let length = usize::try_from(u32::from_le_bytes(word(header, 4))).ok()?;
    (length <= MAX_RECORD_BYTES).then_some(length)
}

/// Returns whether a gap looks like a torn write: it is truncated, or parts of it are zeros. A gap that is complete but
/// invalid is damage.
fn looks_torn(bytes: &[u8], from: usize, to: usize) -> bool {
    let gap = &bytes[from..to];
    let at_eof = to == bytes.len();
    if from < SEGMENT_MAGIC.len() {
        return is_unwritten(bytes) || at_eof && SEGMENT_MAGIC.starts_with(gap);
    }
    let mark = &gap[..gap.len().min(4)];
    if is_zero(mark) || starts_unwritten(gap, from) || has_hole(gap, from) {
        return true;
    }
    if !FRAME_MARKER.starts_with(mark) && !SYNC_MARKER.starts_with(mark) {
        return false;
    }
    if gap.len() < HEADER_BYTES {
        return at_eof;
    }
    let Some(length) = length(gap) else { return false };
    let payload = &gap[HEADER_BYTES..];
    let is_complete = |payload: &[u8]| {
        let real = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_le_bytes();
        checksum(real, payload) == u32::from_le_bytes(word(gap, 8))
    };
    let length_is_wrong = is_complete(payload) || payload.strip_suffix(&[END_MARK]).is_some_and(is_complete);
    at_eof && payload.len() < length && !length_is_wrong
}

/// Returns whether the gap's first sector still has the [`END_MARK`] and zeros in place of a marker.
fn starts_unwritten(gap: &[u8], from: usize) -> bool {
    let in_sector = gap.len().min(FRAME_MARKER.len()).min(SECTOR_BYTES - from % SECTOR_BYTES);
    matches!(&gap[..in_sector], [END_MARK, 0, rest @ ..] if is_zero(rest))
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Returns whether the gap's part of any sector is all zeros, and so was never written.
fn has_hole(gap: &[u8], from: usize) -> bool {
    let first = SECTOR_BYTES - from % SECTOR_BYTES;
    let (head, rest) = gap.split_at(first.min(gap.len()));
    let unwritten = |sector: &[u8]| sector.len() >= MIN_HOLE_BYTES && is_zero(sector);
    unwritten(head) || rest.chunks(SECTOR_BYTES).any(unwritten)
}
