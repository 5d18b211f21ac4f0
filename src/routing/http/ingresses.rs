//! Ingress compilation. All Ingresses share ports 80 and 443 on every node and on one LAN address.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use skein_base::transport::Protocol;
use skein_object::{Kind, kinds};
use skein_state::store::Snapshot;

use crate::certificates::CertRequest;
use crate::listen::Listen;
use crate::reader::{Object, Reader, items, text, texts};

use super::annotations::{Annotations, Canary};
use super::builder::Builder;
use super::matching::{MATCH_OVERHEAD_BYTES, MAX_OBJECT_BYTES, MAX_PATTERN_BYTES, Matcher, RouteMatch};
use super::names::Purpose;
use super::rule::{BackendAddress, Filter, Rule, WeightedBackend};
use super::web::Mode;
use super::{CLASS, CONTROLLER, DEFAULT_CLASS, expression, path};

/// Legacy annotation that predates `spec.ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// Sets the default class on a new Ingress that names none.
pub fn admit(view: &Snapshot, kind: &Kind, object: &mut Value) {
    if *kind == kinds::INGRESS
        && object["spec"].is_object()
        && class_of(object).is_none()
        && let (Some(class), _) = Reader::track(view, default_class)
    {
        object["spec"]["ingressClassName"] = class.into();
    }
}

/// Returns the default IngressClass. If several are marked as default, the newest wins.
pub(crate) fn default_class(reader: &Reader) -> Option<String> {
    let all = reader.by_age(&kinds::INGRESS_CLASS);
    all.iter().rfind(|class| class.annotation(DEFAULT_CLASS) == Some("true")).map(|class| class.entry.key.name.clone())
}

fn class_of(ingress: &Value) -> Option<&str> {
    ingress["spec"]["ingressClassName"].as_str().or(ingress["metadata"]["annotations"][CLASS_ANNOTATION].as_str())
}

pub(super) fn add(builder: &mut Builder) {
    let (ours, classless) = partition_by_class(builder);
    let address = ours
        .iter()
        .find_map(|ingress| builder.lan_address(&ingress.value["status"]["loadBalancer"]["ingress"][0]["ip"]));
    let ports = |address| [80, 443].map(|port| (Listen::outside(Protocol::Tcp, address, port), port == 443));
    let listeners = [None, address].into_iter().flat_map(ports).collect();
    let (secured, mains, closed_hosts) = Default::default();
    let mut compiler = IngressCompiler { builder, listeners, secured, mains, closed_hosts };
    let mut all: Vec<_> = ours.iter().map(|ingress| (ingress, compiler.annotations(ingress))).collect();
    all.retain(|(ingress, annotations)| {
        let fits = fits(ingress, annotations);
        if !fits {
            compiler.builder.warn(
                ingress,
                "InvalidRule",
                "the Ingress has too many paths and is not served; split it".into(),
            );
            if annotations.is_guarded() {
                compiler.close_all(ingress, "it has too many paths", |_| true);
            }
        }
        fits
    });
    all.iter().for_each(|(ingress, _)| compiler.certificates(ingress));
    all.iter().for_each(|(ingress, _)| compiler.report_default_certificates(ingress));
    all.sort_by_key(|(_, annotations)| annotations.canary.is_some());
    for (ingress, annotations) in &all {
        annotations.warnings.iter().for_each(|(reason, why)| compiler.builder.warn(ingress, reason, why.clone()));
        for entry in ingress_paths(ingress) {
            if let Err(why) = compiler.add_path(ingress, annotations, &entry, true) {
                compiler.builder.warn(ingress, "InvalidRule", why);
            }
        }
    }
    // A default backend also serves hosts that no rule names. Those of Ingresses without rules were added above and
    // take precedence.
    for (ingress, annotations) in all.iter().filter(|(_, annotations)| annotations.canary.is_none()) {
        if let Some(backend) = ingress.spec().get("defaultBackend").filter(|_| !ingress.spec()["rules"][0].is_null()) {
            // A conflict with another default backend is not this Ingress's error.
            compiler.add_path(ingress, annotations, &IngressPath { host: "", path: None, backend }, false).ok();
        }
    }
    for ingress in classless.iter().filter(|ingress| Annotations::of(ingress).is_guarded()) {
        compiler.close_classless(ingress, &ours);
    }
    (builder.report.ingresses, builder.report.ingress_address) = (ours, address);
}

