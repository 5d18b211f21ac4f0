//! Routes into the cluster: Ingresses, IngressRoutes, the routes of Gateways, and LoadBalancer and NodePort Services.

use std::sync::Arc;
use std::time::Duration;

use maud::{Markup, Render as _, html};
use memchr::memmem;
use serde_json::Value;
use x509_parser::pem::Pem;

use skein_base::time::Wall;
use skein_gateway::traefik::ingress_route::{self, IngressRoute};
use skein_insight::Severity;
use skein_insight::text::{items, string};
use skein_object::kinds::{INGRESS, NODE, SECRET, SERVICE};
use skein_object::{Key, Kind, gateway};
use skein_state::store::Entry;

use super::addresses::Address;
use super::context::{Content, Context};
use super::nodes;
use super::parts::{Badge, Tone, ago, empty, heading, name_cell, none, reference, scalar, shorten};
use super::table::{Row, filters, nothing, paged};
use crate::backend::Failure;

/// Maximum number of addresses, backends and certificates shown for one route.
const MAX_LINES: usize = 6;
/// Remaining validity below which a certificate gets a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);
/// Well-known ports that do not speak HTTP.
const NON_HTTP_PORTS: [u64; 11] = [22, 25, 53, 1883, 3306, 4222, 5432, 5672, 6379, 9092, 27017];

/// Returns the kinds that can publish an address.
pub fn kinds() -> Vec<&'static Kind> {
    let routes = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"].map(gateway::kind);
    [&INGRESS].into_iter().chain(ingress_route::kinds()).chain(routes).chain([&SERVICE]).collect()
}

/// Renders the page of all routes.
///
/// # Errors
/// 403 if the user may list no kind of route.
pub fn page(context: &Context<'_>) -> Result<Content, Failure> {
    let mut entries = context.list_any(&kinds())?;
    entries.retain(|entry| is_published(entry) && (!context.is_filtered() || matches(context, entry)));
    let row = |entry: &Arc<Entry>| {
        let route = Route::of(context, entry, &entry.value());
        let start = [name_cell(&entry.key, true), status(context, &entry.key, &route)];
        Row::new(&entry.uid, start.into_iter().chain(route.facts().into_iter().map(|(_, cell)| cell)).collect())
    };
    let columns = ["Route", "Status", "Addresses", "Backends", "Certificate"];
    let advice = "Publish a Service with an Ingress, a Gateway, or the type LoadBalancer or NodePort.";
    let command = "kubectl create ingress web --rule='web.example/*=web:80'";
    let body = html! {
        (heading("Routes", "The ways into the cluster."))
        (filters(context, ""))
        @if entries.is_empty() { (nothing(context, empty("No routes yet", advice, Some(command)))) }
        @else { (paged(context, "Routes", &columns, &entries, &row)) }
    };
    Ok(Content::new("Routes", body))
}

/// Renders a route's state. A route that is published may still fail at a later hop, which only `why` knows.
fn status(context: &Context<'_>, key: &Key, route: &Route) -> Markup {
    let report = context.viewer.explain(key).unwrap_or_default();
    match report.findings.iter().find(|finding| finding.severity == Severity::Problem) {
        Some(finding) => html! { (Badge::new(Tone::Bad, "Not working")) small { (shorten(&finding.summary)) } },
        None => route.badge.render(),
    }
}

