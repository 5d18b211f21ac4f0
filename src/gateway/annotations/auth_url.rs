//! `auth-url` and the annotations that shape its subrequest.

use std::time::Duration;

use skein_object::kinds;
use skein_state::reader::text;

use crate::access::{Auth, AuthCache};
use crate::builder::Builder;
use crate::names::Purpose;
use crate::rule::{BackendTls, Roots, Upstream};
use crate::variables::Template;

use super::parser::{Parser, list};

const METHODS: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"];
/// The variables by which an `auth-url` names the host of the request.
const OWN_HOSTS: [&str; 5] = ["$host", "${host}", "$http_host", "$best_http_host", "$server_name"];
/// Connections to auth servers are always pooled.
const KEEPALIVE: [&str; 4] =
    ["auth-keepalive", "auth-keepalive-requests", "auth-keepalive-share-vars", "auth-keepalive-timeout"];
/// Headers of every subrequest, beside the `X-Forwarded-` headers that backends get.
const HEADERS: [(&str, &str); 8] = [
    ("x-auth-request-redirect", "$request_uri"),
    ("x-forwarded-host", "$http_host"),
    ("x-forwarded-method", "$request_method"),
    ("x-forwarded-uri", "$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-original-uri", "$request_uri"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-sent-from", "nginx-ingress-controller"),
];
/// Headers that frame a request, which only the gateway may set.
const FRAMING: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];
/// The header that ends a loop of subrequests through the gateway.
const HOPS: &str = "x-skein-hops";
/// Maximum lifetime of a cached response.
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

type Headers = Vec<(String, Template)>;

/// Returns the subrequest and its server. The server of `$host` is not known until all Ingresses are compiled.
pub(super) fn read(parser: &mut Parser, builder: &mut Builder) -> Option<(Auth, Option<Upstream>)> {
    for name in KEEPALIVE {
        parser.take(name);
    }
    let names = |all| list(all).map(header_name).collect::<Result<Vec<_>, _>>();
    let mut auth = Auth {
        method: parser.read("auth-method", |value| METHODS.contains(&value).then_some(value)).unwrap_or("GET").into(),
        path: Template::default(),
        request_headers: request_headers(parser, builder),
        sign_in: sign_in(parser),
        headers: parser.try_read("auth-response-headers", names).unwrap_or_default(),
        always_set_cookie: parser.is_on("auth-always-set-cookie"),
        cache: cache(parser),
    };
    let url = parser.take("auth-url")?;
    let (host, path, server) = locate(parser, builder, url).map_err(|why| parser.reject("auth-url", &why)).ok()?;
    auth.path = path;
    auth.request_headers.insert(0, ("host".into(), host));
    Some((auth, server))
}

