//! Schedules of CronJobs: five fields as cron has them, a word such as `@daily`, or `@every 90s`.
//!
//! They are read as upstream's parser (`robfig/cron`) reads them and mean the same moments. The crates for schedules mean others:
//! they know `L`, `#` or a Sunday 7, want seconds, or make up for what falls into an hour that the clocks skip.

mod fields;
mod zone;

#[cfg(test)]
mod tests;

use skein_base::time::Wall;

use super::cel;

use fields::Fields;

pub use zone::Zone;

/// The annotation that says for which moment a Job was made.
pub const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// A schedule that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Every minute that fits.
    Fields(Fields),
    /// Again after so many seconds, at least one.
    Every(i64),
}

impl Schedule {
    /// Reads a schedule.
    ///
    /// # Errors
    /// What is wrong with it, in upstream's words.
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
            let nanos = cel::time::span(span)
                .ok_or_else(|| format!("failed to parse duration {fields}: time: {}", cel::time::why_no_span(span)))?;
            return Ok(Self::Every((nanos / 1_000_000_000).max(1)));
        }
        if fields.starts_with('@') {
            return Err(format!("unrecognized descriptor: {fields}"));
        }
        Fields::parse(fields).map(Self::Fields)
    }

    /// Returns the first moment after `after`. `None` if there is none within five years.
    pub fn next(&self, zone: &Zone, after: Wall) -> Option<Wall> {
        let after = seconds(after);
        let next = match self {
            Self::Fields(fields) => fields.next(zone, after)?,
            Self::Every(span) => after.saturating_add(*span),
        };
        Some(Wall::from_secs(next))
    }

    /// Returns the last moment up to `now`, where `known` is one of them that is not after it. It costs no more if years lie between.
    pub fn latest(&self, zone: &Zone, known: Wall, now: Wall) -> Wall {
        let (mut latest, mut end) = (seconds(known), seconds(now));
        match self {
            Self::Every(span) => latest += (end - latest).max(0) / span * span,
            // Nothing fits after `end`. Whichever half has the last moment, the other is done with.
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
