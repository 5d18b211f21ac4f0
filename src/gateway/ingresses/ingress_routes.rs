//! Compiles Traefik's IngressRoutes to matches on the Ingress ports.
//!
//! Traefik orders all rules by priority, whereas the gateway picks the host first. A rule for many hosts is therefore
//! repeated on each of them that its namespace serves. It never competes on the hosts of other namespaces.

use std::collections::{BTreeMap, BTreeSet};

use skein_object::cause::Failure;
use skein_state::reader::Object;

use crate::builder::Builder;
use crate::guards::NGINX;
use crate::matching::{MATCH_OVERHEAD_BYTES, MAX_OBJECT_BYTES, MAX_PATTERN_BYTES, RouteMatch, intersection};
use crate::rule::{Filter, Rule, WeightedBackend};
use crate::traefik::ingress_route::{self, IngressRoute, Route, ServedBy};
use crate::traefik::rule::Alternative;
use crate::traefik::{backend_of_route, of_ingress_route, ranked_matcher};

use super::compiler::{IngressCompiler, place};
use super::paths::{ingress_paths, wildcard};

/// Maximum number of backends of a route.
const MAX_SERVICES: usize = 16;

/// An IngressRoute that the gateway serves.
pub struct Served {
    /// The object, with the spec of its [`IngressRoute::outline`].
    pub object: Object,
    pub spec: IngressRoute,
    /// The hosts and matches of its guarded rules, once they are added.
    pub guarded: Vec<(String, RouteMatch)>,
}

/// Lists the IngressRoutes to serve, and those whose class does not exist. One in the current group hides its namesake
/// in the legacy group.
pub fn read(builder: &mut Builder) -> (Vec<Served>, Vec<Served>) {
    let (reader, mut titles, mut all, mut classless) = (builder.reader, BTreeSet::new(), Vec::new(), Vec::new());
    let kinds = ingress_route::kinds().filter(|kind| !ingress_route::is_left_to_traefik(reader, kind));
    for mut object in kinds.flat_map(|kind| reader.by_age(kind)) {
        match ServedBy::of(reader, object.entry.key.kind, &object.value) {
            ServedBy::Gateway | ServedBy::Nobody(_) if titles.contains(&object.title()) => {
                builder.warn(&object, "InvalidRule", "its namesake in traefik.io replaces it");
            }
            ServedBy::Gateway => {
                titles.insert(object.title());
                let spec = IngressRoute::of(&object.value);
                object.value["spec"] = spec.outline()["spec"].take();
                if let Some(annotations) = object.value["metadata"]["annotations"].as_object_mut() {
                    annotations.retain(|key, _| !key.starts_with(NGINX));
                }
                all.push(Served { object, spec, guarded: Vec::new() });
            }
            ServedBy::Nobody(why) => {
                builder.warn(&object, "UnknownClass", why);
                classless.push(Served { spec: IngressRoute::of(&object.value), object, guarded: Vec::new() });
            }
            ServedBy::Other | ServedBy::CrdOwner => {}
        }
    }
    (all, classless)
}

impl IngressCompiler<'_, '_> {
    /// Records what concerns whole hosts, before any path is compiled.
    pub(super) fn prepare_hosts(&mut self, Served { object, spec, .. }: &Served) {
        self.routers.insert(object.title(), spec.router);
        // A Certificate of cert-manager, which may be for a private CA, leaves no annotation on an IngressRoute.
        self.certificates(object, spec.has_resolver);
        for host in spec.hosts().into_iter().filter(|_| spec.has_tls_options) {
            self.closed_hosts.insert(place(object, host), format!("spec.tls.options of {}", object.title()));
        }
    }

