//! Counts the bytes of frames. A process has one mesh, so the counters are global.

use std::sync::atomic::{AtomicU64, Ordering};

use skein_base::transport::Lane;
use skein_io::metrics::Metrics;

/// A counter for each lane.
pub(super) struct LaneCounter([AtomicU64; 2]);

pub(super) static SENT_BYTES: LaneCounter = LaneCounter::new();
pub(super) static RECEIVED_BYTES: LaneCounter = LaneCounter::new();
pub(super) static DROPPED_FRAMES: LaneCounter = LaneCounter::new();

impl LaneCounter {
    const fn new() -> Self {
        Self([AtomicU64::new(0), AtomicU64::new(0)])
    }

    pub fn add(&self, lane: Lane, amount: usize) {
        self.0[usize::from(lane != Lane::Control)].fetch_add(amount as u64, Ordering::Relaxed);
    }
}

/// Adds the mesh's counters to `metrics`. Calls, such as logs and volume syncs, are not counted.
pub fn collect(metrics: &mut Metrics) {
    for (counter, name, help) in [
        (&SENT_BYTES, "skein_mesh_sent_bytes_total", "Bytes of frames sent to other members."),
        (&RECEIVED_BYTES, "skein_mesh_received_bytes_total", "Bytes of frames received from other members."),
        (&DROPPED_FRAMES, "skein_mesh_dropped_frames_total", "Frames without a connection or room in its queue."),
    ] {
        for (lane, count) in ["control", "bulk"].into_iter().zip(&counter.0) {
            metrics.counter(name, help).add(&[("lane", lane)], count.load(Ordering::Relaxed));
        }
    }
}
