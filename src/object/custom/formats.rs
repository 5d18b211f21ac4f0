//! OpenAPI string and number formats, to the extent that upstream validates them.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::OnceLock;

use base64::Engine as _;
use regex::Regex;
use serde_json::Number;

use skein_base::duration::DurationSyntax;

use crate::go_base64::STANDARD;
use crate::go_regex;
use crate::validation::names;

use super::schema::{Schema, Type};

/// The formats that a regular expression defines.
const PATTERNS: [(&str, &str); 10] = [
    ("bsonobjectid", r"^[[:xdigit:]]{24}$"),
    ("uuid", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid3", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid4", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("uuid5", r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("ssn", r"^\d{3}[- ]\d{2}[- ]\d{4}$"),
    ("hexcolor", r"^#?([[:xdigit:]]{3}){1,2}$"),
    ("rgbcolor", r"^rgb\((\s*([1-9]?\d|1\d\d|2[0-4]\d|25[0-5])\s*,){2}\s*([1-9]?\d|1\d\d|2[0-4]\d|25[0-5])\s*\)$"),
    (
        "mac",
        r"(?i)^(\w\w((:\w\w){5}|(:\w\w){7}|(:\w\w){19}|(-\w\w){5}|(-\w\w){7}|(-\w\w){19})|\w{4}((\.\w{4}){2,3}|(\.\w{4}){9}))$",
    ),
    ("time", r"(?i)^([01]\d|2[0-3]):[0-5]\d:[0-5]\d(.\d+)?(z|[+-]\d\d:\d\d)$"),
];

/// The other string formats. As upstream, dashes in a format's name do not count.
const OTHERS: [&str; 17] = [
    "byte",
    "cidr",
    "creditcard",
    "date",
    "datetime",
    "duration",
    "email",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "k8slongname",
    "k8sshortname",
    "password",
    "uri",
];

/// Returns whether upstream knows `format` for values of this type.
pub fn is_known_format(kind: Option<Type>, format: &str) -> bool {
    match kind {
        None | Some(Type::String) => {
            let name = format.replace('-', "");
            OTHERS.contains(&&*name) || name != "time" && PATTERNS.iter().any(|(known, _)| *known == name)
        }
        Some(Type::Integer) => ["int32", "int64"].contains(&format),
        Some(Type::Number) => ["float", "double"].contains(&format),
        Some(_) => false,
    }
}

/// Returns the format of `schema`, if it has an effect.
pub(super) fn known(schema: &Schema) -> Option<&str> {
    schema.rules.format.as_deref().filter(|format| !schema.int_or_string && is_known_format(schema.kind, format))
}

/// Returns whether `text` is valid for `format`. Unknown formats accept any string.
pub fn is_valid_string(format: &str, text: &str) -> bool {
    match &*format.replace('-', "") {
        "datetime" => text.split_once(['T', 't']).is_some_and(|(date, time)| is_date(date) && matches("time", time)),
        "date" => is_date(text),
        "duration" => parse_duration(text).is_some(),
        "ipv4" => address(text).is_some() && text.contains('.'),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "mac" => matches("mac", text) && text.bytes().all(|b| b.is_ascii_hexdigit() || b":-.".contains(&b)),
        "byte" => !text.is_empty() && STANDARD.decode(text).is_ok(),
        "uri" => is_uri(text),
        "email" => is_email(text),
        "hostname" => is_hostname(text),
        "isbn" => is_isbn(text, 10) || is_isbn(text, 13),
        "isbn10" => is_isbn(text, 10),
        "isbn13" => is_isbn(text, 13),
        "creditcard" => is_card_number(text),
        "k8sshortname" => names::dns_label(text).is_empty(),
        "k8slongname" => names::dns_subdomain(text).is_empty(),
        other => other == "time" || matches(other, text),
    }
}

fn matches(name: &str, text: &str) -> bool {
    static COMPILED: [OnceLock<Regex>; PATTERNS.len()] = [const { OnceLock::new() }; PATTERNS.len()];
    let Some(at) = PATTERNS.iter().position(|(known, _)| *known == name) else { return true };
    COMPILED[at].get_or_init(|| go_regex::compile(PATTERNS[at].1).expect("the patterns are valid")).is_match(text)
}

/// Returns upstream's name for the range of the schema's type, if `number` is outside it.
pub(super) fn exceeded_range(schema: &Schema, number: &Number) -> Option<String> {
    let float = number.as_f64().unwrap_or_default();
    let fits = match (schema.kind?, known(schema)) {
        (Type::Integer, Some("int32")) => {
            float.fract() == 0.0 && (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&float)
        }
        (Type::Number, Some("float")) => float.abs() <= f64::from(f32::MAX),
        _ => true,
    };
    known(schema).filter(|_| !fits).map(|format| format!("{} with format {format}", schema.kind.map_or("", Type::name)))
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.as_bytes()[4] == b'-' && text.parse::<jiff::civil::Date>().is_ok()
}

/// The units of a duration: their abbreviations, the prefix of their long names, and their length in nanoseconds.
const UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs", "μs"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", 1_000_000_000),
    (&["m"], "min", 60_000_000_000),
    (&["h", "hr"], "hour", 3_600_000_000_000),
    (&["d"], "day", 86_400_000_000_000),
    (&["w", "wk"], "week", 604_800_000_000_000),
];

