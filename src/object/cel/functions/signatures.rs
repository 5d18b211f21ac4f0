//! The names and arities of CEL functions.

use super::super::expr::{Call, Expr};
use super::formats;

/// The minimum and maximum number of arguments, and the functions that take them.
type Signatures = &'static [(usize, usize, &'static str)];

const FUNCTIONS: Signatures = &[
    (0, 0, "optional.none"),
    (
        1,
        1,
        "base64.decode base64.encode bool bytes cidr double duration dyn format.named int ip ip.isCanonical isCIDR \
         isIP isQuantity isURL jsonpatch.escapeKey lists.range math.abs math.bitNot math.ceil math.floor \
         math.isFinite math.isInf math.isNaN math.round math.sign math.sqrt math.trunc optional.of \
         optional.ofNonZeroValue optional.unwrap quantity sign size string strings.quote timestamp type uint url",
    ),
    (1, 2, "isSemver semver"),
    (1, usize::MAX, "math.greatest math.least"),
    (
        2,
        2,
        "matches math.bitAnd math.bitOr math.bitShiftLeft math.bitShiftRight math.bitXor sets.contains \
         sets.equivalent sets.intersects",
    ),
];

const METHODS: Signatures = &[
    (
        0,
        0,
        "allowed asApproximateFloat asInteger distinct error errored family first getEscapedPath getHost \
         getHostname getPort getQuery getScheme hasValue ip isGlobalUnicast isInteger isLinkLocalMulticast \
         isLinkLocalUnicast isLoopback isSorted isUnspecified last lowerAscii major masked max min minor patch \
         prefixLength reason reverse sign size sort sum trim unwrapOpt upperAscii value",
    ),
    (
        0,
        1,
        "flatten getDate getDayOfMonth getDayOfWeek getDayOfYear getFullYear getHours getMilliseconds getMinutes \
         getMonth getSeconds join",
    ),
    (
        1,
        1,
        "add charAt check compareTo contains containsCIDR containsIP endsWith fieldSelector find format group \
         includes isGreaterThan isLessThan labelSelector matches name namespace or orValue path resource startsWith \
         sub subresource validate",
    ),
    (1, 2, "findAll indexOf lastIndexOf split substring"),
    (2, 2, "serviceAccount slice"),
    (2, 3, "replace"),
];

/// Function namespaces, such as `optional` in `optional.of`.
const NAMESPACES: &[&str] = &["base64", "format", "ip", "jsonpatch", "lists", "math", "optional", "sets", "strings"];

/// Returns whether a function exists with this name, call style and number of arguments.
pub fn is_declared(name: &str, is_method: bool, args: usize) -> bool {
    let mut fitting = if is_method { METHODS } else { FUNCTIONS }.iter().filter(|row| (row.0..=row.1).contains(&args));
    fitting.any(|(_, _, names)| names.split(' ').any(|known| known == name))
        || args == 0 && name.strip_prefix("format.").and_then(formats::named).is_some()
}

/// Returns the qualified name of a namespaced function, such as `optional.of`.
pub fn qualified_name(call: &Call) -> Option<String> {
    let Some(Expr::Name(namespace)) = &call.target else { return None };
    NAMESPACES.contains(&namespace.name.as_str()).then(|| format!("{}.{}", namespace.name, call.name))
}
