//! Local health awareness, as in Lifeguard: detects from late ticks that this node is short of CPU time.
//!
//! Late answers are then probably this node's own fault. Replacing the connections would add handshakes to the load,
//! and so make more answers late.
//!
//! A node whose ticks are 50 ms late on average gives a ping 10 s, and waits 5 s before it repeats a failed handshake
//! or tries relays.

use std::time::Duration;

/// The average lateness of ticks above which the node is overloaded.
const MAX_LAG: Duration = Duration::from_millis(50);
/// Limits the lateness that one tick counts for, so that a single stall is no overload.
const MAX_SAMPLE: Duration = Duration::from_millis(300);

/// The moving average of the ticks' lateness.
#[derive(Default)]
pub(super) struct Lag(Duration);

impl Lag {
    pub(super) fn record(&mut self, lateness: Duration) {
        self.0 = (self.0 * 7 + lateness.min(MAX_SAMPLE)) / 8;
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.0 > MAX_LAG
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_lateness_is_an_overload() {
        let mut lag = Lag::default();
        let mut after = |ticks, millis| {
            (0..ticks).for_each(|_| lag.record(Duration::from_millis(millis)));
            lag.is_overloaded()
        };
        assert!(!after(100, 10));
        assert!(!after(1, 60_000));
        assert!(after(2, 150));
        assert!(after(100, 5_000));
        assert!(!after(14, 0));
    }
}
