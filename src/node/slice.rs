//! The work budget of one event loop iteration, sized so that membership and election messages never wait long.
//!
//! Work is counted and not timed, which keeps runs reproducible. The driver reports how long each iteration took and
//! the budget adapts, so an iteration is as short on a small, busy machine as on a large one.

use std::time::Duration;

use super::Node;

/// Target duration of an iteration.
const TARGET_ITERATION: Duration = Duration::from_millis(15);
/// The initial budget of an iteration, between [`MIN_BUDGET`] and [`MAX_BUDGET`]. The maximum matters because cheap
/// work drives the budget up, and the next work may be expensive.
const INITIAL_BUDGET: usize = 64;
const MIN_BUDGET: usize = 4;
const MAX_BUDGET: usize = 128;

/// Cost of reconciling a key or trying a pod. Each resulting change costs [`CHANGE_COST`].
pub(super) const RECONCILE_COST: usize = 1;
pub(super) const CHANGE_COST: usize = 3;

/// The work budget, and the part of it left in this iteration.
#[derive(Debug)]
pub(super) struct Slice {
    size: usize,
    left: usize,
    /// Whether the controllers wait for the next iteration, so that a client gets its answer first.
    pub defers_reconciles: bool,
}

impl Default for Slice {
    fn default() -> Self {
        Self { size: INITIAL_BUDGET, left: INITIAL_BUDGET, defers_reconciles: false }
    }
}

impl Slice {
    /// Starts an iteration.
    pub fn begin(&mut self) {
        (self.left, self.defers_reconciles) = (self.size, false);
    }

    /// Returns the budget left in this iteration.
    pub fn remaining(&self) -> usize {
        self.left
    }

    /// Deducts `cost` from the budget.
    pub fn spend(&mut self, cost: usize) {
        self.left = self.left.saturating_sub(cost);
    }

    /// Adapts the budget to the duration of the last iteration.
    fn adapt(&mut self, time: Duration) {
        if time > TARGET_ITERATION {
            // Whatever made the iteration slow, less work makes it shorter.
            self.size = (self.size / 2).max(MIN_BUDGET);
        } else if self.left == 0 && time < TARGET_ITERATION / 2 {
            self.size = (self.size + self.size / 4 + 1).min(MAX_BUDGET);
        }
    }
}

impl Node {
    /// Reports the duration of the last iteration, to adapt the work budget.
    pub fn record_iteration(&mut self, time: Duration) {
        self.slice.adapt(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs iterations in which each unit of work takes `unit_cost`. Returns the longest one after the budget has
    /// converged.
    fn converged_iteration_time(unit_cost: Duration) -> Duration {
        let mut slice = Slice::default();
        let mut longest = Duration::ZERO;
        for iteration in 0..200 {
            slice.begin();
            let mut time = Duration::ZERO;
            while slice.remaining() > 0 {
                slice.spend(RECONCILE_COST);
                time += unit_cost;
            }
            slice.adapt(time);
            longest = if iteration < 100 { Duration::ZERO } else { longest.max(time) };
        }
        longest
    }

    #[test]
    fn iteration_time_is_independent_of_machine_speed() {
        for micros in [100, 300, 1_000, 3_000] {
            let longest = converged_iteration_time(Duration::from_micros(micros));
            assert!(
                longest > TARGET_ITERATION / 4 && longest <= TARGET_ITERATION * 3 / 2,
                "{micros} us per unit of work: {longest:?}"
            );
        }
    }

    #[test]
    fn minimum_work_is_done_on_any_machine() {
        assert_eq!(converged_iteration_time(Duration::from_secs(1)), Duration::from_secs(MIN_BUDGET as u64));
    }
}