/// Returns the Ingresses to serve, and those whose class does not exist.
fn partition_by_class(builder: &mut Builder) -> (Vec<Object>, Vec<Object>) {
    let (classes, default) = (builder.reader.by_age(&kinds::INGRESS_CLASS), default_class(builder.reader));
    let (mut ours, mut classless) = (Vec::new(), Vec::new());
    for ingress in builder.reader.by_age(&kinds::INGRESS) {
        let name = class_of(&ingress.value).or(default.as_deref());
        match classes.iter().find(|class| Some(&*class.entry.key.name) == name) {
            Some(class) if class.spec()["controller"] == CONTROLLER => ours.push(ingress),
            Some(_) => {}
            None => {
                if let Some(name) = name.filter(|name| *name != CLASS) {
                    let why = format!(
                        "there is no IngressClass {name:?}: use {CLASS:?}, or create it with controller \
                         {CONTROLLER}"
                    );
                    builder.warn(&ingress, "UnknownClass", why);
                }
                classless.push(ingress);
            }
        }
    }
    (ours, classless)
}

/// Returns whether an Ingress stays within [`MAX_OBJECT_BYTES`]. A `tls` entry without hosts applies to the hosts of
/// all paths.
pub(super) fn fits(ingress: &Object, annotations: &Annotations) -> bool {
    let for_all = items(&ingress.spec()["tls"]).filter(|tls| tls["hosts"][0].is_null()).count();
    let size = |entry: &IngressPath| {
        let patterns = match entry.written().filter(|path| annotations.is_pattern(path)) {
            Some(path) => 1 + usize::from(path.contains("(?!")),
            None => 0,
        };
        MATCH_OVERHEAD_BYTES * (1 + for_all) + annotations.size + patterns * MAX_PATTERN_BYTES
    };
    ingress_paths(ingress).iter().map(size).fold(0, usize::saturating_add) <= MAX_OBJECT_BYTES
}

/// One path of one host in an Ingress. Without a path, it stands for the default backend.
pub(super) struct IngressPath<'a> {
    pub host: &'a str,
    path: Option<&'a Value>,
    backend: &'a Value,
}

impl IngressPath<'_> {
    /// Returns the path as written in the manifest, or `/` if that is empty.
    pub fn written(&self) -> Option<&str> {
        self.path.map(|path| path["path"].as_str().filter(|path| !path.is_empty()).unwrap_or("/"))
    }

    fn is_exact(&self) -> bool {
        self.path.is_some_and(|path| path["pathType"] == "Exact")
    }

    /// Compiles the path.
    pub fn matcher(&self, annotations: &Annotations) -> Result<Matcher, String> {
        match self.written() {
            None => Ok(Matcher::Rest),
            Some(path) if annotations.is_pattern(path) && !self.is_exact() => expression::compile(path),
            Some(path) => path::matcher(path, self.is_exact()),
        }
    }

    /// Returns the extra match that a guard covers besides the path's own matcher: in ingress-nginx, an
    /// `ImplementationSpecific` `/admin` also matches `/adminer`.
    pub fn text_prefix(&self, test: &Matcher) -> Option<Matcher> {
        let is_open_ended = self.path?["pathType"] != "Prefix" && !self.written()?.ends_with('/');
        match test {
            Matcher::Prefix(text) if is_open_ended && !text.is_empty() => Some(Matcher::TextPrefix(text.clone())),
            _ => None,
        }
    }

    /// Returns a matcher for everything that the path might match under any ingress controller.
    pub fn widest_matcher(&self) -> Matcher {
        self.written().map_or(Matcher::Rest, |path| Matcher::Begins(expression::literal_prefix(path), path.len() - 1))
    }
}

