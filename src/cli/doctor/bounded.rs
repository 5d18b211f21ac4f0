//! Runs work that may hang, with a timeout.

use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use skein_insight::doctor::facts::Observed;
use skein_io::task;

/// Timeout for one observation of the host.
pub const HOST_TIMEOUT: Duration = Duration::from_secs(6);

/// Awaits `work` for at most `limit`, and classifies its error.
pub async fn observe<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> Observed<T> {
    match timeout(limit, work).await {
        Ok(Ok(value)) => Observed::Value(value),
        Ok(Err(error)) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::Unsupported => Observed::Absent,
            ErrorKind::PermissionDenied if !nix::unistd::geteuid().is_root() => Observed::Denied,
            _ => Observed::Failed(error.to_string()),
        },
        Err(_) => Observed::TimedOut,
    }
}

/// Like [`observe`], for blocking work.
pub async fn blocking<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Observed<T> {
    observe(limit, async { task::blocking(work).await? }).await
}

/// Runs a command line of plain words, and returns its standard output.
pub async fn output(line: &str) -> Observed<String> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".into()));
    command.args(words).env("PATH", path).env("LC_ALL", "C").env_remove("SKEIN_TOKEN");
    let run = async {
        let done = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        if !done.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&done.stderr).lines().next().unwrap_or("it failed")));
        }
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    };
    observe(HOST_TIMEOUT, run).await
}
