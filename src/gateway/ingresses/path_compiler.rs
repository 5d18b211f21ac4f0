//! Compiles one path of an Ingress to a rule and its matches.

use serde_json::Value;

use skein_base::order::Order as _;
use skein_object::cause::Failure;
use skein_state::reader::Object;

use crate::annotations::parser::{Location, Phase};
use crate::annotations::{Annotations, Canary, balance_canary};
use crate::expression;
use crate::matching::{Matcher, RouteMatch};
use crate::rule::{Filter, Rule, Upstream, WeightedBackend};
use crate::traefik::Router;

use super::compiler::{IngressCompiler, MainPath, place};
use super::paths::IngressPath;

/// Maximum number of expressions that the paths of one Ingress may get because of other Ingresses on their host.
const MAX_IMPLIED_EXPRESSIONS: usize = 500;

/// A path to compile.
pub struct Job<'a> {
    pub ingress: &'a Object,
    pub annotations: &'a Annotations,
    pub entry: &'a IngressPath<'a>,
    /// The number of paths that the Ingress has.
    pub paths: usize,
}

impl Job<'_> {
    fn name(&self) -> [String; 3] {
        [self.ingress.namespace(), self.entry.host, self.entry.written().unwrap_or_default()].map(str::to_owned)
    }

    fn location(&self) -> Location<'_> {
        Location { path: self.entry.written(), service: &self.entry.backend["service"] }
    }
}

impl IngressCompiler<'_, '_> {
    /// Adds one path. If `claims` is set, its guards are also enforced on an older rule with the same match.
    pub(super) fn add_path(&mut self, job: &Job, claims: bool) -> Result<(), Failure> {
        let Job { ingress, annotations, entry, .. } = *job;
        let rule = self.rule(job);
        if let Some(canary) = &annotations.canary {
            return self.add_canary(job, rule, canary);
        }
        let test = entry.matcher(annotations).map_err(|why| self.drop_path(job, why))?;
        let (others, yields) = (self.other_matchers(job, &test), !annotations.is_guarded());
        let written = entry.written().filter(|_| !annotations.router.is_native).unwrap_or_default().to_owned();
        let low_priority = annotations.router.low_priority(entry.host).filter(|_| entry.path.is_some());
        let main = RouteMatch::of(self.builder.rule(rule), test);
        let main = RouteMatch { written, yields: entry.backend.is_null(), low_priority, ..main };
        let others: Vec<_> = others.into_iter().map(|path| RouteMatch { path, yields, ..main.clone() }).collect();
        // A conflict is reported once, for the path itself.
        others.iter().for_each(|other| drop(self.add_on_all_ports(entry.host, other, None)));
        let added = self.add_on_all_ports(entry.host, &main, Some(ingress).filter(|_| claims));
        if matches!(&main.path, Matcher::Exact(path) if path == "/") {
            self.exact_roots.entry(place(ingress, entry.host)).or_insert(main.rule);
        }
        let path = MainPath { matches: [vec![main], others].concat(), protocol: annotations.effects.protocol.clone() };
        self.mains.entry((job.name(), entry.is_of_type("Exact"))).or_insert(path);
        added
    }

    /// Closes a path that is not served, if it is guarded. Returns `why`.
    fn drop_path(&mut self, job: &Job, why: String) -> String {
        if job.annotations.is_guarded() {
            self.close_path(job.ingress, job.annotations, job.entry, &why);
        }
        why
    }

    /// Returns what a path matches in ingress-nginx besides its own `test`.
    fn other_matchers(&mut self, job: &Job, test: &Matcher) -> Vec<Matcher> {
        let Job { ingress, annotations, entry, paths } = *job;
        if annotations.router.is_native {
            return Router::string_prefix(test).into_iter().collect();
        }
        let is_implied = paths <= MAX_IMPLIED_EXPRESSIONS && self.has_expression(ingress, entry.host);
        let expressions = if is_implied { entry.as_expressions(test) } else { Vec::new() };
        if let (Matcher::Prefix(_), Some(path), []) = (test, entry.written(), &expressions[..])
            && annotations.is_guarded()
            && expression::looks_like_regex(path)
        {
            let why = format!("the path {path:?} looks like an expression, but use-regex is not set");
            self.close(ingress, entry.host, [entry.widest_matcher()], &why);
        }
        let pattern = entry.written().filter(|path| annotations.paths.is_pattern(path));
        let branches = pattern.and_then(expression::with_free_branches);
        entry.text_prefix(test).into_iter().chain(expressions).chain(branches).collect()
    }

