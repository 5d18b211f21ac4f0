//! How much one turn does of what is due: so much that what members say of being alive and of leading never waits long.
//!
//! Work is counted, not timed, so that a run can be repeated. Whoever drives the node tells how long turns took, and the
//! slice follows: a turn on a small busy machine is as short as one on a large one.

use std::time::Duration;

use super::Node;

/// How long a turn may take.
const TURN: Duration = Duration::from_millis(15);
/// How much goes into a turn at first, at least and at most. After work that was cheap the slice is at its most, and what comes next
/// may be dear.
const FIRST: usize = 64;
const LEAST: usize = 4;
const MOST: usize = 128;

/// What a key costs that is looked at, or a pod that is tried, and each change that is made.
pub(super) const LOOK: usize = 1;
pub(super) const CHANGE: usize = 3;

/// What is left of this turn.
#[derive(Debug)]
pub(super) struct Slice {
    size: usize,
    left: usize,
}

impl Default for Slice {
    fn default() -> Self {
        Self { size: FIRST, left: FIRST }
    }
}

impl Slice {
    /// Begins a turn.
    pub fn begin(&mut self) {
        self.left = self.size;
    }

    /// Returns how much more goes into this turn.
    pub fn room(&self) -> usize {
        self.left
    }

    /// Notes what was done.
    pub fn spend(&mut self, cost: usize) {
        self.left = self.left.saturating_sub(cost);
    }

    /// Learns from how long a turn took.
    fn took(&mut self, time: Duration) {
        if time > TURN {
            // Whatever else made it long, less work makes it shorter.
            self.size = (self.size / 2).max(LEAST);
        } else if self.left == 0 && time < TURN / 2 {
            self.size = (self.size + self.size / 4 + 1).min(MOST);
        }
    }
}

impl Node {
    /// Takes note of how long the last turn took.
    pub fn took(&mut self, time: Duration) {
        self.slice.took(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has turns in which each piece of work takes so long. Returns how long they take in the end.
    fn settled(piece: Duration) -> Duration {
        let mut slice = Slice::default();
        let mut longest = Duration::ZERO;
        for turn in 0..200 {
            slice.begin();
            let mut time = Duration::ZERO;
            while slice.room() > 0 {
                slice.spend(LOOK);
                time += piece;
            }
            slice.took(time);
            longest = if turn < 100 { Duration::ZERO } else { longest.max(time) };
        }
        longest
    }

    #[test]
    fn turns_are_as_short_on_a_slow_machine_as_on_a_fast_one() {
        for micros in [100, 300, 1_000, 3_000] {
            let longest = settled(Duration::from_micros(micros));
            assert!(longest > TURN / 4 && longest <= TURN * 3 / 2, "{micros} us a piece: {longest:?}");
        }
    }

    #[test]
    fn something_is_done_however_slow_it_is() {
        assert_eq!(settled(Duration::from_secs(1)), Duration::from_secs(LEAST as u64));
    }
}