pub(super) fn ingress_paths(ingress: &Object) -> Vec<IngressPath<'_>> {
    let (rules, mut paths) = (items(&ingress.spec()["rules"]), Vec::new());
    let any = (rules.len() == 0).then_some(&Value::Null);
    for rule in rules.chain(any) {
        let host = text(&rule["host"]);
        paths.extend(items(&rule["http"]["paths"]).map(|path| IngressPath {
            host,
            path: Some(path),
            backend: &path["backend"],
        }));
        paths.extend(ingress.spec().get("defaultBackend").map(|backend| IngressPath { host, path: None, backend }));
    }
    paths
}

pub(super) struct IngressCompiler<'a, 'b> {
    pub builder: &'a mut Builder<'b>,
    /// The addresses on which Ingresses are served, and whether each uses TLS.
    listeners: BTreeSet<(Listen, bool)>,
    /// Hosts with TLS, and whether a Secret provides their certificate.
    secured: BTreeMap<String, bool>,
    /// Matches that a canary can attach to, by namespace, host and path.
    mains: BTreeMap<[String; 3], RouteMatch>,
    /// Host-wide guards that cannot be applied, by namespace and host.
    closed_hosts: BTreeMap<String, BTreeMap<String, String>>,
}

impl IngressCompiler<'_, '_> {
    /// Parses an Ingress's annotations and checks that its `auth-url` is permitted.
    fn annotations(&mut self, ingress: &Object) -> Annotations {
        let (mut annotations, mut refusal) = (Annotations::of(ingress), None);
        for filter in &mut annotations.rule.filters {
            if let Filter::Auth(auth) = filter
                && let BackendAddress::Named(host, port) = &auth.to.destination
            {
                match self.builder.resolve(ingress.namespace(), host, *port, Purpose::Auth) {
                    Ok(place) => auth.to.destination = place,
                    Err(why) => refusal = Some(why),
                }
            }
        }
        if let Some(why) = refusal {
            annotations
                .fail_closed(format!("all requests are answered with 503, since its auth-url is not permitted: {why}"));
        }
        if let Some(key) = &annotations.host_guard {
            let hosts = ingress_paths(ingress)
                .into_iter()
                .map(|entry| (entry.host.to_owned(), format!("{key} of {}", ingress.title())));
            self.closed_hosts.entry(ingress.namespace().to_owned()).or_default().extend(hosts);
        }
        annotations
    }

    fn certificates(&mut self, ingress: &Object) {
        for tls in items(&ingress.spec()["tls"]) {
            let (secret, mut hosts) = (text(&tls["secretName"]), texts(&tls["hosts"]));
            if hosts.is_empty() {
                hosts = ingress_paths(ingress).iter().map(|entry| entry.host.to_owned()).collect();
            }
            self.builder.report.cert_requests.extend(CertRequest::of(ingress, secret, hosts.iter().cloned()));
            // Without a certificate, that of a less specific host is presented.
            let found = (!secret.is_empty()).then(|| self.builder.certificate(ingress.namespace(), secret)).transpose();
            let name = found.map_err(|why| self.builder.warn(ingress, "InvalidCertificate", why)).unwrap_or_default();
            for (host, (listen, _)) in
                hosts.iter().flat_map(|host| self.listeners.iter().filter(|(_, tls)| *tls).map(move |at| (host, at)))
            {
                if let Ok(site) = self.builder.site(*listen, true, Mode::Http, host) {
                    site.certificates.extend(name.clone());
                    site.default_certificate = true;
                }
            }
            hosts.into_iter().for_each(|host| *self.secured.entry(host).or_default() |= name.is_some());
        }
    }

