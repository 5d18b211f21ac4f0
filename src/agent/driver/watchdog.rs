//! The event loop watchdog: detects a stalled loop and re-executes the agent in the same process. Pods survive a stall,
//! but nothing manages them and no request is answered.
//!
//! The loop counts its iterations, and a dedicated thread polls the counter. The thread pings systemd's watchdog only
//! while the counter grows, so systemd kills an agent in which all threads have stalled.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;

/// Interval between checks of the counter.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without progress that counts as a stall. A slow disk or a long merge can take ten.
/// Counts checks instead of time, which also passes during suspend.
const MAX_STALLED_CHECKS: u32 = 45;
/// systemd's watchdog timeout if the unit sets none. Longer than this module's limit, so that the agent can log the
/// reason first.
const SYSTEMD_WATCHDOG_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the iterations of the event loop.
#[derive(Debug, Default)]
pub struct Watchdog(Arc<AtomicU64>);

impl Watchdog {
    /// Records one iteration.
    pub fn tick(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Starts the watchdog thread. It stops at `shutdown`, so that an exiting agent is not restarted.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn watch(&self, shutdown: CancellationToken) -> std::io::Result<()> {
        let iterations = Arc::clone(&self.0);
        std::thread::Builder::new().name("pulse".into()).spawn(move || run(&iterations, &shutdown)).map(drop)
    }
}

fn run(iterations: &AtomicU64, shutdown: &CancellationToken) {
    let period = sd_notify::watchdog_enabled().unwrap_or_else(|| {
        // Units from older releases have no `WatchdogSec`.
        notify(NotifyState::WatchdogUsec(u32::try_from(SYSTEMD_WATCHDOG_TIMEOUT.as_micros()).unwrap_or(u32::MAX)));
        SYSTEMD_WATCHDOG_TIMEOUT
    });
    let mut detector = StallDetector { ping_every: checks_in(period / 4), ..StallDetector::default() };
    while !shutdown.is_cancelled() {
        match detector.check(iterations.load(Ordering::Relaxed)) {
            CheckOutcome::Ping => notify(NotifyState::Watchdog),
            CheckOutcome::Wait => {}
            CheckOutcome::Stuck => restart(),
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

fn checks_in(time: Duration) -> u32 {
    u32::try_from(time.as_secs() / CHECK_INTERVAL.as_secs()).unwrap_or(u32::MAX)
}

fn notify(state: NotifyState<'_>) {
    // Ignore the error: there may be no systemd to notify.
    let _ = sd_notify::notify(&[state]);
}

/// Re-executes the agent with the same arguments. The process id stays the same, so the parent notices nothing.
fn restart() {
    let seconds = MAX_STALLED_CHECKS * u32::try_from(CHECK_INTERVAL.as_secs()).unwrap_or(1);
    tracing::error!("the event loop has stalled for {seconds} s; restarting the agent; pods keep running");
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "agent".into());
    // Prefer the path, whose last component becomes the process name. Use the link if another build has replaced the
    // file.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| "/proc/self/exe".into());
    let error = Command::new(program).arg0(name).args(arguments).exec();
    tracing::error!(%error, "failed to restart the agent; aborting");
    std::process::abort();
}

#[derive(Debug, PartialEq, Eq)]
enum CheckOutcome {
    /// The loop has progressed, and a systemd ping is due.
    Ping,
    Wait,
    Stuck,
}

/// The state of the watchdog thread.
#[derive(Default)]
struct StallDetector {
    /// Number of checks between systemd pings.
    ping_every: u32,
    since_ping: u32,
    iterations: u64,
    stalled_checks: u32,
}

impl StallDetector {
    fn check(&mut self, iterations: u64) -> CheckOutcome {
        self.since_ping += 1;
        if iterations == self.iterations {
            self.stalled_checks += 1;
            return if self.stalled_checks >= MAX_STALLED_CHECKS { CheckOutcome::Stuck } else { CheckOutcome::Wait };
        }
        (self.iterations, self.stalled_checks) = (iterations, 0);
        if self.since_ping < self.ping_every {
            return CheckOutcome::Wait;
        }
        self.since_ping = 0;
        CheckOutcome::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_ten_second_stall_but_not_a_minute() {
        let mut detector = StallDetector { ping_every: 15, ..StallDetector::default() };
        let pings = |detector: &mut StallDetector, iterations: u64| {
            (0..60).filter(|n| detector.check(iterations + n) == CheckOutcome::Ping).count()
        };
        assert_eq!(pings(&mut detector, 1), 4);
        assert!((0..10).all(|_| detector.check(60) == CheckOutcome::Wait), "no ping while the loop is stalled");
        assert_eq!(pings(&mut detector, 61), 4);
        let stuck = (1..=60).find(|_| detector.check(120) == CheckOutcome::Stuck);
        assert_eq!(stuck, Some(MAX_STALLED_CHECKS));
    }

    #[test]
    fn stops_at_shutdown() {
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        run(&AtomicU64::new(0), &shutdown);
    }
}
