//! Exhaustive crash tests. A fixed workload is killed after each of its file operations, and a power cut is then
//! simulated in every way that the disk model allows. Every acknowledged write must survive.

use std::cell::RefCell;
use std::rc::Rc;

use skein_base::ids::PersistId;

use crate::memory::{MemoryFiles, Tail};
use crate::wal::Wal;
use crate::writer::{DiskReport, WalJob, WriterState};
use crate::{Files, checksummed};

/// Returns a record long enough to span sectors and be torn in interesting places.
fn record(n: u64) -> Vec<u8> {
    let mut text = format!("record {n} ").into_bytes();
    text.extend(std::iter::repeat_n(b'a' + (n % 26) as u8, 40 + (n as usize * 37) % 700));
    text
}

/// Returns the surviving tails to try: nothing, single bytes, sectors, everything, and tails with the first block
/// missing.
fn tails(longest: usize, thorough: bool) -> Vec<Tail> {
    let kept = [0, 1, 4, 11, 12, 13, 100, 511, 512, 513, longest.saturating_sub(2), longest.saturating_sub(1), longest]
        .map(Tail::Kept);
    let holes = [16, 64, 512, 1024].map(Tail::Hole);
    let mut tails: Vec<_> = kept.into_iter().chain(holes).collect();
    if thorough {
        tails.extend((0..longest).map(Tail::Kept));
    }
    tails.retain(|tail| matches!(tail, Tail::Kept(n) | Tail::Hole(n) if *n <= longest));
    tails.dedup();
    tails
}

/// The outcome of a workload: the last record acknowledged and the last one submitted.
struct Run {
    acknowledged: u64,
    submitted: u64,
}

/// Appends batches of several sizes, rolls segments and compacts twice. Retries after a failure, as the writer thread
/// does.
fn workload(files: &MemoryFiles) -> Run {
    let seen = Rc::new(RefCell::new(Vec::new()));
    let into = Rc::clone(&seen);
    let Ok((mut log, _)) = Wal::open(files.clone()) else { return Run { acknowledged: 0, submitted: 0 } };
    log.roll_at(1_500);
    let mut writer = WriterState::new(log, move |report| into.borrow_mut().push(report));
    let mut next = 0;
    for batch in 1..=8_u64 {
        let records: Vec<_> = (next + 1..=next + batch % 3 + 1).map(record).collect();
        next += records.len() as u64;
        writer.enqueue(WalJob::Append { id: PersistId(next), records, urgent: batch != 4 });
        if batch == 3 || batch == 6 {
            // Compact while there are unwritten records.
            writer.enqueue(WalJob::Compact((1..=next).map(|n| record(n).into()).collect()));
        }
        for _ in 0..3 {
            writer.flush();
            writer.make_due();
        }
    }
    let acknowledged =
        seen.borrow().iter().filter_map(|r| if let DiskReport::Persisted(id) = r { Some(id.0) } else { None }).max();
    Run { acknowledged: acknowledged.unwrap_or_default(), submitted: next }
}

/// Reopens the WAL twice, with a write in between, and checks its contents.
fn check(files: &MemoryFiles, run: &Run, what: &str) {
    let (mut log, recovered) = Wal::open(files.clone()).expect("opens");
    for n in 1..=run.acknowledged {
        assert!(recovered.records.contains(&record(n)), "{what}: record {n} of {} is lost", run.acknowledged);
    }
    for found in &recovered.records {
        assert!((1..=run.submitted).any(|n| record(n) == *found), "{what}: an invented record");
    }
    assert_eq!(recovered.damage, [], "{what}");
    let last = b"written afterwards".to_vec();
    log.append([&last]).and_then(|()| log.sync()).expect("writes");
    files.crash(0);
    let again = Wal::open(files.clone()).expect("opens").1;
    assert_eq!(again.damage, [], "{what}, the second time");
    // A record duplicated after a failed sync may now appear only once.
    let lost = recovered.records.iter().filter(|record| !again.records.contains(record)).count();
    assert!(
        lost == 0 && again.records.last() == Some(&last),
        "{what}: {lost} records that were recovered before are lost"
    );
}

