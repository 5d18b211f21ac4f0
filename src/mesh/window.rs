//! The sans-IO send window for bulk data, which keeps the queues on a path short enough for heartbeats.
//!
//! TCP fills whatever buffers it finds, in this host, in the router and in a relay, and on a slow uplink they hold many
//! seconds. So bulk data is interleaved with pings. An echo acknowledges the data before its ping, and the window
//! shrinks or grows until a round trip takes [`limits::TARGET_QUEUE_DELAY`] longer than on the idle path.

use std::time::Duration;

use super::limits;

const PINGS_PER_WINDOW: usize = 4;
/// Number of late echoes at the smallest window after which the delay is put down to a longer route or other traffic.
const ECHOES_UNTIL_FOREIGN: u32 = 16;
/// Without this limit, two connections on one uplink would raise each other's target without end.
const MAX_FOREIGN_DELAY: Duration = Duration::from_millis(150);

pub(super) struct Window {
    size: usize,
    in_flight: usize,
    /// The part of `in_flight` that no ping follows yet.
    unmarked: usize,
    /// The delay above the shortest round trip that this window does not cause.
    foreign_delay: Duration,
    late_echoes: u32,
}

/// The window at the time of a ping.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    size: usize,
    in_flight: usize,
    acknowledges: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            size: limits::INITIAL_WINDOW_BYTES,
            in_flight: 0,
            unmarked: 0,
            foreign_delay: Duration::ZERO,
            late_echoes: 0,
        }
    }
}

impl Window {
    /// Returns the number of bytes that the next write may have.
    pub(super) fn available(&self) -> usize {
        if self.in_flight < self.size { self.size / PINGS_PER_WINDOW } else { 0 }
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        self.in_flight += bytes;
        self.unmarked += bytes;
    }

    pub(super) fn needs_ping(&self) -> bool {
        self.unmarked >= self.size / PINGS_PER_WINDOW
    }

    pub(super) fn mark(&mut self) -> Mark {
        Mark { size: self.size, in_flight: self.in_flight, acknowledges: std::mem::take(&mut self.unmarked) }
    }

    pub(super) fn acknowledge(&mut self, mark: Mark, rtt: Duration, min_rtt: Duration) {
        self.in_flight -= mark.acknowledges;
        self.late_echoes = if self.size == limits::MIN_WINDOW_BYTES { self.late_echoes.saturating_add(1) } else { 0 };
        let foreign = if self.late_echoes >= ECHOES_UNTIL_FOREIGN { MAX_FOREIGN_DELAY } else { self.foreign_delay };
        self.foreign_delay = foreign.min(rtt.saturating_sub(min_rtt));
        let factor = (min_rtt * 5 / 4 + self.foreign_delay + limits::TARGET_QUEUE_DELAY).div_duration_f64(rtt).min(2.0);
        let scaled = |bytes: usize| (bytes as f64 * factor) as usize;
        // It grows only from what was really sent, so a trickle earns no large burst.
        let size = if factor < 1.0 {
            self.size.min(scaled(mark.size))
        } else {
            self.size.max(scaled(mark.in_flight.min(mark.size)))
        };
        self.size = size.clamp(limits::MIN_WINDOW_BYTES, limits::MAX_WINDOW_BYTES);
    }
}
