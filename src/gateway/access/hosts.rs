//! The parts of access control that depend on all routes of a host, settled once every Ingress is compiled.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use skein_topology::listen::Listen;

use super::settings::{Auth, Handshake, VerifyClient};
use crate::backtracking::Backtracking;
use crate::matching::{Matcher, Paths, RequestInfo, RouteMatch};
use crate::rule::{Filter, Login, Rule, Upstream, namespace_of};
use crate::variables::{Piece, Template};
use crate::web::{GatewayPort, Site};

/// The paths of ACME solvers, which ingress-nginx serves without a login.
const SOLVER_PATH: &str = "/.well-known/acme-challenge";
/// A path that only a rule for all paths matches.
const ANY_PATH: &str = "/no-rule-names-this/path";

/// A warning: the source of a rule, the reason and the message.
pub type Warning = (String, &'static str, String);

/// Completes the guards of all rules, and the handshake settings of all sites.
pub fn settle(ports: &mut BTreeMap<Listen, GatewayPort>, rules: &mut [Rule]) -> BTreeSet<Warning> {
    let (mut warnings, mut unserved) = (BTreeSet::new(), BTreeSet::new());
    for port in ports.values() {
        for (host, site) in port.sites.0.iter().filter(|(_, site)| !site.isolated) {
            let mut servers = BTreeMap::new();
            for route_match in matches(site) {
                trim_guards(&mut rules[route_match.rule], &route_match.path);
                // Every default backend also serves unknown hosts, where it need not find an auth server.
                let is_named = !host.is_empty() || route_match.path != Matcher::Rest;
                if !complete_logins(port, host, route_match, rules, &mut servers) && is_named {
                    unserved.insert(route_match.rule);
                }
            }
        }
    }
    for rule in unserved {
        let rule = &mut rules[rule];
        if logins(rule).any(|login| login.external.is_some() && login.server.is_none()) {
            let why = "requests are answered with 503, since no other Ingress serves the path of its auth-url on the \
                       same host without a login";
            warnings.insert((rule.source.clone(), "Unguarded", why.to_owned()));
        }
    }
    for site in ports.values_mut().filter(|port| port.tls).flat_map(|port| port.sites.0.values_mut()) {
        settle_handshake(site, rules, &mut warnings);
    }
    warnings
}

impl GatewayPort {
    /// Returns whether a handshake for `name` must succeed even without a certificate for it. With Ingresses on the
    /// port that holds, as in nginx, for every name that no Gateway listener has, and for clients that send none.
    pub fn serves_ingress(&self, name: &str) -> bool {
        self.sites(name).any(|site| site.default_certificate)
            || !self.sites(name).any(|site| site.isolated) && self.sites.0.values().any(|site| !site.isolated)
    }

    /// Returns the handshake settings of the most specific site for `name` that has routes.
    pub fn handshake(&self, name: &str) -> Option<&Handshake> {
        self.sites(name).find(|site| site.isolated || !site.hosts.0.is_empty())?.handshake.as_deref()
    }
}

fn matches(site: &Site) -> impl Iterator<Item = &RouteMatch> {
    site.hosts.0.values().flat_map(Paths::all_matches)
}

fn filters(rule: &Rule) -> impl Iterator<Item = &Filter> {
    rule.filters.iter().chain(rule.backends.iter().flat_map(|backend| &backend.filters))
}

fn logins(rule: &mut Rule) -> impl Iterator<Item = &mut Login> {
    let all = rule.filters.iter_mut().chain(rule.backends.iter_mut().flat_map(|backend| &mut backend.filters));
    all.filter_map(|filter| if let Filter::Login(login) = filter { Some(&mut **login) } else { None })
}

/// Keeps only the oldest client certificate setting, and lets a certificate authority reach an ACME solver.
fn trim_guards(rule: &mut Rule, path: &Matcher) {
    let is_solver = match path {
        Matcher::Exact(path) | Matcher::Prefix(path) | Matcher::TextPrefix(path) => path.starts_with(SOLVER_PATH),
        _ => false,
    };
    let (mut wants_certificate, mut ranges) = (!is_solver, Vec::new());
    rule.filters.retain(|filter| match filter {
        Filter::ClientCert(_) => std::mem::take(&mut wants_certificate),
        Filter::Login(login) if is_solver => {
            ranges.extend(login.any_of.iter().flatten().cloned());
            false
        }
        _ => true,
    });
    rule.filters.splice(..0, ranges);
}

/// The backend that serves a path of a host, and the path after any rewrite.
type Server = Option<(Upstream, String)>;

/// Sets the cache scope of a rule's logins, and the server of those whose `auth-url` has `$host`. Returns whether all
/// have a server. `servers` remembers the lookups on this host.
fn complete_logins(
    port: &GatewayPort,
    host: &str,
    route_match: &RouteMatch,
    rules: &mut [Rule],
    servers: &mut BTreeMap<[String; 2], Server>,
) -> bool {
    let is_open = |login: &&mut Login| login.server.is_none();
    let own_path = |login: &mut Login| login.external.as_ref().map(|auth| fixed_path(auth).to_owned());
    let paths: Vec<_> = logins(&mut rules[route_match.rule]).filter(is_open).filter_map(own_path).collect();
    let source = rules[route_match.rule].source.clone();
    for path in paths {
        let key = [namespace_of(&source).to_owned(), path];
        servers.entry(key).or_insert_with_key(|[owner, path]| find_server(port, host, owner, path, rules));
    }
    let mut is_complete = true;
    for Login { external, server, .. } in logins(&mut rules[route_match.rule]) {
        let Some(auth) = external else { continue };
        let key = [namespace_of(&source), fixed_path(auth)].map(str::to_owned);
        if let (None, Some(Some((upstream, path)))) = (&server, servers.get(&key)) {
            *server = Some(upstream.clone());
            auth.path = with_path(&auth.path, key[1].len(), path);
        }
        if auth.cache.as_ref().is_some_and(|cache| cache.scope.is_empty()) {
            let all = serde_json::json!([source, host, route_match.path, auth, server]).to_string();
            auth.cache.iter_mut().for_each(|cache| cache.scope = blake3::hash(all.as_bytes()).to_string());
        }
        is_complete &= server.is_some();
    }
    is_complete
}

/// Returns the subrequest's path up to its query or first variable, on which no client has any influence.
fn fixed_path(auth: &Auth) -> &str {
    match auth.path.pieces().first() {
        Some(Piece::Text(text)) => text.split('?').next().unwrap_or_default(),
        _ => "/",
    }
}

/// Replaces the first `length` bytes of a template.
fn with_path(template: &Template, length: usize, path: &str) -> Template {
    let mut new = Template::literal(path);
    for (index, piece) in template.pieces().iter().enumerate() {
        new.push(match piece {
            Piece::Text(text) if index == 0 => Piece::Text(text.get(length..).unwrap_or_default().to_owned()),
            other => other.clone(),
        });
    }
    new
}

/// Finds the backend for `path` on the rule's own host pattern, so that a client's `Host` has no say.
fn find_server(port: &GatewayPort, host: &str, owner: &str, path: &str, rules: &[Rule]) -> Server {
    let is_own = |route_match: &RouteMatch| namespace_of(&rules[route_match.rule].source) == owner;
    let usual = port.choose(None, host, path, &Subrequest { skips_backtracking: false }).ok()?;
    let found = if is_own(usual) && usual.backtracking().is_none() {
        usual.clone()
    } else {
        // An expression that is not run here may be the one that serves the path.
        contested_match(port, host, owner, path, rules, usual.backtracking().is_none())?
    };
    let (rule, mut path) = (&rules[found.rule], path.to_owned());
    for filter in &rule.filters {
        match filter {
            Filter::Login(_) | Filter::Fail(_) | Filter::Location(..) => return None,
            // The subrequest passes no filters, so it must not get around those of another namespace.
            _ if filter.is_guard() && !is_own(&found) => return None,
            Filter::Path(new) => path = found.rewritten(&path, new),
            _ => {}
        }
    }
    Some((rule.backends.first()?.to.clone().ok()?, path)).filter(|(_, path)| path.starts_with('/'))
}

/// Chooses among each namespace's match for `path`, so that none takes over a login by adding a longer path. A match for
/// all paths comes last, and only with `accepts_any`. Within each kind the owner's comes first, then the oldest.
fn contested_match(
    port: &GatewayPort,
    host: &str,
    owner: &str,
    path: &str,
    rules: &[Rule],
    accepts_any: bool,
) -> Option<RouteMatch> {
    let (mut all, request) = (BTreeMap::<_, Paths>::new(), Subrequest { skips_backtracking: true });
    for (index, site) in port.sites(host).enumerate() {
        for route_match in matches(site) {
            let namespace = namespace_of(&rules[route_match.rule].source);
            // Another namespace's wildcard or default backend is not meant to decide who gets in here.
            if index == 0 || namespace == owner {
                all.entry(namespace).or_default().add(route_match.clone());
            }
        }
    }
    let candidates = all.iter().filter_map(|(namespace, paths)| {
        let found = paths.find(path, &request)?;
        let is_for_all = paths.find(ANY_PATH, &request).is_some_and(|other| other.rule == found.rule);
        (accepts_any || !is_for_all).then_some(((is_for_all, *namespace != owner, found.rule), found))
    });
    candidates.min_by_key(|(rank, _)| *rank).map(|(_, found)| found.clone())
}

struct Subrequest {
    skips_backtracking: bool,
}

impl RequestInfo for Subrequest {
    fn method(&self) -> &str {
        "GET"
    }

    fn query(&self) -> &str {
        ""
    }

    fn header(&self, _: &str) -> Option<Cow<'_, str>> {
        None
    }

    fn rules_out(&self, _: &Backtracking) -> bool {
        self.skips_backtracking
    }
}

