//! The state of the Ingress compiler, and the placing of matches on the Ingress ports.

use std::collections::{BTreeMap, BTreeSet};

use skein_object::cause::Failure;
use skein_state::reader::Object;
use skein_topology::listen::Listen;

use crate::annotations::Annotations;
use crate::annotations::parser::{Phase, ProtocolEdit};
use crate::builder::Builder;
use crate::matching::RouteMatch;
use crate::rule::Filter;
use crate::traefik::Router;
use crate::web::Mode;

use super::paths::ingress_paths;

/// A namespace and a host. Annotations that concern a whole host act on one namespace only.
pub type Place = [String; 2];

/// A path that a canary can attach to.
pub struct MainPath {
    /// Its matches, which all have the same rule.
    pub matches: Vec<RouteMatch>,
    pub protocol: Option<ProtocolEdit>,
}

pub struct IngressCompiler<'a, 'b> {
    pub builder: &'a mut Builder<'b>,
    /// The addresses on which Ingresses are served, and whether each uses TLS.
    pub listeners: BTreeSet<(Listen, bool)>,
    /// Hosts with TLS, and the names of their certificates.
    pub secured: BTreeMap<String, Vec<String>>,
    /// The paths without a canary, by namespace, host and path, and whether they are `Exact`.
    pub mains: BTreeMap<([String; 3], bool), MainPath>,
    /// The rules that match exactly `/`.
    pub exact_roots: BTreeMap<Place, usize>,
    /// Host-wide guards that cannot be applied.
    pub closed_hosts: BTreeMap<Place, String>,
    /// Filters for all paths of a host.
    pub host_filters: BTreeMap<Place, Vec<(Phase, Filter)>>,
    /// Hosts with a path that is a regular expression.
    expression_hosts: BTreeSet<Place>,
    /// The ports of the Ingresses that follow Traefik's rules, by [`Object::title`].
    pub routers: BTreeMap<String, Router>,
}

pub fn place(ingress: &Object, host: &str) -> Place {
    [ingress.namespace(), host].map(str::to_owned)
}

impl<'a, 'b> IngressCompiler<'a, 'b> {
    pub fn new(builder: &'a mut Builder<'b>, listeners: BTreeSet<(Listen, bool)>) -> Self {
        let (secured, mains, exact_roots, closed_hosts, host_filters, expression_hosts, routers) = Default::default();
        Self { builder, listeners, secured, mains, exact_roots, closed_hosts, host_filters, expression_hosts, routers }
    }

    /// Parses an Ingress's annotations and records those that concern whole hosts.
    pub fn annotations(&mut self, ingress: &Object) -> Annotations {
        let annotations = Annotations::of(ingress, self.builder);
        let effects = &annotations.effects;
        self.routers.extend(annotations.router.is_native.then(|| (ingress.title(), annotations.router)));
        for entry in ingress_paths(ingress) {
            let place = || place(ingress, entry.host);
            for filter in &effects.host_filters {
                let all = self.host_filters.entry(place()).or_default();
                if !all.contains(filter) {
                    all.push(filter.clone());
                }
            }
            if let Some(key) = &effects.host_guard {
                self.closed_hosts.insert(place(), format!("{key} of {}", ingress.title()));
            }
            if annotations.canary.is_none() && entry.written().is_some_and(|path| annotations.paths.is_pattern(path)) {
                self.expression_hosts.insert(place());
            }
        }
        annotations
    }

    pub fn has_expression(&self, ingress: &Object, host: &str) -> bool {
        !self.expression_hosts.is_empty() && self.expression_hosts.contains(&place(ingress, host))
    }

    pub fn edit_sites(&mut self, ingress: &Object, annotations: &Annotations) {
        for entry in ingress_paths(ingress).iter().filter(|entry| entry.is_alias && entry.host.starts_with('*')) {
            for (listen, tls) in &self.listeners {
                if let Ok(site) = self.builder.site(*listen, *tls, Mode::Http, entry.host) {
                    site.has_any_depth = true;
                }
            }
        }
        for edit in &annotations.effects.site_edits {
            for host in ingress_paths(ingress).iter().map(|entry| entry.host).collect::<BTreeSet<_>>() {
                for (listen, tls) in &self.listeners {
                    if let Ok(Err(why)) =
                        self.builder.site(*listen, *tls, Mode::Http, host).map(|site| edit(site, *tls))
                    {
                        self.builder.warn(ingress, "InvalidAnnotation", why);
                    }
                }
            }
        }
    }

    /// Adds a match on all ports. With a `claimant`, an older rule with the same match fails closed unless it has the
    /// same guards.
    pub fn add_on_all_ports(
        &mut self,
        host: &str,
        route_match: &RouteMatch,
        claimant: Option<&Object>,
    ) -> Result<(), Failure> {
        let (mut conflict, redirects) =
            (None, self.builder.web.rules[route_match.rule].filters.contains(&Filter::Secure));
        let router = self.routers.get(&self.builder.web.rules[route_match.rule].source).copied().unwrap_or_default();
        for (listen, tls) in self.listeners.iter().filter(|(_, tls)| router.serves(*tls)) {
            match self.builder.site(*listen, *tls, Mode::Http, host) {
                // A redirect to HTTPS must not lead to a failed handshake.
                Ok(site) => site.default_certificate |= *tls && (redirects || router.is_native),
                Err((_, why)) => {
                    conflict = Some(why);
                    continue;
                }
            }
            if let Some(rival) = self.builder.add_match(*listen, host, host, route_match.clone()) {
                conflict = Some(self.builder.conflict(rival, host));
                if let Some(ingress) = claimant {
                    self.builder.enforce_guards(ingress, route_match.rule, rival);
                }
            }
        }
        conflict.map_or(Ok(()), Err)
    }
}
