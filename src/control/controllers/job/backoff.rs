//! How long a Job waits before it tries again: 10 s after the first failure, twice as long after each more, 6 minutes at most.

use std::time::Duration;

use skein_base::time::Wall;

use super::attempts::{Attempt, State};
use super::left;

const FIRST: Duration = Duration::from_secs(10);
const MOST: Duration = Duration::from_secs(6 * 60);

/// Returns how long to wait still; `None` if a new attempt may be made. Failures count since the last success.
pub fn remaining(attempts: &[Attempt], now: Wall) -> Option<Duration> {
    let of = |state: State| attempts.iter().filter(move |a| a.state == state).map(Attempt::ended);
    let success = of(State::Succeeded).max();
    let failures: Vec<Wall> = of(State::Failed).filter(|at| success.is_none_or(|success| *at > success)).collect();
    left_after(u32::try_from(failures.len()).unwrap_or(u32::MAX), *failures.iter().max()?, now)
}

/// Returns how long to wait still after so many failures, the last of them at `last`; `None` if it is over.
pub fn left_after(failures: u32, last: Wall, now: Wall) -> Option<Duration> {
    let doublings = failures.saturating_sub(1).min(16);
    left(last + FIRST.saturating_mul(1 << doublings).min(MOST), now)
}
