//! Compilation of Gateway API route rules: matches, filters and backends.

use serde_json::Value;

use skein_state::reader::{Object, duration, items, number, text, texts};

use super::backends::Backends;
use super::builder::Builder;
use super::conditions::Rejection;
use super::encoding::canonical_expression;
use super::expression::literal_prefix;
use super::matching::{MAX_OBJECT_BYTES, Matcher, Pattern, RouteMatch};
use super::rule::{Cors, Filter, HeaderEdit, PathRewrite, Redirect, Rule, Upstream, WeightedBackend};
use super::traefik::{self, Extensions};
use super::{guards, path};

/// Upper bound on a route's `retry.attempts`.
const MAX_RETRIES: u32 = 10;
/// The supported filter types. Any other type may be a guard.
const FILTERS: [&str; 6] =
    ["CORS", "RequestHeaderModifier", "RequestMirror", "RequestRedirect", "ResponseHeaderModifier", "URLRewrite"];

/// Returns a route's matches or the reason that it is invalid, and whether all its references resolve. Each match will
/// be stored `copies` times, which counts against the size limit.
pub(super) fn compile(
    builder: &mut Builder,
    route: &Object,
    gateways: &[&Object],
    copies: usize,
) -> (Result<Vec<RouteMatch>, String>, Result<(), Rejection>) {
    let middlewares = traefik::of_route(builder, route);
    let mut parser =
        RuleParser { backends: &mut builder.backends, middlewares, route, gateways, resolved: Ok(()), unguarded: None };
    let (mut route_matches, mut budget) = (Vec::new(), MAX_OBJECT_BYTES / copies.max(1));
    let read = items(&route.spec()["rules"]).try_for_each(|spec| {
        let rule = builder.web.rules.len();
        builder.web.rules.push(parser.rule(spec)?);
        let any = spec["matches"][0].is_null().then_some(&Value::Null);
        for wanted in items(&spec["matches"]).chain(any) {
            let choice = route_match(route.entry.key.kind.kind, rule, wanted)?;
            budget = budget
                .checked_sub(choice.size())
                .ok_or("the route has too many matches for its hostnames and listeners; split it")?;
            route_matches.push(choice);
        }
        Ok::<_, String>(())
    });
    let RuleParser { resolved, unguarded, .. } = parser;
    if let Some(why) = unguarded {
        builder.warn(route, "Unguarded", why);
    }
    (read.map(|()| route_matches), resolved)
}

/// Returns matches that respond with 503 to everything that the guarded rules of a rejected route might have matched. A
/// rule without backends or filters counts as guarded, because that is how a route blocks a path.
pub(super) fn close_guarded(builder: &mut Builder, route: &Object, copies: usize, why: &str) -> Vec<RouteMatch> {
    let is_unknown = |holder: &Value| items(&holder["filters"]).any(|filter| !FILTERS.contains(&text(&filter["type"])));
    let is_annotated = guards::of(&route.value).next().is_some();
    let guarded = items(&route.spec()["rules"]).filter(|spec| {
        let blocks = spec["backendRefs"][0].is_null() && spec["filters"][0].is_null();
        is_annotated || blocks || is_unknown(spec) || items(&spec["backendRefs"]).any(is_unknown)
    });
    let matches =
        guarded.flat_map(|spec| items(&spec["matches"]).chain(spec["matches"][0].is_null().then_some(&Value::Null)));
    let (kind, rule) = (route.entry.key.kind.kind, builder.web.rules.len());
    let widest = |wanted: &Value| {
        let value = wanted["path"]["value"].as_str().unwrap_or_default();
        let rank = if value.is_empty() { usize::MAX } else { value.len() };
        RouteMatch::of(rule, Matcher::Begins(literal_prefix(value), rank))
    };
    let (mut route_matches, mut budget) = (Vec::new(), MAX_OBJECT_BYTES / copies);
    for wanted in matches {
        let choice = route_match(kind, rule, wanted).unwrap_or_else(|_| widest(wanted));
        let Some(left) = budget.checked_sub(choice.size()) else {
            route_matches = vec![widest(&Value::Null)];
            break;
        };
        budget = left;
        route_matches.push(choice);
    }
    if !route_matches.is_empty() {
        builder.rule(Rule { source: route.title(), filters: vec![Filter::Fail(503)], ..Rule::default() });
        builder.warn(route, "Unguarded", format!("requests that its guard might cover are answered with 503: {why}"));
    }
    route_matches
}