/// Checks recovery after every possible power cut, and returns the number of crashes tried.
fn every_crash(files: &MemoryFiles, run: &Run, what: &str, thorough: bool) -> usize {
    let mut crashes = 0;
    let names = files.unsynced_names().min(8) as u32;
    for mask in 0..1_u64 << names {
        for tail in tails(files.longest_tail(), thorough) {
            let crashed = files.copy();
            crashed.crash_with(mask, |_| tail);
            check(&crashed, run, &format!("{what}, names {mask:b}, {tail:?}"));
            crashes += 1;
        }
    }
    // Also kill only the process, which keeps the page cache.
    let crashed = files.copy();
    crashed.repair();
    check(&crashed, run, &format!("{what}, killed"));
    crashes + 1
}

fn operations() -> u64 {
    let files = MemoryFiles::default();
    let run = workload(&files);
    assert!(run.acknowledged == run.submitted, "{} of {}", run.acknowledged, run.submitted);
    files.operations()
}

/// Kills the workload after each operation, with or without an earlier failed operation.
fn after_every_operation(failing: &[Option<u64>], step: usize, thorough: bool) -> usize {
    let (all, mut crashes) = (operations(), 0);
    for fails in failing {
        for last_operation in (fails.map_or(0, |f| f + 1)..=all + 6).step_by(step) {
            let files = MemoryFiles::default();
            fails.iter().for_each(|number| files.fail_at(*number));
            files.die_at(last_operation);
            let run = workload(&files);
            crashes += every_crash(
                &files,
                &run,
                &format!("operation {fails:?} fails, killed after {last_operation}"),
                thorough,
            );
        }
    }
    crashes
}

#[test]
fn acknowledged_writes_survive_a_crash_after_every_operation() {
    println!("{} crashes", after_every_operation(&[None], 1, false));
}

#[test]
fn acknowledged_writes_survive_a_crash_after_an_io_error() {
    let failing: Vec<_> = (0..operations()).step_by(3).map(Some).collect();
    println!("{} crashes", after_every_operation(&failing, 7, false));
}

#[test]
#[ignore = "long: fails every operation and tears at every byte"]
fn long_every_crash_after_every_failure() {
    println!("{} crashes", after_every_operation(&[None], 1, true));
    let failing: Vec<_> = (0..operations()).map(Some).collect();
    println!("{} crashes", after_every_operation(&failing, 1, false));
}

/// Writes the ballot and registers as the vote writer does. Returns the last value acknowledged and the last one
/// attempted.
fn votes(files: &MemoryFiles) -> (u64, u64) {
    let mut files = files.clone();
    let mut acknowledged = 0;
    for n in 1..=4_u64 {
        for _ in 0..2 {
            let both = checksummed::write(&mut files, "vote", &n)
                .and_then(|()| checksummed::write(&mut files, "registers", &n));
            if both.is_ok() {
                acknowledged = n;
                break;
            }
        }
        if acknowledged != n {
            return (acknowledged, n);
        }
    }
    (acknowledged, 4)
}

#[test]
fn ballot_and_registers_survive_a_crash_after_every_operation() {
    let complete = MemoryFiles::default();
    votes(&complete);
    let all = complete.operations();
    let mut crashes = 0;
    for fails in (0..all).map(Some).chain([None]) {
        for last_operation in 0..=all + 6 {
            let files = MemoryFiles::default();
            fails.iter().for_each(|number| files.fail_at(*number));
            files.die_at(last_operation);
            let (acknowledged, tried) = votes(&files);
            for mask in 0..1_u64 << files.unsynced_names().min(8) {
                for tail in [Tail::Kept(0), Tail::Kept(9), Tail::Kept(1 << 20), Tail::Hole(16)] {
                    let crashed = files.copy();
                    crashed.crash_with(mask, |_| tail);
                    let read =
                        |name: &str| checksummed::read::<u64>(&crashed, name).expect("is intact").unwrap_or_default();
                    let (vote, registers) = (read("vote"), read("registers"));
                    let what = format!("{fails:?} fails, killed after {last_operation}, names {mask:b}, {tail:?}");
                    assert!(
                        (acknowledged..=tried).contains(&vote),
                        "{what}: vote {vote}, not {acknowledged}..={tried}"
                    );
                    assert!((acknowledged..=vote).contains(&registers), "{what}: registers {registers}, vote {vote}");
                    assert!(crashed.list().expect("lists").len() <= 4, "{what}: leftover files");
                    crashes += 1;
                }
            }
        }
    }
    println!("{crashes} crashes");
}