/// Splits a URL into the subrequest's `Host`, its path and its server.
fn locate(parser: &Parser, builder: &mut Builder, url: &str) -> Result<(Template, Template, Option<Upstream>), String> {
    let (scheme, rest) = url.split_once("://").ok_or("not an http or https URL")?;
    let rest = rest.split('#').next().unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let slash = if path.starts_with('/') { "" } else { "/" };
    let path = percent_encoding::utf8_percent_encode(path, percent_encoding::CONTROLS).to_string().replace(' ', "%20");
    let path = parser.parse_template(&format!("{slash}{path}"))?;
    let name = authority.trim_end_matches(":443").trim_end_matches(":80");
    if OWN_HOSTS.contains(&name) && ["http", "https", "$scheme", "$pass_access_scheme"].contains(&scheme) {
        return Ok((Template::parse("$host")?, path, None));
    }
    let origin = parser.parse_template(&format!("{scheme}://{authority}"))?;
    let origin =
        origin.as_literal().ok_or("a client could choose the server; the only variable host is $host alone")?;
    let is_usable = |url: &url::Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
    let url = origin.parse().ok().filter(is_usable).ok_or("not an http or https URL without credentials")?;
    let (name, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
    let destination = builder.resolve(parser.ingress.namespace(), name, port, Purpose::Auth)?;
    let tls = (url.scheme() == "https").then(|| Box::new(BackendTls::new(name.to_owned(), Roots::System)));
    Ok((Template::literal(name), path, Some(Upstream { destination, h2: false, tls })))
}

fn request_headers(parser: &mut Parser, builder: &Builder) -> Headers {
    let mut headers: Headers = HEADERS.iter().flat_map(|(name, value)| header(parser, name, value)).collect();
    headers.extend(parser.template("auth-request-redirect").map(|to| ("x-auth-request-redirect".into(), to)));
    for name in ["auth-proxy-set-headers", "auth-snippet"] {
        let Some(value) = parser.take(name) else { continue };
        match if name == "auth-snippet" { from_snippet(parser, value) } else { from_map(parser, builder, value) } {
            Ok(more) => headers.extend(more),
            Err(why) => parser.reject(name, &why),
        }
    }
    headers
}

fn from_map(parser: &mut Parser, builder: &Builder, reference: &str) -> Result<Headers, String> {
    let (title, map) = builder.own_object(&kinds::CONFIG_MAP, parser.ingress.namespace(), reference)?;
    let all = || map["data"].as_object().into_iter().flatten().map(|(name, value)| (name, text(value).trim()));
    parser.effects.size += all().map(|(name, value)| name.len() + value.len()).sum::<usize>();
    all().map(|(name, value)| header(parser, name, value).map_err(|why| format!("{title}: {why}"))).collect()
}

/// Reads a snippet that only sets headers, as the guides of auth servers have it.
fn from_snippet(parser: &Parser, snippet: &str) -> Result<Headers, String> {
    let lines = snippet.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let directives = lines.flat_map(|line| line.split(';')).map(str::trim);
    let directive = |directive: &str| {
        let arguments = directive.strip_prefix("proxy_set_header").filter(|rest| rest.starts_with([' ', '\t']));
        let (name, value) = arguments.and_then(|rest| rest.trim().split_once([' ', '\t'])).unwrap_or_default();
        let pair = unquoted(name).zip(unquoted(value.trim()));
        let (name, value) = pair.ok_or("only proxy_set_header NAME VALUE is supported")?;
        header(parser, name, value)
    };
    directives.filter(|directive| !directive.is_empty() && !directive.starts_with('#')).map(directive).collect()
}

/// Returns the text of one argument, unless it has escapes.
fn unquoted(word: &str) -> Option<&str> {
    let quoted = ['"', '\''].into_iter().find_map(|quote| word.strip_prefix(quote)?.strip_suffix(quote));
    let is_word = !word.is_empty() && !word.contains(char::is_whitespace);
    quoted.or(is_word.then_some(word)).filter(|text| !text.contains(['"', '\'', '\\']))
}

fn header(parser: &Parser, name: &str, value: &str) -> Result<(String, Template), String> {
    if value.contains(char::is_control) {
        return Err(format!("the value of {name:?} has a control character"));
    }
    // Guides clear the framing headers, which a subrequest lacks anyway.
    let is_cleared = value.is_empty() && FRAMING.contains(&&*name.to_ascii_lowercase());
    let name = if is_cleared { name.to_ascii_lowercase() } else { header_name(name)? };
    Ok((name, parser.parse_template(value)?))
}

fn header_name(name: &str) -> Result<String, String> {
    let lower = name.to_ascii_lowercase();
    let is_token = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_reserved = FRAMING.contains(&&*lower) || lower.replace('_', "-") == HOPS;
    if is_token && !is_reserved { Ok(lower) } else { Err(format!("the header {name:?} cannot be set")) }
}

/// Reads `auth-signin`, and adds the URL to return to unless it has one.
fn sign_in(parser: &mut Parser) -> Option<Template> {
    let parameter = parser.text("auth-signin-redirect-param").unwrap_or_else(|| "rd".into());
    let mut url = parser.text("auth-signin")?;
    let query = url.split_once('?').map(|(_, query)| query);
    let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    if !pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        let separator = query.map_or('?', |_| '&');
        url = format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri");
    }
    parser.parse_template(&url).map_err(|why| parser.reject("auth-signin", &why)).ok()
}

fn cache(parser: &mut Parser) -> Option<AuthCache> {
    let (key, text) = (parser.template("auth-cache-key"), parser.take("auth-cache-duration"));
    let all: Option<Vec<_>> = list(text.unwrap_or("200 202 401 5m")).map(lifetimes).collect();
    if all.is_none() {
        parser.reject("auth-cache-duration", "expected status codes and a time, as in \"200 202 10m, 401 30s\"");
    }
    Some(AuthCache { scope: String::new(), key: key?, lifetimes: all?.concat() })
}

/// Parses the arguments of nginx's `proxy_cache_valid`.
fn lifetimes(text: &str) -> Option<Vec<(Option<u16>, Duration)>> {
    let words: Vec<_> = text.split_whitespace().collect();
    let (codes, times) = words.split_at(words.iter().position(|word| *word != "any" && word.parse::<u16>().is_err())?);
    let lifetime = times.iter().try_fold(Duration::ZERO, |sum, time| sum.checked_add(duration(time)?))?;
    let codes = if codes.is_empty() { &["200", "301", "302"][..] } else { codes };
    Some(codes.iter().map(|code| (code.parse().ok(), lifetime.min(MAX_LIFETIME))).collect())
}

fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let unit = match unit {
        "ms" => Duration::from_millis(1),
        "s" => Duration::from_secs(1),
        "m" => Duration::from_secs(60),
        "h" => Duration::from_secs(3_600),
        "d" | "w" | "M" | "y" => MAX_LIFETIME,
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}
