//! The Kubernetes CEL library for semantic versions.

use std::rc::Rc;

use semver::Version;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::value::Val;

/// Calls `semver` or `isSemver`.
pub fn call_on_string<'a>(name: &str, text: &str, normalize: bool) -> EvalResult<'a> {
    let version = if normalize { Version::parse(&normalized(text)) } else { Version::parse(text) };
    match version {
        _ if name == "isSemver" => Ok(Val::Bool(version.is_ok())),
        Ok(version) => Ok(Val::Semver(Rc::new(version))),
        Err(why) => Err(EvalError::Error(format!("invalid semantic version {text:?}: {why}"))),
    }
}

/// Drops a leading `v` and leading zeros, and adds a missing minor and patch version.
fn normalized(text: &str) -> String {
    let trimmed = |part: &str| match part.trim_start_matches('0') {
        _ if part.len() < 2 => part.to_owned(),
        rest if rest.starts_with(|c: char| c.is_ascii_digit()) => rest.to_owned(),
        rest => format!("0{rest}"),
    };
    let mut parts: Vec<String> = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(trimmed).collect();
    parts.resize(3, "0".into());
    parts.join(".")
}

/// Calls a method of a version.
pub fn call<'a>(name: &str, version: &Version, args: &[Val<'a>]) -> EvalResult<'a> {
    let int = |number: u64| i64::try_from(number).map(Val::Int).map_err(|_| EvalError::from("integer overflow"));
    match (name, args) {
        ("major", []) => int(version.major),
        ("minor", []) => int(version.minor),
        ("patch", []) => int(version.patch),
        ("isGreaterThan", [Val::Semver(other)]) => Ok(Val::Bool(version.cmp_precedence(other).is_gt())),
        ("isLessThan", [Val::Semver(other)]) => Ok(Val::Bool(version.cmp_precedence(other).is_lt())),
        ("compareTo", [Val::Semver(other)]) => Ok(Val::Int(version.cmp_precedence(other) as i64)),
        _ => no_overload(),
    }
}
