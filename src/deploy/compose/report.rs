//! Progress and warnings, on standard error.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

use skein_insight::text::printable;

static QUIET: AtomicBool = AtomicBool::new(false);

/// Turns [`progress`] off.
pub fn silence() {
    QUIET.store(true, Ordering::Relaxed);
}

/// Prints a line of progress.
pub fn progress(line: &str) {
    if !QUIET.load(Ordering::Relaxed) {
        writeln!(std::io::stderr(), "{}", printable(line)).ok();
    }
}

/// Prints a warning.
pub fn warn(line: &str) {
    writeln!(std::io::stderr(), "warning: {}", printable(line)).ok();
}

/// Prints the warnings of the loader or the converter.
pub fn warnings(warnings: &[skein_compose::Warning]) {
    for warning in warnings {
        let label = if warning.loses_meaning { "warning" } else { "note" };
        writeln!(std::io::stderr(), "{label}: {}", printable(&warning.to_string())).ok();
    }
}
