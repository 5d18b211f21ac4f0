//! Tries a build. The old one becomes a small parent of the new one, and then one of the two, all under one process id: whoever
//! has started the agent notices nothing. What is installed changes only at the end, so a power cut brings the old one back.
//!
//! `SKEIN_TRIAL` says what a process is: `watch:PATH` the parent, `run:LEVEL` its child, `failed:WHY` the old agent again.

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

use crate::agent::host::warden;

const VARIABLE: &str = "SKEIN_TRIAL";
/// For how long a build is tried.
pub const TIME: Duration = Duration::from_secs(60);
/// How long it may take to stop.
const STOPPING: Duration = Duration::from_secs(12);

fn said(role: &str) -> Option<String> {
    Some(std::env::var(VARIABLE).ok()?.strip_prefix(role)?.strip_prefix(':')?.to_owned())
}

/// Tells whether this process is a build that is being tried.
pub fn is_on() -> bool {
    said("run").is_some()
}

/// Returns the level that this node tells others. On trial it is the old build's: if the cluster's rose there would be no way back.
pub fn level() -> u32 {
    said("run").and_then(|level| level.parse().ok()).map_or(features::LEVEL, |old: u32| old.min(features::LEVEL))
}

/// Says why the last trial has failed, if this process is what came of that.
pub fn failure() -> Option<String> {
    said("failed")
}

/// Tells the parent to install this build.
pub(super) fn keep() {
    if is_on() {
        kill(getppid(), Signal::SIGUSR1).ok();
    }
}

/// Returns the path that this program was started by, though a package may have replaced the file since.
fn installed() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map_or_else(|| path.clone(), Into::into))
}

/// Returns where the agent of a data folder keeps a build to try: beside the installed one, whose place it can take at once.
///
/// # Errors
/// It is not known where that is.
pub fn staged(data: &Path) -> io::Result<PathBuf> {
    let name = warden::folder_of(data).file_name().unwrap_or_default().display().to_string();
    Ok(installed()?.with_file_name(format!(".{name}")))
}

/// Makes a command with this process's arguments.
fn again(program: &Path, role: Option<String>) -> Command {
    let (mut arguments, mut command) = (std::env::args_os(), Command::new(program));
    command.arg0(arguments.next().unwrap_or_else(|| "agent".into())).args(arguments).env_remove(VARIABLE);
    command.envs(role.map(|role| (VARIABLE, role)));
    command
}

/// Becomes the parent of the build that is staged. Returns only if that fails.
pub fn begin(data: &Path) -> io::Error {
    let role = staged(data).map(|staged| format!("watch:{}", staged.display()));
    match role.and_then(|role| Ok((installed()?, role))) {
        Ok((program, role)) => again(&program, Some(role)).exec(),
        Err(error) => error,
    }
}

/// Plays this process's part at its start. Returns whether it is done with that, and is no agent.
///
/// # Errors
/// A parent cannot become an agent again.
pub fn attend() -> io::Result<bool> {
    if is_on() {
        nix::sys::prctl::set_pdeathsig(Signal::SIGINT)?;
    }
    let Some(staged) = said("watch").map(PathBuf::from) else { return Ok(false) };
    let (runtime, installed) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, installed()?);
    let outcome =
        runtime.block_on(watch(&staged)).and_then(|is_kept| is_kept.then(|| install(&staged, &installed)).transpose());
    std::fs::remove_file(&staged).ok();
    let role = match outcome {
        Ok(None) => return Ok(true),
        Ok(Some(())) => None,
        Err(why) => Some(format!("failed:{why}")),
    };
    Err(again(&installed, role).exec())
}

fn install(staged: &Path, installed: &Path) -> io::Result<()> {
    std::fs::rename(staged, installed)?;
    tracing::info!("the new build is installed as {}", installed.display());
    // It is the installed one now, whatever comes of this.
    installed.parent().and_then(|folder| std::fs::File::open(folder).ok()).map(|folder| folder.sync_all());
    Ok(())
}

/// Runs a build until it is to be kept (`true`), the agent is to stop (`false`), or it has failed.
async fn watch(staged: &Path) -> io::Result<bool> {
    let listen = |which: Signal| signal(SignalKind::from_raw(which as i32));
    let (mut keep, mut term, mut int, mut power) =
        (listen(Signal::SIGUSR1)?, listen(Signal::SIGTERM)?, listen(Signal::SIGINT)?, listen(Signal::SIGPWR)?);
    let mut command = tokio::process::Command::from(again(staged, Some(format!("run:{}", features::LEVEL))));
    let mut child = command.env_remove("NOTIFY_SOCKET").spawn()?;
    let (end, mut ticks) = (Instant::now() + TIME, interval(Duration::from_secs(2)));
    let (outcome, passed_on) = loop {
        tokio::select! {
            _ = ticks.tick() => drop(sd_notify::notify(&[NotifyState::Watchdog])),
            _ = term.recv() => break (Ok(false), Signal::SIGTERM),
            _ = int.recv() => break (Ok(false), Signal::SIGINT),
            _ = power.recv() => break (Ok(false), Signal::SIGPWR),
            ended = child.wait() => return Err(io::Error::other(format!("it has ended ({})", ended?))),
            _ = keep.recv() => break (Ok(true), Signal::SIGINT),
            () = sleep_until(end) => break (Err(io::Error::other("it was not found well within a minute")), Signal::SIGINT),
        }
    };
    // When the machine goes down its pods take their time.
    stop(&mut child, passed_on, if passed_on == Signal::SIGINT { STOPPING } else { Duration::MAX }).await;
    outcome
}

async fn stop(child: &mut Child, by: Signal, patience: Duration) {
    if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
        kill(Pid::from_raw(id), by).ok();
    }
    if timeout(patience, child.wait()).await.is_err() {
        child.kill().await.ok();
    }
}
