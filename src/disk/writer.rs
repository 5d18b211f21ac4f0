//! The WAL's writer thread, which implements group commit.
//!
//! An fsync costs about the same for one record as for many. The thread therefore drains all queued batches, appends
//! them together, syncs once, and then reports the last batch as durable. An urgent batch is synced right away, and
//! others within [`MAX_SYNC_DELAY`].
//!
//! If the disk fails, unsynced records are kept and retried, up to [`MAX_BACKLOG_BYTES`]. The thread asks for a
//! compaction when the WAL has grown to four times its size after the last one, and at least [`COMPACT_BYTES`].

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use skein_base::ids::PersistId;
use skein_consensus::election::SaveId;
use skein_io::metrics::Metrics;
use skein_state::store::Packed;

use super::files::Files;
use super::stats::WalStats;
use super::wal::Wal;

/// Capacity of the job queue.
pub const QUEUE_CAPACITY: usize = 1_024;
/// Maximum time that non-urgent records stay unsynced.
pub const MAX_SYNC_DELAY: Duration = Duration::from_secs(2);
/// Delay before retrying a failed write.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a failed compaction after the backlog was dropped. It is long because each attempt writes all
/// live records.
pub const COMPACTION_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum size at which the WAL is compacted.
pub const COMPACT_BYTES: u64 = 8 << 20;
/// Maximum bytes of records buffered while the disk is not writable. Beyond that the backlog is dropped, and a
/// compaction writes all live records once the disk recovers.
pub const MAX_BACKLOG_BYTES: usize = 16 << 20;

/// A request to the writer thread.
#[derive(Debug)]
pub enum WalJob {
    /// Appends a batch.
    Append {
        /// The batch's id. Ids must be in order.
        id: PersistId,
        /// The batch's records.
        records: Vec<Vec<u8>>,
        /// Whether a client is waiting for the batch.
        urgent: bool,
    },
    /// Replaces the whole WAL with these records.
    Compact(Vec<Packed>),
}

/// A report from the WAL writer or the vote writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReport {
    /// All batches up to this one are durable.
    Persisted(PersistId),
    /// All saves of the ballot and registers up to this one are durable.
    Saved(SaveId),
    /// Requests a compaction, because the WAL has grown far beyond its live records or the backlog was dropped.
    CompactionNeeded,
    /// A write failed, and the writer keeps retrying. Sent once for each distinct error message.
    Failed(WriterKind, String),
    /// The disk works again.
    Recovered(WriterKind),
}

/// Identifies one of the two writer threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriterKind {
    /// The WAL writer.
    Log,
    /// The writer of the ballot and registers.
    Votes,
}

/// The handle to the WAL writer thread. Dropping it writes all pending records and joins the thread.
#[derive(Debug)]
pub struct WalWriter {
    jobs: Option<SyncSender<WalJob>>,
    thread: Option<JoinHandle<()>>,
    stats: WalStats,
}

impl WalWriter {
    /// Starts the thread. `report` is called on that thread.
    pub fn spawn<F: Files + 'static>(log: Wal<F>, report: impl FnMut(DiskReport) + Send + 'static) -> Self {
        let (jobs, inbox) = sync_channel(QUEUE_CAPACITY);
        let state = WriterState::new(log, report);
        let stats = state.stats.clone();
        let thread = std::thread::Builder::new()
            .name("log".into())
            .spawn(move || state.run(&inbox))
            .expect("the system can start a thread");
        Self { jobs: Some(jobs), thread: Some(thread), stats }
    }

    /// Adds the WAL's series to `metrics`.
    pub fn collect(&self, metrics: &mut Metrics) {
        self.stats.collect(metrics);
    }

    /// Submits a job. Blocks while [`QUEUE_CAPACITY`] jobs are waiting.
    pub fn write(&self, job: WalJob) {
        if let Some(jobs) = &self.jobs {
            // Sending cannot fail, because the thread exits only after this sender is dropped.
            let _ = jobs.send(job);
        }
    }
}

impl Drop for WalWriter {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

pub(super) struct WriterState<F, R> {
    log: Wal<F>,
    report: R,
    /// All records since the last sync, kept in case they must be written again.
    unsynced: Vec<Vec<u8>>,
    /// Number of `unsynced` records that have been appended.
    appended: usize,
    /// Total size of `unsynced`, in bytes.
    bytes: usize,
    /// Whether the backlog overflowed, so that only a compaction can make the submitted batches durable.
    backlog_dropped: bool,
    /// The last unsynced batch.
    last: Option<PersistId>,
    /// The time of the next sync or retry.
    due: Option<Instant>,
    last_error: Option<String>,
    /// The WAL size that triggers a compaction.
    limit: u64,
    compaction_requested: bool,
    stats: WalStats,
}

impl<F: Files, R: FnMut(DiskReport)> WriterState<F, R> {
    pub(super) fn new(log: Wal<F>, report: R) -> Self {
        let limit = COMPACT_BYTES;
        let (unsynced, appended, bytes) = (Vec::new(), 0, 0);
        let (backlog_dropped, last_error, compaction_requested) = (false, None, false);
        Self {
            stats: WalStats::new(log.bytes()),
            log,
            report,
            unsynced,
            appended,
            bytes,
            backlog_dropped,
            last: None,
            due: None,
            last_error,
            limit,
            compaction_requested,
        }
    }