    pub(super) fn add_ingress_routes(&mut self, all: &mut [Served], classless: &mut [Served], ingresses: &[Object]) {
        if all.is_empty() && classless.is_empty() {
            return;
        }
        let mut hosts = BTreeMap::<String, BTreeSet<String>>::new();
        for object in ingresses.iter().chain(all.iter().map(|it| &it.object)) {
            let own = hosts.entry(object.namespace().to_owned()).or_default();
            own.extend(ingress_paths(object).iter().map(|entry| entry.host.to_owned()));
            own.extend(object.spec().get("defaultBackend").map(|_| String::new()));
        }
        for Served { object, spec, guarded } in all {
            self.report_default_certificates(object);
            let hosts = &hosts[object.namespace()];
            let mut routes = RouteCompiler { compiler: self, object, hosts, guarded, size: 0 };
            if spec.is_truncated || !spec.routes.iter().enumerate().all(|(index, route)| routes.add(index, route)) {
                routes.close_all(spec);
            }
        }
        for route in classless {
            if let Some(served) = hosts.get(route.object.namespace()) {
                self.close_classless_route(route, served);
            }
        }
    }

    /// Closes the guarded rules of an IngressRoute without a class, on the hosts that its namespace has `served`.
    fn close_classless_route(&mut self, Served { object, spec, guarded }: &mut Served, served: &BTreeSet<String>) {
        if !spec.serves(true) {
            self.routers.insert(object.title(), spec.router);
        }
        spec.routes.iter_mut().for_each(|route| route.fault = Some("its class does not exist".into()));
        let is_served = |own: &&str| !own.is_empty() && served.iter().any(|host| intersection(host, own).is_some());
        let own = spec.hosts().into_iter().filter(is_served).map(str::to_owned);
        let hosts = &served.iter().cloned().chain(own).collect();
        let mut routes = RouteCompiler { compiler: self, object, hosts, guarded, size: 0 };
        let mut closed = spec.routes.iter().enumerate().filter(|(_, route)| route.may_be_guarded());
        if spec.is_truncated || !closed.all(|(index, route)| routes.add(index, route)) {
            routes.close_all(spec);
        }
    }
}

/// Adds the routes of one IngressRoute.
struct RouteCompiler<'r, 'a, 'b> {
    compiler: &'r mut IngressCompiler<'a, 'b>,
    object: &'r Object,
    /// The hosts that the namespace serves.
    hosts: &'r BTreeSet<String>,
    guarded: &'r mut Vec<(String, RouteMatch)>,
    /// Estimated memory use so far, in bytes.
    size: usize,
}

impl<'r> RouteCompiler<'r, '_, '_> {
    /// Returns whether the object is still within [`MAX_OBJECT_BYTES`].
    fn add(&mut self, index: usize, route: &Route) -> bool {
        let compiled = self.rule(index, route);
        if let Some(why) = compiled.as_ref().err().cloned().or_else(|| route.problem()) {
            let reason = if compiled.is_err() { "Unguarded" } else { "UnsupportedRule" };
            self.warn(reason, format!("spec.routes[{index}] fails closed, since {why}"));
        }
        // A closed rule without a guard of its own is no reason to close the hosts that it does not name.
        let is_guarded = match &compiled {
            Ok((rule, _)) => rule.filters.iter().any(Filter::is_guard),
            Err(_) => route.may_be_guarded(),
        };
        let mut added = BTreeSet::new();
        for alternative in &route.alternatives {
            let open = compiled.as_ref().ok().filter(|_| alternative.unsupported.is_none());
            for host in self.hosts_of(alternative, is_guarded || open.is_some()) {
                // An unsupported alternative must not close a supported one with the same match.
                if !added.insert((host, &alternative.path)) {
                    continue;
                }
                let pattern = if alternative.path.is_some() { MAX_PATTERN_BYTES } else { 0 };
                self.size += MATCH_OVERHEAD_BYTES + pattern + open.map_or(0, |(_, size)| *size);
                if self.size > MAX_OBJECT_BYTES {
                    return false;
                }
                self.add_match(host, alternative, route.priority, open.map(|(rule, _)| rule));
            }
        }
        true
    }

    fn close_all(&mut self, spec: &IngressRoute) {
        self.warn("Unguarded", "its hosts answer 503, since it has too many rules; split it");
        let alternatives = spec.routes.iter().flat_map(|route| &route.alternatives);
        for host in alternatives.flat_map(|it| self.hosts_of(it, true)).collect::<BTreeSet<_>>() {
            self.add_match(host, &Alternative::default(), i64::MAX, None);
        }
    }

