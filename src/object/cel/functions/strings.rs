//! CEL string functions: substrings, regular expressions and formatting.

use std::borrow::Cow;

use base64::Engine as _;
use regex::{Regex, RegexBuilder};

use crate::go_base64::STANDARD_NO_PAD;
use crate::go_regex;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::eval::Evaluator;
use super::super::time;
use super::super::value::{Text, Val};
use super::{count, formats, kubernetes, printf, versions};

/// Cost of compiling a regular expression that is not a literal in the expression.
const REGEX_COMPILE_COST: u64 = 10_000;
/// Maximum size of a compiled pattern in Rust's dialect.
const MAX_PATTERN_BYTES: usize = 1 << 20;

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
        ("charAt", [Val::Int(at)]) => substring(text, *at, at.saturating_add(1).min(length(text))),
        ("substring", [Val::Int(from)]) => substring(text, *from, length(text)),
        ("substring", [Val::Int(from), Val::Int(to)]) => substring(text, *from, *to),
        ("indexOf", [Val::Text(wanted)]) => index(text, wanted, 0),
        ("indexOf", [Val::Text(wanted), Val::Int(from)]) => index(text, wanted, *from),
        ("lastIndexOf", [Val::Text(wanted)]) => last_index(text, wanted, i64::MAX),
        ("lastIndexOf", [Val::Text(wanted), Val::Int(to)]) if *to >= length(text) && !wanted.is_empty() => {
            Ok(Val::Int(-1))
        }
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
            printf::formatted(text, &args).map(Val::text)
        }
        (_, args) => call_in_library(name, text, args),
    }
}

/// Calls a function that converts a string to or from the form of another library.
fn call_in_library<'a>(name: &str, text: &str, args: &[Val<'a>]) -> EvalResult<'a> {
    match (name, args) {
        ("semver" | "isSemver", []) => versions::call_on_string(name, text, false),
        ("semver" | "isSemver", [Val::Bool(normalize)]) => versions::call_on_string(name, text, *normalize),
        ("format.named", []) => Ok(Val::optional(formats::named(text))),
        ("jsonpatch.escapeKey", []) => Ok(Val::text(text.replace('~', "~0").replace('/', "~1"))),
        ("strings.quote", []) => Ok(Val::text(quote(text))),
        ("base64.decode", []) => match STANDARD_NO_PAD.decode(text.trim_end_matches('=')) {
            Ok(bytes) => Ok(Val::Bytes(bytes.into())),
            Err(_) => Err("illegal base64 data".into()),
        },
        _ => kubernetes::call_on_string(name, text),
    }
}

/// Implements `strings.quote`.
pub fn quote(text: &str) -> String {
    const SPECIAL: &str = "\u{7}\u{8}\u{c}\n\r\t\u{b}\\\"";
    const LETTERS: &[u8] = b"abfnrtv\\\"";
    let mut quoted = String::from('"');
    for c in text.chars() {
        match SPECIAL.find(c) {
            Some(at) => quoted.extend(['\\', LETTERS[at].into()]),
            None => quoted.push(c),
        }
    }
    quoted + "\""
}

/// Compiles a pattern of a stored expression. Earlier releases accepted Rust's dialect, so it remains a fallback.
///
/// # Errors
/// The error in Go's dialect.
pub fn stored_regex(source: &str) -> Result<Regex, String> {
    go_regex::compile(source)
        .or_else(|why| RegexBuilder::new(source).size_limit(MAX_PATTERN_BYTES).build().or(Err(why)))
}

/// Returns the compiled regular expression, and charges the cost of matching it against `text`.
fn regex_for<'a>(
    evaluator: &mut Evaluator<'a, '_>,
    source: &Text<'a>,
    text: &str,
) -> Result<Cow<'a, Regex>, EvalError> {
    let (length, size) = (1 + text.len() as u64 / 10, 1 + source.len() as u64 / 4);
    evaluator.budget.spend(length.saturating_mul(size))?;
    if let Some(known) = evaluator.patterns.get(&**source) {
        return Ok(Cow::Borrowed(known));
    }
    evaluator.budget.spend(REGEX_COMPILE_COST)?;
    go_regex::compile(source).map(Cow::Owned).map_err(EvalError::Error)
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
    if from < 0 {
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
        Val::Double(number) => printf::shortest(*number),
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
        Val::Type(name) | Val::Format(name) => (*name).into(),
        Val::Semver(version) => version.to_string(),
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
