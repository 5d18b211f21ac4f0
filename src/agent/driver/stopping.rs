//! Tells an agent that is stopped, whose pods go on, from a machine that is shut down, whose pods stop first.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::Parting;

/// How long systemd may take to say what it is doing, and Docker to kill what has not stopped in time.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long it takes until the other members have heard how the pods ended.
const TELLING: Duration = Duration::from_millis(500);

/// How long the pods of a machine that is removed may take to end.
const RETIRING: Duration = Duration::from_secs(60);

/// Waits until the agent is to stop, and if the machine is too, until its pods have.
///
/// # Errors
/// Signals cannot be listened to.
pub async fn wait(parting: &Parting) -> std::io::Result<()> {
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut power = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;
    let machine_too = tokio::select! {
        _ = term.recv() => is_system_stopping().await,
        _ = int.recv() => false,
        _ = power.recv() => true,
        () = parting.trying.cancelled() => {
            tracing::info!("another build is tried; pods go on running");
            return Ok(());
        }
        () = parting.removed.cancelled() => {
            tracing::warn!("this machine is a member no more: its pods end");
            timeout(RETIRING, parting.retired.cancelled()).await.ok();
            return Ok(());
        }
    };
    let _ = sd_notify::notify(&[NotifyState::Stopping]);
    if !machine_too || parting.grace.is_zero() {
        tracing::info!("stopping; pods go on running");
        return Ok(());
    }
    tracing::info!("the machine is being shut down: its pods have {:?} to stop", parting.grace);
    parting.halting.cancel();
    if timeout(parting.grace + PATIENCE, parting.halted.cancelled()).await.is_err() {
        tracing::warn!("some pods have not stopped in time");
    }
    tokio::time::sleep(TELLING).await;
    Ok(())
}

/// systemd stops a unit by the same signal in either case.
async fn is_system_stopping() -> bool {
    let asked =
        Command::new("systemctl").arg("is-system-running").env_remove("NOTIFY_SOCKET").kill_on_drop(true).output();
    matches!(timeout(PATIENCE, asked).await, Ok(Ok(said)) if said.stdout.trim_ascii() == b"stopping")
}