    /// Warns about TLS hosts without a Secret. A Secret that is named but unusable gets a separate Event.
    fn report_default_certificates(&mut self, ingress: &Object) {
        for tls in items(&ingress.spec()["tls"]).filter(|tls| text(&tls["secretName"]).is_empty()) {
            let mut hosts = texts(&tls["hosts"]);
            if hosts.is_empty() {
                hosts = ingress_paths(ingress).iter().map(|entry| entry.host.to_owned()).collect();
            }
            let has_certificate = |host: &str| self.secured.get(host) == Some(&true);
            if let Some(host) =
                hosts.iter().find(|host| ![host.as_str(), wildcard(host).as_str(), ""].into_iter().any(has_certificate))
            {
                let why = format!(
                    "spec.tls names no Secret for {host:?}, so it has a self-signed certificate; set secretName"
                );
                self.builder.warn(ingress, "DefaultCertificate", why);
            }
        }
    }

    /// Adds one path. If `claims` is set, its guards are also enforced on an older rule with the same match.
    fn add_path(
        &mut self,
        ingress: &Object,
        annotations: &Annotations,
        entry: &IngressPath,
        claims: bool,
    ) -> Result<(), String> {
        let weighted = self.weighted_backend(ingress, annotations, &entry.backend["service"]);
        let name = [ingress.namespace(), entry.host, entry.written().unwrap_or_default()].map(str::to_owned);
        let dropped = |compiler: &mut Self, why: String| {
            if annotations.is_guarded() {
                compiler.close_path(ingress, annotations, entry, &why);
            }
            why
        };
        if let Some(canary) = &annotations.canary {
            let Some(main) = self.mains.remove(&name) else {
                return Err(dropped(
                    self,
                    format!(
                        "no Ingress in this namespace serves {}{} without already having a canary",
                        name[1], name[2]
                    ),
                ));
            };
            let inherited = &self.builder.web.rules[main.rule].filters;
            let own = annotations.rule.filters.iter().filter(|filter| filter.is_guard() && !inherited.contains(filter));
            let weighted = WeightedBackend { filters: own.cloned().collect(), ..weighted };
            return self.canary(entry.host, &main, weighted, canary);
        }
        let test = entry.matcher(annotations).map_err(|why| dropped(self, why))?;
        if let (Matcher::Prefix(_), Some(path)) = (&test, entry.written())
            && annotations.is_guarded()
            && expression::looks_like_regex(path)
        {
            let why = format!("the path {path:?} looks like an expression, but use-regex is not set");
            self.close(ingress, entry.host, [entry.widest_matcher()], &why);
        }
        let mut rule = Rule { source: ingress.title(), backends: vec![weighted], ..annotations.rule.clone() };
        rule.filters.retain(|filter| !matches!(filter, Filter::Path(_)) || annotations.rewrites(entry.written()));
        if let Some(guard) = self.host_guard(ingress, entry.host).filter(|_| annotations.host_guard.is_none()) {
            let why = format!("the host {:?} answers 503, since {guard} cannot be applied", entry.host);
            self.builder.warn(ingress, "Unguarded", why);
            rule.filters = vec![Filter::Fail(503)];
        }
        let is_secured = self.secured.contains_key(entry.host)
            || entry.host.contains('.') && self.secured.contains_key(&wildcard(entry.host));
        if annotations.secure.unwrap_or(is_secured) {
            rule.filters.insert(0, Filter::Secure);
        }
        let route_match = RouteMatch::of(self.builder.rule(rule), test);
        self.mains.entry(name).or_insert_with(|| route_match.clone());
        if let Some(wider) = entry.text_prefix(&route_match.path).filter(|_| annotations.is_guarded()) {
            // A conflict is reported once, for the path itself.
            self.add_on_all_ports(entry.host, &RouteMatch::of(route_match.rule, wider), None).ok();
        }
        self.add_on_all_ports(entry.host, &route_match, Some(ingress).filter(|_| claims))
    }

