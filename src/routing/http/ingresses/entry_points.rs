//! Port 80 for the Ingresses that Traefik's annotations keep on port 443.
//!
//! Many k3s clusters redirect all of port 80 in Traefik's own settings, which do not come along. Without that redirect,
//! an open `/` of the same host would serve a guarded `/admin` there.

use std::collections::BTreeSet;

use crate::http::annotations::Annotations;
use crate::http::matching::RouteMatch;
use crate::http::rule::{Filter, Rule};
use crate::http::traefik::Router;
use crate::http::web::Mode;
use crate::reader::Object;

use super::compiler::{IngressCompiler, Place, place};
use super::paths::{ingress_paths, wildcard};

impl IngressCompiler<'_, '_> {
    /// Opens port 80, which HTTP-01 challenges need, and keeps guarded paths from other rules there.
    pub(super) fn cover_plain_port(&mut self, all: &[(&Object, Annotations)]) {
        let (plain, secure): (Vec<_>, Vec<_>) = all.iter().partition(|(_, it)| it.router.serves(false));
        let mut served = BTreeSet::new();
        for (ingress, _) in plain.into_iter().filter(|_| !secure.is_empty()) {
            served.extend(ingress_paths(ingress).iter().map(|entry| place(ingress, entry.host)));
            served.extend(ingress.spec().get("defaultBackend").map(|_| place(ingress, "")));
        }
        for (ingress, annotations) in secure {
            self.add_plain("", None);
            if annotations.is_guarded() {
                self.redirect_guarded(ingress, annotations, &served);
            }
        }
    }

    fn redirect_guarded(&mut self, ingress: &Object, annotations: &Annotations, served: &BTreeSet<Place>) {
        // Behind a trusted proxy that has terminated TLS, there is no redirect.
        let filters = vec![Filter::Secure, Filter::Fail(404)];
        let rule = self.builder.rule(Rule { source: ingress.title(), filters, ..Rule::default() });
        let is_served = |host: &str| [host, &wildcard(host), ""].iter().any(|it| served.contains(&place(ingress, it)));
        for entry in ingress_paths(ingress).iter().filter(|entry| is_served(entry.host)) {
            let test = entry.matcher(annotations).unwrap_or_else(|_| entry.widest_matcher());
            for path in Router::string_prefix(&test).into_iter().chain([test]) {
                self.add_plain(entry.host, Some(&RouteMatch::of(rule, path)));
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
