//! The parser of the durations that users type, such as `1h30m`.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

const SECOND: i128 = 1_000_000_000;
/// Further digits of a fraction are worth less than a nanosecond in every unit.
const MAX_FRACTION_DIGITS: usize = 20;

/// A grammar of durations. Each accepts all that the one before it does, with the same meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationSyntax {
    /// Go's `time.ParseDuration`, for the fields that Kubernetes defines: `0`, `-1.5h`, `1m30s`, `10µs`.
    Go,
    /// That of Compose files, which adds days and weeks: `1w2d`, `1.5d`.
    Compose,
    /// That of Skein's own flags and annotations, which adds words (`1 day 2 hours`), `01:30:00` and ISO 8601 (`PT5M`).
    Skein,
}

impl DurationSyntax {
    /// Parses a duration. Returns `None` if it is malformed, negative or too long for [`Self::signed`].
    pub fn parse(self, text: &str) -> Option<Duration> {
        self.signed(text)?.try_into().ok()
    }

    /// Parses a duration that may be negative. Returns `None` if it is malformed or overflows: Go and Compose count
    /// nanoseconds in an `i64`, and Skein seconds.
    pub fn signed(self, text: &str) -> Option<SignedDuration> {
        let nanos = self.sum_of_terms(text);
        if self != Self::Skein {
            return Some(SignedDuration::from_nanos(nanos?.try_into().ok()?));
        }
        let Some(nanos) = nanos else {
            let with_days = || text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
            return text.parse().ok().or_else(with_days);
        };
        Some(SignedDuration::new((nanos / SECOND).try_into().ok()?, (nanos % SECOND).try_into().ok()?))
    }

    /// Returns the length in nanoseconds of a unit such as `ms`.
    pub fn unit(self, name: &str) -> Option<i128> {
        Some(match name {
            "ns" => 1,
            // The micro sign and the Greek letter.
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3_600 * SECOND,
            "d" if self != Self::Go => 86_400 * SECOND,
            "w" if self != Self::Go => 604_800 * SECOND,
            _ => return None,
        })
    }

    /// Parses an optional sign and a sequence of numbers with units into nanoseconds.
    fn sum_of_terms(self, text: &str) -> Option<i128> {
        let is_number = |c: char| c.is_ascii_digit() || c == '.';
        let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
        if rest == "0" {
            return Some(0);
        }
        let mut sum = 0_i128;
        loop {
            let (number, tail) = rest.split_at(rest.find(|c| !is_number(c))?);
            let (unit, tail) = tail.split_at(tail.find(is_number).unwrap_or(tail.len()));
            sum = sum.checked_add(scaled(number, self.unit(unit)?)?)?;
            if tail.is_empty() {
                return Some(if text.starts_with('-') { -sum } else { sum });
            }
            rest = tail;
        }
    }
}

/// Multiplies a number of digits and dots by a unit, rounding down.
fn scaled(number: &str, unit: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if number.is_empty() || number == "." || fraction.contains('.') {
        return None;
    }
    let times_unit = |digits: &str| if digits.is_empty() { Some(0) } else { unit.checked_mul(digits.parse().ok()?) };
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    times_unit(whole)?.checked_add(times_unit(fraction)? / 10_i128.pow(fraction.len().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::DurationSyntax::{Compose, Go, Skein};
    use super::*;

    const HOUR: i128 = 3_600 * SECOND;

    #[test]
    fn each_syntax_extends_the_one_before() {
        let go = [
            ("0", 0),
            ("+0", 0),
            ("-0", 0),
            ("0s", 0),
            ("90s", 90 * SECOND),
            ("+5m", 300 * SECOND),
            ("1h30m", 5_400 * SECOND),
            ("30m1h", 5_400 * SECOND),
            ("1.5h", 5_400 * SECOND),
            (".5s1.s", 1_500_000_000),
            ("-1m0.5s", -60_500_000_000),
            ("1ms1us1µs1μs1ns", 1_003_001),
            ("1.9ns", 1),
            ("0.3333333333333333333333333333333333333333333s", 333_333_333),
            ("9223372036854775807ns", i64::MAX.into()),
        ];
        let compose = [("3d", 72 * HOUR), ("1d12h", 36 * HOUR), ("1.5d", 36 * HOUR), ("1w2d", 216 * HOUR)];
        let skein = [
            ("5 m", 300 * SECOND),
            ("5m ", 300 * SECOND),
            ("1h 30m", 5_400 * SECOND),
            ("2 hours, 1 min", 7_260 * SECOND),
            ("1,5h", 5_400 * SECOND),
            ("01:30:00", 5_400 * SECOND),
            ("PT5M", 300 * SECOND),
            ("1 day 2h", 26 * HOUR),
            ("22 weeks", 22 * 168 * HOUR),
            ("1h ago", -HOUR),
            ("213504d", 213_504 * 24 * HOUR),
            ("9223372036854775808ns", 1 << 63),
        ];
        for (first, table) in [&go[..], &compose, &skein].into_iter().enumerate() {
            for (text, nanos) in table {
                for (index, syntax) in [Go, Compose, Skein].into_iter().enumerate() {
                    let parsed = syntax.signed(text).map(|duration| duration.as_nanos());
                    assert_eq!(parsed, (index >= first).then_some(*nanos), "{syntax:?} {text}");
                }
            }
        }
    }

    #[test]
    fn malformed_and_overflowing_durations_are_refused() {
        let malformed = ["", "+", "-", "5", "00", "h", ".s", "1..5h", "1h30", "1x", "1y", "1mo", "1ü", "1h-5m", "soon"];
        let huge = ["18446744073709551615d".into(), format!("{}w", "9".repeat(30)), format!("{}s", "9".repeat(99))];
        for text in malformed.into_iter().chain(huge.iter().map(String::as_str)) {
            assert_eq!([Go, Compose, Skein].map(|syntax| syntax.signed(text)), [None; 3], "{text}");
        }
    }

    #[test]
    fn only_signed_durations_may_be_negative() {
        assert_eq!(Skein.parse("1m"), Some(Duration::from_secs(60)));
        assert_eq!(["-1h", "-1ns", "1h ago"].map(|text| Skein.parse(text)), [None; 3]);
    }
}
