//! CEL string functions: substrings, regular expressions and formatting.

use std::borrow::Cow;

use regex::Regex;

use crate::custom::pattern;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::eval::Evaluator;
use super::super::time;
use super::super::url::Url;
use super::super::value::{Text, Val, double};
use super::{count, kubernetes};

/// Cost of compiling a regular expression that is not a literal in the expression.
const REGEX_COMPILE_COST: u64 = 10_000;

/// Calls a function whose receiver or first argument is a string.
pub fn call<'a>(evaluator: &mut Evaluator<'a, '_>, name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
    let Some(Val::Text(text)) = values.first() else { return no_overload() };
    evaluator.budget.spend(text.len() as u64 / 10)?;
    match (name, &values[1..]) {
        ("size", []) => Ok(count(text.chars().count())),
        ("contains", [Val::Text(part)]) => Ok(Val::Bool(text.contains(&**part))),
        ("startsWith", [Val::Text(part)]) => Ok(Val::Bool(text.starts_with(&**part))),
        ("endsWith", [Val::Text(part)]) => Ok(Val::Bool(text.ends_with(&**part))),
        ("lowerAscii", []) => Ok(Val::text(text.to_ascii_lowercase())),
        ("upperAscii", []) => Ok(Val::text(text.to_ascii_uppercase())),
        ("trim", []) => Ok(Val::text(text.trim())),
        ("timestamp", []) => {
            text.parse().map(Val::Time).map_err(|_| EvalError::Error(format!("invalid timestamp {:?}", &**text)))
        }
        ("duration", []) => time::parse_duration(text)
            .map(Val::Duration)
            .ok_or_else(|| EvalError::Error(format!("invalid duration {:?}", &**text))),
        ("isURL", []) => Ok(Val::Bool(Url::of(text).is_some())),
        ("charAt", [Val::Int(at)]) => substring(text, *at, at.saturating_add(1).min(length(text))),
        ("substring", [Val::Int(from)]) => substring(text, *from, length(text)),
        ("substring", [Val::Int(from), Val::Int(to)]) => substring(text, *from, *to),
        ("indexOf", [Val::Text(wanted)]) => index(text, wanted, 0),
        ("indexOf", [Val::Text(wanted), Val::Int(from)]) => index(text, wanted, *from),
        ("lastIndexOf", [Val::Text(wanted)]) => last_index(text, wanted, i64::MAX),
        ("lastIndexOf", [Val::Text(wanted), Val::Int(to)]) => last_index(text, wanted, *to),
        ("split", [Val::Text(separator)]) => split(evaluator, text, separator, -1),
        ("split", [Val::Text(separator), Val::Int(limit)]) => split(evaluator, text, separator, *limit),
        ("replace", [Val::Text(from), Val::Text(to)]) => replace(evaluator, text, from, to, -1),
        ("replace", [Val::Text(from), Val::Text(to), Val::Int(limit)]) => replace(evaluator, text, from, to, *limit),
        ("matches", [Val::Text(source)]) => Ok(Val::Bool(regex_for(evaluator, source, text)?.is_match(text))),
        ("find", [Val::Text(source)]) => {
            Ok(Val::text(regex_for(evaluator, source, text)?.find(text).map_or("", |found| found.as_str())))
        }
        ("findAll", [Val::Text(source)]) => find_all(evaluator, source, text, -1),
        ("findAll", [Val::Text(source), Val::Int(limit)]) => find_all(evaluator, source, text, *limit),
        ("format", [Val::List(list)]) => {
            let args: Vec<_> = list.iter().collect();
            evaluator.budget.spend(args.iter().map(|value| 1 + value.weight()).sum())?;
            formatted(text, &args).map(Val::text)
        }
        _ => kubernetes::call_on_string(name, text),
    }
}

/// Returns the compiled regular expression, and charges the cost of matching it against `text`.
fn regex_for<'a>(
    evaluator: &mut Evaluator<'a, '_>,
    source: &Text<'a>,
    text: &str,
) -> Result<Cow<'a, Regex>, EvalError> {
    let (length, size) = (1 + text.len() as u64 / 10, 1 + source.len() as u64 / 4);
    evaluator.budget.spend(length.saturating_mul(size))?;
    if let Some(known) = evaluator.patterns.get(&**source).and_then(|pattern| pattern.regex()) {
        return Ok(Cow::Borrowed(known));
    }
    evaluator.budget.spend(REGEX_COMPILE_COST)?;
    pattern(source).map(Cow::Owned).map_err(|why| EvalError::Error(format!("error parsing regexp: {why}")))
}

fn find_all<'a>(evaluator: &mut Evaluator<'a, '_>, source: &Text<'a>, text: &str, limit: i64) -> EvalResult<'a> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let regex = regex_for(evaluator, source, text)?;
    let found: Vec<_> = regex.find_iter(text).take(limit).map(|found| Val::text(found.as_str())).collect();
    evaluator.budget.spend(found.len() as u64)?;
    Ok(Val::list(found))
}

fn length(text: &str) -> i64 {
    i64::try_from(text.chars().count()).unwrap_or(i64::MAX)
}

