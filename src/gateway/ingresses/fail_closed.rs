//! Fails closed for guarded Ingress rules that are not served, so that a less specific rule cannot serve their requests
//! unguarded.

use std::collections::{BTreeMap, BTreeSet};

use skein_state::reader::Object;

use crate::annotations::Annotations;
use crate::expression::literal_prefix;
use crate::matching::{Matcher, RouteMatch, intersection};
use crate::rule::{Filter, Rule};

use super::compiler::IngressCompiler;
use super::paths::{IngressPath, fits, ingress_paths};

impl IngressCompiler<'_, '_> {
    /// Responds with 503 to everything a rule might have matched, at the precedence that the rule would have had.
    pub(super) fn close_path(&mut self, ingress: &Object, annotations: &Annotations, entry: &IngressPath, why: &str) {
        let matcher = entry.matcher(annotations).unwrap_or_else(|_| entry.widest_matcher());
        self.close(ingress, entry.host, entry.text_prefix(&matcher).into_iter().chain([matcher]), why);
    }

    /// Closes the common path prefix of each host. Used for an Ingress that is too large to get one match per path.
    pub(super) fn close_all(&mut self, ingress: &Object, why: &str, mut wanted: impl FnMut(&str) -> bool) {
        let mut hosts: BTreeMap<&str, (String, usize)> = BTreeMap::new();
        for entry in ingress_paths(ingress) {
            let path = entry.written().unwrap_or("/");
            let own = literal_prefix(path);
            let (common, rank) = hosts.entry(entry.host).or_insert_with(|| (own.clone(), 0));
            common.truncate(common.bytes().zip(own.bytes()).take_while(|(a, b)| a == b).count());
            *rank = (*rank).max(path.len() - 1);
        }
        for (host, (prefix, rank)) in hosts.into_iter().filter(|(host, _)| wanted(host)) {
            self.close(ingress, host, [Matcher::Begins(prefix, rank)], why);
        }
    }

    /// Closes the paths of a guarded Ingress whose class does not exist, if other Ingresses in its namespace would
    /// serve them.
    pub(super) fn close_classless(&mut self, ingress: &Object, served: &[&Object]) {
        let annotations = Annotations::of(ingress, self.builder);
        if !annotations.is_guarded() {
            return;
        }
        let neighbours = || served.iter().copied().filter(|other| other.namespace() == ingress.namespace());
        let has_default = neighbours().any(|other| other.spec()["defaultBackend"].is_object());
        let hosts: BTreeSet<_> = neighbours().flat_map(ingress_paths).map(|entry| entry.host).collect();
        let is_served = |host: &str| has_default || hosts.iter().any(|other| intersection(other, host).is_some());
        if fits(ingress, &annotations) {
            for entry in ingress_paths(ingress).iter().filter(|entry| is_served(entry.host)) {
                self.close_path(ingress, &annotations, entry, "its class does not exist");
            }
        } else {
            self.close_all(ingress, "its class does not exist", is_served);
        }
    }

    pub(super) fn close(
        &mut self,
        ingress: &Object,
        host: &str,
        matchers: impl IntoIterator<Item = Matcher>,
        why: &str,
    ) {
        let rule =
            self.builder.rule(Rule { source: ingress.title(), filters: vec![Filter::Fail(503)], ..Rule::default() });
        // An existing rule with the identical match is older and stays.
        for matcher in matchers {
            self.add_on_all_ports(host, &RouteMatch::of(rule, matcher), None).ok();
        }
        self.builder.warn(
            ingress,
            "Unguarded",
            format!("requests that its guard might cover are answered with 503: {why}"),
        );
    }
}
