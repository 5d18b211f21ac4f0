//! Durations and sizes, as Compose writes them.

use std::time::Duration;

use skein_base::duration::DurationSyntax;

const SECOND: u128 = 1_000_000_000;

/// Parses a duration such as `1m30s`, `1.5h` or `2d`.
pub fn duration(text: &str) -> Option<Duration> {
    DurationSyntax::Compose.parse(text).filter(|_| !text.starts_with('-'))
}

/// Writes a duration as Go does: `1m30s`, `1h0m0s`, `1.5ms`.
pub(crate) fn duration_text(duration: Duration) -> String {
    let decimal = |value: u128, unit: u128| {
        let text = format!("{}.{:09}", value / unit, value % unit * (SECOND / unit));
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let (nanos, minutes) = (duration.as_nanos(), duration.as_secs() / 60);
    let seconds = decimal(nanos % (60 * SECOND), SECOND);
    match (minutes, nanos) {
        (60.., _) => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
        (1.., _) => format!("{minutes}m{seconds}s"),
        (_, 1..1_000) => format!("{nanos}ns"),
        (_, 1_000..1_000_000) => format!("{}µs", decimal(nanos, 1_000)),
        (_, 1_000_000..SECOND) => format!("{}ms", decimal(nanos, 1_000_000)),
        _ => format!("{seconds}s"),
    }
}

/// Parses a size such as `512`, `64m` or `1.5GB`. Every unit is a power of 1024.
pub fn bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let power = match unit.strip_prefix(' ').unwrap_or(unit).to_ascii_lowercase().as_bytes() {
        [] | [b'b'] => 0,
        [prefix] | [prefix, b'b'] | [prefix, b'i', b'b'] => b"kmgtp".iter().position(|known| known == prefix)? + 1,
        _ => return None,
    };
    i64::try_from(scaled(number, 1 << (10 * power))?).ok()
}

/// Multiplies a decimal number by a unit, rounding down.
fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(unit)? / 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?)
}
