//! Port 80 for the Ingresses and IngressRoutes that Traefik's entry points keep on port 443.
//!
//! Many k3s clusters redirect all of port 80 in Traefik's own settings, which do not come along. Without that redirect,
//! an open `/` of the same host would serve a guarded `/admin` there.

use std::collections::BTreeSet;

use skein_state::reader::Object;

use crate::annotations::Annotations;
use crate::matching::RouteMatch;
use crate::rule::{Filter, Rule};
use crate::traefik::Router;
use crate::web::Mode;

use super::compiler::{IngressCompiler, Place, place};
use super::ingress_routes::Served;
use super::paths::{ingress_paths, wildcard};

impl IngressCompiler<'_, '_> {
    /// Opens port 80, which HTTP-01 challenges need, and keeps guarded paths from other rules there.
    pub(super) fn cover_plain_port(&mut self, all: &[(&Object, Annotations)], routes: &[Served]) {
        let (plain, secure): (Vec<_>, Vec<_>) = all.iter().partition(|(_, it)| it.router.serves(false));
        let (plain_routes, secure_routes): (Vec<_>, Vec<_>) =
            routes.iter().partition(|it| it.spec.router.serves(false));
        if secure.is_empty() && secure_routes.is_empty() {
            return;
        }
        self.add_plain("", None);
        let mut served = BTreeSet::new();
        for ingress in plain.into_iter().map(|it| it.0).chain(plain_routes.into_iter().map(|it| &it.object)) {
            served.extend(ingress_paths(ingress).iter().map(|entry| place(ingress, entry.host)));
            served.extend(ingress.spec().get("defaultBackend").map(|_| place(ingress, "")));
        }
        for (ingress, annotations) in secure.into_iter().filter(|(_, it)| it.is_guarded()) {
            self.redirect_guarded(ingress, annotations, &served);
        }
        for Served { object, guarded, .. } in secure_routes {
            for (host, route_match) in guarded.iter().filter(|(host, _)| is_served(&served, object, host)) {
                let rule = self.redirect_rule(object);
                self.add_plain(host, Some(&RouteMatch { rule, ..route_match.clone() }));
            }
        }
    }

    fn redirect_rule(&mut self, source: &Object) -> usize {
        // Behind a trusted proxy that has terminated TLS, there is no redirect.
        let filters = vec![Filter::Secure, Filter::Fail(404)];
        self.builder.rule(Rule { source: source.title(), filters, ..Rule::default() })
    }

    fn redirect_guarded(&mut self, ingress: &Object, annotations: &Annotations, served: &BTreeSet<Place>) {
        let rule = self.redirect_rule(ingress);
        for entry in ingress_paths(ingress).iter().filter(|entry| is_served(served, ingress, entry.host)) {
            let test = entry.matcher(annotations).unwrap_or_else(|_| entry.widest_matcher());
            let low_priority = annotations.router.low_priority(entry.host);
            for path in Router::string_prefix(&test).into_iter().chain([test]) {
                self.add_plain(entry.host, Some(&RouteMatch { low_priority, ..RouteMatch::of(rule, path) }));
            }
        }
    }

    /// Creates the sites of `host` on port 80, and adds a match to them. An existing rule with that match stays.
    fn add_plain(&mut self, host: &str, route_match: Option<&RouteMatch>) {
        for (listen, _) in self.listeners.iter().filter(|(_, tls)| !tls) {
            if let (Ok(_), Some(route_match)) = (self.builder.site(*listen, false, Mode::Http, host), route_match) {
                self.builder.add_match(*listen, host, host, route_match.clone());
            }
        }
    }
}

fn is_served(served: &BTreeSet<Place>, object: &Object, host: &str) -> bool {
    [host, &wildcard(host), ""].iter().any(|it| served.contains(&place(object, it)))
}
