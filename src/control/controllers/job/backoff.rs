//! Job retry backoff: 10 s after the first failure, doubling with each further failure, up to 6 minutes.

use std::time::Duration;

use skein_base::time::Wall;

use super::attempts::{Attempt, State};
use super::left;

const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(6 * 60);

/// Returns the remaining backoff, or `None` if a new pod may be created. Only failures since the last success count.
pub fn remaining(attempts: &[Attempt], now: Wall) -> Option<Duration> {
    let of = |state: State| attempts.iter().filter(move |a| a.state == state).map(Attempt::finish_time);
    let success = of(State::Succeeded).max();
    let failures: Vec<Wall> = of(State::Failed).filter(|at| success.is_none_or(|success| *at > success)).collect();
    left_after(u32::try_from(failures.len()).unwrap_or(u32::MAX), *failures.iter().max()?, now)
}

/// Returns the remaining backoff after `failures` failures, the latest at `last`, or `None` if it has elapsed.
pub fn left_after(failures: u32, last: Wall, now: Wall) -> Option<Duration> {
    let doublings = failures.saturating_sub(1).min(16);
    left(last + INITIAL_BACKOFF.saturating_mul(1 << doublings).min(MAX_BACKOFF), now)
}
