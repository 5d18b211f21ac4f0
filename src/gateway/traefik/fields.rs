//! The types and fields of Middlewares and IngressRoutes that are implemented.

use serde_json::Value;

/// The fields of each type of Middleware, as `NAME:TYPE`. A type is `string`, `bool`, `count`, `integer`, `scalar`,
/// `list` (of strings), `map` (of strings), `counts` (a map of them), `any`, an entry of [`PARTS`], or a list of one,
/// written with a leading `*`.
const TYPES: [(&str, &str); 19] = [
    ("addPrefix", "prefix:string"),
    ("basicAuth", "secret:string realm:string removeHeader:bool headerField:string"),
    (
        "buffering",
        "maxRequestBodyBytes:count memRequestBodyBytes:count maxResponseBodyBytes:count memResponseBodyBytes:count \
         retryExpression:string",
    ),
    ("chain", "middlewares:*reference"),
    (
        "compress",
        "excludedContentTypes:list includedContentTypes:list minResponseBodyBytes:count encodings:list \
         defaultEncoding:string",
    ),
    ("errors", "status:list statusRewrites:counts service:service query:string"),
    (
        "forwardAuth",
        "address:string trustForwardHeader:bool authResponseHeaders:list authResponseHeadersRegex:string \
         authRequestHeaders:list addAuthCookiesToResponse:list preserveRequestMethod:bool preserveLocationHeader:bool \
         headerField:string maxResponseBodySize:scalar maxBodySize:scalar authSigninURL:string tls:tls",
    ),
    (
        "headers",
        "customRequestHeaders:map customResponseHeaders:map accessControlAllowCredentials:bool \
         accessControlAllowHeaders:list accessControlAllowMethods:list accessControlAllowOriginList:list \
         accessControlAllowOriginListRegex:list accessControlExposeHeaders:list accessControlMaxAge:count \
         addVaryHeader:bool allowedHosts:list hostsProxyHeaders:list sslProxyHeaders:map stsSeconds:count \
         stsIncludeSubdomains:bool stsPreload:bool forceSTSHeader:bool frameDeny:bool customFrameOptionsValue:string \
         contentTypeNosniff:bool browserXssFilter:bool customBrowserXSSValue:string contentSecurityPolicy:string \
         contentSecurityPolicyReportOnly:string publicKey:string referrerPolicy:string permissionsPolicy:string \
         featurePolicy:string isDevelopment:bool sslRedirect:bool sslTemporaryRedirect:bool sslHost:string \
         sslForceHost:bool",
    ),
    ("inFlightReq", "amount:count sourceCriterion:source"),
    ("ipAllowList", "sourceRange:list ipStrategy:strategy rejectStatusCode:count"),
    ("ipWhiteList", "sourceRange:list ipStrategy:strategy"),
    ("rateLimit", "average:count period:scalar burst:count sourceCriterion:source"),
    ("redirectRegex", "regex:string replacement:string permanent:bool"),
    ("redirectScheme", "scheme:string port:scalar permanent:bool"),
    ("replacePath", "path:string"),
    ("replacePathRegex", "regex:string replacement:string"),
    ("retry", "attempts:count initialInterval:scalar"),
    ("stripPrefix", "prefixes:list forceSlash:bool"),
    ("stripPrefixRegex", "regex:list"),
];

/// The fields of nested objects, and those of an IngressRoute.
const PARTS: [(&str, &str); 11] = [
    ("reference", "name:string namespace:string"),
    ("service", "name:string namespace:string port:scalar kind:string"),
    ("source", "ipStrategy:strategy requestHeaderName:string requestHost:bool"),
    ("strategy", "depth:count excludedIPs:list"),
    ("tls", "insecureSkipVerify:bool"),
    ("ingressRoute", "entryPoints:list ingressClassName:string routes:*any tls:routeTls"),
    ("routeTls", "secretName:string certResolver:string domains:*any options:reference store:reference"),
    (
        "route",
        "match:string kind:string priority:integer syntax:string middlewares:*reference services:*backend \
         observability:any",
    ),
    (
        "backend",
        "name:string namespace:string port:scalar kind:string weight:count scheme:string passHostHeader:bool \
         sticky:sticky strategy:string serversTransport:string nativeLB:bool nodePortLB:bool responseForwarding:any \
         healthCheck:any passiveHealthCheck:any",
    ),
    ("sticky", "cookie:cookie"),
    ("cookie", "name:string path:string domain:string maxAge:integer secure:bool httpOnly:bool sameSite:string"),
];

/// Returns the type of a Middleware and its settings.
///
/// # Errors
/// Names the first field that is not implemented or has the wrong type. No value is quoted, as it may be a credential.
pub fn check_fields(spec: &Value) -> Result<(&str, &Value), String> {
    let given: Vec<_> = spec.as_object().into_iter().flatten().filter(|(_, body)| !body.is_null()).take(2).collect();
    let (kind, body) = match given[..] {
        [one] => one,
        [] => return Err("spec names no type of Middleware".into()),
        _ => return Err("spec names several types of Middleware; write one Middleware for each".into()),
    };
    let path = format!("spec.{}", printable(kind));
    let (_, fields) = TYPES.iter().find(|(name, _)| name == kind).ok_or_else(|| format!("{path} is not supported"))?;
    check_object(&path, body, fields).map(|()| (kind.as_str(), body))
}

fn check_object(path: &str, object: &Value, fields: &str) -> Result<(), String> {
    let object = object.as_object().ok_or_else(|| format!("{path} must be an object"))?;
    for (name, value) in object.iter().filter(|(_, value)| !value.is_null()) {
        let path = format!("{path}.{}", printable(name));
        match fields.split_whitespace().find_map(|field| field.strip_prefix(name.as_str())?.strip_prefix(':')) {
            Some(kind) => check_value(&path, value, kind)?,
            // Charts spell out options that are off, which is the default of each.
            None if *value == false => {}
            None => return Err(format!("{path} is not supported")),
        }
    }
    Ok(())
}

/// Checks that the field at `path` has the type `kind`.
pub fn check_value(path: &str, value: &Value, kind: &str) -> Result<(), String> {
    if let Some((_, fields)) = PARTS.iter().find(|(name, _)| *name == kind) {
        return check_object(path, value, fields);
    }
    let (is_valid, expected) = match (kind, kind.strip_prefix('*').zip(value.as_array())) {
        (_, Some((kind, all))) => return all.iter().try_for_each(|item| check_value(path, item, kind)),
        ("any", _) => return Ok(()),
        ("integer", _) => (value.is_i64(), "a whole number"),
        ("string", _) => (value.is_string(), "a string"),
        ("bool", _) => (value.is_boolean(), "true or false"),
        ("count", _) => (value.is_u64(), "a whole number that is not negative"),
        ("scalar", _) => (value.is_string() || value.is_i64(), "a string or a whole number"),
        ("list", _) => (value.as_array().is_some_and(|all| all.iter().all(Value::is_string)), "a list of strings"),
        ("map", _) => (value.as_object().is_some_and(|all| all.values().all(Value::is_string)), "a map of strings"),
        ("counts", _) => (value.as_object().is_some_and(|all| all.values().all(Value::is_u64)), "a map of numbers"),
        _ => (false, "a list"),
    };
    if is_valid { Ok(()) } else { Err(format!("{path} must be {expected}")) }
}

/// Shortens and escapes a field's name for a message.
pub fn printable(name: &str) -> String {
    name.chars().take(64).flat_map(char::escape_debug).collect()
}
