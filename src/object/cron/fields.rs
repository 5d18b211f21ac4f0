//! The five fields of a cron schedule, and the search for the next matching minute.

use jiff::ToSpan;
use jiff::civil::Date;

use super::zone::Zone;

/// The matching minutes, hours, days, months and weekdays, as bit sets with one bit per value plus [`ANY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
}

/// Bit set for a field that has `*` or `?` without a step greater than 1.
const ANY: u64 = 1 << 63;
/// Search limit in years, so that a schedule that never matches, such as 30 February, terminates.
const MAX_SEARCH_YEARS: i16 = 5;

/// A field's minimum, its maximum, and the names of its values starting at the minimum.
type Bounds = (u64, u64, &'static [&'static str]);

const BOUNDS: [Bounds; 5] = [
    (0, 59, &[]),
    (0, 23, &[]),
    (1, 31, &[]),
    (1, 12, &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]),
    (0, 6, &["sun", "mon", "tue", "wed", "thu", "fri", "sat"]),
];

impl Fields {
    /// Parses five whitespace-separated fields.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts: Vec<&str> = text.split_whitespace().collect();
        if parts.len() != BOUNDS.len() {
            return Err(format!("expected exactly 5 fields, found {}: [{}]", parts.len(), parts.join(" ")));
        }
        let mut fields = [0; 5];
        for ((field, part), bounds) in fields.iter_mut().zip(&parts).zip(BOUNDS) {
            for range in part.split(',').filter(|range| !range.is_empty()) {
                *field |= parse_range(range, bounds)?;
            }
        }
        let [minutes, hours, days, months, weekdays] = fields;
        Ok(Self { minutes, hours, days, months, weekdays })
    }

    /// Returns the first matching minute after `after`, both in Unix seconds, or `None` if there is none within
    /// `MAX_SEARCH_YEARS`.
    ///
    /// Matching uses local wall-clock time: nothing matches in an hour that daylight saving time skips, and times in a
    /// repeated hour match twice.
    pub fn next(&self, zone: &Zone, after: i64) -> Option<i64> {
        if self.minutes == 0 || self.hours == 0 {
            return None;
        }
        let mut at = (after.div_euclid(60) + 1) * 60;
        let last = zone.local_time(at)?.year() + MAX_SEARCH_YEARS;
        loop {
            let local = zone.local_time(at)?;
            let (day, minute) = (local.date(), i64::from(local.minute()));
            let next = match () {
                () if local.year() > last => return None,
                () if !has(self.months, local.month()) => {
                    zone.start_of_day(day.first_of_month().checked_add(1.month()).ok()?)?
                }
                () if !self.matches_day(day) => zone.start_of_day(day.tomorrow().ok()?)?,
                () if !has(self.hours, local.hour()) => at + (60 - minute) * 60,
                () if !has(self.minutes, local.minute()) => at + self.until_minute(minute) * 60,
                () => return Some(at),
            };
            at = next.max(at + 60);
        }
    }

    /// Returns whether `day` matches. If day of month or day of week is `*`, both must match; otherwise either
    /// suffices.
    fn matches_day(&self, day: Date) -> bool {
        let fits = (has(self.days, day.day()), has(self.weekdays, day.weekday().to_sunday_zero_offset()));
        if (self.days | self.weekdays) & ANY != 0 { fits.0 && fits.1 } else { fits.0 || fits.1 }
    }

    /// Returns the minutes until the next matching minute of this hour, or until the next hour.
    fn until_minute(&self, minute: i64) -> i64 {
        let later = (self.minutes & !ANY) >> minute;
        if later == 0 { 60 - minute } else { i64::from(later.trailing_zeros()) }
    }
}

fn has(field: u64, number: i8) -> bool {
    field & (1 << number) != 0
}

/// Parses `*`, `7` or `1-5`, each with an optional step such as `/2`, into a bit set.
fn parse_range(text: &str, (min, max, names): Bounds) -> Result<u64, String> {
    let (range, step) = text.split_once('/').map_or((text, None), |(range, step)| (range, Some(step)));
    let ends: Vec<&str> = range.split('-').collect();
    let number = |word: &str| match names.iter().position(|w| w.eq_ignore_ascii_case(word)) {
        Some(at) => Ok(at as u64 + min),
        None => number(word),
    };
    let is_any = ["*", "?"].contains(&ends[0]);
    let (start, mut end) = match ends[..] {
        _ if is_any => (min, max),
        [one] => (number(one)?, number(one)?),
        [start, end] => (number(start)?, number(end)?),
        _ => return Err(format!("too many hyphens: {text}")),
    };
    let step = match step {
        None => 1,
        Some(step) if step.contains('/') => return Err(format!("too many slashes: {text}")),
        Some(step) => {
            let step = self::number(step)?;
            if ends.len() == 1 {
                end = max;
            }
            step
        }
    };
    match () {
        () if start < min => Err(format!("beginning of range ({start}) below minimum ({min}): {text}")),
        () if end > max => Err(format!("end of range ({end}) above maximum ({max}): {text}")),
        () if start > end => Err(format!("beginning of range ({start}) beyond end of range ({end}): {text}")),
        () if step == 0 => Err(format!("step of range should be a positive number: {text}")),
        () => {
            let any = if is_any && step == 1 { ANY } else { 0 };
            let step = usize::try_from(step).unwrap_or(usize::MAX);
            Ok((start..=end).step_by(step).fold(any, |set, n| set | 1 << n))
        }
    }
}

/// Parses a number, with the error messages of Go's `strconv`.
fn number(text: &str) -> Result<u64, String> {
    let wrong = |why: &str| format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: {why}");
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(wrong("invalid syntax"));
    }
    let number: i64 = text.parse().map_err(|_| wrong("value out of range"))?;
    u64::try_from(number).map_err(|_| format!("negative number ({number}) not allowed: {text}"))
}
