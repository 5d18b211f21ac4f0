//! Time as plain values. Sans-IO code never reads a clock; it receives the time as an argument.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time at which an input arrived, on both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for deadlines and durations. Advances during suspend and never jumps.
    pub mono: Mono,
    /// Wall-clock time, for display. No safety decision depends on it.
    pub wall: Wall,
}

/// Monotonic time since boot, including suspend (`CLOCK_BOOTTIME`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mono(pub Duration);

impl Mono {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Mono) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Mono {
    type Output = Mono;
    fn add(self, d: Duration) -> Mono {
        Mono(self.0 + d)
    }
}

impl Sub<Duration> for Mono {
    type Output = Mono;
    fn sub(self, d: Duration) -> Mono {
        Mono(self.0.saturating_sub(d))
    }
}

/// Wall-clock time in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Wall(pub i64);

impl Wall {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub fn since(self, earlier: Wall) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0).try_into().unwrap_or(0))
    }

    /// Creates a wall time from seconds since the Unix epoch.
    pub fn from_secs(secs: i64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Returns milliseconds since the Unix epoch.
    pub fn millis(self) -> i64 {
        self.0.div_euclid(1_000)
    }

    /// Returns this time rounded down to a second, or the Unix epoch if it is out of range.
    pub fn whole_seconds(self) -> jiff::Timestamp {
        jiff::Timestamp::from_second(self.0.div_euclid(1_000_000)).unwrap_or_default()
    }
}

impl Add<Duration> for Wall {
    type Output = Wall;
    fn add(self, d: Duration) -> Wall {
        Wall(self.0.saturating_add(i64::try_from(d.as_micros()).unwrap_or(i64::MAX)))
    }
}

/// Formats as RFC 3339 in UTC with whole seconds, like `metadata.creationTimestamp`.
impl fmt::Display for Wall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.whole_seconds())
    }
}

/// Exponential backoff. The delay doubles from `base` up to `max`, and starts over after `reset` without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    reset: Duration,
    failures: u32,
    last: Mono,
}

impl Backoff {
    /// Creates a backoff with no recorded failures.
    pub const fn new(base: Duration, max: Duration, reset: Duration) -> Self {
        Self { base, max, reset, failures: 0, last: Mono(Duration::ZERO) }
    }

    /// Records a failure at `now` and returns the delay before the next attempt.
    pub fn fail(&mut self, now: Mono) -> Duration {
        if self.failures > 0 && now.since(self.last) > self.reset {
            self.failures = 0;
        }
        let wait = self.base.saturating_mul(1 << self.failures.min(20)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        self.last = now;
        wait
    }

    /// Resets the failure count.
    pub fn succeed(&mut self) {
        self.failures = 0;
    }
}

/// A clock that can be slowed down. A state machine driven by it runs all of its timers less often.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScaledClock {
    last: Option<Mono>,
    behind: Duration,
}

impl ScaledClock {
    /// Returns the scaled time. The clock is taken to have run `slowdown` times slower than real time since the
    /// previous call.
    pub fn at(&mut self, now: Mono, slowdown: u32) -> Mono {
        let elapsed = self.last.map_or(Duration::ZERO, |last| now.since(last));
        self.last = self.last.max(Some(now));
        self.behind += elapsed - elapsed / slowdown;
        now - self.behind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_max_and_resets() {
        let s = Duration::from_secs;
        let mut b = Backoff::new(s(10), s(300), s(600));
        let at = |t| Mono(s(t));
        assert_eq!(b.fail(at(1)), s(10));
        assert_eq!(b.fail(at(20)), s(20));
        assert_eq!(b.fail(at(50)), s(40));
        for t in 60..70 {
            b.fail(at(t));
        }
        assert_eq!(b.fail(at(70)), s(300));
        assert_eq!(b.fail(at(1000)), s(10));
    }

    #[test]
    fn wall_time_uses_kubernetes_format() {
        assert_eq!(Wall(1_763_882_730_999_999).to_string(), "2025-11-23T07:25:30Z");
    }
}
