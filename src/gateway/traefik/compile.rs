//! Compiles one Middleware that is not a chain.

use std::time::Duration;

use serde_json::Value;

use skein_base::transport::Protocol;
use skein_state::reader::{Object, items, number, text};

use crate::builder::Builder;
use crate::names::Purpose;
use crate::rule::{BackendAddress, Filter};
use crate::traefik_index::Steps;
use crate::traefik_middleware::{Expression, MAX_EXPRESSION_BYTES, Middleware, PathChange, UrlChange, explicit_port};
use crate::upstream::options::{Compression, ErrorPages};

use super::fields::{check_fields, printable};
use super::{access, headers};

/// Maximum number of expressions in one Middleware.
const MAX_EXPRESSIONS: usize = 32;
/// Maximum length of a replacement, a prefix or a path, in bytes.
const MAX_TEXT_BYTES: usize = 2048;
/// Maximum number of groups in a replacement. Each may repeat the whole URL.
const MAX_GROUPS: usize = 16;
const MAX_RETRIES: u32 = 10;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Compiles a Middleware.
///
/// # Errors
/// Names the field that cannot be applied.
pub fn compile(builder: &mut Builder, middleware: &Object) -> Result<Steps, String> {
    let (kind, body) = check_fields(middleware.spec())?;
    let expressions = ["regex", "authResponseHeadersRegex", "accessControlAllowOriginListRegex"]
        .map(|field| items(&body[field]).len() + usize::from(body[field].is_string()));
    let expressions: usize = expressions.into_iter().sum();
    if expressions > MAX_EXPRESSIONS {
        return Err(format!("spec.{kind} has more than {MAX_EXPRESSIONS} expressions"));
    }
    let mut steps = Steps { size: body.to_string().len() + expressions * MAX_EXPRESSION_BYTES, ..Steps::default() };
    add(builder, middleware, (kind, body), &mut steps).map_err(|why| format!("spec.{kind}.{why}"))?;
    Ok(steps)
}

fn add(
    builder: &mut Builder,
    middleware: &Object,
    (kind, body): (&str, &Value),
    steps: &mut Steps,
) -> Result<(), String> {
    let (filters, own) = (&mut steps.filters, |step| Filter::Middleware(Box::new(step)));
    match kind {
        "basicAuth" => filters.push(access::basic_auth(builder, middleware, body, &mut steps.problems)?),
        "forwardAuth" => filters.push(access::forward_auth(builder, middleware, body)?),
        "ipAllowList" | "ipWhiteList" => filters.push(access::allow_list(body)?),
        "rateLimit" => filters.extend(access::rate_limit(body)?),
        "inFlightReq" => filters.push(access::in_flight_limit(body)?),
        "buffering" => filters.extend(number(&body["maxRequestBodyBytes"]).filter(|it| *it > 0).map(Filter::BodyLimit)),
        "headers" => filters.extend(headers::compile(body)?.into_iter().map(own)),
        "redirectRegex" | "redirectScheme" => {
            filters.push(own(Middleware::Redirect(url_change(kind, body)?, body["permanent"] == true)));
        }
        "compress" => steps.compression = Some(compression(body)),
        "errors" => steps.error_pages.push(error_pages(builder, middleware, body)?),
        "retry" => {
            let retries = number::<u32>(&body["attempts"]).and_then(|attempts| attempts.checked_sub(1));
            let delay = access::interval(&body["initialInterval"]).map(|delay| delay.min(MAX_RETRY_DELAY));
            steps.retry = Some((retries.ok_or("attempts must be positive")?.min(MAX_RETRIES), delay));
        }
        _ => filters.push(own(Middleware::Path(path_change(kind, body)?))),
    }
    Ok(())
}

fn url_change(kind: &str, body: &Value) -> Result<UrlChange, String> {
    if kind == "redirectRegex" {
        return Ok(UrlChange::Replace(expression(&body["regex"])?, replacement(body)?));
    }
    let scheme = text(&body["scheme"]);
    if !matches!(scheme, "http" | "https") {
        return Err("scheme must be http or https".into());
    }
    let port = match &body["port"] {
        given if given.is_null() || given == "" => None,
        given => Some(number(given).or_else(|| text(given).parse().ok()).ok_or("port must be a port number")?),
    };
    Ok(UrlChange::Scheme(scheme.to_owned(), explicit_port(scheme, port)))
}

