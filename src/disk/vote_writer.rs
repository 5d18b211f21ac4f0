//! The thread that persists the ballot (the election's hard state) and the quorum registers. It is separate from the
//! WAL's, so that a vote never waits behind records.
//!
//! Saves submitted during a write are coalesced: only the newest ballot and registers are written next.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use skein_consensus::election::{Ballot, Registers, SaveId, Voters};

use super::checksummed::{self, FileError};
use super::files::Files;
use super::identity::{Registry, VOTE, Vote};
use super::registry::RegistryWriter;
use super::writer::{DiskReport, WriterKind};

/// Delay before retrying a failed write.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The handle to the vote writer thread. Dropping it writes the pending save and joins the thread.
#[derive(Debug)]
pub struct VoteWriter {
    queue: Arc<SaveQueue>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct SaveQueue {
    pending: Mutex<PendingSave>,
    wakeup: Condvar,
}

#[derive(Debug, Default)]
struct PendingSave {
    last: Option<SaveId>,
    ballot: Option<Ballot>,
    registers: Option<Registers>,
    closed: bool,
}

impl VoteWriter {
    /// Starts the thread. `vote` and `registers` are the current contents of the files. With `vote_unsaved`, the vote
    /// is not in its file yet and is written first. `report` is called on the thread.
    pub fn spawn(
        files: impl Files + 'static,
        vote: Vote,
        registers: Registers,
        vote_unsaved: bool,
        report: impl FnMut(DiskReport) + Send + 'static,
    ) -> Self {
        let queue = Arc::new(SaveQueue::default());
        let voters = vote.ballot.as_ref().map(|b| b.voters.clone()).unwrap_or_default();
        let registry = Registry { voters, registers };
        let registry_writer = RegistryWriter::new(registry.clone());
        let worker =
            VoteWorker { files, vote, registry, registry_writer, vote_unsaved, report, queue: Arc::clone(&queue) };
        let thread = std::thread::Builder::new().name("votes".into()).spawn(move || worker.run());
        Self { queue, thread: Some(thread.expect("the system can start a thread")) }
    }

