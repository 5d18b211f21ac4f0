//! The types of unquoted scalars, as go-yaml resolves them: YAML 1.2, with the octal numbers, `_` and dates of 1.1.

use crate::load::node::Data;

/// Resolves an unquoted scalar.
pub fn resolve(text: &str) -> Data {
    let typed = match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(Data::Null),
        "true" | "True" | "TRUE" => Some(Data::Bool(true)),
        "false" | "False" | "FALSE" => Some(Data::Bool(false)),
        _ if text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) => {
            time(text).map(Data::Time).or_else(|| number(&text.replace('_', "")))
        }
        _ => None,
    };
    typed.unwrap_or_else(|| Data::Text(text.to_owned()))
}

fn number(text: &str) -> Option<Data> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if let (Ok(value), false) = (u64::from_str_radix(digits, radix), digits.starts_with('+')) {
        let value = if text.starts_with('-') { -i128::from(value) } else { i128::from(value) };
        return Some(i64::try_from(value).map_or_else(|_| Data::Text(value.to_string()), Data::Int));
    }
    text.parse().ok().filter(|value: &f64| value.is_finite()).map(Data::Float)
}

fn time(text: &str) -> Option<String> {
    let (date, clock) = text.split_once(['T', 't', ' ']).unwrap_or((text, "0:0:0Z"));
    let [year, month, day] = three(date, '-', 4)?;
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = [0, 31, 28 + u32::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (clock, zone) = clock.split_at(clock.find(['Z', '+', '-']).unwrap_or(clock.len()));
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    let [hour, minute, second] = three(clock, ':', 2)?;
    let zone = match (zone.as_bytes(), text.contains(' ')) {
        ([], true) | (b"Z" | b"+00:00", false) => "Z",
        ([b'+' | b'-', b'0'..=b'2', b'0'..=b'9', b':', b'0'..=b'5', b'0'..=b'9'], false) => zone,
        _ => return None,
    };
    let is_valid = date.find('-') == Some(4)
        && (1..=*days.get(month as usize)?).contains(&day)
        && (hour < 24 && minute < 60 && second < 60)
        && fraction.bytes().all(|b| b.is_ascii_digit());
    let fraction = format!(".{fraction}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    is_valid.then(|| format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}"))
}

/// Parses three numbers, of which the first has at most `width` digits and the others two.
fn three(text: &str, separator: char, width: usize) -> Option<[u32; 3]> {
    let mut parts = text.split(separator);
    let mut next = |width| parts.next().filter(|part| part.len() <= width && !part.starts_with('+'))?.parse().ok();
    let numbers = [next(width)?, next(2)?, next(2)?];
    parts.next().is_none().then_some(numbers)
}
