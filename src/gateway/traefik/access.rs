//! Compiles the Middlewares that restrict access.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value;
use url::{Position, Url};

use skein_object::kinds::SECRET;
use skein_state::reader::{Object, duration, items, number, text, texts};

use crate::access::{BasicAuth, Limits, Rate};
use crate::builder::Builder;
use crate::names::Purpose;
use crate::pairs::data;
use crate::rule::{BackendTls, Filter, Login, Roots, Upstream};
use crate::traefik_middleware::{AllowList, Expression, ForwardAuth, Middleware, is_structural};

use super::fields::printable;
use super::headers::is_token;

const TOO_MANY_REQUESTS: u16 = 429;

pub fn allow_list(body: &Value) -> Result<Filter, String> {
    let (strategy, status) = (&body["ipStrategy"], body["rejectStatusCode"].as_u64().filter(|status| *status > 0));
    let list = AllowList {
        ranges: ranges(&body["sourceRange"]).map_err(|why| format!("sourceRange: {why}"))?,
        depth: number(&strategy["depth"]).unwrap_or(0),
        excluded: ranges(&strategy["excludedIPs"]).map_err(|why| format!("ipStrategy.excludedIPs: {why}"))?,
        status: u16::try_from(status.unwrap_or(403))
            .ok()
            .filter(|status| (200..600).contains(status))
            .ok_or("rejectStatusCode must be between 200 and 599")?,
    };
    if list.ranges.is_empty() {
        return Err("sourceRange is empty".into());
    }
    Ok(Filter::Middleware(Box::new(Middleware::Allow(list))))
}

fn ranges(list: &Value) -> Result<Vec<IpNet>, String> {
    let parse = |range: &str| {
        let parsed = range.parse().or_else(|_| range.parse::<IpAddr>().map(IpNet::from));
        parsed.map_err(|_| format!("\"{}\" is not an address or a range", printable(range)))
    };
    items(list).map(|range| parse(text(range).trim())).collect()
}

/// Compiles `basicAuth`. Its Secret is in the Middleware's own namespace, and unusable lines are added to `problems`.
pub fn basic_auth(
    builder: &mut Builder,
    middleware: &Object,
    body: &Value,
    problems: &mut Vec<String>,
) -> Result<Filter, String> {
    let (namespace, name) = (middleware.namespace(), text(&body["secret"]));
    let title = format!("Secret {namespace}/{}", printable(name));
    let secret =
        builder.reader.get(&SECRET, namespace, name).ok_or_else(|| format!("secret: {title} does not exist"))?;
    let lines = user_lines(&secret.value()).map_err(|why| format!("secret: {title} {why}"))?;
    let user_header = body["headerField"].as_str().filter(|name| !name.is_empty()).map(str::to_ascii_lowercase);
    let realm = body["realm"].as_str().filter(|realm| !realm.is_empty()).unwrap_or("traefik").to_owned();
    if user_header.as_ref().is_some_and(|name| !is_settable(name)) || realm.contains(char::is_control) {
        return Err("headerField or realm is not valid in a header".into());
    }
    let users = format!("{title} (users)");
    problems.extend(builder.add_password_file(&users, &lines));
    problems.iter().for_each(|why| builder.warn(middleware, "InvalidCredentials", why.clone()));
    let basic = BasicAuth { realm, users, remove_header: body["removeHeader"] == true, user_header };
    Ok(Filter::Login(Box::new(Login { basic: Some(basic), external: None, server: None, any_of: None })))
}

fn is_settable(name: &str) -> bool {
    is_token(name) && !is_structural(name)
}

/// Returns the users of a Secret in the form of an htpasswd file.
fn user_lines(secret: &Value) -> Result<String, &'static str> {
    if secret["type"] == "kubernetes.io/basic-auth" {
        let (user, password) = (data(secret, "username"), data(secret, "password"));
        let is_usable = |part: &str| !part.is_empty() && !part.contains(char::is_control);
        if !is_usable(&user) || user.contains(':') || !is_usable(&password) {
            return Err("needs a username and a password, each on one line");
        }
        return Ok(format!("{user}:{{PLAIN}}{password}"));
    }
    match secret["data"].as_object().into_iter().flatten().take(2).collect::<Vec<_>>()[..] {
        [(key, _)] => Some(data(secret, key)).filter(|lines| lines.contains(':')).ok_or("lists no users"),
        _ => Err("must have exactly one key, with the lines of an htpasswd file"),
    }
}