/// Returns whether an object of one of [`kinds`] is reachable from outside.
pub fn is_published(entry: &Entry) -> bool {
    let has = |name: &str| {
        memmem::find(&entry.json.get(), format!(r#""type":"{name}""#).as_bytes()).is_some()
            && entry.value()["spec"]["type"] == name
    };
    *entry.key.kind != SERVICE || has("LoadBalancer") || has("NodePort")
}

fn matches(context: &Context<'_>, entry: &Entry) -> bool {
    let (object, key) = (entry.value(), &entry.key);
    let hosts =
        items(&object["spec"]["rules"]).iter().map(|rule| &rule["host"]).chain(items(&object["spec"]["hostnames"]));
    let routes = ingress_route::is_kind(key.kind).then(|| IngressRoute::of(&object).routes);
    let words = hosts.map(string).chain(routes.iter().flatten().map(|route| route.rule.as_str()));
    context.matches(&words.chain([key.name.as_str(), &key.namespace, key.kind.kind]).collect::<Vec<_>>())
}

/// The addresses of a route, and what lies behind them.
pub struct Route {
    /// Whether the route is served.
    pub badge: Badge,
    addresses: Lines,
    backends: Lines,
    certificates: Lines,
}

/// The first few distinct lines of a cell.
#[derive(Default)]
struct Lines {
    shown: Vec<Markup>,
    has_more: bool,
}

impl Lines {
    /// Adds a line. It is not rendered once the cell is full.
    fn add(&mut self, line: &dyn Fn() -> Markup) {
        let Some(line) = (!self.has_more).then(line) else { return };
        if !self.shown.iter().any(|other| other.0 == line.0) {
            self.has_more = self.shown.len() == MAX_LINES;
            self.shown.extend((!self.has_more).then_some(line));
        }
    }

    fn cell(&self) -> Markup {
        html! {
            @for line in &self.shown { div.entry { (line) } }
            @if self.has_more { small { "and more" } }
            @if self.shown.is_empty() { (none()) }
        }
    }
}

impl Route {
    /// Reads an object of one of [`kinds`].
    pub fn of(context: &Context<'_>, entry: &Entry, object: &Value) -> Self {
        let badge = match balancer_address(object) {
            "" => Badge::new(Tone::Warn, "No address"),
            _ => Badge::new(Tone::Ok, "Published"),
        };
        let (addresses, backends, certificates) = Default::default();
        let mut route = Self { badge, addresses, backends, certificates };
        match entry.key.kind.kind {
            "Ingress" => route.read_ingress(context, &entry.key.namespace, object),
            ingress_route::KIND => route.read_ingress_route(context, &entry.key, object),
            "Service" => route.read_service(context, object),
            _ => route.read_gateway_route(context, &entry.key.namespace, object),
        }
        route
    }

    /// Returns the addresses, backends and certificates.
    pub fn facts(&self) -> Vec<(&'static str, Markup)> {
        let cells = [&self.addresses, &self.backends, &self.certificates].map(Lines::cell);
        ["Addresses", "Backends", "Certificate"].into_iter().zip(cells).collect()
    }

    fn read_ingress(&mut self, context: &Context<'_>, namespace: &str, ingress: &Value) {
        let (spec, own) = (&ingress["spec"], balancer_address(ingress));
        for rule in items(&spec["rules"]) {
            let host = rule["host"].as_str().unwrap_or(own);
            let (scheme, port) = if has_tls(spec, host) { ("https", 443) } else { ("http", 80) };
            for path in items(&rule["http"]["paths"]) {
                self.addresses.add(&|| Address { scheme, host, port, path: string(&path["path"]) }.render());
                self.add_backend(context, namespace, &path["backend"]["service"]);
            }
        }
        if spec["defaultBackend"].is_object() {
            self.addresses.add(&|| Address { scheme: "http", host: own, port: 80, path: "" }.render());
            self.add_backend(context, namespace, &spec["defaultBackend"]["service"]);
        }
        for name in items(&spec["tls"]).iter().filter_map(|tls| tls["secretName"].as_str()) {
            self.certificates.add(&|| certificate(context, &Key::new(&SECRET, namespace, name)));
        }
    }

    fn read_ingress_route(&mut self, context: &Context<'_>, key: &Key, object: &Value) {
        // It has no status, and only `why` knows whether anything serves it.
        self.badge = Badge::new(Tone::Ok, "Published");
        let (spec, node) = (IngressRoute::of(object), node_address(context));
        let (scheme, port) = if spec.serves(false) { ("http", 80) } else { ("https", 443) };
        for route in &spec.routes {
            for (host, path) in route.addresses() {
                let host = if host.is_empty() { node.as_str() } else { host };
                self.addresses.add(&|| Address { scheme, host, port, path }.render());
            }
            for service in route.services.iter().filter(|service| service.is_service) {
                self.backends.add(&|| reference(context, &Key::new(&SERVICE, &*service.namespace, &*service.name)));
            }
        }
        if let Some(name) = spec.secret() {
            self.certificates.add(&|| certificate(context, &Key::new(&SECRET, &*key.namespace, name)));
        }
    }

    fn read_service(&mut self, context: &Context<'_>, service: &Value) {
        let (own, node) = (balancer_address(service), node_address(context));
        if service["spec"]["type"] == "NodePort" {
            self.badge = Badge::new(Tone::Ok, "Published");
        }
        for port in items(&service["spec"]["ports"]) {
            let scheme = port_scheme(port);
            let (host, number) = if own.is_empty() { (node.as_str(), &port["nodePort"]) } else { (own, &port["port"]) };
            if let Some(port) = number.as_u64() {
                self.addresses.add(&|| Address { scheme: &scheme, host, port, path: "" }.render());
            }
            self.backends.add(&|| html! { "pods, port " (scalar(&port["targetPort"])) });
        }
    }

    fn read_gateway_route(&mut self, context: &Context<'_>, namespace: &str, route: &Value) {
        self.badge = acceptance(route);
        for parent in items(&route["spec"]["parentRefs"]) {
            let home = parent["namespace"].as_str().unwrap_or(namespace);
            let key = Key::new(gateway::kind("Gateway"), home, string(&parent["name"]));
            let Some(gateway) = read(context, &key).and_then(Result::ok) else {
                for host in items(&route["spec"]["hostnames"]) {
                    self.addresses.add(&|| scalar(host));
                }
                continue;
            };
            let is_chosen = |listener: &&Value| {
                let agrees = |own: &str, other: &str| parent[own].is_null() || parent[own] == listener[other];
                agrees("sectionName", "name") && agrees("port", "port") && takes(listener, string(&route["kind"]))
            };
            for listener in items(&gateway["spec"]["listeners"]).iter().filter(is_chosen) {
                self.read_listener(context, &gateway, listener, route);
            }
        }
        for backend in items(&route["spec"]["rules"]).iter().flat_map(|rule| items(&rule["backendRefs"])) {
            self.add_backend(context, backend["namespace"].as_str().unwrap_or(namespace), backend);
        }
    }

    fn read_listener(&mut self, context: &Context<'_>, gateway: &Value, listener: &Value, route: &Value) {
        let (scheme, port) = (string(&listener["protocol"]).to_lowercase(), listener["port"].as_u64().unwrap_or(0));
        let pattern = listener["hostname"].as_str();
        let named = items(&route["spec"]["hostnames"]);
        let own = named.is_empty().then(|| pattern.unwrap_or(string(&gateway["status"]["addresses"][0]["value"])));
        let hosts = named.iter().map(string).filter(|host| pattern.is_none_or(|pattern| covers(pattern, host)));
        let path = string(&route["spec"]["rules"][0]["matches"][0]["path"]["value"]);
        for host in hosts.chain(own) {
            self.addresses.add(&|| Address { scheme: &scheme, host, port, path }.render());
            for secret in items(&listener["tls"]["certificateRefs"]) {
                let namespace = secret["namespace"].as_str().unwrap_or(string(&gateway["metadata"]["namespace"]));
                self.certificates.add(&|| certificate(context, &Key::new(&SECRET, namespace, string(&secret["name"]))));
            }
        }
    }

    fn add_backend(&mut self, context: &Context<'_>, namespace: &str, backend: &Value) {
        if let Some(name) =
            backend["name"].as_str().filter(|_| backend["kind"].as_str().is_none_or(|it| it == "Service"))
        {
            self.backends.add(&|| reference(context, &Key::new(&SERVICE, namespace, name)));
        }
    }
}

/// Reads an object that a route refers to, or returns `None` if the user may not.
fn read(context: &Context<'_>, key: &Key) -> Option<Result<Value, Failure>> {
    context.can_read(key).then(|| context.viewer.get(key).map(|entry| entry.value()))
}

fn balancer_address(object: &Value) -> &str {
    let first = &object["status"]["loadBalancer"]["ingress"][0];
    first["ip"].as_str().unwrap_or(string(&first["hostname"]))
}

/// Returns the address of the node that serves the page, or nothing if the user may not know it.
fn node_address(context: &Context<'_>) -> String {
    context.viewer.with_scope(|scope| {
        let node = scope.get(&Key::cluster(&NODE, scope.node)).found().map(|node| node.value());
        node.as_ref().and_then(nodes::address).unwrap_or_default().to_owned()
    })
}

fn covers(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

fn has_tls(ingress: &Value, host: &str) -> bool {
    let mut lists = items(&ingress["tls"]).iter().map(|tls| items(&tls["hosts"]));
    lists.any(|hosts| hosts.is_empty() || hosts.iter().any(|pattern| covers(string(pattern), host)))
}

fn takes(listener: &Value, route_kind: &str) -> bool {
    match string(&listener["protocol"]) {
        "HTTP" | "HTTPS" => matches!(route_kind, "HTTPRoute" | "GRPCRoute"),
        protocol => route_kind.strip_suffix("Route") == Some(protocol),
    }
}

/// Guesses the URL scheme of a Service's port.
fn port_scheme(port: &Value) -> String {
    let (number, protocol) = (port["port"].as_u64().unwrap_or(0), port["protocol"].as_str().unwrap_or("TCP"));
    match port["appProtocol"].as_str().unwrap_or(string(&port["name"])) {
        _ if protocol != "TCP" || NON_HTTP_PORTS.contains(&number) => protocol.to_lowercase(),
        name if name.starts_with("https") || matches!(number, 443 | 8443) => "https".into(),
        _ => "http".into(),
    }
}

fn acceptance(route: &Value) -> Badge {
    let conditions = || items(&route["status"]["parents"]).iter().flat_map(|parent| items(&parent["conditions"]));
    let is_refusal =
        |it: &&Value| matches!(string(&it["type"]), "Accepted" | "ResolvedRefs") && it["status"] == "False";
    match conditions().find(is_refusal) {
        Some(refusal) => Badge::new(Tone::Bad, string(&refusal["reason"])),
        None if conditions().next().is_some() => Badge::new(Tone::Ok, "Accepted"),
        None => Badge::new(Tone::Warn, "Not accepted"),
    }
}

fn certificate(context: &Context<'_>, key: &Key) -> Markup {
    let secret = match read(context, key) {
        None => return html! { (key.name) small { "You may not read this Secret." } },
        Some(Err(_)) => return html! { (Badge::new(Tone::Bad, "Missing")) small { "Secret " (key.name) } },
        Some(Ok(secret)) => secret,
    };
    let Some(expiry) = expiry(&skein_gateway::data(&secret, "tls.crt")) else {
        return html! { (Badge::new(Tone::Bad, "Invalid")) small { "Secret " (key.name) } };
    };
    let date = expiry.whole_seconds().strftime("%Y-%m-%d").to_string();
    let badge = match expiry.since(context.viewer.now()) {
        Duration::ZERO => Badge::new(Tone::Bad, format!("Expired {date}")),
        left if left < EXPIRY_WARNING => Badge::new(Tone::Warn, format!("Expires {date}")),
        _ => Badge::new(Tone::Ok, format!("Until {date}")),
    };
    html! { (badge) small { (key.name) ", " (ago(Some(expiry))) } }
}

fn expiry(chain: &str) -> Option<Wall> {
    let block = Pem::iter_from_buffer(chain.as_bytes()).map_while(Result::ok).find(|it| it.label == "CERTIFICATE")?;
    let leaf = block.parse_x509().ok()?;
    Some(Wall::from_secs(leaf.validity().not_after.timestamp()))
}
