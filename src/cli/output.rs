//! Standard output and error that outlive their reader.
//!
//! The standard library's `println!` panics on a closed pipe, and the default action of SIGPIPE would kill the process, also
//! for a closed socket. Either would end `agent install | head -1` half way. The macros here replace the standard ones in
//! this crate: they drop what nobody reads, so a command goes on and keeps its exit code. For a person, they also
//! put the text in [Compose's words](skein_deploy::speech).

use std::io::{self, ErrorKind, Write as _};
use std::process::ExitCode;
use std::sync::OnceLock;

use skein_deploy::board;
use skein_deploy::speech::{self, Stream};

macro_rules! print {
    ($($format:tt)*) => { $crate::output::say(&format!($($format)*)) };
}

macro_rules! println {
    ($($format:tt)*) => { $crate::output::say(&(format!($($format)*) + "\n")) };
}

macro_rules! eprint {
    ($($format:tt)*) => { $crate::output::complain(&format!($($format)*)) };
}

macro_rules! eprintln {
    ($($format:tt)*) => { $crate::output::complain(&(format!($($format)*) + "\n")) };
}

/// The first failure of standard output other than a closed pipe, such as a full disk.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// The error that ends a stream whose reader has gone. It is not printed.
#[derive(Debug, thiserror::Error)]
#[error("the output was closed")]
pub struct Closed;

/// Writes a message to standard output, in its reader's words. JSON stays as it is.
pub fn say(text: &str) {
    if text.starts_with(['{', '[']) {
        to_stdout(text.as_bytes());
    } else {
        to_stdout(speech::reword(Stream::Out, text).as_bytes());
    }
}

/// Writes a message to standard error, in its reader's words.
pub fn complain(text: &str) {
    to_stderr(speech::reword(Stream::Err, text).as_bytes());
}

/// Writes to standard output. [`finish`] reports a failure.
pub fn to_stdout(bytes: &[u8]) {
    if let Err(error) = try_stdout(bytes)
        && error.kind() != ErrorKind::BrokenPipe
    {
        FAILURE.set(error).ok();
    }
}

/// Writes to standard output, for a caller that must know whether it worked.
pub fn try_stdout(bytes: &[u8]) -> io::Result<()> {
    board::hide();
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()
}

/// Writes to standard error, whose failure there is no place to report.
pub fn to_stderr(bytes: &[u8]) {
    board::hide();
    io::stderr().write_all(bytes).ok();
}

/// Turns the error of a write to a closed pipe into [`Closed`].
pub fn quiet_if_closed(error: anyhow::Error) -> anyhow::Error {
    let is_closed = error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == ErrorKind::BrokenPipe);
    if is_closed { Closed.into() } else { error }
}

/// Returns the program's exit code. A command whose output is incomplete for its reader has not succeeded.
pub fn finish(code: ExitCode) -> ExitCode {
    let Some(error) = FAILURE.get() else { return code };
    eprintln!("agent: failed to write the output: {error}");
    if code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code }
}