/// Parses the format `duration` to nanoseconds: a Go duration such as `-1.5h`, or else any text with amounts such as
/// `1d` or `22 weeks`, whose sum it is.
pub fn parse_duration(text: &str) -> Option<i64> {
    if let Some(duration) = DurationSyntax::Go.signed(text) {
        return duration.as_nanos().try_into().ok();
    }
    let (mut sum, mut rest) = (None, text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (amount, after) = split_while(&rest[start..], |c| c.is_ascii_digit());
        let (unit, after) = split_while(after.trim_start(), |c| c.is_ascii_alphabetic() || c == 'µ');
        let unit = unit.to_lowercase();
        if let Some((_, _, nanos)) =
            UNITS.iter().find(|(short, long, _)| short.contains(&&*unit) || unit.starts_with(long))
        {
            sum = Some(amount.parse::<i64>().ok()?.wrapping_mul(*nanos).wrapping_add(sum.unwrap_or(0)));
        }
        rest = after;
    }
    sum
}

fn split_while(text: &str, keep: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !keep(c)).unwrap_or(text.len()))
}

/// Parses an IP address. As upstream, the parts of an IPv4 address may have leading zeros.
fn address(text: &str) -> Option<IpAddr> {
    let part = |part: &str| part.parse::<u8>().ok().filter(|_| !part.starts_with('+'));
    let parts = || <[u8; 4]>::try_from(text.split('.').map(part).collect::<Option<Vec<_>>>()?).ok();
    text.parse().ok().or_else(|| parts().map(IpAddr::from))
}

fn is_cidr(text: &str) -> bool {
    let Some((ip, bits)) = text.split_once('/').filter(|(_, bits)| !bits.starts_with('+')) else { return false };
    address(ip).zip(bits.parse::<u8>().ok()).is_some_and(|(ip, bits)| bits <= if ip.is_ipv4() { 32 } else { 128 })
}

/// Returns whether Go accepts `text` as a request URI: an absolute path, or a scheme and what follows it.
fn is_uri(text: &str) -> bool {
    let location = text.split('?').next().unwrap_or_default();
    let is_escape = |after: &str| after.len() >= 2 && after.bytes().take(2).all(|b| b.is_ascii_hexdigit());
    if text.contains(|c: char| c.is_ascii_control()) || !location.split('%').skip(1).all(is_escape) {
        return false;
    }
    let Some((_, rest)) = location.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
        return text == "*" || text.starts_with('/');
    };
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()).unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|tail| tail.rsplit_once(':')).map_or("", |(_, port)| port);
    !authority.contains([' ', '\\', '^', '`', '{', '|', '}']) && port.bytes().all(|b| b.is_ascii_digit())
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

