//! Counts the snapshot entries that readers visit on this thread, so that tests can check the cost of a change. Active
//! only in builds with debug assertions.

use std::cell::Cell;

thread_local!(static VISITS: Cell<u64> = const { Cell::new(0) });

/// Counts one visit.
#[inline]
pub(in crate::store) fn count() {
    if cfg!(debug_assertions) {
        VISITS.set(VISITS.get() + 1);
    }
}

/// Returns the number of entries visited on this thread so far. Always 0 in a release build.
pub fn visits() -> u64 {
    VISITS.get()
}
