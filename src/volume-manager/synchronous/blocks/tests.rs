//! Rounds between two files, over a socket.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use rustix::fs::FallocateFlags;

use skein_volume_blockdev::VolumeFile;
use skein_volume_mirror::{Changes, HEADER_BYTES, Header};

use super::wire::{self, Offered, Request};
use super::{Begin, Convergence, DraftFile, Outcome, Receiver, Reply, Round, Transfer, stored_bytes};

const LENGTH: u64 = 64 << 20;

/// A volume with some data, and the places of two copies.
struct Lab {
    dir: tempfile::TempDir,
    file: File,
    changes: Changes,
}

impl Lab {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        VolumeFile::create(&dir.path().join("source"), &Header { length: LENGTH, pair: 1, ..Header::default() })
            .unwrap();
        let file = File::options().read(true).write(true).open(dir.path().join("source")).unwrap();
        let mut lab = Self { dir, file, changes: Changes::default() };
        lab.write(0, 1, 20 << 20);
        lab.write(LENGTH - 4_096, 2, 4_096);
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&mut self, offset: u64, value: u8, length: usize) {
        self.file.write_all_at(&vec![value; length], HEADER_BYTES + offset).unwrap();
        self.changes.insert::<VolumeFile>(&(offset..offset + length as u64));
    }

    fn discard(&mut self, offset: u64, length: u64) {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.file, flags, HEADER_BYTES + offset, length).unwrap();
        self.changes.insert::<VolumeFile>(&(offset..offset + length));
    }

    fn changed(&mut self) -> Round {
        Round::Changed(vec![std::mem::take(&mut self.changes)])
    }

    fn transfer(&self, id: u64, round: Round) -> Transfer {
        Transfer { source: self.path("source"), id, round, checkpoint: None, header: None }
    }

    /// Runs a round into `copy`, on a disk with this much room.
    fn send(&self, transfer: &Transfer, replica: Option<&Path>, room: Option<u64>) -> io::Result<Outcome> {
        let (near, far) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let begin = wire::decode(&wire::read(&mut &far).unwrap()).unwrap();
                let has_room = Box::new(move |bytes| room.is_none_or(|room| bytes <= room));
                match Receiver::open(&begin, &self.path("copy"), replica, has_room).unwrap() {
                    Ok(receiver) => receiver.receive(&far).ok(),
                    Err(reply) => wire::write(&mut &far, &reply).ok(),
                }
            });
            transfer.send(&{ near })
        })
    }

    fn is_copied(&self) -> bool {
        let [source, copy] = ["source", "copy"].map(|name| fs::read(self.path(name)).unwrap());
        source[HEADER_BYTES as usize..] == copy[HEADER_BYTES as usize..]
    }

    fn stored(&self) -> u64 {
        stored_bytes(&File::open(self.path("copy")).unwrap()).unwrap()
    }
}

#[test]
fn a_local_copy_follows_writes_and_discards_and_stays_sparse() {
    let mut lab = Lab::new();
    DraftFile::create(&lab.path("copy")).unwrap();
    let mut draft = DraftFile::open(&lab.path("copy"), LENGTH, Box::new(|_| true)).unwrap();
    draft.fill(&lab.file, &Round::First, &AtomicBool::new(false)).unwrap();
    assert!(lab.is_copied());
    lab.changed();
    lab.write(5_000, 3, 700);
    lab.discard(1 << 20, 18 << 20);
    assert!(!lab.is_copied());
    let round = lab.changed();
    draft.fill(&lab.file, &round, &AtomicBool::new(false)).unwrap();
    assert!(lab.is_copied() && lab.stored() < 3 << 20);
    let cancelled = draft.fill(&lab.file, &round, &AtomicBool::new(true));
    assert_eq!(cancelled.unwrap_err().kind(), ErrorKind::Interrupted);
}