fn route_match(kind: &str, rule: usize, wanted: &Value) -> Result<RouteMatch, String> {
    let value = wanted["path"]["value"].as_str().unwrap_or("/");
    let path = match (kind, text(&wanted["path"]["type"])) {
        ("HTTPRoute", "RegularExpression") => {
            Matcher::Pattern(Pattern::whole(&canonical_expression(value))?, value.len())
        }
        ("HTTPRoute", how) => path::matcher(value, how == "Exact")?,
        ("GRPCRoute", _) => grpc_matcher(&wanted["method"])?,
        _ => Matcher::Rest,
    };
    Ok(RouteMatch {
        method: wanted["method"].as_str().map(str::to_owned),
        headers: matchers(&wanted["headers"], str::to_ascii_lowercase)?,
        query: matchers(&wanted["queryParams"], str::to_owned)?,
        ..RouteMatch::of(rule, path)
    })
}

/// Builds the path matcher for a gRPC method. gRPC calls use the path `/service/method`.
fn grpc_matcher(wanted: &Value) -> Result<Matcher, String> {
    let pattern = |service: Option<&str>, method: Option<&str>| {
        let whole = format!("/(?:{})/(?:{})", service.unwrap_or("[^/]+"), method.unwrap_or("[^/]+"));
        Ok(Matcher::Pattern(Pattern::whole(&whole)?, service.map_or(0, str::len)))
    };
    match (wanted["service"].as_str(), wanted["method"].as_str()) {
        (service, method) if wanted["type"] == "RegularExpression" => pattern(service, method),
        (Some(service), Some(method)) => path::matcher(&format!("/{service}/{method}"), true),
        (None, Some(method)) => pattern(None, Some(&regex::escape(method))),
        (service, None) => path::matcher(&format!("/{}", service.unwrap_or_default()), false),
    }
}

/// Builds header or query matchers. If a name occurs twice, the first entry wins.
fn matchers(list: &Value, normalize_name: fn(&str) -> String) -> Result<Vec<(String, Matcher)>, String> {
    let mut result: Vec<(String, Matcher)> = Vec::new();
    for item in items(list) {
        let (name, value) = (normalize_name(text(&item["name"])), text(&item["value"]));
        if result.iter().all(|(other, _)| *other != name) {
            let is_pattern = item["type"] == "RegularExpression";
            result.push((
                name,
                if is_pattern { Matcher::Pattern(Pattern::whole(value)?, 0) } else { Matcher::Exact(value.into()) },
            ));
        }
    }
    Ok(result)
}

struct RuleParser<'a, 'b> {
    backends: &'a mut Backends<'b>,
    middlewares: Extensions,
    route: &'a Object,
    gateways: &'a [&'a Object],
    resolved: Result<(), Rejection>,
    /// Message about the last guard that could not be applied.
    unguarded: Option<String>,
}

impl RuleParser<'_, '_> {
    fn rule(&mut self, spec: &Value) -> Result<Rule, String> {
        let weighted = |to: &Value| {
            Ok(WeightedBackend {
                weight: number(&to["weight"]).unwrap_or(1),
                to: self.backend(to),
                filters: self.filters(to)?,
            })
        };
        let retry = &spec["retry"];
        let mut rule = Rule {
            backends: items(&spec["backendRefs"]).map(weighted).collect::<Result<_, String>>()?,
            source: self.route.title(),
            filters: self.filters(spec)?,
            request_timeout: duration(text(&spec["timeouts"]["request"])),
            attempt_timeout: duration(text(&spec["timeouts"]["backendRequest"])),
            retries: retry.is_object().then(|| number(&retry["attempts"]).unwrap_or(2).min(MAX_RETRIES)),
            retry_codes: items(&retry["codes"]).filter_map(number).collect(),
            backoff: duration(text(&retry["backoff"])),
            ..Rule::default()
        };
        let middlewares = items(&spec["filters"]).filter_map(|filter| self.middlewares.get(filter)?.as_ref().ok());
        middlewares.for_each(|steps| steps.configure(&mut rule));
        if let Some((key, _)) = guards::of(&self.route.value).next() {
            (rule.filters, rule.backends) = (vec![Filter::Fail(503)], Vec::new());
            self.unguarded = Some(guards::not_applied(key));
        }
        Ok(rule)
    }

