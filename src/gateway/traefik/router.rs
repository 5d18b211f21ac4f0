//! Traefik's `router.*` annotations of an Ingress.

use std::cmp::Reverse;

use serde_json::Value;

use skein_state::reader::{Object, items, text};

use crate::annotations::parser::{Parser, Phase, list};
use crate::builder::Builder;
use crate::encoding::canonical;
use crate::matching::{Matcher, Pattern};
use crate::path;

use super::classes::{PREFIX, annotation, has_implied_class, resolved_secret};
use super::rule::PathKind;
use super::{references, service};

/// Prefixes of the annotations that are applied or need no action. `router.tls.options` is neither: it is a guard.
const KNOWN: [&str; 8] = [
    "router.entrypoints",
    "router.middlewares",
    "router.observability.",
    "router.pathmatcher",
    "router.priority",
    "router.rulesyntax",
    "router.tls.certresolver",
    "router.tls.domains.",
];

/// The ports and the path matching of an Ingress.
#[derive(Clone, Copy, Debug, Default)]
pub struct Router {
    /// Whether Traefik's rules replace those of ingress-nginx: string prefixes, and no automatic redirect to HTTPS.
    pub is_native: bool,
    skips_http: bool,
    skips_https: bool,
    /// The matching of an `ImplementationSpecific` path.
    matching: Matching,
    priority: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Matching {
    Exact,
    #[default]
    Prefix,
    Expression,
}

/// Reads an Ingress's annotations, and adds its Middlewares and the settings of its Services to `parser`.
pub fn read(parser: &mut Parser, builder: &mut Builder, is_for_nginx: bool) -> Router {
    let ingress = parser.ingress;
    let mut router = Router { priority: priority(ingress), ..Router::default() };
    read_entry_points(parser, &mut router);
    read_matching(parser, &mut router);
    let middlewares = annotation(&ingress.value, "router.middlewares");
    // Under any other class, an Ingress that only asks for HTTPS keeps its redirect from port 80.
    let is_for_traefik =
        middlewares.is_some() || router.skips_https || router.priority.is_some() || router.matching != Matching::Prefix;
    router.is_native = has_implied_class(builder.reader, ingress) || is_for_traefik && !is_for_nginx;
    if let Some(references) = middlewares {
        add_middlewares(parser, builder, references);
    }
    report_unknown(parser);
    parser.effects.rule_edits.push(Box::new(move |builder, ingress, location, rule| {
        service::configure(builder, ingress, location.service, router.is_native, rule);
    }));
    router
}

fn priority(ingress: &Object) -> Option<i64> {
    annotation(&ingress.value, "router.priority")?.parse().ok().filter(|priority| *priority != 0)
}

/// Returns a sort key that moves the Ingresses with a priority below every default to the end, highest first.
pub fn precedence(ingress: &Object) -> Option<Reverse<i64>> {
    let host = items(&ingress.spec()["rules"]).map(|rule| text(&rule["host"])).max_by_key(|host| host.len());
    priority(ingress).filter(|priority| is_below_defaults(*priority, host.unwrap_or_default())).map(Reverse)
}

fn is_below_defaults(priority: i64, host: &str) -> bool {
    rank(priority, host) == 0
}

/// Converts a priority to the length of a path with that default priority, which is the length of its rule's text.
fn rank(priority: i64, host: &str) -> usize {
    let host = if host.is_empty() { 0 } else { "Host(``) && ".len() + host.len() };
    usize::try_from(priority).unwrap_or(0).saturating_sub(host + "PathPrefix(``)".len())
}

/// Compiles the path of a rule's alternative, so that it has `priority` on `host`.
pub(crate) fn ranked_matcher(path: Option<&(PathKind, String)>, priority: i64, host: &str) -> Result<Matcher, String> {
    let pattern = match path {
        Some((PathKind::Expression, written)) => Pattern::try_from(written.clone())?,
        Some((kind, written)) if *kind == PathKind::Exact || written != "/" => {
            let plain =
                path::normalize(written).ok_or_else(|| format!("the path {written:?} has a . or .. segment"))?;
            literal_pattern(&canonical(&plain), *kind == PathKind::Exact)?
        }
        _ => return Ok(Matcher::Begins(String::new(), rank(priority, host))),
    };
    Ok(Matcher::Pattern(pattern, rank(priority, host)))
}

fn literal_pattern(literal: &str, is_exact: bool) -> Result<Pattern, String> {
    format!("^{}{}", regex::escape(literal), if is_exact { "$" } else { "" }).try_into()
}

/// Returns whether an Ingress's annotations keep it off port 80, or ask for a certificate.
pub fn wants_https(ingress: &Value) -> bool {
    entry_points(ingress).is_some_and(|it| !it.skips_https && (it.skips_http || resolved_secret(ingress).is_some()))
}

fn entry_points(ingress: &Value) -> Option<Router> {
    let names = annotation(ingress, "router.entrypoints").map(|names| Vec::from_iter(list(names)));
    let wants_tls = annotation(ingress, "router.tls").is_some_and(|on| !on.eq_ignore_ascii_case("false"))
        || annotation(ingress, "router.tls.certresolver").is_some();
    Router::on_entry_points(names.as_deref(), wants_tls)
}

fn read_entry_points(parser: &mut Parser, router: &mut Router) {
    if let Some(ports) = entry_points(&parser.ingress.value) {
        mark_applied(parser, "router.entrypoints");
        (router.skips_http, router.skips_https) = (ports.skips_http, ports.skips_https);
    }
}

fn read_matching(parser: &mut Parser, router: &mut Router) {
    let ingress = &parser.ingress.value;
    match annotation(ingress, "router.pathmatcher") {
        None | Some("PathPrefix") => {}
        Some("Path") => router.matching = Matching::Exact,
        Some("PathRegexp") => router.matching = Matching::Expression,
        Some(other) => parser.fail_closed(format!(
            "all requests are answered with 503, since {PREFIX}router.pathmatcher is {other:?}; expected Path, PathPrefix or PathRegexp"
        )),
    }
    if let Some(given) = annotation(ingress, "router.priority").filter(|given| given.parse::<i64>().is_err()) {
        parser.warn("InvalidAnnotation", format!("{PREFIX}router.priority: {given:?} is invalid"));
    }
}

fn add_middlewares(parser: &mut Parser, builder: &mut Builder, names: &str) {
    mark_applied(parser, "router.middlewares");
    match references::of_ingress(builder, parser.ingress, list(names)) {
        Ok(mut steps) => {
            steps.filters.drain(..).for_each(|filter| parser.add(Phase::Access, filter));
            steps.problems.drain(..).for_each(|why| parser.warn("InvalidCredentials", why));
            steps.configure(&mut parser.effects.rule);
            parser.effects.size += steps.size;
        }
        Err(why) => parser.fail_closed(format!("all requests are answered with 503, since {why}")),
    }
}

fn keys<'a>(parser: &Parser<'a>) -> impl Iterator<Item = (&'a String, String)> + use<'a> {
    let all = parser.ingress.value["metadata"]["annotations"].as_object().into_iter().flatten();
    all.filter_map(|(key, _)| Some((key, key.strip_prefix(PREFIX)?.to_ascii_lowercase())))
}

/// Marks the spelling of a guard that [`annotation`] reads. A second spelling stays unapplied.
fn mark_applied(parser: &mut Parser, name: &str) {
    let key = keys(parser).find(|(_, own)| own == name).map(|(key, _)| key.clone());
    parser.applied.extend(key);
}

fn report_unknown(parser: &mut Parser) {
    let is_known = |name: &str| name == "router.tls" || KNOWN.iter().any(|known| name.starts_with(known));
    let unknown: Vec<_> = keys(parser).filter(|(_, name)| !is_known(name)).map(|(key, _)| key.as_str()).collect();
    if !unknown.is_empty() {
        parser.warn("UnsupportedAnnotation", format!("unsupported annotations: {}", unknown.join(", ")));
    }
}

impl Router {
    /// Returns a router that follows Traefik's rules on both ports.
    pub(super) fn native() -> Self {
        Self { is_native: true, ..Self::default() }
    }

    /// Returns a router for the named entry points, or else for all. With only unknown names there is none: the routes
    /// were not meant for the public ports, and stay closed.
    pub(super) fn on_entry_points(names: Option<&[&str]>, wants_tls: bool) -> Option<Self> {
        let has = |known: [&str; 2]| names.is_none_or(|names| names.iter().any(|name| known.contains(name)));
        let (has_http, has_https) = (has(["web", "http"]), has(["websecure", "https"]));
        let (skips_http, skips_https) = (!has_http || wants_tls, !has_https && !wants_tls);
        (has_http || has_https).then(|| Self { skips_http, skips_https, ..Self::native() })
    }

    /// Returns whether the Ingress is served on a port with or without TLS.
    pub fn serves(self, tls: bool) -> bool {
        !self.is_native || !if tls { self.skips_https } else { self.skips_http }
    }

    /// Returns whether to redirect to HTTPS, or `None` if that depends on the host's having TLS.
    pub fn redirects(self) -> Option<bool> {
        if self.is_native { Some(false) } else { self.skips_http.then_some(true) }
    }

    /// Returns the priority if it is below that of every path on `host`.
    pub(crate) fn low_priority(self, host: &str) -> Option<i64> {
        self.priority.filter(|priority| self.is_native && is_below_defaults(*priority, host))
    }

    /// Returns whether each path may be compiled to an expression.
    pub fn uses_expressions(self) -> bool {
        self.priority.is_some() || self.matching == Matching::Expression
    }

    /// Compiles an entry of a rule's `paths`.
    pub(crate) fn matcher(self, host: &str, entry: Option<&Value>) -> Result<Matcher, String> {
        let entry = entry.unwrap_or(&Value::Null);
        let written = entry["path"].as_str().filter(|path| !path.is_empty()).unwrap_or("/");
        let matching = match text(&entry["pathType"]) {
            "Exact" => Matching::Exact,
            "Prefix" => Matching::Prefix,
            _ => self.matching,
        };
        let ranked = self.priority.map(|priority| rank(priority, host));
        if matching == Matching::Expression {
            return Ok(Matcher::Pattern(Pattern::try_from(written.to_owned())?, ranked.unwrap_or(written.len())));
        }
        let plain = path::matcher(written, matching == Matching::Exact)?;
        let literal = canonical(&path::normalize(written).unwrap_or_default()).into_owned();
        Ok(match (ranked, matching) {
            (Some(0), Matching::Prefix) if literal == "/" => Matcher::Rest,
            (Some(rank), _) => Matcher::Pattern(literal_pattern(&literal, matching == Matching::Exact)?, rank),
            (None, Matching::Prefix) if literal != "/" && literal.ends_with('/') => Matcher::TextPrefix(literal),
            (None, _) => plain,
        })
    }

    /// Returns the match besides a path's own `test`: in Traefik, the prefix `/admin` also matches `/adminer`.
    pub(crate) fn string_prefix(test: &Matcher) -> Option<Matcher> {
        match test {
            Matcher::Prefix(text) if !text.is_empty() => Some(Matcher::TextPrefix(text.clone())),
            _ => None,
        }
    }
}
