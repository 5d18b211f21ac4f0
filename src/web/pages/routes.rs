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
use skein_insight::addresses;
use skein_object::kinds::{POD, SERVICE};
use skein_object::text::{items, string};
use skein_object::typed::{Pod, Service};
use skein_object::{Key, Selector, routes};
use skein_state::store::Entry;

pub use skein_app::published::kinds;

use super::addresses::link;
use super::context::{Content, Context};
use super::parts::{Badge, Tone, ago, empty, heading, name_cell, none, prose, reference, scalar};
use super::table::{Row, filters, nothing, paged};
use crate::backend::Failure;

/// Maximum number of addresses, backends and certificates shown for one route.
const MAX_LINES: usize = 6;
/// Remaining validity below which a certificate gets a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);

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
        Some(finding) => html! { (Badge::new(Tone::Bad, "Not working")) small { (prose(&finding.summary)) } },
        None if route.services.iter().take(MAX_LINES).any(|it| has_only_unready_pods(context, it)) => {
            Badge::new(Tone::Bad, "No ready pod").render()
        }
        None => route.badge.render(),
    }
}

/// A Compose service gets traffic while it is unready, so its Service has endpoints even in a crash loop.
fn has_only_unready_pods(context: &Context<'_>, service: &Key) -> bool {
    context.viewer.with_scope(|scope| {
        let object = scope.get(service).found().map(|it| it.value()).unwrap_or_default();
        let (labels, mut pods) = (Service::of(&object).spec().selector(), scope.list(&POD, Some(&service.namespace)));
        let selector = Selector::of_labels(labels.iter());
        pods.retain(|pod| !labels.is_empty() && selector.matches(&pod.labels));
        !pods.is_empty() && !pods.iter().any(|pod| Pod::of(&pod.value()).is_ready())
    })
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
    /// The Services that its traffic goes to.
    services: Vec<Key>,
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
        let badge = match addresses::of_balancer(object) {
            "" => Badge::new(Tone::Warn, "No address"),
            _ => Badge::new(Tone::Ok, "Published"),
        };
        let (addresses, backends, certificates) = Default::default();
        let mut route = Self { badge, addresses, backends, certificates, services: Vec::new() };
        route.services.extend((*entry.key.kind == SERVICE).then(|| entry.key.clone()));
        match entry.key.kind.kind {
            "Ingress" => {}
            // It has no status, and only `why` knows whether anything serves it.
            ingress_route::KIND => route.badge = Badge::new(Tone::Ok, "Published"),
            "Service" => route.read_service(object),
            _ => route.badge = acceptance(object),
        }
        for backend in routes::backends(&entry.key, object).into_iter().filter(|it| !it.is_mirror) {
            route.backends.add(&|| reference(context, &backend.service));
            route.services.push(backend.service);
        }
        let (published, secrets) = context
            .viewer
            .with_scope(|scope| (addresses::of(scope, entry), addresses::certificates(scope, &entry.key, object)));
        published.iter().for_each(|address| route.addresses.add(&|| link(address)));
        secrets.iter().for_each(|secret| route.certificates.add(&|| certificate(context, secret)));
        route
    }

    /// Returns the addresses, backends and certificates.
    pub fn facts(&self) -> Vec<(&'static str, Markup)> {
        let cells = [&self.addresses, &self.backends, &self.certificates].map(Lines::cell);
        ["Addresses", "Backends", "Certificate"].into_iter().zip(cells).collect()
    }

    fn read_service(&mut self, service: &Value) {
        if service["spec"]["type"] == "NodePort" {
            self.badge = Badge::new(Tone::Ok, "Published");
        }
        for port in items(&service["spec"]["ports"]) {
            self.backends.add(&|| html! { "pods, port " (scalar(&port["targetPort"])) });
        }
    }
}

/// Reads an object that a route refers to, or returns `None` if the user may not.
fn read(context: &Context<'_>, key: &Key) -> Option<Result<Value, Failure>> {
    context.can_read(key).then(|| context.viewer.get(key).map(|entry| entry.value()))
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