/// Returns the characters in the range `from..to`.
fn substring<'a>(text: &str, from: i64, to: i64) -> EvalResult<'a> {
    let all = length(text);
    if from < 0 || from > all {
        return Err(EvalError::Error(format!("index out of range: {from}")));
    }
    if to < from || to > all {
        return Err(EvalError::Error(format!("invalid substring range. start: {from}, end: {to}")));
    }
    let number = |n: i64| usize::try_from(n).unwrap_or_default();
    Ok(Val::text(text.chars().skip(number(from)).take(number(to - from)).collect::<String>()))
}

/// Converts a byte offset to a character index, or -1 for `None`.
fn char_index<'a>(text: &str, byte: Option<usize>) -> Val<'a> {
    byte.map_or(Val::Int(-1), |byte| count(text[..byte].chars().count()))
}

/// Converts a character index to a byte offset, clamped to the end of `text`.
fn byte_offset(text: &str, character: i64) -> usize {
    let number = usize::try_from(character).unwrap_or_default();
    text.char_indices().nth(number).map_or(text.len(), |(at, _)| at)
}

fn index<'a>(text: &str, wanted: &str, from: i64) -> EvalResult<'a> {
    if from < 0 || from > length(text) {
        return Err(EvalError::Error(format!("index out of range: {from}")));
    }
    let from = byte_offset(text, from);
    Ok(char_index(text, text[from..].find(wanted).map(|at| at + from)))
}

fn last_index<'a>(text: &str, wanted: &str, to: i64) -> EvalResult<'a> {
    if to < 0 {
        return Err(EvalError::Error(format!("index out of range: {to}")));
    }
    let end = byte_offset(text, to).saturating_add(wanted.len()).min(text.len());
    let end = (end..=text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    Ok(char_index(text, text[..end].rfind(wanted)))
}

fn split<'a>(evaluator: &mut Evaluator<'a, '_>, text: &str, separator: &str, limit: i64) -> EvalResult<'a> {
    let parts: Vec<Val<'a>> = match usize::try_from(limit) {
        Ok(0) => Vec::new(),
        Ok(limit) if separator.is_empty() => {
            let split_at = byte_offset(text, i64::try_from(limit - 1).unwrap_or(i64::MAX));
            let (singles, rest) = text.split_at(split_at);
            let singles = singles.chars().map(|c| Val::text(c.to_string()));
            singles.chain((!rest.is_empty()).then(|| Val::text(rest))).collect()
        }
        Ok(limit) => text.splitn(limit, separator).map(Val::text).collect(),
        Err(_) if separator.is_empty() => text.chars().map(|c| Val::text(c.to_string())).collect(),
        Err(_) => text.split(separator).map(Val::text).collect(),
    };
    evaluator.budget.spend(parts.len() as u64)?;
    Ok(Val::list(parts))
}

fn replace<'a>(evaluator: &mut Evaluator<'a, '_>, text: &str, from: &str, to: &str, limit: i64) -> EvalResult<'a> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let found = text.matches(from).take(limit).count() as u64;
    evaluator.budget.spend(found.saturating_mul(to.len() as u64) / 10)?;
    Ok(Val::text(text.replacen(from, to, limit)))
}

/// Converts a value to a string, as CEL's `string()` does.
pub fn string(value: &Val<'_>) -> Result<String, EvalError> {
    Ok(match value {
        Val::Text(text) => text.to_string(),
        Val::Bool(value) => value.to_string(),
        Val::Int(number) => number.to_string(),
        Val::Uint(number) => number.to_string(),
        Val::Double(number) => number.to_string(),
        Val::Bytes(bytes) => {
            String::from_utf8(bytes.to_vec()).map_err(|_| EvalError::from("invalid UTF-8 in bytes"))?
        }
        Val::Time(time) => time.to_string(),
        Val::Duration(nanos) => time::format_duration(*nanos),
        Val::Address(address) => address.to_string(),
        Val::Network(network) => network.to_string(),
        _ => return no_overload(),
    })
}

/// Formats any value for display, including those that `string()` rejects.
pub fn display(value: &Val<'_>) -> String {
    let all = |parts: Vec<String>| parts.join(", ");
    match value {
        Val::Null => "null".into(),
        Val::Type(name) => (*name).into(),
        Val::Quantity(quantity) => quantity.to_string(),
        Val::List(list) => format!("[{}]", all(list.iter().map(|item| display(&item)).collect())),
        Val::Map(map) => {
            let entries = map.entries();
            format!("{{{}}}", all(entries.iter().map(|(k, v)| format!("{}: {}", display(k), display(v))).collect()))
        }
        Val::Optional(Some(inner)) => format!("optional({})", display(inner)),
        other => string(other).unwrap_or_else(|_| other.type_name().into()),
    }
}

/// Implements `format`: substitutes values for clauses such as `%s`, `%d` and `%.2f`.
fn formatted(text: &str, args: &[Val<'_>]) -> Result<String, EvalError> {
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
        ('s', value) => display(value),
        ('d', Val::Int(_) | Val::Uint(_)) => display(value),
        ('f', _) if double(value).is_some() => format!("{:.digits$}", double(value).unwrap_or_default()),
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
