//! What must be there before an agent can start, and may come late after a power cut: it is waited for. An agent that ended
//! instead would be given up by systemd after a few attempts.

use std::time::Duration;

use sd_notify::NotifyState;

/// How often it is looked.
const LOOK: Duration = Duration::from_secs(1);
/// How much longer systemd is asked to wait each time, in microseconds: also for the start that follows.
const LONGER: u32 = 90_000_000;

/// Waits until `look` finds what it looks for, and says so once, and to systemd.
pub async fn until(what: &str, mut look: impl FnMut() -> bool) {
    if look() {
        return;
    }
    tracing::warn!("waiting for {what}");
    while !look() {
        // Nobody listens: nothing to do about it.
        let _ = sd_notify::notify(&[
            NotifyState::Status(&format!("waiting for {what}")),
            NotifyState::ExtendTimeoutUsec(LONGER),
        ]);
        tokio::time::sleep(LOOK).await;
    }
    tracing::info!("going on");
    let _ = sd_notify::notify(&[NotifyState::Status("")]);
}