    /// Submits a save without blocking on the disk. Ids must be in order, and are reported in order.
    pub fn save(&self, id: SaveId, ballot: Option<Ballot>, registers: Option<Registers>) {
        let mut waiting = self.queue.lock();
        waiting.last = Some(id);
        waiting.ballot = ballot.or(waiting.ballot.take());
        waiting.registers = registers.or(waiting.registers.take());
        self.queue.wakeup.notify_one();
    }
}

impl Drop for VoteWriter {
    fn drop(&mut self) {
        self.queue.lock().closed = true;
        self.queue.wakeup.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl SaveQueue {
    fn lock(&self) -> MutexGuard<'_, PendingSave> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the pending save and takes it. Returns `None` once the queue is closed and empty.
    fn take(&self) -> Option<(SaveId, Option<Ballot>, Option<Registers>)> {
        let idle = |w: &mut PendingSave| w.last.is_none() && !w.closed;
        let mut waiting = self.wakeup.wait_while(self.lock(), idle).unwrap_or_else(PoisonError::into_inner);
        Some((waiting.last.take()?, waiting.ballot.take(), waiting.registers.take()))
    }
}

/// Returns whether the register file's copy of the voters must be updated.
///
/// The copy is used only if the vote file is lost, and then its term matters only to a sole voter. So when a new leader
/// merely restamps the voters, this skips a write that other nodes would wait for.
fn voters_need_saving(known: &Voters, new: &Voters) -> bool {
    let restamped = Voters { term: new.term, ..known.clone() };
    restamped != *new || (new.members.len() == 1 && known != new)
}

struct VoteWorker<F, R> {
    files: F,
    vote: Vote,
    registry: Registry,
    registry_writer: RegistryWriter,
    vote_unsaved: bool,
    report: R,
    queue: Arc<SaveQueue>,
}

impl<F: Files, R: FnMut(DiskReport)> VoteWorker<F, R> {
    fn run(mut self) {
        if self.vote_unsaved && !self.write_with_retry(true, false) {
            return;
        }
        while let Some((id, ballot, registers)) = self.queue.take() {
            let new_vote = ballot.is_some();
            if let Some(ballot) = ballot {
                self.vote.ballot = Some(ballot);
            }
            let voters = self.vote.ballot.as_ref().map(|b| b.voters.clone()).unwrap_or_default();
            let new_voters = voters_need_saving(&self.registry.voters, &voters);
            let new_registry = registers.is_some() || new_voters;
            if new_voters {
                self.registry.voters = voters;
            }
            if let Some(registers) = registers {
                self.registry.registers = registers;
            }
            if !self.write_with_retry(new_vote, new_registry) {
                return;
            }
            (self.report)(DiskReport::Saved(id));
        }
    }

    /// Retries a write until it succeeds. Returns `false` if the agent shuts down first.
    fn write_with_retry(&mut self, vote: bool, registry: bool) -> bool {
        let mut last_error = None;
        loop {
            match self.write(vote, registry) {
                Ok(()) => break,
                Err(_) if self.queue.lock().closed => return false,
                Err(error) => {
                    let message = format!("failed to write the vote: {error}");
                    if last_error.as_ref() != Some(&message) {
                        last_error = Some(message.clone());
                        (self.report)(DiskReport::Failed(WriterKind::Votes, message));
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
        }
        if last_error.is_some() {
            (self.report)(DiskReport::Recovered(WriterKind::Votes));
        }
        true
    }

    fn write(&mut self, vote: bool, registry: bool) -> Result<(), FileError> {
        if vote {
            checksummed::write(&mut self.files, VOTE, &self.vote)?;
        }
        if registry {
            self.registry_writer.save(&mut self.files, &self.registry)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use skein_base::ids::{NodeId, Term};
    use skein_consensus::election::Register;

    use super::super::identity::REGISTERS;
    use super::super::memory::MemoryFiles;
    use super::super::registry;
    use super::*;

    fn start(files: &MemoryFiles) -> (VoteWriter, Receiver<DiskReport>) {
        let (reports, reports_rx) = channel();
        let vote = Vote { incarnation: 3, ..Vote::default() };
        (VoteWriter::spawn(files.clone(), vote, Registers::new(), false, move |r| drop(reports.send(r))), reports_rx)
    }

    fn ballot(term: u64) -> Ballot {
        let voters = Voters { term: Term(term), version: 1, members: [NodeId([1; 32])].into(), ..Voters::default() };
        Ballot { term: Term(term), voters, ..Ballot::default() }
    }

    fn registers(value: u8) -> Registers {
        [("member/x".to_owned(), Register { stamp: skein_consensus::election::Stamp::default(), value: vec![value] })]
            .into()
    }

    fn vote(files: &MemoryFiles) -> Vote {
        checksummed::read(files, VOTE).expect("is intact").expect("is there")
    }

    #[test]
    fn reported_save_survives_a_crash() {
        let files = MemoryFiles::default();
        let (votes, reports_rx) = start(&files);
        votes.save(SaveId(1), Some(ballot(7)), Some(registers(1)));
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Saved(SaveId(1)));
        files.crash(0);
        assert_eq!(vote(&files), Vote { incarnation: 3, ballot: Some(ballot(7)), term: Term(0) });
        let stored = registry::read(&files, REGISTERS).expect("is intact").expect("is there");
        assert_eq!((stored.voters, stored.registers), (ballot(7).voters, registers(1)));
    }

    #[test]
    fn ballot_and_registers_save_independently() {
        let files = MemoryFiles::default();
        let (votes, reports_rx) = start(&files);
        votes.save(SaveId(1), Some(ballot(1)), Some(registers(1)));
        votes.save(SaveId(2), None, Some(registers(2)));
        votes.save(SaveId(3), Some(ballot(9)), None);
        while reports_rx.recv().expect("a report") != DiskReport::Saved(SaveId(3)) {}
        assert_eq!(vote(&files).ballot, Some(ballot(9)));
        let stored = registry::read(&files, REGISTERS).expect("is intact").expect("is there");
        assert_eq!((stored.voters, stored.registers), (ballot(9).voters, registers(2)));
    }

    #[test]
    fn new_term_rewrites_registers_only_for_sole_voter() {
        for (voters, written) in [(1, true), (3, false)] {
            let (files, members) = (MemoryFiles::default(), (1..=voters).map(|n| NodeId([n; 32])));
            let of = |term: u64| {
                let voters =
                    Voters { term: Term(term), version: 1, members: members.clone().collect(), ..Voters::default() };
                Ballot { term: Term(term), voters, ..Ballot::default() }
            };
            let (votes, reports_rx) = start(&files);
            votes.save(SaveId(1), Some(of(7)), Some(registers(1)));
            assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Saved(SaveId(1)));
            votes.save(SaveId(2), Some(of(8)), None);
            assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Saved(SaveId(2)));
            let stored = registry::read(&files, REGISTERS).expect("is intact").expect("is there");
            assert_eq!((stored.voters == of(8).voters, vote(&files).ballot), (written, Some(of(8))));
        }
    }

    #[test]
    fn full_disk_is_reported_once_and_retried() {
        let files = MemoryFiles::default();
        let (votes, reports_rx) = start(&files);
        files.fail_after(0);
        votes.save(SaveId(1), Some(ballot(1)), None);
        assert!(matches!(reports_rx.recv().expect("a report"), DiskReport::Failed(WriterKind::Votes, _)));
        files.repair();
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Recovered(WriterKind::Votes));
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Saved(SaveId(1)));
        assert_eq!(vote(&files).ballot, Some(ballot(1)));
    }

    #[test]
    fn unsaved_vote_is_written_first() {
        let files = MemoryFiles::default();
        files.fail_after(0);
        let (reports, reports_rx) = channel();
        let vote_unsaved = Vote { incarnation: 9, ballot: Some(ballot(3)), ..Vote::default() };
        let votes = VoteWriter::spawn(files.clone(), vote_unsaved.clone(), Registers::new(), true, move |r| {
            drop(reports.send(r));
        });
        assert!(
            matches!(reports_rx.recv().expect("a report"), DiskReport::Failed(WriterKind::Votes, _)),
            "reported immediately"
        );
        votes.save(SaveId(1), None, Some(registers(1)));
        files.repair();
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Recovered(WriterKind::Votes));
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Saved(SaveId(1)));
        assert_eq!(vote(&files), vote_unsaved);
    }

    #[test]
    fn drop_flushes_pending_save() {
        let files = MemoryFiles::default();
        let (votes, _seen) = start(&files);
        votes.save(SaveId(1), Some(ballot(5)), None);
        drop(votes);
        assert_eq!(vote(&files).ballot, Some(ballot(5)));
    }
}
