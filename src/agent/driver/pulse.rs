//! Notices that the node's loop turns no more, and has the agent begin anew in the same process. Pods go on running; but without
//! the loop nobody looks after them, and nothing is answered.
//!
//! The loop counts its turns, and a thread of its own looks at the count. Only while it grows does systemd's watchdog hear
//! that the agent lives: that one ends an agent whose threads stand still altogether.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;

/// How often the thread looks.
const LOOK: Duration = Duration::from_secs(1);
/// So many looks without a turn are too many. A slow disk or a long merge may take ten. Looks are counted and not time: it
/// passes also while the whole machine sleeps.
const PATIENCE: u32 = 45;
/// The watchdog's patience where the unit does not say: longer than ours, which tells the reason.
const WATCHDOG: Duration = Duration::from_secs(60);

/// Counts the turns of the loop.
#[derive(Debug, Default)]
pub struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Notes a turn.
    pub fn beat(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Watches it from now on, until `shutdown`: an agent that is to end must not begin anew.
    ///
    /// # Errors
    /// There is no room for another thread.
    pub fn watch(&self, shutdown: CancellationToken) -> std::io::Result<()> {
        let turns = Arc::clone(&self.0);
        std::thread::Builder::new().name("pulse".into()).spawn(move || run(&turns, &shutdown)).map(drop)
    }
}

fn run(turns: &AtomicU64, shutdown: &CancellationToken) {
    let period = sd_notify::watchdog_enabled().unwrap_or_else(|| {
        // Units of earlier releases have no WatchdogSec.
        tell(NotifyState::WatchdogUsec(u32::try_from(WATCHDOG.as_micros()).unwrap_or(u32::MAX)));
        WATCHDOG
    });
    let mut count = Count { every: looks(period / 4), ..Count::default() };
    while !shutdown.is_cancelled() {
        match count.look(turns.load(Ordering::Relaxed)) {
            Finding::Turns => tell(NotifyState::Watchdog),
            Finding::Nothing => {}
            Finding::Stuck => begin_anew(),
        }
        std::thread::sleep(LOOK);
    }
}

fn looks(time: Duration) -> u32 {
    u32::try_from(time.as_secs() / LOOK.as_secs()).unwrap_or(u32::MAX)
}

fn tell(state: NotifyState<'_>) {
    // Nobody listens: nothing to do about it.
    let _ = sd_notify::notify(&[state]);
}

/// Becomes a new agent with the same arguments, whose process id is the same: whoever has started this one notices nothing.
fn begin_anew() {
    let seconds = PATIENCE * u32::try_from(LOOK.as_secs()).unwrap_or(1);
    tracing::error!("the node's loop has not turned for {seconds} s: the agent begins anew; pods go on running");
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "agent".into());
    // By its path, whose last part is the process's name; by the link if another build has taken that place.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| "/proc/self/exe".into());
    let error = Command::new(program).arg0(name).args(arguments).exec();
    tracing::error!(%error, "it cannot: it ends");
    std::process::abort();
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// The loop turns, and it is time to say so.
    Turns,
    Nothing,
    Stuck,
}

/// What the thread has seen.
#[derive(Default)]
struct Count {
    /// In how many looks systemd is told once.
    every: u32,
    untold: u32,
    turns: u64,
    still: u32,
}

impl Count {
    fn look(&mut self, turns: u64) -> Finding {
        self.untold += 1;
        if turns == self.turns {
            self.still += 1;
            return if self.still >= PATIENCE { Finding::Stuck } else { Finding::Nothing };
        }
        (self.turns, self.still) = (turns, 0);
        if self.untold < self.every {
            return Finding::Nothing;
        }
        self.untold = 0;
        Finding::Turns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_of_ten_seconds_is_no_reason_and_one_of_a_minute_is() {
        let mut count = Count { every: 15, ..Count::default() };
        let told = |count: &mut Count, turns: u64| (0..60).filter(|n| count.look(turns + n) == Finding::Turns).count();
        assert_eq!(told(&mut count, 1), 4);
        assert!((0..10).all(|_| count.look(60) == Finding::Nothing), "nothing is said of a loop that stands still");
        assert_eq!(told(&mut count, 61), 4);
        let stuck = (1..=60).find(|_| count.look(120) == Finding::Stuck);
        assert_eq!(stuck, Some(PATIENCE));
    }

    #[test]
    fn an_agent_that_ends_is_not_watched() {
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        run(&AtomicU64::new(0), &shutdown);
    }
}
