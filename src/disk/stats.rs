//! The metrics of the write-ahead log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use skein_io::metrics::{Histogram, Metrics};

/// Upper bounds for the duration of a sync, in seconds.
const BUCKETS: &[f64] = &[0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// Figures that the writer thread records. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct WalStats(Arc<Mutex<Figures>>);

#[derive(Debug)]
struct Figures {
    syncs: Histogram,
    written: u64,
    size: u64,
    compactions: u64,
}

impl WalStats {
    pub fn new(size: u64) -> Self {
        Self(Arc::new(Mutex::new(Figures { syncs: Histogram::new(BUCKETS), written: 0, size, compactions: 0 })))
    }

    /// Records a sync of `bytes`, after which the log has `size` bytes.
    pub fn synced(&self, took: Duration, bytes: usize, size: u64) {
        let mut figures = self.lock();
        figures.syncs.observe(took);
        (figures.written, figures.size) = (figures.written + bytes as u64, size);
    }

    /// Records a compaction to `size` bytes.
    pub fn compacted(&self, size: u64) {
        let mut figures = self.lock();
        (figures.compactions, figures.size) = (figures.compactions + 1, size);
    }

    pub fn collect(&self, metrics: &mut Metrics) {
        let Figures { syncs, written, size, compactions } = &*self.lock();
        metrics.histogram("skein_store_wal_sync_seconds", "Time of one sync of the WAL.").add_histogram(&[], syncs);
        metrics.counter("skein_store_wal_written_bytes_total", "Records appended to the WAL.").add(&[], *written);
        metrics.counter("skein_store_wal_compactions_total", "Compactions of the WAL.").add(&[], *compactions);
        metrics.gauge("skein_store_wal_size_bytes", "The size of the WAL on disk.").add(&[], *size);
    }

    fn lock(&self) -> MutexGuard<'_, Figures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
