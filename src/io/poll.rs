//! Timers for periodic checks.
//!
//! On an idle machine a wakeup costs more than most checks do, because the processor's caches are cold. These timers
//! fire at multiples of their period since boot, so checks share their wakeups, even between processes.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the time until the next multiple of `period`: more than zero and at most `period`.
pub fn delay(period: Duration) -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(period, |uptime| delay_at(uptime.into(), period))
}

/// Sleeps until the next multiple of `period`. That may be soon, so this is no way to back off.
pub fn tick(period: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(delay(period))
}

fn delay_at(uptime: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos_u128(uptime.as_nanos() % period.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_started_at_different_times_fire_together() {
        let ms = Duration::from_millis;
        let fires_at = |now, period| ms(now) + delay_at(ms(now), ms(period));
        assert_eq!([fires_at(9_999, 1_000), fires_at(8_300, 2_000), fires_at(5_000, 5_000)], [ms(10_000); 3]);
    }
}
