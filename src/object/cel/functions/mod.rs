//! The CEL standard functions and the Kubernetes extension libraries.

mod formats;
mod kubernetes;
mod lists;
mod math;
mod numbers;
mod printf;
mod signatures;
mod strings;
mod versions;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;

use super::budget::{EvalError, EvalResult, no_overload};
use super::eval::Evaluator;
use super::expr::Call;
use super::time;
use super::value::{Val, values_equal};

pub use lists::sorted;
pub use numbers::arithmetic;
pub use signatures::{is_declared, qualified_name};
pub use strings::{display, stored_regex};

/// Cost of loading a time zone from the database.
const ZONE_COST: u64 = 200;

/// Calls a function.
pub fn call<'a>(evaluator: &mut Evaluator<'a, '_>, call: &'a Call) -> EvalResult<'a> {
    let mut values = Vec::with_capacity(1 + call.args.len());
    if let Some(target) = &call.target {
        values.push(evaluator.eval(target)?);
    }
    if let ("or" | "orValue", [Val::Optional(Some(value))]) = (&*call.name, &*values) {
        // Short-circuit: the alternative is not evaluated.
        return Ok(if call.name == "or" { values[0].clone() } else { (**value).clone() });
    }
    for arg in &call.args {
        values.push(evaluator.eval(arg)?);
    }
    if let [Val::Time(_), Val::Text(zone)] = &*values {
        evaluator.budget.spend(if zone.contains(':') { 1 } else { ZONE_COST })?;
    }
    match call_generic(&call.name, &values)? {
        Some(found) => Ok(found),
        None => call_on_value(evaluator, &call.name, &values),
    }
}

/// Calls a function according to the type of its receiver or first argument.
fn call_on_value<'a>(evaluator: &mut Evaluator<'a, '_>, name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
    match values {
        [Val::Authorizer(authorizer), args @ ..] => authorizer.call(name, args, evaluator.budget),
        [Val::List(_), ..] if !name.starts_with("math.") => lists::call(evaluator, name, values),
        [Val::Text(_), ..] if name != "includes" => strings::call(evaluator, name, values),
        _ => {
            evaluator.budget.spend(values.iter().map(Val::weight).sum())?;
            match (name, values) {
                ("includes", [one, other]) => Ok(Val::Bool(values_equal(one, other))),
                ("lists.range", [Val::Int(end)]) => lists::range(evaluator.budget, *end),
                ("base64.encode", [Val::Bytes(bytes)]) => Ok(Val::text(STANDARD.encode(bytes))),
                ("validate", [Val::Format(format), Val::Text(text)]) => Ok(formats::validate(format, text)),
                (_, []) => name.strip_prefix("format.").and_then(formats::named).map_or_else(no_overload, Ok),
                (_, [Val::Semver(version), args @ ..]) => versions::call(name, version, args),
                _ => match name.strip_prefix("math.") {
                    Some(name) => math::call(name, values),
                    None => kubernetes::call(name, values),
                },
            }
        }
    }
}

/// Calls a function that is not specific to one receiver type. Returns `None` if no such function matches.
fn call_generic<'a>(name: &str, values: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    Ok(Some(match (name, values) {
        ("dyn", [value]) => value.clone(),
        ("type", [value]) => Val::Type(value.type_name()),
        ("optional.none", []) => Val::Optional(None),
        ("optional.of", [value]) => Val::optional(Some(value.clone())),
        ("optional.ofNonZeroValue", [value]) => Val::optional((!is_zero(value)).then(|| value.clone())),
        ("or" | "orValue", [Val::Optional(None), other]) => other.clone(),
        ("hasValue", [Val::Optional(value)]) => Val::Bool(value.is_some()),
        ("value", [Val::Optional(value)]) => match value {
            Some(value) => (**value).clone(),
            None => return Err("optional.none() dereference".into()),
        },
        ("int" | "uint" | "double" | "bool", [value]) => numbers::convert(name, value)?,
        ("string", [value]) => Val::text(strings::string(value)?),
        ("bytes", [Val::Text(text)]) => Val::Bytes(text.as_bytes().into()),
        ("bytes", [Val::Bytes(bytes)]) => Val::Bytes(bytes.clone()),
        ("size", [Val::Bytes(bytes)]) => count(bytes.len()),
        ("size", [Val::Map(map)]) => count(map.len()),
        ("timestamp", [Val::Time(time)]) => Val::Time(*time),
        ("timestamp", [Val::Int(seconds)]) => {
            Val::Time(Timestamp::from_second(*seconds).map_err(|_| EvalError::from("timestamp overflow"))?)
        }
        ("duration", [Val::Duration(nanos)]) => Val::Duration(*nanos),
        (part, [Val::Time(at)]) if part.starts_with("get") => {
            Val::Int(time::component(*at, part, None).map_err(EvalError::Error)?)
        }
        (part, [Val::Time(at), Val::Text(zone)]) if part.starts_with("get") => {
            Val::Int(time::component(*at, part, Some(zone)).map_err(EvalError::Error)?)
        }
        ("getHours" | "getMinutes" | "getSeconds" | "getMilliseconds", [Val::Duration(nanos)]) => {
            Val::Int(time::in_units(*nanos, name))
        }
        _ => return Ok(None),
    }))
}

/// Converts a count to a CEL `int`, saturating.
fn count<'a>(number: usize) -> Val<'a> {
    Val::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn is_zero(value: &Val<'_>) -> bool {
    match value {
        Val::Null | Val::Optional(None) => true,
        Val::Bool(value) => !value,
        Val::Int(number) => *number == 0,
        Val::Uint(number) => *number == 0,
        Val::Double(number) => *number == 0.0,
        Val::Text(text) => text.is_empty(),
        Val::Bytes(bytes) => bytes.is_empty(),
        Val::List(list) => list.len() == 0,
        Val::Map(map) => map.len() == 0,
        _ => false,
    }
}
