//! The CEL string function `format`, and Go's notation for doubles.

use super::super::budget::EvalError;
use super::super::value::{Val, double};
use super::strings::{display, quote};

/// Implements `format`: substitutes values for clauses such as `%s`, `%d` and `%.2f`.
pub fn formatted(text: &str, args: &[Val<'_>]) -> Result<String, EvalError> {
    let (mut found, mut rest, mut args) = (String::new(), text, args.iter());
    while let Some((before, after)) = rest.split_once('%') {
        found.push_str(before);
        if let Some(after) = after.strip_prefix('%') {
            found.push('%');
            rest = after;
            continue;
        }
        let verb = after.find(|c: char| c != '.' && !c.is_ascii_digit()).ok_or("unexpected end of format string")?;
        let digits = after[..verb].strip_prefix('.').unwrap_or("6").parse().unwrap_or(6_usize).min(100);
        let conversion = after[verb..].chars().next().unwrap_or_default();
        let value = args.next().ok_or("index out of range in the arguments of format")?;
        found.push_str(&format_clause(conversion, digits, value)?);
        rest = &after[verb + conversion.len_utf8()..];
    }
    found.push_str(rest);
    Ok(found)
}

fn format_clause(conversion: char, digits: usize, value: &Val<'_>) -> Result<String, EvalError> {
    Ok(match (conversion, value) {
        ('s', Val::List(_) | Val::Map(_)) => literal(value),
        ('s', value) => display(value),
        ('d', Val::Int(_) | Val::Uint(_)) => display(value),
        ('f', _) if double(value).is_some() => grouped(&format!("{:.digits$}", double(value).unwrap_or_default())),
        ('e', _) if double(value).is_some() => format!("{:.digits$e}", double(value).unwrap_or_default()),
        ('b', Val::Bool(value)) => u8::from(*value).to_string(),
        ('b', Val::Int(number)) => format!("{number:b}"),
        ('o', Val::Int(number)) => format!("{number:o}"),
        ('x', Val::Int(number)) => format!("{number:x}"),
        ('X', Val::Int(number)) => format!("{number:X}"),
        ('x', Val::Text(text)) => hex::encode(text.as_bytes()),
        ('X', Val::Text(text)) => hex::encode_upper(text.as_bytes()),
        ('d' | 'f' | 'e' | 'b' | 'o' | 'x' | 'X', _) => {
            return Err(EvalError::Error(format!("%{conversion} cannot format a value of type {}", value.type_name())));
        }
        _ => {
            return Err(EvalError::Error(format!(
                "could not parse formatting clause: unrecognized formatting clause {conversion:?}"
            )));
        }
    })
}

/// Formats a value inside a list or map, where strings are quoted.
fn literal(value: &Val<'_>) -> String {
    match value {
        Val::Text(text) => quote(text),
        Val::Double(number) => format!("{number:.6}"),
        Val::List(list) => format!("[{}]", list.iter().map(|item| literal(&item)).collect::<Vec<_>>().join(", ")),
        Val::Map(map) => {
            let mut entries: Vec<_> =
                map.entries().iter().map(|(k, v)| format!("{}:{}", literal(k), literal(v))).collect();
            entries.sort();
            format!("{{{}}}", entries.join(", "))
        }
        other => display(other),
    }
}

/// Separates the thousands of a number by commas, as upstream's English locale does.
fn grouped(number: &str) -> String {
    let end = number.find('.').unwrap_or(number.len());
    let mut found = String::new();
    for (at, c) in number.char_indices() {
        found.push(c);
        if c.is_ascii_digit() && at + 1 < end && (end - at - 1).is_multiple_of(3) {
            found.push(',');
        }
    }
    found
}

/// Formats a double like Go's `%g`: `0.5`, `1e+06`.
pub fn shortest(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ if number == f64::INFINITY => "+Inf".into(),
        _ if number == f64::NEG_INFINITY => "-Inf".into(),
        _ => number.to_string(),
    }
}
