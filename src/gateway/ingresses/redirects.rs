//! The redirects that have a match of their own: `app-root`, `from-to-www-redirect`, and a missing final slash.
//!
//! They are added after all paths, so none of them displaces a path or conflicts with its guard.

use std::collections::BTreeSet;

use skein_object::cause::Failure;
use skein_state::reader::Object;

use crate::annotations::Annotations;
use crate::encoding::encode_invalid;
use crate::matching::{Matcher, RouteMatch};
use crate::path;
use crate::rule::{Filter, Rule};
use crate::variables::Template;

use super::compiler::{IngressCompiler, place};
use super::paths::{ingress_paths, own_hosts};

/// The hosts of all served Ingresses, each with its paths as written.
pub type Written<'a> = BTreeSet<(&'a str, &'a str)>;

impl IngressCompiler<'_, '_> {
    pub(super) fn add_redirects(&mut self, ingress: &Object, annotations: &Annotations, written: &Written) {
        if let Some(root) = &annotations.hosts.app_root {
            let to = location(&format!("$scheme://$http_host{root}"), 302);
            let hosts: BTreeSet<_> = ingress_paths(ingress).iter().map(|entry| entry.host).collect();
            hosts.into_iter().for_each(|host| self.redirect_root(ingress, host, &to));
        }
        for host in own_hosts(ingress).into_iter().filter(|_| annotations.hosts.redirects_www) {
            self.redirect_www(ingress, annotations, host, written);
        }
        if annotations.is_for_nginx {
            self.redirect_to_directories(ingress, annotations, written);
        }
    }

    fn redirect_root(&mut self, ingress: &Object, host: &str, to: &Filter) {
        match self.exact_roots.get(&place(ingress, host)) {
            // Charts repeat the annotation on all Ingresses of a host. The oldest counts.
            Some(rule) if matches!(self.builder.web.rules[*rule].filters[..], [Filter::Location(_, 302), ..]) => {}
            Some(rule) => self.builder.web.rules[*rule].filters.insert(0, to.clone()),
            None => {
                let route_match = self.redirect(ingress, Matcher::Exact("/".into()), to.clone());
                match self.add_on_all_ports(host, &route_match, None) {
                    Ok(()) => self.exact_roots.extend([(place(ingress, host), route_match.rule)]),
                    Err(why) => {
                        let message = format!("app-root is not applied: {why}");
                        self.builder.warn(ingress, "InvalidRule", Failure { message, ..why });
                    }
                }
            }
        }
    }

    fn redirect_www(&mut self, ingress: &Object, annotations: &Annotations, host: &str, written: &Written) {
        let from = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        let is_served = written.range((from.as_str(), "")..).next().is_some_and(|(other, _)| *other == from);
        if is_served || host.is_empty() || host.starts_with('*') {
            return;
        }
        let target = if annotations.paths.keeps_slash == Some(true) { "request_uri" } else { "trimmed_request_uri" };
        let route_match = self.redirect(ingress, Matcher::Rest, location(&format!("$scheme://{host}${target}"), 308));
        self.share_certificate(host, &from);
        self.add_on_all_ports(&from, &route_match, None).ok();
    }

    /// Redirects `/app` to the path `/app/`, as nginx does. A `Prefix` matches both, as Kubernetes demands.
    fn redirect_to_directories(&mut self, ingress: &Object, annotations: &Annotations, written: &Written) {
        for entry in ingress_paths(ingress).iter().filter(|entry| !entry.is_of_type("Prefix")) {
            let bare = entry.written().and_then(|path| path.strip_suffix('/')).unwrap_or_default();
            if !written.contains(&(entry.host, bare))
                && !self.has_expression(ingress, entry.host)
                && let Ok(test) = path::matcher(bare, true)
            {
                let to = format!("{}/$is_args$args", encode_invalid(bare).replace('$', "%24"));
                let route_match = self.redirect(ingress, test, location(&annotations.paths.url(&to), 301));
                self.add_on_all_ports(entry.host, &RouteMatch { yields: true, ..route_match }, None).ok();
            }
        }
    }

    fn redirect(&mut self, ingress: &Object, test: Matcher, to: Filter) -> RouteMatch {
        RouteMatch::of(self.builder.rule(Rule { source: ingress.title(), filters: vec![to], ..Rule::default() }), test)
    }
}

fn location(url: &str, status: u16) -> Filter {
    Filter::Location(Template::parse(url).unwrap_or_else(|_| Template::literal(url)), status)
}