    fn rule(&mut self, job: &Job) -> Rule {
        let Job { ingress, annotations, entry, .. } = *job;
        let (effects, location) = (&annotations.effects, job.location());
        let to = if entry.backend.is_null() { Err(404) } else { self.upstream(ingress, location.service) };
        let (filters, backends) = (self.filters(job), vec![WeightedBackend { weight: 1, to, filters: Vec::new() }]);
        let mut rule = Rule { source: ingress.title(), filters, backends, ..effects.rule.clone() };
        effects.rule_edits.iter().for_each(|edit| edit(self.builder, ingress, &location, &mut rule));
        if let Some(options) = rule.options.as_mut().filter(|_| entry.backend.is_null()) {
            options.fallback = None;
        }
        let host_guard = self.closed_hosts.get(&place(ingress, entry.host));
        if let Some(guard) = host_guard.filter(|_| effects.host_guard.is_none()) {
            let why = format!("the host {:?} answers 503, since {guard} cannot be applied", entry.host);
            self.builder.warn(ingress, "Unguarded", why);
        }
        if effects.is_closed || host_guard.is_some() {
            rule.filters.retain(|filter| *filter == Filter::Secure);
            rule.filters.push(Filter::Fail(503));
        }
        rule
    }

    /// Returns the filters of a path in the order of their phases.
    fn filters(&self, job: &Job) -> Vec<Filter> {
        let Job { ingress, annotations, entry, .. } = *job;
        let of_host = self.host_filters.get(&place(ingress, entry.host)).into_iter().flatten();
        let mut all: Vec<_> = of_host.chain(&annotations.effects.filters).cloned().collect();
        all.extend(annotations.paths.filters(ingress, entry.host, &job.location(), annotations.is_guarded()));
        all.order_by_key(|(phase, _)| *phase);
        let first = all.iter().take_while(|(phase, filter)| *phase < Phase::Limit && !filter.is_guard()).count();
        let mut filters: Vec<_> = all.into_iter().map(|(_, filter)| filter).collect();
        if annotations.paths.secure.unwrap_or_else(|| self.is_secured(entry.host)) {
            filters.splice(first..first, annotations.paths.secure_filters());
        }
        filters
    }

    fn upstream(&mut self, ingress: &Object, service: &Value) -> Result<Upstream, u16> {
        let port = service["port"].get("name").filter(|name| *name != "").unwrap_or(&service["port"]["number"]);
        let found = match service["name"].as_str() {
            Some(name) => self.builder.ingress_backend(ingress.namespace(), (ingress.namespace(), name), port),
            None => Err(("BackendNotFound", "the backend must be a Service".into())),
        };
        found.map_err(|(reason, why)| self.builder.warn(ingress, reason, why)).or(Err(503))
    }

    /// Adds a canary, which inherits the guards, rewrites and backend protocol of its main Ingress.
    fn add_canary(&mut self, job: &Job, mut own: Rule, canary: &Canary) -> Result<(), Failure> {
        let [_, host, path] = &job.name();
        let is_exact = job.entry.is_of_type("Exact");
        let found = [is_exact, !is_exact].into_iter().find_map(|is_exact| self.mains.remove(&(job.name(), is_exact)));
        let Some(MainPath { matches: mains, protocol }) = found else {
            let why = format!("no Ingress in this namespace serves {host}{path} without already having a canary");
            return Err(self.drop_path(job, why).into());
        };
        let main = &mut self.builder.web.rules[mains[0].rule];
        protocol.iter().for_each(|edit| edit(job.ingress, &job.location(), &mut own));
        balance_canary(main, job.ingress, &own);
        let guards = own.filters.into_iter().filter(|filter| filter.is_guard() && !main.filters.contains(filter));
        let backend = WeightedBackend { filters: guards.collect(), ..own.backends[0].clone() };
        if backend.to.is_err() && backend.filters.is_empty() {
            // As in ingress-nginx, the main Ingress serves the share of a canary without a Service.
            return Ok(());
        }
        main.backends.push(backend);
        // Both backends stay in every rule, because an affinity cookie outranks the header.
        let [never, always] = [[1, 0], [0, 1]].map(|weights| weighted(main.clone(), weights));
        *main = weighted(main.clone(), [canary.total.saturating_sub(canary.weight), canary.weight]);
        let (never, always) = (self.builder.rule(never), self.builder.rule(always));
        for ((header, is_wanted), main) in canary.headers.iter().flat_map(|it| mains.iter().map(move |main| (it, main)))
        {
            let (rule, headers) = (if *is_wanted { always } else { never }, vec![header.clone()]);
            self.add_on_all_ports(host, &RouteMatch { rule, headers, ..main.clone() }, None).ok();
        }
        Ok(())
    }
}

fn weighted(mut rule: Rule, weights: [u32; 2]) -> Rule {
    rule.backends.iter_mut().zip(weights).for_each(|(backend, weight)| backend.weight = weight);
    rule
}
