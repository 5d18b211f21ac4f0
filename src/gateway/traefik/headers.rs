//! Compiles the `headers` Middleware.

use serde_json::Value;

use skein_state::reader::{items, text, texts};

use crate::traefik_middleware::{CorsHeaders, Expression, Middleware, UrlChange};

use super::fields::printable;

/// Headers that the gateway manages itself: those that concern one connection, and its count against routing loops.
const MANAGED: [&str; 6] = ["connection", "keep-alive", "proxy-connection", "te", "upgrade", "x-skein-hops"];
/// Fields that are copied into a response header.
const COPIED: [(&str, &str); 7] = [
    ("contentSecurityPolicy", "content-security-policy"),
    ("contentSecurityPolicyReportOnly", "content-security-policy-report-only"),
    ("customBrowserXSSValue", "x-xss-protection"),
    ("customFrameOptionsValue", "x-frame-options"),
    ("featurePolicy", "feature-policy"),
    ("permissionsPolicy", "permissions-policy"),
    ("referrerPolicy", "referrer-policy"),
];
/// Switches, each with the response header that it sets.
const SWITCHED: [(&str, &str, &str); 3] = [
    ("browserXssFilter", "x-xss-protection", "1; mode=block"),
    ("contentTypeNosniff", "x-content-type-options", "nosniff"),
    ("frameDeny", "x-frame-options", "DENY"),
];

type Pairs = Vec<(String, String)>;

/// Returns the steps in Traefik's order. An earlier step has the last word on the response.
pub fn compile(body: &Value) -> Result<Vec<Middleware>, String> {
    let custom = |field: &str| {
        let all = body[field].as_object().into_iter().flatten();
        checked(all.map(|(name, value)| (name.as_str(), text(value)))).map_err(|why| format!("{field}: {why}"))
    };
    let is_enforced = body["isDevelopment"] != true;
    let mut steps: Vec<_> = cors(body)?.map(Middleware::Cors).into_iter().collect();
    steps.extend(non_empty(custom("customRequestHeaders")?).map(Middleware::Request));
    steps.extend(non_empty(custom("customResponseHeaders")?).map(Middleware::Response));
    if let Some(names) = non_empty(texts(&body["allowedHosts"])).filter(|_| is_enforced) {
        steps.push(Middleware::Hosts { names, headers: texts(&body["hostsProxyHeaders"]) });
    }
    if is_enforced && (body["sslRedirect"] == true || body["sslTemporaryRedirect"] == true) {
        steps.push(Middleware::Redirect(UrlChange::Scheme("https".into(), None), body["sslTemporaryRedirect"] != true));
    }
    steps.extend(non_empty(security_headers(body)?).map(Middleware::Response));
    match non_empty(tls_headers(body)?).filter(|_| is_enforced) {
        Some(headers) if body["forceSTSHeader"] == true => steps.push(Middleware::Response(headers)),
        Some(headers) => steps.push(Middleware::SecureResponse(headers, custom("sslProxyHeaders")?)),
        None => {}
    }
    Ok(steps)
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    Some(list).filter(|list| !list.is_empty())
}

fn security_headers(body: &Value) -> Result<Pairs, String> {
    let switched = SWITCHED.into_iter().filter(|(field, ..)| body[field] == true).map(|(_, name, value)| (name, value));
    let copied = COPIED.into_iter().map(|(field, name)| (name, text(&body[field])));
    checked(switched.chain(copied).filter(|(_, value)| !value.is_empty()))
}

fn tls_headers(body: &Value) -> Result<Pairs, String> {
    let part = |field: &str, part: &'static str| if body[field] == true { part } else { "" };
    let hsts = body["stsSeconds"].as_u64().filter(|seconds| *seconds > 0).map(|seconds| {
        format!(
            "max-age={seconds}{}{}",
            part("stsIncludeSubdomains", "; includeSubDomains"),
            part("stsPreload", "; preload")
        )
    });
    let all = [
        ("strict-transport-security", hsts.as_deref().unwrap_or_default()),
        ("public-key-pins", text(&body["publicKey"])),
    ];
    checked(all.into_iter().filter(|(_, value)| !value.is_empty()))
}

fn cors(body: &Value) -> Result<Option<CorsHeaders>, String> {
    let is_set = |(name, value): (&String, &Value)| {
        (name.starts_with("accessControl") || name == "addVaryHeader")
            && (*value == true || value.is_u64() || !value[0].is_null())
    };
    if !body.as_object().into_iter().flatten().any(is_set) {
        return Ok(None);
    }
    let joined = |field: &str| texts(&body[field]).join(",");
    let expressions =
        items(&body["accessControlAllowOriginListRegex"]).map(|it| Expression::try_from(text(it).to_owned()));
    Ok(Some(CorsHeaders {
        origins: texts(&body["accessControlAllowOriginList"]),
        origin_expressions: expressions
            .collect::<Result<_, _>>()
            .map_err(|why| format!("accessControlAllowOriginListRegex: {why}"))?,
        credentials: body["accessControlAllowCredentials"] == true,
        methods: joined("accessControlAllowMethods"),
        headers: joined("accessControlAllowHeaders"),
        exposed: joined("accessControlExposeHeaders"),
        max_age: body["accessControlMaxAge"].as_u64().map(|seconds| seconds.to_string()).unwrap_or_default(),
        varies: body["addVaryHeader"] == true,
    }))
}

/// Validates headers and puts their names in lower case. Line breaks become spaces, as in Go.
fn checked<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Pairs, String> {
    let check = |(name, value): (&str, &str)| {
        let (name, value) = (name.to_ascii_lowercase(), value.replace(['\r', '\n', '\t'], " ").trim().to_owned());
        // Changing a message's length would allow request smuggling.
        let is_framing = matches!(&*name, "content-length" | "transfer-encoding");
        if !is_token(&name) || is_framing || value.contains(char::is_control) {
            return Err(format!("the header {} cannot be set to its value", printable(&name)));
        }
        Ok((name, value))
    };
    headers.filter(|(name, _)| !MANAGED.iter().any(|it| it.eq_ignore_ascii_case(name))).map(check).collect()
}

/// Returns whether `name` is valid for a header or a cookie.
pub fn is_token(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}