    /// Lists the alternative's own host, and with `is_repeated` all others of the namespace that it may match.
    fn hosts_of(&self, alternative: &Alternative, is_repeated: bool) -> Vec<&'r str> {
        let all = self.hosts.iter().map(String::as_str);
        match alternative.known_host() {
            None | Some("") if is_repeated => all.collect(),
            Some(own) if is_repeated && own.starts_with('*') => all.filter(|host| wildcard(host) == own).collect(),
            own => own.and_then(|own| self.hosts.get(own)).map(String::as_str).into_iter().collect(),
        }
    }

    /// Adds a match for `rule`, or else one that answers 503.
    fn add_match(&mut self, host: &str, alternative: &Alternative, priority: i64, rule: Option<&Rule>) {
        let matcher = match ranked_matcher(alternative.path.as_ref(), priority, host) {
            Ok(matcher) => matcher,
            Err(why) => {
                self.warn("UnsupportedRule", format!("a rule fails closed: {why}"));
                return self.add_match(host, &Alternative::default(), priority, None);
            }
        };
        let rule = rule.and_then(|rule| self.with_host_guards(host, rule));
        let rule = rule.unwrap_or_else(|| Rule { filters: vec![Filter::Fail(503)], ..Rule::default() });
        let is_guarded = rule.filters.iter().any(Filter::is_guard);
        let rule = self.compiler.builder.rule(Rule { source: self.object.title(), ..rule });
        let route_match = RouteMatch { priority: Some(priority), ..RouteMatch::of(rule, matcher) };
        if let Err(why) = self.compiler.add_on_all_ports(host, &route_match, Some(self.object)) {
            self.warn("InvalidRule", why);
        }
        if is_guarded {
            self.guarded.push((host.to_owned(), route_match));
        }
    }

    /// Adds the filters that other objects set for the whole host. Returns `None` if one cannot be applied.
    fn with_host_guards(&mut self, host: &str, rule: &Rule) -> Option<Rule> {
        let place = place(self.object, host);
        if let Some(guard) = self.compiler.closed_hosts.get(&place) {
            let why = format!("the host {host:?} answers 503, since {guard} cannot be applied");
            self.warn("Unguarded", why);
            return None;
        }
        let of_host = self.compiler.host_filters.get(&place).into_iter().flatten().map(|(_, filter)| filter);
        Some(Rule { filters: of_host.chain(&rule.filters).cloned().collect(), ..rule.clone() })
    }

    /// Compiles a route's Middlewares and backends. Also returns their estimated size.
    fn rule(&mut self, index: usize, route: &Route) -> Result<(Rule, usize), String> {
        route.fault.clone().map_or(Ok(()), Err)?;
        if !(1..=MAX_SERVICES).contains(&route.services.len()) {
            return Err(format!("it has {} services; expected 1 to {MAX_SERVICES}", route.services.len()));
        }
        let steps = of_ingress_route(self.compiler.builder, self.object, index, &route.middlewares)?;
        steps.problems.iter().for_each(|why| self.warn("InvalidCredentials", why.clone()));
        let (mut rule, mut size) = (Rule::default(), steps.size);
        steps.configure(&mut rule);
        for service in &route.services {
            let to = match backend_of_route(self.compiler.builder, self.object, service, &mut rule) {
                // Traefik's backend for routes that only redirect.
                Err(_) if service.name == "noop@internal" => Err(418),
                found => found.map_err(|(reason, why)| self.warn(reason, why)).or(Err(503)),
            };
            let weight = if route.services.len() == 1 { 1 } else { service.weight };
            rule.backends.push(WeightedBackend { weight, to, filters: Vec::new() });
            size += MATCH_OVERHEAD_BYTES + service.cookie.iter().flatten().map(|(_, it)| it.len()).sum::<usize>();
        }
        if route.services.iter().any(|service| !service.passes_host) {
            rule.options.get_or_insert_default().endpoint_as_host = true;
        }
        Ok((Rule { filters: steps.filters, ..rule }, size))
    }

    fn warn(&mut self, reason: &'static str, why: impl Into<Failure>) {
        self.compiler.builder.warn(self.object, reason, why);
    }
}
