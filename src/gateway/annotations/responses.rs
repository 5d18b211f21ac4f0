//! The annotations that change responses: error pages, rewritten headers, custom headers and bandwidth.

use serde_json::Value;

use skein_base::transport::Protocol;
use skein_object::kinds;
use skein_state::reader::{Object, text};

use crate::builder::Builder;
use crate::guards::{self, NGINX};
use crate::names::Purpose;
use crate::rule::{BackendAddress, Rule, Upstream};
use crate::upstream::options::{Bandwidth, ErrorPages, ProxyOptions, Replacement};

use super::parser::{Location, Parser, constant, list};

/// Maximum total size of the names and values in a `custom-headers` ConfigMap, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// Estimated size in bytes of a compiled expression, which each path holds.
const PATTERN_BYTES: usize = crate::matching::MAX_PATTERN_BYTES;
/// The quotation marks of nginx's configuration.
const QUOTES: [char; 2] = ['"', '\''];
/// Headers that delimit a response, which only the gateway may set.
const FRAMING_HEADERS: [&str; 5] = ["connection", "content-length", "keep-alive", "transfer-encoding", "upgrade"];

pub(super) fn read(parser: &mut Parser, builder: &mut Builder) {
    let mut options = parser.effects.rule.options.clone().unwrap_or_default();
    error_pages(parser, builder, &mut options);
    options.response_headers.extend(custom_headers(parser, builder));
    options.redirect = redirect(parser);
    options.cookie_domain = cookie_rewrite(parser, "proxy-cookie-domain");
    options.cookie_path = cookie_rewrite(parser, "proxy-cookie-path");
    let [rate, after] = ["limit-rate", "limit-rate-after"].map(|name| parser.parsed::<u32>(name).unwrap_or(0));
    options.bandwidth = (rate > 0).then(|| Bandwidth { rate: u64::from(rate) << 10, after: u64::from(after) << 10 });
    if *options != ProxyOptions::default() {
        parser.effects.rule.options = Some(options);
    }
}

fn error_pages(parser: &mut Parser, builder: &mut Builder, options: &mut ProxyOptions) {
    let namespace = parser.ingress.namespace();
    let statuses = parser.try_read("custom-http-errors", statuses);
    let intercepts = !parser.is_on("disable-proxy-intercept-errors");
    parser.effects.size += statuses.as_deref().map_or(0, size_of_val);
    let Some(to) = parser.try_read("default-backend", |name| first_port(builder, namespace, name)) else {
        let all = statuses.into_iter().flatten().map(|(status, _)| status);
        options.hidden_errors = all.filter(|status| intercepts && *status >= 400).collect();
        return;
    };
    options.fallback = Some(to.clone());
    options.error_pages.extend(statuses.map(|statuses| ErrorPages {
        statuses,
        to,
        intercepts,
        query: None,
        rewrites: Vec::new(),
    }));
    parser.effects.rule_edits.push(Box::new(describe));
}