    /// Returns the upstream, or the status code to respond with if it cannot be resolved.
    fn backend(&mut self, to: &Value) -> Result<Upstream, u16> {
        self.backends.of_route(self.route, to, self.gateways).map_err(|(reason, why)| {
            let is_guard = reason == "Unguarded";
            if is_guard {
                self.unguarded = Some(why.to_string());
            }
            self.resolved = Err((reason, why));
            if is_guard { 503 } else { 500 }
        })
    }

    fn filters(&mut self, holder: &Value) -> Result<Vec<Filter>, String> {
        let mut filters = Vec::new();
        for spec in items(&holder["filters"]) {
            let kind = text(&spec["type"]);
            let body = spec.as_object().into_iter().flatten().find(|(name, _)| name.eq_ignore_ascii_case(kind));
            let (_, body) = body.ok_or_else(|| format!("a filter of type {kind} lacks the corresponding field"))?;
            let word = |name: &str| body[name].as_str().map(str::to_owned);
            match kind {
                "RequestHeaderModifier" => filters.push(Filter::Request(edit(body)?)),
                "ResponseHeaderModifier" => filters.push(Filter::Response(edit(body)?)),
                "RequestRedirect" => filters.push(Filter::Redirect(Redirect {
                    scheme: word("scheme"),
                    host: word("hostname"),
                    port: number(&body["port"]),
                    path: new_path(&body["path"]),
                    status: number(&body["statusCode"]).unwrap_or(302),
                })),
                "URLRewrite" => filters.extend(
                    word("hostname").map(Filter::Host).into_iter().chain(new_path(&body["path"]).map(Filter::Path)),
                ),
                "RequestMirror" => {
                    let some = number(&body["percent"]).or(number(&body["fraction"]["numerator"])).unwrap_or(100);
                    let of = number(&body["fraction"]["denominator"]).unwrap_or(100).max(1);
                    filters.extend(self.backend(&body["backendRef"]).map(|to| Filter::Mirror(to, some, of)));
                }
                "CORS" => filters.push(Filter::Cors(cors(body))),
                _ => filters.extend(self.extension(spec, kind)),
            }
        }
        Ok(filters)
    }

    /// Compiles a filter that names a Middleware. Any other may be access control, so it fails closed.
    fn extension(&mut self, spec: &Value, kind: &str) -> Vec<Filter> {
        let (rejection, why) = match self.middlewares.get(spec) {
            Some(Ok(steps)) => return steps.filters.clone(),
            Some(Err(why)) => (("BackendNotFound", why.as_str().into()), why.clone()),
            None => (
                ("InvalidKind", format!("filters of type {kind} are not supported").into()),
                format!("its filter of type {kind} cannot be applied"),
            ),
        };
        (self.resolved, self.unguarded) = (Err(rejection), Some(format!("a rule answers 503, since {why}")));
        vec![Filter::Fail(503)]
    }
}

fn edit(body: &Value) -> Result<HeaderEdit, String> {
    let pair = |item: &Value| {
        let (name, value) = (text(&item["name"]).to_ascii_lowercase(), text(&item["value"]));
        // These would allow request smuggling.
        if matches!(&*name, "content-length" | "transfer-encoding") || value.contains(char::is_control) {
            return Err(format!("the header {name} cannot be set to {value:?}"));
        }
        Ok((name, value.to_owned()))
    };
    let pairs = |name: &str| items(&body[name]).map(pair).collect::<Result<_, _>>();
    let mut edit = HeaderEdit { set: pairs("set")?, add: pairs("add")?, remove: texts(&body["remove"]) };
    // Without its count of hops, the gateway could not end a routing loop.
    edit.set.retain(|(name, _)| name != "x-skein-hops");
    edit.remove.retain(|name| !name.eq_ignore_ascii_case("x-skein-hops"));
    Ok(edit)
}

fn new_path(spec: &Value) -> Option<PathRewrite> {
    match spec["type"].as_str()? {
        "ReplaceFullPath" => Some(PathRewrite::Whole(text(&spec["replaceFullPath"]).to_owned())),
        _ => Some(PathRewrite::Prefix(text(&spec["replacePrefixMatch"]).to_owned())),
    }
}

fn cors(body: &Value) -> Cors {
    let list = |name: &str| texts(&body[name]).join(", ");
    Cors {
        origins: texts(&body["allowOrigins"]),
        methods: list("allowMethods"),
        headers: list("allowHeaders"),
        exposed: list("exposeHeaders"),
        credentials: body["allowCredentials"] == true,
        seconds: number(&body["maxAge"]).unwrap_or(5),
    }
}
