//! The upgrade trial: runs a new build under supervision and rolls back if it fails.
//!
//! The old build re-executes itself as a small parent of the new one, and afterwards executes whichever of the two
//! wins. The process id never changes, so the service manager notices nothing. The installed binary is replaced only at
//! the end, so a power cut restores the old build.
//!
//! `SKEIN_TRIAL` holds a process's role: `watch:PATH` for the parent, `run:LEVEL` for its child, and `failed:WHY` for
//! the old agent after a rollback.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use sd_notify::NotifyState;
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, interval, sleep_until, timeout};

use skein_base::features;

use crate::pod_fencer;

const ROLE_VARIABLE: &str = "SKEIN_TRIAL";
/// Maximum duration of a trial.
pub const TRIAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for the trial build to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);

fn role_value(role: &str) -> Option<String> {
    Some(std::env::var(ROLE_VARIABLE).ok()?.strip_prefix(role)?.strip_prefix(':')?.to_owned())
}

/// Returns whether this process is a build on trial.
pub fn is_active() -> bool {
    role_value("run").is_some()
}

/// Returns the feature level that this node advertises. During a trial it is the old build's, because a raised cluster
/// level would prevent a rollback.
pub fn level() -> u32 {
    role_value("run").and_then(|level| level.parse().ok()).map_or(features::LEVEL, |old: u32| old.min(features::LEVEL))
}

/// Returns the reason the last trial failed, if this process resulted from its rollback.
pub fn failure() -> Option<String> {
    role_value("failed")
}

/// Signals the parent to install this build.
pub fn keep() {
    if is_active() {
        kill(getppid(), Signal::SIGUSR1).ok();
    }
}

/// Returns the path this program was started from, even if a package has since replaced the file.
fn installed() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map_or_else(|| path.clone(), Into::into))
}

/// Returns the staging path for a data directory's new build. It is next to the installed binary, so that a rename can
/// replace that atomically.
///
/// # Errors
/// Fails if the path of the running binary is unknown.
pub fn staged(data: &Path) -> io::Result<PathBuf> {
    let name = pod_fencer::runtime_dir(data).file_name().unwrap_or_default().display().to_string();
    Ok(installed()?.with_file_name(format!(".{name}")))
}

/// Builds a command that runs `program` with this process's arguments and the given trial role.
fn command_for(program: &Path, role: Option<String>) -> Command {
    let (mut arguments, mut command) = (std::env::args_os(), Command::new(program));
    command.arg0(arguments.next().unwrap_or_else(|| "agent".into())).args(arguments).env_remove(ROLE_VARIABLE);
    command.envs(role.map(|role| (ROLE_VARIABLE, role)));
    command
}

/// Re-executes this process as the parent of the staged build. Returns only on failure.
pub fn begin(data: &Path) -> io::Error {
    let role = staged(data).map(|staged| format!("watch:{}", staged.display()));
    match role.and_then(|role| Ok((installed()?, role))) {
        Ok((program, role)) => command_for(&program, Some(role)).exec(),
        Err(error) => error,
    }
}

/// Performs this process's trial role at startup. Returns `true` if the process should exit instead of running as an
/// agent.
///
/// # Errors
/// Fails if the parent cannot re-execute as an agent.
pub fn run_role() -> io::Result<bool> {
    if is_active() {
        nix::sys::prctl::set_pdeathsig(Signal::SIGINT)?;
    }
    let Some(staged) = role_value("watch").map(PathBuf::from) else { return Ok(false) };
    let (runtime, installed) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, installed()?);
    let outcome = runtime
        .block_on(watch(&staged))
        .and_then(|is_confirmed| is_confirmed.then(|| install(&staged, &installed)).transpose());
    std::fs::remove_file(&staged).ok();
    let role = match outcome {
        Ok(None) => return Ok(true),
        Ok(Some(())) => None,
        Err(why) => Some(format!("failed:{why}")),
    };
    Err(command_for(&installed, role).exec())
}

fn install(staged: &Path, installed: &Path) -> io::Result<()> {
    std::fs::rename(staged, installed)?;
    tracing::info!("the new build is installed as {}", installed.display());
    // The rename has taken effect, so ignore a failed sync.
    installed.parent().and_then(|dir| std::fs::File::open(dir).ok()).map(|dir| dir.sync_all());
    Ok(())
}

/// Supervises the staged build. Returns `true` to install it, `false` if the agent should stop, or an error if the
/// trial failed.
async fn watch(staged: &Path) -> io::Result<bool> {
    let listen = |which: Signal| signal(SignalKind::from_raw(which as i32));
    let (mut keep, mut term, mut int, mut power) =
        (listen(Signal::SIGUSR1)?, listen(Signal::SIGTERM)?, listen(Signal::SIGINT)?, listen(Signal::SIGPWR)?);
    let mut command = tokio::process::Command::from(command_for(staged, Some(format!("run:{}", features::LEVEL))));
    let mut child = command.env_remove("NOTIFY_SOCKET").spawn()?;
    let (deadline, mut ticks) = (Instant::now() + TRIAL_TIMEOUT, interval(Duration::from_secs(2)));
    let (outcome, stop_signal) = loop {
        tokio::select! {
            _ = ticks.tick() => drop(sd_notify::notify(&[NotifyState::Watchdog])),
            _ = term.recv() => break (Ok(false), Signal::SIGTERM),
            _ = int.recv() => break (Ok(false), Signal::SIGINT),
            _ = power.recv() => break (Ok(false), Signal::SIGPWR),
            status = child.wait() => return Err(io::Error::other(format!("it exited ({})", status?))),
            _ = keep.recv() => break (Ok(true), Signal::SIGINT),
            () = sleep_until(deadline) => break (Err(io::Error::other("it was not confirmed healthy within a minute")), Signal::SIGINT),
        }
    };
    // During a machine shutdown, wait as long as the pods need.
    stop(&mut child, stop_signal, if stop_signal == Signal::SIGINT { STOP_TIMEOUT } else { Duration::MAX }).await;
    outcome
}

async fn stop(child: &mut Child, stop_signal: Signal, limit: Duration) {
    if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
        kill(Pid::from_raw(id), stop_signal).ok();
    }
    if timeout(limit, child.wait()).await.is_err() {
        child.kill().await.ok();
    }
}