fn statuses(value: &str) -> Result<Vec<(u16, u16)>, String> {
    let status = |word: &str| {
        let status = word.parse().ok().filter(|status| (300..600).contains(status));
        status.map(|status| (status, status)).ok_or_else(|| format!("{word:?} is not a status from 300 to 599"))
    };
    let mut all = list(value).map(status).collect::<Result<Vec<_>, _>>()?;
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

/// Resolves the first port of a Service.
fn first_port(builder: &mut Builder, namespace: &str, name: &str) -> Result<Upstream, String> {
    let service = builder.reader.get(&kinds::SERVICE, namespace, name);
    let service = service.ok_or_else(|| format!("there is no such Service in namespace {namespace}"))?.value();
    let port = &service["spec"]["ports"][0]["port"];
    let (mut to, _) = builder.backends.service(namespace, name, port, Protocol::Tcp).map_err(|(_, why)| why.message)?;
    if let BackendAddress::Named(host, port) = &to.destination {
        to.destination = builder.resolve(namespace, host, *port, Purpose::Backend)?;
    }
    Ok(to)
}

/// Records the headers that tell the default backend which path failed.
fn describe(_: &mut Builder, ingress: &Object, location: &Location, rule: &mut Rule) {
    let header = |name: &str| Some((format!("x-{}", name.replace('_', "-")), constant(ingress, location, name)?));
    let all = ["namespace", "ingress_name", "service_name", "service_port"].into_iter().filter_map(header);
    rule.options.get_or_insert_default().origin = all.collect();
}

/// Reads `custom-headers`. As in ingress-nginx, the Ingress is not served without them: they often protect its pages.
fn custom_headers(parser: &mut Parser, builder: &Builder) -> Vec<(String, String)> {
    let namespace = parser.ingress.namespace();
    let headers = parser.try_read("custom-headers", |name| {
        let (owner, name) = name.split_once('/').unwrap_or((namespace, name));
        if owner != namespace {
            return Err("the ConfigMap must be in the namespace of the Ingress".into());
        }
        headers(&builder.reader.get(&kinds::CONFIG_MAP, namespace, name).ok_or("the ConfigMap does not exist")?.value())
    });
    if parser.invalid.iter().any(|(name, _)| *name == "custom-headers") {
        parser.fail_closed(guards::not_applied(&format!("{NGINX}custom-headers")));
    }
    parser.effects.size +=
        headers.iter().flatten().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len()).sum::<usize>();
    headers.unwrap_or_default()
}

fn headers(config_map: &Value) -> Result<Vec<(String, String)>, String> {
    let (mut all, mut size) = (Vec::new(), 0);
    for (name, value) in config_map["data"].as_object().into_iter().flatten() {
        let value = text(value).trim();
        size += name.len() + value.len();
        if size > MAX_HEADER_BYTES {
            return Err(format!("the headers exceed {MAX_HEADER_BYTES} bytes"));
        }
        if FRAMING_HEADERS.iter().any(|framing| framing.eq_ignore_ascii_case(name)) {
            return Err(format!("the header {name:?} cannot be set"));
        }
        if value.contains(|c: char| c.is_control() && c != '\t') {
            return Err(format!("the header {name:?} contains a line break or control character"));
        }
        all.push((name.clone(), value.to_owned()));
    }
    Ok(all)
}

fn redirect(parser: &mut Parser) -> Option<Replacement> {
    let (from, to) = (parser.text("proxy-redirect-from"), parser.text("proxy-redirect-to"));
    // `default` replaces only nginx's internal name for the backend, which no backend is ever told.
    let from = from.filter(|from| from != "off" && from != "default")?;
    replacement(parser, "proxy-redirect-from", &from, &to.filter(|to| to != "off")?)
}

fn cookie_rewrite<'a>(parser: &mut Parser<'a>, name: &'a str) -> Option<Replacement> {
    let value = parser.text(name).filter(|value| value != "off")?;
    // A quoted value may have spaces, as in `/ "/; Secure"`.
    let is_argument = |text: &str| !text.contains(' ') || text.starts_with(QUOTES) && text.ends_with(QUOTES);
    let Some((from, to)) = value.split_once(' ').map(|(from, to)| (from, to.trim())).filter(|(_, to)| is_argument(to))
    else {
        parser.reject(name, "expected the old and the new value, separated by a space");
        return None;
    };
    replacement(parser, name, from, to)
}

/// Parses the two arguments of an nginx directive. A leading `~` marks an expression, `~*` one that ignores case.
fn replacement<'a>(parser: &mut Parser<'a>, name: &'a str, from: &str, to: &str) -> Option<Replacement> {
    let [from, to] = [from, to].map(|argument| argument.trim_matches(QUOTES));
    let parsed = parser.parse_template(to).and_then(|to| {
        let Some(pattern) = from.strip_prefix('~') else {
            return Ok(Replacement::Text(parser.parse_template(from)?, to));
        };
        let ignores_case = pattern.starts_with('*') || name == "proxy-cookie-domain";
        let pattern = format!("{}{}", if ignores_case { "(?i)" } else { "" }, pattern.trim_start_matches('*'));
        parser.effects.size += PATTERN_BYTES;
        Ok(Replacement::Pattern(pattern.try_into()?, to))
    });
    parsed.map_err(|why| parser.reject(name, &why)).ok()
}