#[test]
fn a_remote_copy_is_equal_whatever_the_replica_has() {
    for has_replica in [false, true] {
        let mut lab = Lab::new();
        let replica = lab.path("replica");
        fs::copy(lab.path("source"), &replica).unwrap();
        // It is shorter than the volume, lacks a write, and has data where the volume has none.
        File::options().write(true).open(&replica).unwrap().set_len(40 << 20).unwrap();
        lab.write(3 << 20, 4, 10);
        lab.discard(8 << 20, 4 << 20);
        let replica = Some(&*replica).filter(|_| has_replica);
        assert_eq!(lab.send(&lab.transfer(7, Round::First), replica, None).unwrap(), Outcome::Sent);
        assert!(lab.is_copied() && lab.stored() < 17 << 20);
        assert!(VolumeFile::header(&lab.path("copy")).unwrap().is_torn);

        lab.changed();
        lab.write(30 << 20, 5, 300_000);
        lab.discard(0, 1 << 20);
        let round = lab.changed();
        let header = Some(Header { pair: 9, is_alone: true, epoch: 5, ..Header::default() });
        assert_eq!(lab.send(&Transfer { header, ..lab.transfer(7, round) }, replica, None).unwrap(), Outcome::Sent);
        assert!(lab.is_copied());
        let expected = Header { length: LENGTH, pair: 9, is_checkpoint: true, ..Header::default() };
        assert_eq!(VolumeFile::header(&lab.path("copy")).unwrap(), expected);
    }
}

#[test]
fn a_round_continues_only_its_own_copy() {
    let mut lab = Lab::new();
    let round = lab.changed();
    assert_eq!(lab.send(&lab.transfer(7, round.clone()), None, None).unwrap(), Outcome::Lacks);
    assert_eq!(lab.send(&lab.transfer(8, Round::First), None, None).unwrap(), Outcome::Sent);
    assert_eq!(lab.send(&lab.transfer(7, round.clone()), None, None).unwrap(), Outcome::Lacks);
    assert_eq!(lab.send(&lab.transfer(8, round), None, None).unwrap(), Outcome::Sent);
}

#[test]
fn a_copy_without_room_leaves_nothing() {
    let lab = Lab::new();
    let outcome = lab.send(&lab.transfer(7, Round::First), None, Some(1 << 20)).unwrap();
    assert_eq!(outcome, Outcome::NoRoom { has_replica: false });
    assert!(!lab.path("copy").exists());
}

#[test]
fn a_sender_cannot_write_beyond_the_volume_or_past_the_checks_of_the_room() {
    let lab = Lab::new();
    let begin = Begin { id: 7, is_first: true, length: LENGTH, stored_bytes: 0, checkpoint: None };
    let all_at_once = Request::Offer(vec![Offered { range: 0..LENGTH, hash: [0; _] }]);
    for request in
        [Request::Write(LENGTH, b"x"), Request::Write(u64::MAX, b"x"), Request::Discard(0..u64::MAX), all_at_once]
    {
        let (near, far) = UnixStream::pair().unwrap();
        wire::write(&mut &near, &request).unwrap();
        near.shutdown(std::net::Shutdown::Write).unwrap();
        let opened = Receiver::open(&begin, &lab.path("copy"), Some(&lab.path("source")), Box::new(|_| true));
        let receiver = opened.unwrap().unwrap();
        let copy = File::open(lab.path("copy")).unwrap();
        assert_eq!(receiver.receive(&far).unwrap_err().kind(), ErrorKind::InvalidData);
        let replies = [(); 2].map(|()| wire::decode::<Reply>(&wire::read(&mut &near).unwrap()).unwrap());
        assert!(matches!(replies, [Reply::Ready(true), Reply::Failed(_)]));
        assert!(stored_bytes(&copy).unwrap() < 1 << 20);
        assert!(!lab.path("copy").exists());
    }
}

#[test]
fn rounds_end_once_little_is_left_or_they_do_not_shrink() {
    let rounds = |sizes: &[u64]| {
        let mut convergence = Convergence::default();
        sizes.iter().position(|mib| {
            let mut changes = Changes::default();
            changes.insert::<VolumeFile>(&(0..mib << 20));
            convergence.is_reached(&changes)
        })
    };
    assert_eq!([rounds(&[100, 50, 1, 0]), rounds(&[100, 50, 50, 0])], [Some(2), Some(2)]);
    assert_eq!(rounds(&Vec::from_iter((50..100).rev())), Some(7));
}
