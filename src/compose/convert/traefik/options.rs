//! Turns the labels of a middleware into the `spec` of a Middleware object.

use serde_json::{Value, json};

use super::labels::{Section, is_true, list};

/// The options of each type that the gateway implements, as `NAME` for a string, or followed by `?` for a boolean, `#`
/// for a number, `,` for a list and `.` for a map. Labels ignore case and have no types, but objects have both.
const TYPES: [(&str, &str); 18] = [
    ("addPrefix", "prefix"),
    ("basicAuth", "users, usersFile realm removeHeader? headerField"),
    (
        "buffering",
        "maxRequestBodyBytes# memRequestBodyBytes# maxResponseBodyBytes# memResponseBodyBytes# retryExpression",
    ),
    ("chain", "middlewares,"),
    ("compress", "excludedContentTypes, includedContentTypes, minResponseBodyBytes# encodings, defaultEncoding"),
    (
        "forwardAuth",
        "address trustForwardHeader? authResponseHeaders, authResponseHeadersRegex authRequestHeaders, \
         addAuthCookiesToResponse, preserveRequestMethod? preserveLocationHeader? headerField maxResponseBodySize \
         maxBodySize authSigninURL tls.insecureSkipVerify?",
    ),
    (
        "headers",
        "customRequestHeaders. customResponseHeaders. accessControlAllowCredentials? accessControlAllowHeaders, \
         accessControlAllowMethods, accessControlAllowOriginList, accessControlAllowOriginListRegex, \
         accessControlExposeHeaders, accessControlMaxAge# addVaryHeader? allowedHosts, hostsProxyHeaders, \
         sslProxyHeaders. stsSeconds# stsIncludeSubdomains? stsPreload? forceSTSHeader? frameDeny? \
         customFrameOptionsValue contentTypeNosniff? browserXssFilter? customBrowserXSSValue contentSecurityPolicy \
         contentSecurityPolicyReportOnly publicKey referrerPolicy permissionsPolicy featurePolicy isDevelopment? \
         sslRedirect? sslTemporaryRedirect? sslHost sslForceHost?",
    ),
    (
        "inFlightReq",
        "amount# sourceCriterion.ipStrategy.depth# sourceCriterion.ipStrategy.excludedIPs, \
         sourceCriterion.requestHeaderName sourceCriterion.requestHost?",
    ),
    ("ipAllowList", "sourceRange, ipStrategy.depth# ipStrategy.excludedIPs, rejectStatusCode#"),
    ("ipWhiteList", "sourceRange, ipStrategy.depth# ipStrategy.excludedIPs,"),
    (
        "rateLimit",
        "average# period burst# sourceCriterion.ipStrategy.depth# sourceCriterion.ipStrategy.excludedIPs, \
         sourceCriterion.requestHeaderName sourceCriterion.requestHost?",
    ),
    ("redirectRegex", "regex replacement permanent?"),
    ("redirectScheme", "scheme port permanent?"),
    ("replacePath", "path"),
    ("replacePathRegex", "regex replacement"),
    ("retry", "attempts# initialInterval"),
    ("stripPrefix", "prefixes, forceSlash?"),
    ("stripPrefixRegex", "regex,"),
];

/// Returns the type of a middleware and its options, or the first option that is not understood. Values are not quoted,
/// since they may be credentials.
pub fn spec(section: &Section<'_>) -> Result<(&'static str, Value), String> {
    let (mut found, mut body) = (None, json!({}));
    for (key, value) in &section.options {
        let (kind, option) = key.split_once('.').unwrap_or((key, ""));
        let known = TYPES.iter().find(|(name, _)| name.eq_ignore_ascii_case(kind));
        let (kind, options) = known.ok_or_else(|| format!("the type {kind:?} is not supported"))?;
        if *found.get_or_insert(*kind) != *kind {
            return Err("it has several types".into());
        }
        let is_switch = option.is_empty() && *kind == "compress" && is_true(value);
        if !is_switch && !options.split(' ').any(|known| set(&mut body, known, option, value)) {
            return Err(format!("the option {key:?} is not supported, or its value has the wrong type"));
        }
    }
    Ok((found.ok_or("it has no type")?, body))
}

/// Stores `value` in `body` if `option` is the entry `known` of [`TYPES`] and the value fits it.
fn set(body: &mut Value, known: &str, option: &str, value: &str) -> bool {
    let name = known.trim_end_matches(['?', '#', ',', '.']);
    let Some((_, rest)) = option.split_at_checked(name.len()).filter(|(head, _)| head.eq_ignore_ascii_case(name))
    else {
        return false;
    };
    let is_false = matches!(value.trim(), "0" | "f" | "F" | "false" | "FALSE" | "False");
    let (key, typed) = match (&known[name.len()..], rest) {
        ("", "") => (None, Value::from(value)),
        ("?", "") if is_false || is_true(value) => (None, (!is_false).into()),
        ("#", "") if let Ok(number) = value.trim().parse::<u64>() => (None, number.into()),
        (",", "") => (None, list(value).collect()),
        (".", _) if let Some(key) = rest.strip_prefix('.') => (Some(key), value.into()),
        _ => return false,
    };
    *name.split('.').chain(key).fold(body, |object, key| &mut object[key]) = typed;
    true
}
