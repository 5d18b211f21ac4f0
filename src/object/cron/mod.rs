//! CronJob schedules: five cron fields, a descriptor such as `@daily`, or `@every 90s`.
//!
//! Parsing and activation times match upstream's parser, `robfig/cron`. The Rust cron crates differ: they accept `L`,
//! `#` or 7 for Sunday, require a seconds field, or make up runs that fall into an hour skipped by daylight saving
//! time.

mod fields;
mod zone;

#[cfg(test)]
mod tests;

use skein_base::time::Wall;

use super::cel;

use fields::Fields;

pub use zone::Zone;

/// Annotation that holds the time for which a Job was scheduled.
pub const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// A parsed cron schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Every minute that matches the five fields.
    Fields(Fields),
    /// A fixed interval in seconds, at least one.
    Every(i64),
}

impl Schedule {
    /// Parses a schedule.
    ///
    /// # Errors
    /// The parse error, in upstream's wording.
    pub fn parse(text: &str) -> Result<Self, String> {
        let fields = match text {
            "" => return Err("empty spec string".into()),
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            fields => fields,
        };
        if let Some(span) = fields.strip_prefix("@every ") {
            let nanos = cel::time::parse_duration(span).ok_or_else(|| {
                format!("failed to parse duration {fields}: time: {}", cel::time::duration_error(span))
            })?;
            return Ok(Self::Every((nanos / 1_000_000_000).max(1)));
        }
        if fields.starts_with('@') {
            return Err(format!("unrecognized descriptor: {fields}"));
        }
        Fields::parse(fields).map(Self::Fields)
    }

    /// Returns the first activation time after `after`, or `None` if there is none within five years.
    pub fn next(&self, zone: &Zone, after: Wall) -> Option<Wall> {
        let after = seconds(after);
        let next = match self {
            Self::Fields(fields) => fields.next(zone, after)?,
            Self::Every(span) => after.saturating_add(*span),
        };
        Some(Wall::from_secs(next))
    }

    /// Returns the last activation time up to `now`, given a `known` activation time that is not after `now`. Uses
    /// binary search, so a gap of years is cheap.
    pub fn latest(&self, zone: &Zone, known: Wall, now: Wall) -> Wall {
        let (mut latest, mut end) = (seconds(known), seconds(now));
        match self {
            Self::Every(span) => latest += (end - latest).max(0) / span * span,
            // Invariant: no activation lies between `end` and `now`. Keep the half that has the last one.
            Self::Fields(fields) => {
                while end - latest >= 60 {
                    let middle = latest + (end - latest) / 2;
                    match fields.next(zone, middle).filter(|next| *next <= end) {
                        Some(next) => latest = next,
                        None => end = middle,
                    }
                }
            }
        }
        Wall::from_secs(latest)
    }
}

fn seconds(at: Wall) -> i64 {
    at.0.div_euclid(1_000_000)
}