/// Returns whether `text` is a mail address, alone or after a name as in `Ann <a@example.com>`.
fn is_email(text: &str) -> bool {
    let text = text.trim();
    let address = text.strip_suffix('>').and_then(|text| text.rsplit_once('<')).map_or(text, |(_, address)| address);
    let is_atom = |atom: &str| !atom.is_empty() && !atom.contains(|c: char| c <= ' ' || "()<>[]:;@\\,\"".contains(c));
    let is_part = |part: &str, open, close| {
        part.split('.').all(is_atom) || part.len() > 2 && part.starts_with(open) && part.ends_with(close)
    };
    address.rsplit_once('@').is_some_and(|(user, host)| is_part(user, '"', '"') && is_part(host, '[', ']'))
}

/// Returns whether `text` is a host name. Of several labels, the last has only letters.
fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_alphanumeric() || "-$+<=>^`|~".contains(c);
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(is_allowed)
    };
    let is_top_level = |label: &str| label.chars().count() >= 2 && label.chars().all(char::is_alphabetic);
    text.len() <= 255
        && text.split('.').all(is_label)
        && text.rsplit_once('.').is_none_or(|(_, last)| is_top_level(last))
}

fn is_isbn(text: &str, length: usize) -> bool {
    let characters = text.chars().filter(|c| !c.is_ascii_whitespace() && *c != '-').enumerate();
    let digit = |(at, c): (usize, char)| if (length, at, c) == (10, 9, 'X') { Some(10) } else { c.to_digit(10) };
    let Some(digits) = characters.map(digit).collect::<Option<Vec<_>>>().filter(|d| d.len() == length) else {
        return false;
    };
    let weighted = |weight: fn(u32) -> u32| digits.iter().zip(0..).map(|(digit, at)| digit * weight(at)).sum::<u32>();
    if length == 10 { weighted(|at| at + 1) % 11 == 0 } else { weighted(|at| 1 + 2 * (at % 2)) % 10 == 0 }
}

/// Returns whether the digits in `text` have the length of a card number and pass the Luhn check.
fn is_card_number(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().rev().filter_map(|c| c.to_digit(10)).collect();
    let weighted = digits.iter().zip([1, 2].into_iter().cycle()).map(|(digit, weight)| digit * weight);
    (13..=16).contains(&digits.len()) && weighted.map(|n| n / 10 + n % 10).sum::<u32>() % 10 == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_valid_and_reject_invalid_values() {
        for (format, good, bad) in [
            ("date-time", "2025-11-23T07:25:30Z", "2025-11-23"),
            ("date-time", "2025-11-23T07:25:30.5+02:00", "yesterday"),
            ("date", "2025-11-23", "2025-13-01"),
            ("duration", "1h30m", "1x"),
            ("duration", "-1.5s", ""),
            ("duration", "1d", "1y"),
            ("uuid4", "7f8d9c1e-0000-4000-8000-000000000000", "7f8d9c1e-0000-3000-8000-000000000000"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("isbn10", "0321751043", "0321751044"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("ssn", "123-45-6789", "12-345-6789"),
            ("hexcolor", "#fff", "#ffff"),
            ("rgbcolor", "rgb(0, 10,255)", "rgb(0,0,256)"),
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
            ("k8s-short-name", "a-b", "a.b"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "00:1a:2b:3c:4d:5e", "00:1a:2b"),
            ("byte", "aGk=", "a"),
            ("uuid", "7f8d9c1e-0000-4000-8000-000000000000", "7f8d"),
            ("uri", "https://example.com/x", "no uri"),
            ("email", "a@example.com", "example.com"),
            ("hostname", "example.com", "-x"),
        ] {
            assert!(is_valid_string(format, good), "{format} {good}");
            assert!(!is_valid_string(format, bad), "{format} {bad}");
        }
        assert!(is_valid_string("unheard-of", "anything"));
        assert_eq!(parse_duration("1 day 2h"), Some(26 * 3_600_000_000_000));
        assert_eq!(parse_duration("-1m0.5s"), Some(-60_500_000_000));
    }
}
