//! Readiness events for file descriptors that tokio has no type for, such as devices, raw sockets and timers.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers `file` with the runtime for the events of `interest`.
///
/// # Errors
/// Fails if the file cannot be polled.
#[allow(unsafe_code)]
pub fn register(file: OwnedFd, interest: Interest) -> io::Result<AsyncFd<File>> {
    // SAFETY: the file owns its descriptor, which is never taken out or replaced.
    Ok(unsafe { AsyncFd::register_with_interest(file.into(), interest) }?)
}