    /// Finds an unapplied guard of the whole host among the Ingresses of the same namespace.
    fn host_guard(&self, ingress: &Object, host: &str) -> Option<&String> {
        self.closed_hosts.get(ingress.namespace())?.get(host)
    }

    fn weighted_backend(&mut self, ingress: &Object, annotations: &Annotations, service: &Value) -> WeightedBackend {
        let port = service["port"].get("name").filter(|name| *name != "").unwrap_or(&service["port"]["number"]);
        let found = match service["name"].as_str() {
            Some(name) => self.builder.backends.service(ingress.namespace(), name, port, Protocol::Tcp),
            None => Err(("BackendNotFound", "the backend must be a Service".into())),
        };
        let found = found.and_then(|(upstream, _)| {
            let mut upstream = annotations.with_protocol(upstream);
            if let BackendAddress::Named(host, port) = &upstream.destination {
                let place = self.builder.resolve(ingress.namespace(), host, *port, Purpose::Backend);
                let refused =
                    |why| format!("the ExternalName of Service {} is not permitted: {why}", text(&service["name"]));
                upstream.destination = place.map_err(|why| ("BackendNotPermitted", refused(why)))?;
            }
            Ok(upstream)
        });
        let found = found.map_err(|(reason, why)| self.builder.warn(ingress, reason, why));
        WeightedBackend { weight: 1, to: found.or(Err(503)), filters: Vec::new() }
    }

    /// Adds a canary, which inherits all guards and rewrites of its main Ingress.
    fn canary(
        &mut self,
        host: &str,
        main: &RouteMatch,
        weighted: WeightedBackend,
        canary: &Canary,
    ) -> Result<(), String> {
        let never = self.builder.web.rules[main.rule].clone();
        let always = Rule { backends: vec![weighted.clone()], ..never.clone() };
        let (never, always) = (self.builder.rule(never), self.builder.rule(always));
        let backends = &mut self.builder.web.rules[main.rule].backends;
        backends[0].weight = canary.total.saturating_sub(canary.weight);
        backends.push(WeightedBackend { weight: canary.weight, ..weighted });
        canary.headers.iter().try_for_each(|(header, wanted)| {
            self.add_on_all_ports(
                host,
                &RouteMatch {
                    rule: if *wanted { always } else { never },
                    headers: vec![header.clone()],
                    ..main.clone()
                },
                None,
            )
        })
    }

    /// Adds a match on all ports. With a `claimant`, an older rule with the same match fails closed unless it has the
    /// same guards.
    pub fn add_on_all_ports(
        &mut self,
        host: &str,
        route_match: &RouteMatch,
        claimant: Option<&Object>,
    ) -> Result<(), String> {
        let (mut conflict, redirects) =
            (None, self.builder.web.rules[route_match.rule].filters.contains(&Filter::Secure));
        for (listen, tls) in &self.listeners {
            match self.builder.site(*listen, *tls, Mode::Http, host) {
                // A redirect to HTTPS must not lead to a failed handshake.
                Ok(site) => site.default_certificate |= *tls && redirects,
                Err((_, why)) => {
                    conflict = Some(why);
                    continue;
                }
            }
            if let Some(rival) = self.builder.add_match(*listen, host, host, route_match.clone()) {
                conflict = Some(self.builder.conflict_message(rival, host));
                if let Some(ingress) = claimant {
                    self.builder.enforce_guards(ingress, route_match.rule, rival);
                }
            }
        }
        conflict.map_or(Ok(()), Err)
    }
}

/// Returns the wildcard that covers a host; empty for a single label.
fn wildcard(host: &str) -> String {
    host.find('.').map(|dot| format!("*{}", &host[dot..])).unwrap_or_default()
}
