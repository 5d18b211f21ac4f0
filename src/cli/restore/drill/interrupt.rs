//! Turns Ctrl-C and its kin into an error, so that a drill removes its copy.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::SignalKind;

pub use crate::restore::interrupted::EXIT_CODE;
use crate::restore::interrupted::on_signals;

static HAS_COME: AtomicBool = AtomicBool::new(false);

/// Catches the first signal. The second ends the process.
pub fn catch() -> io::Result<()> {
    on_signals(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()], || {
        if HAS_COME.swap(true, Ordering::Relaxed) {
            std::process::exit(EXIT_CODE);
        }
    })
}

/// Returns whether a signal has come.
pub fn has_come() -> bool {
    HAS_COME.load(Ordering::Relaxed)
}

/// Fails once a signal has come.
pub fn check() -> io::Result<()> {
    if has_come() { Err(io::Error::other("interrupted")) } else { Ok(()) }
}

/// A writer that fails once a signal has come.
pub struct Interruptible<W>(pub W);

impl<W: Write> Write for Interruptible<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check().and_then(|()| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