    fn run(mut self, inbox: &Receiver<WalJob>) {
        loop {
            match self.next(inbox) {
                Ok(job) => self.enqueue(job),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    self.due = self.last.map(|_| Instant::now());
                    self.flush();
                    return;
                }
            }
            while let Ok(job) = inbox.try_recv() {
                self.enqueue(job);
            }
            self.flush();
        }
    }

    fn next(&self, inbox: &Receiver<WalJob>) -> Result<WalJob, RecvTimeoutError> {
        match self.due {
            Some(due) => inbox.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }

    pub(super) fn enqueue(&mut self, job: WalJob) {
        match job {
            WalJob::Append { id, records, urgent } => {
                self.buffer(records);
                self.last = Some(id);
                let due = Instant::now() + if urgent { Duration::ZERO } else { MAX_SYNC_DELAY };
                self.due = Some(self.due.map_or(due, |d| d.min(due)));
            }
            WalJob::Compact(records) => self.compact(&records),
        }
    }

    /// Buffers records until they are durable. While the disk is failing, buffers at most [`MAX_BACKLOG_BYTES`].
    fn buffer(&mut self, records: Vec<Vec<u8>>) {
        if self.backlog_dropped {
            return;
        }
        self.bytes += records.iter().map(Vec::len).sum::<usize>();
        self.unsynced.extend(records);
        if self.last_error.is_some() && self.bytes > MAX_BACKLOG_BYTES {
            self.backlog_dropped = true;
            self.clear_buffer();
        }
    }

    fn clear_buffer(&mut self) {
        self.unsynced = Vec::new();
        (self.appended, self.bytes) = (0, 0);
    }

    /// Makes the next sync or retry due immediately.
    #[cfg(test)]
    pub(super) fn make_due(&mut self) {
        self.due = self.last.map(|_| Instant::now());
    }

    /// Appends the buffered records, and syncs if that is due.
    pub(super) fn flush(&mut self) {
        let result =
            if self.backlog_dropped { self.probe_disk() } else { self.append().and_then(|()| self.sync_if_due()) };
        match result {
            // Recovery is not complete until the compaction.
            Ok(()) if self.backlog_dropped => {}
            Ok(()) => {
                if self.last_error.take().is_some() {
                    (self.report)(DiskReport::Recovered(WriterKind::Log));
                }
            }
            Err(error) => {
                self.appended = 0;
                self.due = Some(Instant::now() + RETRY_INTERVAL);
                let message = format!("failed to write the log: {error}");
                if self.last_error.as_ref() != Some(&message) {
                    self.last_error = Some(message.clone());
                    (self.report)(DiskReport::Failed(WriterKind::Log, message));
                }
            }
        }
    }

    fn append(&mut self) -> io::Result<()> {
        let fresh = &self.unsynced[self.appended..];
        if !fresh.is_empty() {
            self.log.append(fresh)?;
            self.appended = self.unsynced.len();
        }
        Ok(())
    }

    /// Probes whether the disk is writable again, and requests a compaction if it is.
    fn probe_disk(&mut self) -> io::Result<()> {
        if self.compaction_requested || self.due.is_none_or(|due| due > Instant::now()) {
            return Ok(());
        }
        self.log.probe()?;
        (self.compaction_requested, self.due) = (true, None);
        (self.report)(DiskReport::CompactionNeeded);
        Ok(())
    }

    fn sync_if_due(&mut self) -> io::Result<()> {
        if self.due.is_none_or(|due| due > Instant::now()) {
            return Ok(());
        }
        let started = Instant::now();
        self.log.sync()?;
        self.stats.synced(started.elapsed(), self.bytes, self.log.bytes());
        self.clear_buffer();
        self.due = None;
        if let Some(id) = self.last.take() {
            (self.report)(DiskReport::Persisted(id));
        }
        if self.log.bytes() > self.limit && !self.compaction_requested {
            self.compaction_requested = true;
            (self.report)(DiskReport::CompactionNeeded);
        }
        Ok(())
    }

    fn compact(&mut self, records: &[Packed]) {
        // `records` already includes the unsynced batches, which are older, but they still have to be acknowledged.
        self.due = self.last.map(|_| Instant::now());
        match self.log.compact(records.iter().map(Packed::get)) {
            Ok(()) => {
                self.backlog_dropped = false;
                self.stats.compacted(self.log.bytes());
            }
            Err(error) => {
                // Unsynced records must be appended again.
                self.appended = 0;
                tracing::warn!(%error, "failed to compact the log");
                if self.backlog_dropped {
                    self.due = Some(Instant::now() + COMPACTION_RETRY_INTERVAL);
                }
            }
        }
        self.limit = COMPACT_BYTES.max(self.log.bytes() * 4);
        self.compaction_requested = false;
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory::MemoryFiles;
    use super::*;
    use std::sync::mpsc::channel;

    fn append(id: u64, urgent: bool) -> WalJob {
        WalJob::Append { id: PersistId(id), records: vec![id.to_string().into_bytes()], urgent }
    }

    fn records(files: &MemoryFiles) -> Vec<String> {
        let recovered = Wal::open(files.clone()).expect("opens").1;
        recovered.records.into_iter().map(|r| String::from_utf8(r).expect("digits")).collect()
    }

    #[test]
    fn reported_batches_are_durable_and_in_order() {
        let files = MemoryFiles::default();
        let (reports, reports_rx) = channel();
        let log = Wal::open(files.clone()).expect("opens").0;
        let writer = WalWriter::spawn(log, move |r| drop(reports.send(r)));
        writer.write(append(1, false));
        writer.write(append(2, true));
        let first = reports_rx.recv().expect("a report");
        assert!(matches!(first, DiskReport::Persisted(PersistId(2))), "{first:?}");
        files.crash(0);
        assert_eq!(records(&files), ["1", "2"]);
    }

    #[test]
    fn full_disk_is_reported_once_and_retried() {
        let files = MemoryFiles::default();
        let (reports, reports_rx) = channel();
        let log = Wal::open(files.clone()).expect("opens").0;
        let writer = WalWriter::spawn(log, move |r| drop(reports.send(r)));
        files.fail_after(0);
        writer.write(append(1, true));
        assert!(matches!(reports_rx.recv().expect("a report"), DiskReport::Failed(WriterKind::Log, _)));
        files.repair();
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Persisted(PersistId(1)));
        assert_eq!(reports_rx.recv().expect("a report"), DiskReport::Recovered(WriterKind::Log));
        files.crash(0);
        assert_eq!(records(&files), ["1"]);
    }

    #[test]
    fn backlog_is_bounded_and_eventually_durable() {
        let files = MemoryFiles::default();
        let (reports, reports_rx) = channel();
        let mut state = WriterState::new(Wal::open(files.clone()).expect("opens").0, move |r| drop(reports.send(r)));
        files.fail_after(0);
        let large = |id: u64| WalJob::Append { id: PersistId(id), records: vec![vec![7; 1 << 20]], urgent: true };
        for id in 1..100 {
            state.enqueue(large(id));
            state.flush();
            assert!(
                state.bytes <= MAX_BACKLOG_BYTES + (1 << 20) && state.unsynced.len() <= 17,
                "{} bytes",
                state.bytes
            );
        }
        assert!(matches!(reports_rx.try_recv(), Ok(DiskReport::Failed(WriterKind::Log, _))));
        state.make_due();
        state.flush();
        assert!(reports_rx.try_recv().is_err(), "reported once, and no compaction is requested while the disk is full");
        // The probe succeeds, but the compaction then fails.
        files.repair();
        state.make_due();
        state.flush();
        assert_eq!(reports_rx.try_recv(), Ok(DiskReport::CompactionNeeded));
        let compact_job = || WalJob::Compact(vec![b"all".to_vec().into(), b"alive".to_vec().into()]);
        files.fail_after(0);
        state.enqueue(compact_job());
        state.flush();
        assert!(reports_rx.try_recv().is_err(), "nothing is durable: {:?}", records(&files));
        files.repair();
        state.make_due();
        state.flush();
        assert_eq!(reports_rx.try_recv(), Ok(DiskReport::CompactionNeeded), "requested again");
        state.enqueue(compact_job());
        state.flush();
        assert_eq!(reports_rx.try_recv(), Ok(DiskReport::Persisted(PersistId(99))));
        assert_eq!(reports_rx.try_recv(), Ok(DiskReport::Recovered(WriterKind::Log)));
        state.enqueue(append(100, true));
        state.flush();
        files.crash(0);
        assert_eq!(records(&files), ["all", "alive", "100"]);
        assert!(files.list().expect("lists").iter().all(|name| name.ends_with(".log")));
    }

    #[test]
    fn drop_flushes_pending_records() {
        let files = MemoryFiles::default();
        let log = Wal::open(files.clone()).expect("opens").0;
        let writer = WalWriter::spawn(log, |_| {});
        writer.write(append(1, false));
        drop(writer);
        files.crash(0);
        assert_eq!(records(&files), ["1"]);
    }
}
