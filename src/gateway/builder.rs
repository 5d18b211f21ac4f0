//! Shared builder state for compiling Ingresses and Gateways into one configuration.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::Value;

use skein_base::order::IntoMap as _;
use skein_object::cause::{Cause, Failure};
use skein_object::{Key, Note, kinds};
use skein_state::reader::{Object, Reader, text};
use skein_topology::events::warning;
use skein_topology::listen::Listen;
use skein_topology::members::{self, Member};
use skein_topology::pool::Pool;

use crate::certificates::{CertRequest, OrderState, default_secret, previous_pair};

use super::access::hosts;
use super::backends::Backends;
use super::conditions::{Condition, ParentStatuses, Rejection};
use super::gateways::{self, Gateway};
use super::leaf::Leaf;
use super::matching::RouteMatch;
use super::pairs::TlsPair;
use super::proxies::TrustedProxies;
use super::rule::{Filter, Rule, namespace_of};
use super::traefik_index::MiddlewareIndex;
use super::web::{GatewayConfig, GatewayPort, Mode, Site};
use super::{attachment, ingresses};

/// The compilation result for each object, from which statuses are written.
#[derive(Default)]
pub struct Report {
    /// The GatewayClasses of this controller, each with its `Accepted` condition.
    pub classes: Vec<(Object, Condition)>,
    /// The Gateways of those classes.
    pub gateways: Vec<Gateway>,
    /// The Gateway API routes.
    pub routes: Vec<(Object, ParentStatuses)>,
    /// The BackendTLSPolicies.
    pub policies: Vec<(Object, ParentStatuses)>,
    /// The Ingresses, followed by the outlines of the IngressRoutes.
    pub ingresses: Vec<Object>,
    /// The LAN address shared by all Ingresses.
    pub ingress_address: Option<Ipv4Addr>,
    /// The warnings about all objects.
    pub notes: Vec<Note>,
    /// TLS Secrets that are referenced, with their hosts.
    pub cert_requests: Vec<CertRequest>,
}

pub(super) struct Builder<'a> {
    pub reader: &'a Reader<'a>,
    pub backends: Backends<'a>,
    pub report: Report,
    pub web: GatewayConfig,
    ports: BTreeMap<Listen, GatewayPort>,
    order_state: OrderState,
    default_leaf: Option<Leaf>,
    members: Option<Vec<Member>>,
    /// Cache of the Services found by ClusterIP.
    pub cluster_ips: BTreeMap<Ipv4Addr, Option<Key>>,
    pub middlewares: MiddlewareIndex,
}

/// Compiles all Ingresses, IngressRoutes and Gateway API objects.
pub fn compile(reader: &Reader) -> (GatewayConfig, Report) {
    let (backends, order_state) = (Backends::new(reader), OrderState::read(reader));
    let web = GatewayConfig { challenges: order_state.challenges.clone(), ..GatewayConfig::default() };
    let mut builder = Builder {
        reader,
        backends,
        report: Report::default(),
        web,
        ports: BTreeMap::new(),
        order_state,
        default_leaf: None,
        members: None,
        cluster_ips: BTreeMap::new(),
        middlewares: MiddlewareIndex::default(),
    };
    builder.load_default_certificate();
    let mut gateways = gateways::open(&mut builder);
    attachment::attach(&mut builder, &mut gateways);
    ingresses::add(&mut builder);
    super::annotations::passthrough::apply(&mut builder);
    builder.settle_access();
    super::upstream::compression::apply(&mut builder);
    let Builder { mut backends, report, web, ports, .. } = builder;
    (
        GatewayConfig {
            ports: ports.into_iter().collect(),
            trusted_proxies: TrustedProxies::read(reader),
            authorities: std::mem::take(&mut backends.authorities),
            ..web
        },
        Report { gateways, policies: backends.report(), ..report },
    )
}

