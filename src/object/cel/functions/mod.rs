//! The CEL standard functions and the Kubernetes extension libraries.

mod kubernetes;
mod lists;
mod numbers;
mod strings;

use super::budget::{EvalError, EvalResult};
use super::eval::Evaluator;
use super::expr::{Call, Expr};
use super::time;
use super::value::Val;

pub use numbers::arithmetic;
pub use strings::display;

/// Supported functions: name, whether it is a method, and the minimum and maximum number of arguments.
const FUNCTIONS: &[(&str, bool, usize, usize)] = &[
    ("bool", false, 1, 1),
    ("bytes", false, 1, 1),
    ("cidr", false, 1, 1),
    ("double", false, 1, 1),
    ("duration", false, 1, 1),
    ("dyn", false, 1, 1),
    ("int", false, 1, 1),
    ("ip", false, 1, 1),
    ("ip.isCanonical", false, 1, 1),
    ("isCIDR", false, 1, 1),
    ("isIP", false, 1, 1),
    ("isQuantity", false, 1, 1),
    ("isURL", false, 1, 1),
    ("matches", false, 2, 2),
    ("optional.none", false, 0, 0),
    ("optional.of", false, 1, 1),
    ("optional.ofNonZeroValue", false, 1, 1),
    ("quantity", false, 1, 1),
    ("sets.contains", false, 2, 2),
    ("sets.equivalent", false, 2, 2),
    ("sets.intersects", false, 2, 2),
    ("size", false, 1, 1),
    ("string", false, 1, 1),
    ("timestamp", false, 1, 1),
    ("type", false, 1, 1),
    ("uint", false, 1, 1),
    ("url", false, 1, 1),
    ("add", true, 1, 1),
    ("asApproximateFloat", true, 0, 0),
    ("asInteger", true, 0, 0),
    ("charAt", true, 1, 1),
    ("compareTo", true, 1, 1),
    ("contains", true, 1, 1),
    ("containsCIDR", true, 1, 1),
    ("containsIP", true, 1, 1),
    ("endsWith", true, 1, 1),
    ("family", true, 0, 0),
    ("find", true, 1, 1),
    ("findAll", true, 1, 2),
    ("format", true, 1, 1),
    ("getDate", true, 0, 1),
    ("getDayOfMonth", true, 0, 1),
    ("getDayOfWeek", true, 0, 1),
    ("getDayOfYear", true, 0, 1),
    ("getEscapedPath", true, 0, 0),
    ("getFullYear", true, 0, 1),
    ("getHost", true, 0, 0),
    ("getHostname", true, 0, 0),
    ("getHours", true, 0, 1),
    ("getMilliseconds", true, 0, 1),
    ("getMinutes", true, 0, 1),
    ("getMonth", true, 0, 1),
    ("getPort", true, 0, 0),
    ("getQuery", true, 0, 0),
    ("getScheme", true, 0, 0),
    ("getSeconds", true, 0, 1),
    ("hasValue", true, 0, 0),
    ("indexOf", true, 1, 2),
    ("ip", true, 0, 0),
    ("isGlobalUnicast", true, 0, 0),
    ("isGreaterThan", true, 1, 1),
    ("isInteger", true, 0, 0),
    ("isLessThan", true, 1, 1),
    ("isLinkLocalMulticast", true, 0, 0),
    ("isLinkLocalUnicast", true, 0, 0),
    ("isLoopback", true, 0, 0),
    ("isSorted", true, 0, 0),
    ("isUnspecified", true, 0, 0),
    ("join", true, 0, 1),
    ("lastIndexOf", true, 1, 2),
    ("lowerAscii", true, 0, 0),
    ("masked", true, 0, 0),
    ("matches", true, 1, 1),
    ("max", true, 0, 0),
    ("min", true, 0, 0),
    ("or", true, 1, 1),
    ("orValue", true, 1, 1),
    ("prefixLength", true, 0, 0),
    ("replace", true, 2, 3),
    ("sign", true, 0, 0),
    ("size", true, 0, 0),
    ("split", true, 1, 2),
    ("startsWith", true, 1, 1),
    ("sub", true, 1, 1),
    ("substring", true, 1, 2),
    ("sum", true, 0, 0),
    ("trim", true, 0, 0),
    ("upperAscii", true, 0, 0),
    ("value", true, 0, 0),
];

/// Kubernetes CEL functions that are not implemented. An expression that uses one is valid but is not evaluated.
const UNSUPPORTED: &[&str] = &[
    "allowed",
    "authorizer",
    "base64",
    "check",
    "distinct",
    "first",
    "flatten",
    "group",
    "isSemver",
    "jsonpatch",
    "last",
    "lists",
    "major",
    "math",
    "minor",
    "named",
    "patch",
    "path",
    "reason",
    "resource",
    "reverse",
    "semver",
    "serviceAccount",
    "slice",
    "sort",
    "sortBy",
    "subresource",
    "transformMapEntry",
    "validate",
];

/// Function namespaces, such as `optional` in `optional.of`.
const NAMESPACES: &[&str] = &["ip", "optional", "sets"];

/// The result of looking up a function signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionSupport {
    /// The function is implemented with this signature.
    Supported,
    /// The function exists in Kubernetes but is not implemented.
    Unsupported,
    /// No function has this signature.
    Undeclared,
}

/// Looks up a function by name, call style and number of arguments.
pub fn lookup(name: &str, method: bool, args: usize) -> FunctionSupport {
    let fits =
        |(n, m, min, max): &(&str, bool, usize, usize)| *n == name && *m == method && (*min..=*max).contains(&args);
    match () {
        () if FUNCTIONS.iter().any(fits) => FunctionSupport::Supported,
        () if UNSUPPORTED.contains(&name) => FunctionSupport::Unsupported,
        () => FunctionSupport::Undeclared,
    }
}

/// Returns the qualified name of a namespaced function, such as `optional.of`.
pub fn qualified_name(call: &Call) -> Option<String> {
    let Some(Expr::Name(namespace)) = &call.target else { return None };
    NAMESPACES.contains(&namespace.name.as_str()).then(|| format!("{}.{}", namespace.name, call.name))
}

/// Returns whether `name` is a function namespace that is not implemented.
pub fn is_unsupported_namespace(name: &str) -> bool {
    ["authorizer", "base64", "format", "jsonpatch", "lists", "math", "strings"].contains(&name)
}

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
    let found = call_generic(&call.name, &values)?;
    if let Some(found) = found {
        return Ok(found);
    }
    match values.first() {
        Some(Val::Text(_)) => strings::call(evaluator, &call.name, &values),
        Some(Val::List(_)) => lists::call(evaluator, &call.name, &values),
        _ => kubernetes::call(&call.name, &values),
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