/// Compiles `forwardAuth`. Its address is checked with the rights of the Middleware's namespace.
pub fn forward_auth(builder: &mut Builder, middleware: &Object, body: &Value) -> Result<Filter, String> {
    let url = Url::parse(text(&body["address"])).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.filter(|url| url.username().is_empty() && url.password().is_none());
    let url = url.ok_or("address must be an http or https URL without credentials")?;
    let (host, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
    let destination = builder
        .resolve(middleware.namespace(), host, port, Purpose::Auth)
        .map_err(|why| format!("address is not permitted: {why}"))?;
    let roots = if body["tls"]["insecureSkipVerify"] == true { Roots::Any } else { Roots::System };
    let tls = (url.scheme() == "https").then(|| Box::new(BackendTls::new(host.to_owned(), roots)));
    let names = |field: &str| items(&body[field]).map(|name| text(name).to_ascii_lowercase()).collect();
    let expression = body["authResponseHeadersRegex"].as_str().filter(|it| !it.is_empty());
    let expression = expression.map(|it| Expression::try_from(format!("(?i){it}"))).transpose();
    let sign_in = body["authSigninURL"].as_str().filter(|url| !url.is_empty());
    if sign_in.is_some_and(|url| url.contains(char::is_control)) {
        return Err("authSigninURL must be one line".into());
    }
    let auth = ForwardAuth {
        authority: url[Position::BeforeHost..Position::AfterPort].to_owned(),
        target: url[Position::BeforePath..Position::AfterQuery].to_owned(),
        base: (body["preserveLocationHeader"] != true).then(|| url[..Position::AfterPath].to_owned()),
        keeps_method: body["preserveRequestMethod"] == true,
        keeps_forwarded: body["trustForwardHeader"] == true,
        request_headers: names("authRequestHeaders"),
        response_headers: names("authResponseHeaders"),
        response_expression: expression.map_err(|why| format!("authResponseHeadersRegex: {why}"))?,
        sign_in: sign_in.map(str::to_owned),
        cookies: texts(&body["addAuthCookiesToResponse"]),
    };
    Ok(Filter::ForwardAuth(Box::new((Upstream { destination, h2: false, tls }, auth))))
}

/// Compiles `rateLimit`. An average of zero is no limit.
pub fn rate_limit(body: &Value) -> Result<Option<Filter>, String> {
    let period = match &body["period"] {
        Value::Null => Duration::from_secs(1),
        given => interval(given).ok_or("period must be a positive duration, such as 1m")?,
    };
    let Some(requests) = count(&body["average"]) else { return Ok(None) };
    let rate = Rate { requests, period, burst: count(&body["burst"]).unwrap_or(1) - 1 };
    limit(body, vec![rate], None).map(Some)
}

pub fn in_flight_limit(body: &Value) -> Result<Filter, String> {
    limit(body, Vec::new(), Some(count(&body["amount"]).ok_or("amount must be positive")?))
}

fn limit(body: &Value, rates: Vec<Rate>, connections: Option<u32>) -> Result<Filter, String> {
    let source = &body["sourceCriterion"];
    let named = source["requestHeaderName"].as_str().filter(|name| !name.is_empty());
    let header = match (source["ipStrategy"].is_object(), named, source["requestHost"] == true) {
        (false, Some(name), false) => Some(name.to_ascii_lowercase()),
        (false, None, is_by_host) if is_by_host || connections.is_some() => Some("host".to_owned()),
        (_, None, false) => None,
        _ => return Err("sourceCriterion may have only one of its fields".into()),
    };
    let (zone, exempt) = Default::default();
    Ok(Filter::Limit(Box::new(Limits { zone, rates, connections, header, exempt, status: TOO_MANY_REQUESTS })))
}

fn count(value: &Value) -> Option<u32> {
    value.as_u64().filter(|count| *count > 0).map(|count| count.try_into().unwrap_or(u32::MAX))
}

/// Parses a positive duration, which Traefik also takes as a number of seconds.
pub fn interval(value: &Value) -> Option<Duration> {
    let seconds = number::<u32>(value).or_else(|| text(value).parse().ok()).filter(|seconds| *seconds > 0);
    seconds.map(|seconds| Duration::from_secs(seconds.into())).or_else(|| duration(text(value)))
}