impl Builder<'_> {
    /// Completes the guards that depend on other Ingresses of their host.
    fn settle_access(&mut self) {
        let warnings = hosts::settle(&mut self.ports, &mut self.web.rules);
        let ingresses = self.report.ingresses.iter().filter(|_| !warnings.is_empty());
        let ingresses: BTreeMap<_, _> = ingresses.map(|ingress| (ingress.title(), &ingress.entry)).into_map();
        for (source, reason, message) in warnings {
            self.report.notes.extend(ingresses.get(&source).map(|entry| warning(entry, reason, message)));
        }
    }

    /// Returns the members, loading them lazily: once they are read, every Node change triggers a recompilation.
    pub fn members(&mut self) -> &[Member] {
        self.members.get_or_insert_with(|| members::all(self.reader))
    }

    fn is_node(&mut self, address: &str) -> bool {
        self.members().iter().any(|member| address.parse() == Ok(member.address))
    }

    /// Parses an address from a status, if it belongs to the LAN pool.
    pub fn lan_address(&mut self, status_address: &Value) -> Option<Ipv4Addr> {
        text(status_address)
            .parse()
            .ok()
            .filter(|address| !self.is_node(text(status_address)) && Pool::of(self.members()).contains(*address))
    }

    /// Returns whether a Gateway that requests this address, or none, is served on the nodes' own addresses.
    pub fn is_on_nodes(&mut self, requested: Option<&str>) -> bool {
        match requested {
            Some(requested) => self.is_node(requested),
            None => Pool::of(self.members()) == Pool::default(),
        }
    }

    /// Creates a site, or returns an existing compatible one.
    pub fn site(&mut self, listen: Listen, tls: bool, mode: Mode, host: &str) -> Result<&mut Site, Rejection> {
        let gateway_port = self.ports.entry(listen).or_insert_with(|| GatewayPort { tls, ..GatewayPort::default() });
        // Without TLS there is no SNI to separate TCP streams from HTTP requests.
        let rival = if tls { gateway_port.sites.get(host) } else { gateway_port.sites.0.values().next() };
        if gateway_port.tls != tls || rival.is_some_and(|rival| rival.mode != mode) {
            return Err(("PortUnavailable", format!("another Gateway uses {listen} with a different protocol").into()));
        }
        let site = gateway_port.sites.entry(host);
        site.mode = mode;
        Ok(site)
    }

    pub fn rule(&mut self, rule: Rule) -> usize {
        self.web.rules.push(rule);
        self.web.rules.len() - 1
    }

    /// Adds a match to an existing site. Returns the rule that shadows it, if that is another object's, or one of the
    /// same IngressRoute that lacks its guards.
    pub fn add_match(&mut self, listen: Listen, site: &str, host: &str, route_match: RouteMatch) -> Option<usize> {
        let own = &self.web.rules[route_match.rule];
        let route_match = RouteMatch { is_guarded: own.filters.iter().any(Filter::is_guard), ..route_match };
        let is_ingress_route = route_match.priority.is_some();
        let rival = self.ports.get_mut(&listen)?.sites.entry(site).hosts.entry(host).add(route_match)?;
        let other = &self.web.rules[rival];
        (other.source != own.source || is_ingress_route && other.lacks_guard_of(own)).then_some(rival)
    }

    /// Builds the message saying that the rule `rival` takes precedence.
    pub fn conflict(&self, rival: usize, host: &str) -> Failure {
        let (rival, host) = (&self.web.rules[rival].source, if host.is_empty() { "*" } else { host });
        Cause::RuleShadowed.saying(format!("{rival} has the same match for host {host} and takes precedence"))
    }

    /// Makes the rule `rival` fail closed if it shadows `object`'s rule `own` but lacks its guards. A rule from another
    /// namespace is left alone: it exposes none of this namespace's backends, and one tenant must not disable another's
    /// routes.
    pub fn enforce_guards(&mut self, object: &Object, own: usize, rival: usize) {
        let (own, other) = (&self.web.rules[own], &self.web.rules[rival]);
        if other.lacks_guard_of(own) && namespace_of(&other.source) == object.namespace() {
            let why = format!("{} has the same match without the guard, so both answer 503", other.source);
            self.web.rules[rival].filters = vec![Filter::Fail(503)];
            self.warn(object, "Unguarded", why);
        }
    }

    /// Loads the certificate from a Secret and returns the name by which sites refer to it.
    pub fn certificate(&mut self, namespace: &str, name: &str) -> Result<String, Failure> {
        let full_name = format!("{namespace}/{name}");
        let unusable = |message: String| Cause::CertificateUnusable(namespace.into(), name.into()).saying(message);
        if !self.web.certificates.contains_key(&full_name) {
            let Some(secret) = self.reader.get(&kinds::SECRET, namespace, name) else {
                let why =
                    self.order_state.any_refusal(&full_name).map(|refusal| format!(": {refusal}")).unwrap_or_default();
                return Err(unusable(format!("Secret {full_name} does not exist{why}")));
            };
            let secret = secret.value();
            let pair = TlsPair::of(&secret);
            pair.load().map_err(|why| unusable(format!("Secret {full_name}: {why}")))?;
            self.web.certificates.insert(full_name.clone(), pair);
            self.web.previous_certificates.extend(previous_pair(&secret).map(|pair| (full_name.clone(), pair)));
        }
        Ok(full_name)
    }

    /// Loads the default certificate. The plan of certificates warns if it is not usable.
    fn load_default_certificate(&mut self) {
        let name =
            default_secret(self.reader).and_then(|secret| self.certificate(&secret.namespace, &secret.name).ok());
        self.default_leaf = name.as_ref().and_then(|name| Leaf::of(&self.web.certificates[name].chain));
        self.web.default_certificate = name;
    }

    /// Returns whether the default certificate is valid for `host`. The empty host stands for any name.
    pub fn has_default_for(&self, host: &str) -> bool {
        self.default_leaf.as_ref().is_some_and(|leaf| host.is_empty() || leaf.covers(host))
    }

    pub fn warn(&mut self, about: &Object, reason: &'static str, why: impl Into<Failure>) {
        self.report.notes.push(warning(&about.entry, reason, why));
    }
}
