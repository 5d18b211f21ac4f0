//! Exhaustive corruption tests: flips each byte of a small WAL, truncates each file at every offset, and deletes each
//! file.

use crate::memory::MemoryFiles;
use crate::wal::{Recovered, Wal};
use crate::{Files, checksummed};

fn record(n: usize) -> Vec<u8> {
    format!("record {n} {}", "y".repeat(20 + n * 13 % 90)).into_bytes()
}

/// Returns a WAL with several segments from three runs, one of which compacts, and its number of records.
fn log() -> (MemoryFiles, usize) {
    let files = MemoryFiles::default();
    let mut next = 0;
    for run in 0..3 {
        let (mut log, _) = Wal::open(files.clone()).expect("opens");
        log.roll_at(400);
        for _ in 0..6 {
            let batch = [record(next), record(next + 1)];
            next += 2;
            log.append(&batch).and_then(|()| log.sync()).expect("writes");
        }
        if run == 0 {
            log.compact((0..next).map(record)).expect("compacts");
        }
    }
    (files, next)
}

fn open(files: &MemoryFiles) -> Recovered {
    Wal::open(files.clone()).expect("opens").1
}

fn segments(files: &MemoryFiles) -> Vec<(String, usize)> {
    let names = files.list().expect("lists");
    names.into_iter().map(|name| (name.clone(), files.read(&name).expect("reads").len())).collect()
}

/// Asserts that no record is invented and that any loss is reported. Returns the number of lost records.
fn assert_sound(found: &Recovered, all: usize, what: &str) -> usize {
    let written: Vec<_> = (0..all).map(record).collect();
    assert!(found.records.iter().all(|r| written.contains(r)), "{what}: an invented record");
    let lost = written.iter().filter(|r| !found.records.contains(r)).count();
    assert!(lost == 0 || !found.damage.is_empty(), "{what}: {lost} records are lost but no damage is reported");
    lost
}

#[test]
fn flipped_byte_loses_at_most_one_record_and_is_reported() {
    let (pristine, all) = log();
    assert_eq!(open(&pristine).damage, []);
    for (name, length) in segments(&pristine) {
        for offset in 0..length {
            let files = pristine.copy();
            assert!(files.damage(&name, offset));
            let lost = assert_sound(&open(&files), all, &format!("{name} at {offset}"));
            assert!(lost <= 1, "{name} at {offset}: {lost} records are lost");
        }
    }
}

#[test]
fn truncation_is_reported_unless_it_looks_torn() {
    let (pristine, all) = log();
    let last = segments(&pristine).pop().expect("there is one").0;
    for (name, length) in segments(&pristine) {
        for keep in 0..length {
            let files = pristine.copy();
            assert!(files.truncate(&name, keep));
            let found = open(&files);
            if name != last {
                assert_sound(&found, all, &format!("{name} cut to {keep}"));
            }
            // The WAL stays usable: a later append is found at the next start.
            let (mut log, _) = Wal::open(files.clone()).expect("opens");
            log.append([&record(0)]).and_then(|()| log.sync()).expect("writes");
            assert!(open(&files).records.len() > found.records.len());
        }
    }
}

#[test]
fn missing_segment_is_reported() {
    let (pristine, all) = log();
    let mut names = segments(&pristine);
    names.pop();
    let (count, mut reported) = (names.len(), 0);
    for (name, _) in names {
        let mut files = pristine.copy();
        files.remove(&name).expect("was there");
        let found = open(&files);
        // Each run's last records were rewritten by the next run, so some segments are redundant.
        if assert_sound(&found, all, &name) > 0 {
            assert!(found.damage.iter().any(|d| d.message.contains("missing")), "{found:?}");
            reported += 1;
        }
    }
    assert!(reported + 2 >= count && reported > 2, "{reported} of {count}");
}

#[test]
fn superseded_segment_is_ignored_and_removed() {
    let mut files = MemoryFiles::default();
    let (mut log, _) = Wal::open(files.clone()).expect("opens");
    log.append([&record(1)]).and_then(|()| log.sync()).expect("writes");
    let dead = files.read("000000000001.log").expect("is there");
    log.compact([&record(2)]).expect("compacts");
    files.append("000000000001.log", &dead).expect("writes");
    assert_eq!(open(&files).records, [record(2)]);
    assert_eq!(files.list().expect("lists"), ["000000000002.log"]);
}

#[test]
fn reads_previous_release_format() {
    let mut files = MemoryFiles::default();
    let mut bytes = b"SKEINLG1".to_vec();
    for n in 0..3 {
        let (payload, mut hasher) = (record(n), crc32fast::Hasher::new());
        let length = (payload.len() as u32).to_le_bytes();
        hasher.update(&length);
        hasher.update(&payload);
        bytes.extend([0xf1, b'S', b'K', 0x1f]);
        bytes.extend(length);
        bytes.extend(hasher.finalize().to_le_bytes());
        bytes.extend(payload);
    }
    files.append("000000000001.log", &bytes).expect("writes");
    let found = open(&files);
    assert_eq!((found.records, found.damage), ((0..3).map(record).collect(), Vec::new()));
    files.damage("000000000001.log", 60);
    assert_eq!(open(&files).damage.len(), 1);
}

#[test]
fn any_damage_to_a_checksummed_file_is_detected() {
    let mut files = MemoryFiles::default();
    checksummed::write(&mut files, "vote", &"hello").expect("writes");
    let length = files.read("vote").expect("is there").len();
    for keep in 0..length {
        let truncated = files.copy();
        truncated.truncate("vote", keep);
        assert!(checksummed::read::<String>(&truncated, "vote").is_err(), "cut to {keep}");
        let flipped = files.copy();
        flipped.damage("vote", keep);
        assert!(checksummed::read::<String>(&flipped, "vote").is_err(), "flipped at {keep}");
    }
}
