//! Finds the run that is due: the most recent scheduled time since the last run.

use std::time::Duration;

use skein_base::time::Wall;
use skein_object::cron::{Schedule, Zone};

/// Number of missed starts above which a warning about possible clock skew is recorded.
const MAX_MISSED_STARTS: i64 = 100;

/// A run whose scheduled time has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueRun {
    /// The scheduled time.
    pub at: Wall,
    /// Whether more than 100 starts were missed.
    pub too_many_missed: bool,
}

/// Finds the most recent scheduled time after `since`, unless it is more than `deadline` seconds ago.
///
/// # Errors
/// Fails if the schedule never fires.
pub fn find(
    schedule: &Schedule,
    zone: &Zone,
    since: Wall,
    deadline: Option<i64>,
    now: Wall,
) -> Result<Option<DueRun>, &'static str> {
    let first = schedule.next(zone, since).ok_or("time difference between two schedules is less than 1 second")?;
    if first > now {
        return Ok(None);
    }
    let second = schedule.next(zone, first);
    let at = if second.is_some_and(|second| second <= now) { schedule.latest(zone, first, now) } else { first };
    let oldest = deadline.map_or(Wall(i64::MIN), |seconds| Wall(now.0.saturating_sub(Wall::from_secs(seconds).0)));
    if at <= oldest {
        return Ok(None);
    }
    // Estimate as upstream does: assume all runs are as far apart as the first two.
    let apart = second.map_or(i64::MAX, |second| (second.0 - first.0).max(1));
    let missed = (now.0 - first.max(oldest).0) / apart + 1;
    Ok(Some(DueRun { at, too_many_missed: missed > MAX_MISSED_STARTS }))
}

/// Returns the time until the next scheduled run after `now`, capped at `max`.
pub fn until_next(schedule: &Schedule, zone: &Zone, since: Wall, now: Wall, max: Duration) -> Duration {
    // An `@every` interval counts from the previous run.
    let from = if matches!(schedule, Schedule::Every(_)) { schedule.latest(zone, since, now) } else { now };
    let next = schedule.next(zone, from).and_then(|next| u64::try_from(next.0 - now.0).ok());
    next.map_or(max, |micros| Duration::from_micros(micros).min(max))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn due(schedule: &str, since: i64, deadline: Option<i64>, now: i64) -> Option<(i64, bool)> {
        let schedule = Schedule::parse(schedule).unwrap();
        let found = find(&schedule, &Zone::UTC, Wall::from_secs(since), deadline, Wall::from_secs(now)).unwrap();
        found.map(|due| (due.at.0 / 1_000_000, due.too_many_missed))
    }

    #[test]
    fn latest_run_is_due_unless_past_deadline() {
        for (schedule, since, deadline, now, expected) in [
            ("* * * * *", 30, None, 59, None),
            ("* * * * *", 30, None, 60, Some((60, false))),
            ("* * * * *", 60, None, 119, None),
            ("* * * * *", 60, None, 100 * 60, Some((6_000, false))),
            ("* * * * *", 0, None, 101 * 60, Some((6_060, true))),
            // From 1970 to now.
            ("* * * * *", 0, None, 20_000 * DAY + 5, Some((20_000 * DAY, true))),
            ("* * * * *", 0, Some(200), 20_000 * DAY + 5, Some((20_000 * DAY, false))),
            ("0 0 * * *", 60, Some(200), DAY + 199, Some((DAY, false))),
            ("0 0 * * *", 60, Some(200), DAY + 200, None),
            ("0 0 * * *", 60, Some(i64::MAX), DAY + 200, Some((DAY, false))),
            // The clock was set back.
            ("* * * * *", 20_000 * DAY, None, 600, None),
            // A missed deadline does not restart the interval.
            ("@every 5m", 10, Some(20), 311, Some((310, false))),
            ("@every 5m", 10, Some(20), 331, None),
            ("@every 5m", 10, None, 1_000, Some((910, false))),
        ] {
            assert_eq!(due(schedule, since, deadline, now), expected, "{schedule} {since} {deadline:?} {now}");
        }
        let never = Schedule::parse("0 0 30 2 *").unwrap();
        assert!(find(&never, &Zone::UTC, Wall(0), None, Wall(0)).is_err());
    }

    #[test]
    fn wait_for_next_run_is_capped() {
        let until = |schedule: &str, since: i64, now: i64| {
            let schedule = Schedule::parse(schedule).unwrap();
            let minute = Duration::from_secs(60);
            until_next(&schedule, &Zone::UTC, Wall::from_secs(since), Wall::from_secs(now), minute).as_secs()
        };
        assert_eq!(until("* * * * *", 0, 61), 59);
        assert_eq!(until("@hourly", 0, 61), 60);
        assert_eq!(until("@hourly", 0, 3_590), 10);
        assert_eq!((until("@every 50s", 5, 60), until("@every 50s", 5, 20)), (45, 35));
        assert_eq!(until("@every 50s", 500, 20), 60);
    }
}