/// Requests client certificates if a rule needs them, and leaves the ciphers to the namespace that had the host first.
fn settle_handshake(site: &mut Site, rules: &[Rule], warnings: &mut BTreeSet<Warning>) {
    let own: BTreeSet<_> = matches(site).map(|route_match| route_match.rule).collect();
    let own = || own.iter().map(|rule| &rules[*rule]);
    let oldest = own().next().map_or("", |rule| &rule.source);
    let is_foreign = |handshake: &mut Box<Handshake>| namespace_of(&handshake.cipher_source) != namespace_of(oldest);
    if let Some(handshake) = site.handshake.take_if(is_foreign) {
        let why = format!("its cipher settings are ignored, since {oldest} had the host first");
        warnings.insert((handshake.cipher_source, "InvalidAnnotation", why));
    }
    let (mut authorities, mut strict) = (BTreeSet::new(), BTreeMap::new());
    for (rule, filter) in own().flat_map(|rule| filters(rule).map(move |filter| (rule, filter))) {
        if let Filter::ClientCert(wanted) = filter {
            authorities.extend((wanted.verify != VerifyClient::Off).then(|| wanted.authorities.clone()));
            strict.extend((wanted.verify == VerifyClient::On).then(|| (namespace_of(&rule.source), &rule.source)));
        }
    }
    if let Some(guarded) = strict.values().next() {
        let why =
            format!("the client certificates that {guarded} requires on the same host do not protect this Ingress");
        let others = own().filter(|rule| !strict.contains_key(namespace_of(&rule.source)));
        warnings.extend(others.map(|rule| (rule.source.clone(), "ClientCertificateNotRequired", why.clone())));
    }
    if !authorities.is_empty() {
        site.handshake.get_or_insert_default().client_authorities = authorities.into_iter().collect();
    }
}
