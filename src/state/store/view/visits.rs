//! How many entries readers of Snapshots go through on this thread, for tests that hold it against what a change touches.
//! Counted in builds with debug assertions only.

use std::cell::Cell;

thread_local!(static VISITS: Cell<u64> = const { Cell::new(0) });

/// Counts one.
#[inline]
pub(in crate::store) fn count() {
    if cfg!(debug_assertions) {
        VISITS.set(VISITS.get() + 1);
    }
}

/// Returns how many were gone through on this thread so far; always 0 in a release build.
pub fn visits() -> u64 {
    VISITS.get()
}
