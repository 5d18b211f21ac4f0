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

/// Interval between checks of the counter, unless systemd needs its pings more often.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time without progress that counts as a stall. A slow disk or a long merge can take ten seconds. It is counted in
/// checks, because a clock also runs during suspend.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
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
    let interval = (period / 4).clamp(Duration::from_secs(1), CHECK_INTERVAL);
    let mut detector = StallDetector::new(interval, period / 4);
    while !shutdown.is_cancelled() {
        match detector.check(iterations.load(Ordering::Relaxed)) {
            CheckOutcome::Ping => notify(NotifyState::Watchdog),
            CheckOutcome::Wait => {}
            CheckOutcome::Stuck => restart(),
        }
        std::thread::sleep(interval);
    }
}

fn notify(state: NotifyState<'_>) {
    // Ignore the error: there may be no systemd to notify.
    let _ = sd_notify::notify(&[state]);
}

/// Re-executes the agent with the same arguments. The process id stays the same, so the parent notices nothing.
fn restart() {
    let seconds = STALL_TIMEOUT.as_secs();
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
    check_interval: Duration,
    ping_interval: Duration,
    since_ping: Duration,
    iterations: u64,
    /// An upper bound of the time since the last iteration.
    stalled_for: Duration,
}

impl StallDetector {
    fn new(check_interval: Duration, ping_interval: Duration) -> Self {
        Self { check_interval, ping_interval, ..Self::default() }
    }

    fn check(&mut self, iterations: u64) -> CheckOutcome {
        self.since_ping += self.check_interval;
        if iterations == self.iterations {
            self.stalled_for += self.check_interval;
            return if self.stalled_for >= STALL_TIMEOUT { CheckOutcome::Stuck } else { CheckOutcome::Wait };
        }
        (self.iterations, self.stalled_for) = (iterations, self.check_interval);
        if self.since_ping < self.ping_interval {
            return CheckOutcome::Wait;
        }
        self.since_ping = Duration::ZERO;
        CheckOutcome::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_ten_second_stall_but_not_a_minute() {
        let mut detector = StallDetector::new(CHECK_INTERVAL, Duration::from_secs(15));
        let pings = |detector: &mut StallDetector, iterations: u64| {
            (0..12).filter(|n| detector.check(iterations + n) == CheckOutcome::Ping).count()
        };
        assert_eq!(pings(&mut detector, 1), 4);
        assert!((0..2).all(|_| detector.check(12) == CheckOutcome::Wait), "no ping while the loop is stalled");
        assert_eq!(pings(&mut detector, 13), 4);
        let stuck = (1..=12).find(|_| detector.check(24) == CheckOutcome::Stuck);
        assert_eq!(stuck, Some(8), "40 to 45 s after the last iteration");
    }

    #[test]
    fn restarts_after_the_same_stall_however_long_it_sleeps_between_checks() {
        for interval in (1..=CHECK_INTERVAL.as_secs()).map(Duration::from_secs) {
            let mut detector = StallDetector::new(interval, interval);
            assert_eq!(detector.check(1), CheckOutcome::Ping);
            let checks = (1..60).find(|_| detector.check(1) == CheckOutcome::Stuck).unwrap();
            let stall = interval * checks;
            assert!(stall < STALL_TIMEOUT && stall + interval >= STALL_TIMEOUT, "{stall:?} at {interval:?}");
        }
    }

    #[test]
    fn stops_at_shutdown() {
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        run(&AtomicU64::new(0), &shutdown);
    }
}
