//! Preallocated zeros neither hide damage nor turn a torn write into damage.

use crate::frame::SECTOR_BYTES;
use crate::memory::MemoryFiles;
use crate::wal::{Recovered, Wal, read_concurrently};
use crate::{DirFiles, Files};

const SEGMENT: &str = "000000000001.log";

/// Returns the segment after each of these records was synced.
fn states<const N: usize>(records: [&Vec<u8>; N]) -> [Vec<u8>; N] {
    let files = MemoryFiles::default();
    let (mut log, _) = Wal::open(files.clone()).unwrap();
    records.map(|record| log.append([record]).and_then(|()| log.sync()).and_then(|()| files.read(SEGMENT)).unwrap())
}

fn recover(segment: &[u8]) -> Recovered {
    let mut files = MemoryFiles::default();
    files.append(SEGMENT, segment).unwrap();
    Wal::open(files).unwrap().1
}

#[test]
fn few_appends_change_the_size_of_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let files = || DirFiles::open(dir.path().into()).unwrap();
    let (mut log, _) = Wal::open(files()).unwrap();
    let (records, mut sizes) = (Vec::from_iter((0..=255).map(|n| vec![n; 600])), Vec::new());
    for record in &records {
        log.append([record]).unwrap();
        sizes.push(dir.path().join(SEGMENT).metadata().unwrap().len());
    }
    sizes.dedup();
    assert!(sizes.len() <= 10, "{sizes:?}");
    assert_eq!(read_concurrently(&files()).unwrap(), Recovered { records, ..Recovered::default() });
}

#[test]
fn any_subset_of_a_writes_sectors_is_a_torn_write() {
    for length in 1..=SECTOR_BYTES {
        let (first, second) = (vec![1; length], vec![2; 600]);
        let [before, after] = states([&first, &second]);
        for sectors in 0..16 {
            let mut torn = before.clone();
            for (n, (old, new)) in torn.chunks_mut(SECTOR_BYTES).zip(after.chunks(SECTOR_BYTES)).enumerate() {
                if sectors >> n & 1 == 1 {
                    old.copy_from_slice(new);
                }
            }
            let found = recover(&torn);
            assert_eq!((&found.records[0], found.damage), (&first, vec![]), "{length} bytes, sectors {sectors:b}");
        }
    }
}

#[test]
fn damage_to_a_last_record_that_ends_in_zeros_is_reported() {
    let [_, segment] = states([&vec![1; 20], &vec![2, 2, 0, 0]]);
    for offset in 0..segment.iter().rposition(|byte| *byte != 0).unwrap() {
        let mut damaged = segment.clone();
        damaged[offset] ^= 0xff;
        assert_ne!(recover(&damaged).damage, [], "offset {offset}");
    }
}

#[test]
fn the_stored_tail_is_one_mark_and_zeros() {
    let [segment] = states([&b"record".to_vec()]);
    let end = segment.windows(6).position(|bytes| bytes == b"record").unwrap() + 6;
    assert_eq!(segment[end..], [vec![0xf1], vec![0; 1535 - end]].concat());
    let whole = Recovered { records: vec![b"record".to_vec()], ..Recovered::default() };
    assert_eq!([&recover(&segment), &recover(&segment[..end])], [&whole; 2]);
}

#[test]
fn zeros_are_written_whole_from_any_offset() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = DirFiles::open(dir.path().into()).unwrap();
    for (offset, data, zeros) in [(0, 0, 9_000), (100, 10, 600), (4_095, 1, 4_096), (4_096, 9_000, 9_000), (7, 5, 1)] {
        let mut expected = vec![9; 30_000];
        files.write_at("file", 0, &expected).unwrap();
        let bytes = [vec![1; data], vec![0; zeros]].concat();
        files.write_at("file", offset as u64, &bytes).unwrap();
        expected[offset..][..bytes.len()].copy_from_slice(&bytes);
        assert!(files.read("file").unwrap() == expected, "{data} bytes at {offset}");
    }
}
