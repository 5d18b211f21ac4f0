//! Waits for startup prerequisites that may be late after a power cut. If the agent exited instead, systemd would give
//! up on it after a few restarts.

use std::time::Duration;

use sd_notify::NotifyState;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Extension of systemd's start timeout requested on each check. Also covers the startup that follows.
const EXTEND_TIMEOUT_MICROS: u32 = 90_000_000;

/// Waits until `is_ready` returns `true`. Logs `what` once and reports it to systemd.
pub async fn until(what: &str, mut is_ready: impl FnMut() -> bool) {
    if is_ready() {
        return;
    }
    tracing::warn!("waiting for {what}");
    while !is_ready() {
        // Ignore the error: there may be no systemd to notify.
        let _ = sd_notify::notify(&[
            NotifyState::Status(&format!("waiting for {what}")),
            NotifyState::ExtendTimeoutUsec(EXTEND_TIMEOUT_MICROS),
        ]);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tracing::info!("finished waiting");
    let _ = sd_notify::notify(&[NotifyState::Status("")]);
}