fn path_change(kind: &str, body: &Value) -> Result<PathChange, String> {
    let required = |field: &str| {
        let value = plain_text(field, &body[field])?;
        if value.is_empty() { Err(format!("{field} is empty")) } else { Ok(value) }
    };
    match kind {
        "addPrefix" => required("prefix").map(PathChange::Prepend),
        "replacePath" => required("path").map(PathChange::Set),
        "replacePathRegex" => Ok(PathChange::Replace(expression(&body["regex"])?, replacement(body)?)),
        "stripPrefix" => items(&body["prefixes"])
            .map(|it| plain_text("prefixes", it))
            .collect::<Result<_, _>>()
            .map(PathChange::Strip),
        _ => items(&body["regex"]).map(expression).collect::<Result<_, _>>().map(PathChange::StripMatch),
    }
}

fn expression(value: &Value) -> Result<Expression, String> {
    let written = text(value).trim();
    Expression::try_from(written.to_owned()).map_err(|why| format!("regex \"{}\": {why}", printable(written)))
}

fn replacement(body: &Value) -> Result<String, String> {
    let replacement = plain_text("replacement", &body["replacement"])?;
    if replacement.matches('$').count() > MAX_GROUPS {
        return Err(format!("replacement has more than {MAX_GROUPS} groups"));
    }
    Ok(replacement)
}

fn plain_text(field: &str, value: &Value) -> Result<String, String> {
    let value = text(value).trim();
    if value.len() > MAX_TEXT_BYTES || value.contains(char::is_control) {
        return Err(format!("{field} must be one line of at most {MAX_TEXT_BYTES} bytes"));
    }
    Ok(value.to_owned())
}

fn compression(body: &Value) -> Compression {
    let media_type = |it: &Value| text(it).split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let types = |field: &str| items(&body[field]).map(media_type).collect::<Vec<_>>();
    Compression {
        types: Some(types("includedContentTypes")).filter(|all| !all.is_empty()).unwrap_or_else(|| vec!["*".into()]),
        excluded: types("excludedContentTypes"),
        min_bytes: body["minResponseBodyBytes"].as_u64().filter(|bytes| *bytes > 0).unwrap_or(1024),
    }
}

/// Compiles `errors`. Its Service is in the Middleware's own namespace.
fn error_pages(builder: &mut Builder, middleware: &Object, body: &Value) -> Result<ErrorPages, String> {
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.trim().parse().ok().zip(last.trim().parse().ok())
    };
    let statuses: Option<_> = items(&body["status"]).flat_map(|ranges| text(ranges).split(',')).map(range).collect();
    let statuses = statuses.ok_or("status must list codes or ranges, such as 500-599")?;
    let rewrite = |(from, to): (&String, &Value)| range(from).zip(number(to).filter(|to| (200..600).contains(to)));
    let rewrites: Option<_> = body["statusRewrites"].as_object().into_iter().flatten().map(rewrite).collect();
    let rewrites = rewrites.ok_or("statusRewrites must map codes or ranges to codes between 200 and 599")?;
    let (service, namespace) = (&body["service"], middleware.namespace());
    if ![namespace, ""].contains(&text(&service["namespace"])) || !["Service", ""].contains(&text(&service["kind"])) {
        return Err("service must be a Service in the Middleware's namespace".into());
    }
    let found = builder.backends.service(namespace, text(&service["name"]), &service["port"], Protocol::Tcp);
    let (mut to, _) = found.map_err(|(_, why)| format!("service: {why}"))?;
    if let BackendAddress::Named(host, port) = &to.destination {
        to.destination =
            builder.resolve(namespace, host, *port, Purpose::Backend).map_err(|why| format!("service: {why}"))?;
    }
    let query = format!("/{}", plain_text("query", &body["query"])?.trim_start_matches('/'));
    Ok(ErrorPages { statuses, to, intercepts: true, query: Some(query), rewrites })
}
