//! Helpers for reading the annotations by which objects opt in.

use std::time::Duration;

use serde_json::Value;

use skein_object::custom;
use skein_state::store::Entry;

/// The longest accepted duration, ten years. Adding it to a time cannot overflow.
const MAX_DURATION: Duration = Duration::from_hours(10 * 365 * 24);

/// An annotation whose value is not understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {value:?} of the annotation {annotation}: {reason}")]
pub struct Invalid {
    /// The annotation's name.
    pub annotation: String,
    /// The refused value.
    pub value: String,
    /// The rule that the value breaks, such as `must be "true" or "false"`.
    pub reason: String,
}

impl Invalid {
    /// Creates the error for `value` of `annotation`.
    pub fn new(annotation: &str, value: &str, reason: impl Into<String>) -> Self {
        Self { annotation: annotation.to_owned(), value: value.to_owned(), reason: reason.into() }
    }
}

/// Returns the annotation `name` of an object or a pod template.
pub fn get<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][name].as_str()
}

/// Reads the annotation `name` of an object or a pod template with [`parse_duration`].
pub fn duration(object: &Value, name: &str) -> Result<Option<Duration>, Invalid> {
    let invalid = |text| Invalid::new(name, text, "must be a duration such as 90s, 5m, 1h30m or 3d, up to ten years");
    get(object, name).map(|text| parse_duration(text).ok_or_else(|| invalid(text))).transpose()
}

/// Tests whether `text` occurs anywhere in the object's JSON, without parsing it. `false` proves that the object has no
/// annotation whose name contains `text`; after `true`, parse the object to be sure.
pub fn mentions(entry: &Entry, text: &str) -> bool {
    entry.mentions(text)
}

/// Parses a Go duration that may start with whole days: `0`, `90s`, `1.5h`, `3d`, `1d12h`. Refuses signs, spaces, and
/// more than ten years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    // The parser of the schema format skips what it does not understand and wraps around, so it gets only checked terms.
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let (mut total, mut rest) = (None, text);
    while !rest.is_empty() {
        let digits = rest.find(|c| !is_number(c))?;
        let end = rest[digits..].find(is_number).map_or(rest.len(), |unit| digits + unit);
        let limit = match &rest[digits..end] {
            "d" if !rest[..digits].contains('.') => 1e4,
            "h" => 1e6,
            "m" => 1e8,
            "s" | "ms" | "us" | "µs" | "ns" => 1e9,
            _ => return None,
        };
        rest[..digits].parse::<f64>().ok().filter(|amount| *amount <= limit)?;
        let term = Duration::from_nanos(custom::parse_duration(&rest[..end])?.try_into().ok()?);
        total = Some(term.checked_add(total.unwrap_or_default())?);
        rest = &rest[end..];
    }
    total.filter(|total| *total <= MAX_DURATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_go_durations_with_days() {
        for (text, seconds) in [("0", 0), ("0s", 0), ("90s", 90), ("1.5h", 5400), ("3d", 259_200), ("1d12h", 129_600)] {
            assert_eq!(parse_duration(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "5", "d", "-5m", "+5m", "5 m", "5m ", "1.5d", "1..5h", "3 days", "1h30", "3651d", "213504d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
