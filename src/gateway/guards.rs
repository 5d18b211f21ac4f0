//! Detection of *guards*: annotations that restrict access. A route fails closed if the gateway cannot apply its guard.
//!
//! The lists err on the side of closing. A false positive costs a 503 and an Event naming the annotation, whereas a
//! false negative exposes a private application.

use serde_json::Value;

/// The prefix of ingress-nginx's annotations.
pub(super) const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Annotation domains of ingress controllers, with their subdomains.
const CONTROLLERS: [&str; 18] = [
    "apisix.apache.org",
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "haproxy.router.openshift.io",
    "higress.io",
    "ingress.appscode.com",
    "ingress.bluemix.net",
    "ingress.citrix.com",
    "ingress.kubernetes.io",
    "ingress.pomerium.io",
    "konghq.com",
    "ngrok.com",
    "nginx.com",
    "nginx.org",
    "projectcontour.io",
    "traefik.io",
    "zalando.org",
];

/// An annotation of those controllers is a guard if its name contains one of these.
const GUARD_WORDS: [&str; 25] = [
    "allow-list",
    "allowed_",
    "allowlist",
    "auth",
    "blacklist",
    "blocklist",
    "client-ca",
    "deny-list",
    "denylist",
    "inbound-cidrs",
    "jwt",
    "middleware",
    "modsecurity-snippet",
    "oidc",
    "plugin",
    "policies",
    "proxy-ssl-secret",
    "proxy-ssl-verify",
    "security-groups",
    "skipper-filter",
    "source-range",
    "tls.options",
    "traffic-policy",
    "waf",
    "whitelist",
];

/// Name prefixes that contain a guard word but never affect access.
const HARMLESS: [&str; 11] = [
    "auth-always-set-cookie",
    "auth-cache-",
    "auth-keepalive",
    "auth-realm",
    "auth-request-redirect",
    "auth-response-headers",
    "auth-secret-type",
    "auth-signin",
    "auth-tls-error-page",
    "limit-",
    "rate-limit-",
];

/// Keywords of nginx and HAProxy directives that reject requests.
const GUARD_DIRECTIVES: [&str; 12] = [
    "allow",
    "auth",
    "deny",
    "include",
    "internal",
    "limit_except",
    "reject",
    "secure_link",
    "silent-drop",
    "ssl_verify_client",
    "tarpit",
    "valid_referers",
];

/// Prefixes of nginx variables that identify a client.
const IDENTITIES: [&str; 6] =
    ["$remote_", "$cookie_", "$http_cookie", "$http_authorization", "$http_x_", "$ssl_client"];

/// Headers that the gateway always sends to an `auth-url`. Setup guides for auth servers set them with `auth-snippet`.
const AUTH_HEADERS: [(&str, &str); 8] = [
    ("x-forwarded-for", "$remote_addr"),
    ("x-forwarded-host", "$host"),
    ("x-forwarded-host", "$http_host"),
    ("x-forwarded-method", "$request_method"),
    ("x-forwarded-proto", "$scheme"),
    ("x-forwarded-uri", "$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
];

/// Lists an object's annotations that restrict access under some ingress controller, with their values.
pub(super) fn of(object: &Value) -> impl Iterator<Item = (&str, &str)> {
    let all = object["metadata"]["annotations"].as_object().into_iter().flatten();
    all.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?.trim())))
        .filter(|(key, value)| is_guard(key, value))
}

/// Returns whether a guard applies to all paths of a host, including those of other Ingresses.
pub(super) fn covers_host(key: &str) -> bool {
    ["auth-tls-", "server-snippet", "tls.options", "client-ca"].iter().any(|word| key.contains(word))
}

/// Returns whether ignoring an invalid value of this ingress-nginx annotation could admit a request or a forged header.
pub(super) fn closes_if_invalid(name: &str) -> bool {
    match name {
        "auth-response-headers" | "auth-secret-type" | "enable-global-auth" => true,
        _ if HARMLESS.iter().any(|start| name.starts_with(start)) => false,
        _ => name.starts_with("auth-") || name.ends_with("-source-range"),
    }
}

/// Builds the `Unguarded` Event message for an annotation that cannot be applied.
pub(super) fn not_applied(key: &str) -> String {
    format!("all requests are answered with 503, since {key} cannot be applied")
}

fn is_guard(key: &str, value: &str) -> bool {
    let Some((domain, name)) = key.split_once('/') else { return false };
    let is_under = |parent: &&str| domain.strip_suffix(parent).is_some_and(|sub| sub.is_empty() || sub.ends_with('.'));
    if !CONTROLLERS.iter().any(is_under) || matches!(value, "" | "false" | "off" | "none") {
        return false;
    }
    match name {
        "auth-method" => value != "GET",
        "auth-snippet" => !value.split(';').all(sets_known_header),
        "router.entrypoints" => !value.split(',').all(|at| matches!(at.trim(), "web" | "websecure" | "http" | "https")),
        "policy" => true,
        _ if HARMLESS.iter().any(|start| name.starts_with(start)) => false,
        _ if GUARD_WORDS.iter().any(|word| name.contains(word)) => true,
        _ => (name.contains("snippet") || name.starts_with("config-")) && refuses_requests(value),
    }
}

fn sets_known_header(directive: &str) -> bool {
    match directive.split_whitespace().collect::<Vec<_>>()[..] {
        [] => true,
        ["proxy_set_header", name, value] => AUTH_HEADERS.contains(&(&name.to_ascii_lowercase(), value)),
        _ => false,
    }
}

/// Returns whether a configuration snippet has a directive that can reject a request.
fn refuses_requests(snippet: &str) -> bool {
    let code = without_strings(snippet);
    code.split([';', '{', '}', '\n']).any(|directive| {
        let words: Vec<_> = directive.split_whitespace().collect();
        match words[..] {
            [] => false,
            ["return", status, ..] => status.starts_with(['4', '5']),
            ["http-request" | "tcp-request", ..] => words.iter().any(|word| GUARD_DIRECTIVES.contains(word)),
            [name, ..] if name == "if" || name.starts_with("if(") => IDENTITIES.iter().any(|it| directive.contains(it)),
            [name, ..] => GUARD_DIRECTIVES.contains(&name) || name.starts_with("auth_") || name.contains("_by_lua"),
        }
    })
}

/// Strips comments and quoted strings, in which `;` and `#` are not syntax.
fn without_strings(snippet: &str) -> String {
    let (mut code, mut chars) = (String::new(), snippet.chars());
    while let Some(next) = chars.next() {
        let starts_word = code.chars().next_back().is_none_or(|last| last.is_whitespace() || ";{}".contains(last));
        let end = match next {
            '"' | '\'' if starts_word => next,
            '#' if starts_word => '\n',
            _ => {
                code.push(next);
                continue;
            }
        };
        while let Some(skipped) = chars.next().filter(|skipped| *skipped != end) {
            if skipped == '\\' && end != '\n' {
                chars.next();
            }
        }
        code.push(if end == '\n' { end } else { ' ' });
    }
    code
}
