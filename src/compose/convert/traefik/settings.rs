//! The settings of a replaced Traefik that decide who can reach a route.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use skein_gateway::traefik::rule;

use super::labels::{self, Labels, Section, is_true, list};
use super::middleware::local_name;
use super::proxy::Proxy;
use crate::convert::context::Context;
use crate::convert::value::integer;
use crate::diagnostic::Warning;
use crate::load::flat::Setting;
use crate::model::{Port, Service};

/// The entry points that are assumed if no Traefik defines any.
const USUAL_ENTRY_POINTS: [(&str, u16); 5] =
    [("web", 80), ("http", 80), ("websecure", 443), ("web-secure", 443), ("https", 443)];

const MAX_ENTRY_POINTS: usize = 256;
/// A router with at most this priority is outranked by every rule that names a host.
const MAX_FALLBACK_PRIORITY: i64 = 10;

/// The settings. Other projects read them from a Namespace's annotation, so they hold no credential.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Settings {
    /// Whether a service needs `traefik.enable=true`.
    pub needs_enable: bool,
    /// Whether a template gives a rule to services that have none.
    pub has_default_rule: bool,
    /// Whether Traefik is on the host's network, from which it reaches all containers.
    pub is_on_host: bool,
    pub entry_points: Vec<EntryPoint>,
    /// The hosts of routers that have middlewares but are not applied. Another router would serve their paths unguarded.
    pub closed_hosts: Vec<String>,
    /// A restriction that the gateway cannot apply, and that therefore closes all routes.
    pub restriction: Option<String>,
}

/// One of Traefik's listeners.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct EntryPoint {
    /// Its name in lower case.
    pub name: String,
    /// The gateway's port that stands for it, 80 or 443. `None` if there is no such port, or the entry point is private.
    pub port: Option<u16>,
    pub middlewares: Vec<String>,
    /// Whether it has `asDefault`.
    pub is_default: bool,
    /// Whether it redirects every request to HTTPS.
    pub redirects: bool,
    /// Whether it has certificates ordered for its routers.
    pub has_resolver: bool,
}

impl Settings {
    /// Returns the settings for labels that no Traefik is known to read.
    pub fn usual() -> Self {
        let entry =
            |(name, port): (&str, u16)| EntryPoint { name: name.into(), port: Some(port), ..EntryPoint::default() };
        Self { entry_points: USUAL_ENTRY_POINTS.map(entry).into(), ..Self::default() }
    }

    /// Reads the settings of `proxy`, and warns of those that are not applied.
    pub fn read(cx: &mut Context<'_>, proxy: &Proxy<'_>) -> Self {
        let is_on_host = proxy.spec.network_mode() == "host";
        let mut settings = Self { is_on_host, restriction: proxy.fault.clone(), ..Self::default() };
        report(cx, &proxy.options, &mut |key, value| settings.set_static(key, value));
        settings.assign_ports(cx, proxy);
        let mut sources = vec![labels::read(proxy.name, proxy.spec)];
        sources[0].warn_unknown(cx, proxy.name);
        for file in &proxy.files {
            report(cx, &file.settings, &mut |key, _| settings.set_dynamic(key));
            sources.push(labels::read(proxy.name, Service::of(&file.as_service)));
        }
        for (name, router) in sources.iter().flat_map(|source| &source.routers) {
            if !settings.take_router(name, router, &sources) {
                let at = proxy.files.iter().find_map(|file| file.position(name));
                let at = at.unwrap_or_else(|| cx.project.position(&router.path("rule").each_ref().map(String::as_str)));
                let message = format!("Traefik's own router {name:?} has no effect");
                cx.warnings.push(Warning { at, message, loses_meaning: true });
            }
        }
        if proxy.mounts.is_hidden(Path::new("/etc/traefik/traefik.yml")) {
            let message =
                format!("service {:?}: a traefik.yml in its volume, with any guards, is not read", proxy.name);
            cx.warn(&["services", proxy.name, "volumes"], message);
        }
        if let Some(why) = &settings.restriction {
            cx.warn(&["services", proxy.name], format!("service {:?}: all routes are closed, since {why}", proxy.name));
        }
        settings
    }

    /// Adds the settings of a second Traefik. The guards of both apply.
    pub fn merge(mut self, other: Self) -> Self {
        self.needs_enable |= other.needs_enable;
        self.has_default_rule |= other.has_default_rule;
        self.is_on_host |= other.is_on_host;
        self.entry_points.extend(other.entry_points);
        self.closed_hosts.extend(other.closed_hosts);
        self.restriction = self.restriction.or(other.restriction);
        self
    }

    /// Returns the entry points that the gateway serves, of a router that lists `names`.
    pub fn entry_points_of(&self, names: &[String]) -> Vec<&EntryPoint> {
        let has_default = self.entry_points.iter().any(|it| it.is_default);
        let is_used =
            |it: &EntryPoint| if names.is_empty() { it.is_default == has_default } else { names.contains(&it.name) };
        self.entry_points.iter().filter(|it| it.port.is_some() && is_used(it)).collect()
    }

    /// Whether every request on port 80 is redirected to HTTPS.
    pub fn redirects(&self) -> bool {
        self.entry_points.iter().any(|it| it.port == Some(80) && it.redirects)
    }

    /// Applies a static option. If it has no effect, returns how many parts of its key name its section.
    fn set_static(&mut self, key: &[&str], value: &str) -> Option<usize> {
        match key {
            ["providers", "docker" | "swarm", "exposedbydefault"] => self.needs_enable = !is_true(value),
            ["providers", "docker" | "swarm", "defaultrule"] => self.has_default_rule = true,
            ["providers", "docker" | "swarm", "constraints"] | ["entrypoints", _, "http", "tls", "options"] => {
                if !matches!(value, "" | "default") {
                    self.restrict(key);
                }
            }
            ["entrypoints", name, option @ ..] => return self.set_entry_point(name, option, value),
            ["providers", "docker" | "swarm" | "file" | "providersthrottleduration", ..] => {}
            ["global" | "log" | "ping" | "core" | "configfile", ..] | ["serverstransport", "insecureskipverify"] => {}
            ["providers", ..] => return Some(2),
            _ => return Some(1),
        }
        None
    }

    fn set_entry_point(&mut self, name: &str, option: &[&str], value: &str) -> Option<usize> {
        if !self.entry_points.iter().any(|it| it.name == name) {
            if self.entry_points.len() == MAX_ENTRY_POINTS {
                self.restriction = Some(format!("Traefik has more than {MAX_ENTRY_POINTS} entry points"));
                return None;
            }
            self.entry_points.push(EntryPoint { name: name.into(), ..EntryPoint::default() });
        }
        let entry = self.entry_points.iter_mut().rfind(|it| it.name == name)?;
        match option {
            ["address"] => entry.port = public_port(value),
            ["asdefault"] => entry.is_default = is_true(value),
            ["http", "middlewares"] => entry.middlewares.extend(list(value).map(str::to_owned)),
            ["http", list] if list.starts_with("middlewares[") => entry.middlewares.push(value.into()),
            ["http", "redirections", "entrypoint", "to"] => entry.redirects = true,
            ["http", "tls", "certresolver"] => entry.has_resolver = true,
            ["http"] | ["http", "tls" | "redirections", ..] => {}
            ["http", ..] => return Some(4),
            _ => return Some(3),
        }
        None
    }

    /// Applies a key of the file provider, and returns what [`Self::set_static`] does.
    fn set_dynamic(&mut self, key: &[&str]) -> Option<usize> {
        match key {
            ["tls", "options", "default", "clientauth", _] => self.restrict(&key[..4]),
            [_] | [_, _] | ["http", "middlewares" | "routers" | "services" | "serverstransports", ..] => {}
            [_, "routers", ..] => return Some(3),
            _ => return Some(2),
        }
        None
    }

    fn restrict(&mut self, key: &[&str]) {
        self.restriction.get_or_insert_with(|| format!("Traefik's option {:?} is not supported", key.join(".")));
    }

    /// Applies one of Traefik's own routers if it redirects all hosts to HTTPS, and returns whether it does. Any other
    /// is not applied, so what it may guard is closed.
    fn take_router(&mut self, name: &str, router: &Section<'_>, sources: &[Labels<'_>]) -> bool {
        let alternatives = rule::parse(router.get("rule").unwrap_or_default());
        let alternatives = alternatives.unwrap_or_else(|_| vec![rule::Alternative::default()]);
        if only_redirects(name, router, sources) {
            let is_catch_all = alternatives.iter().any(|it| it.host.is_none());
            self.entry_points.iter_mut().for_each(|entry| entry.redirects |= is_catch_all && entry.port == Some(80));
            return is_catch_all;
        }
        // With a dot in the router's name, the rest of the name precedes each option.
        let has = |option: &str| router.options.iter().any(|(key, _)| key.to_ascii_lowercase().ends_with(option));
        let is_guard = match router.get("service").unwrap_or_default().strip_suffix("@internal") {
            Some(service) => service == "noop",
            None => has("middlewares") || has("tls.options"),
        };
        let priority = router.get("priority").and_then(|it| it.parse::<i64>().ok());
        if is_guard && priority.is_none_or(|it| it == 0 || it > MAX_FALLBACK_PRIORITY) {
            if alternatives.iter().any(|it| it.host.is_none()) {
                self.restriction.get_or_insert_with(|| format!("Traefik's own router {name:?} may guard any host"));
            }
            self.closed_hosts.extend(alternatives.into_iter().filter_map(|it| it.host));
        }
        false
    }

    /// Replaces each entry point's port in the container by the gateway's.
    fn assign_ports(&mut self, cx: &mut Context<'_>, proxy: &Proxy<'_>) {
        if self.entry_points.is_empty() {
            self.entry_points = Self::usual().entry_points;
        }
        let is_public = |ip: &str| matches!(ip, "" | "0.0.0.0" | "::");
        let ports = proxy.spec.ports().filter(|it| it.protocol() != "udp" && is_public(it.host_ip()));
        for entry in &mut self.entry_points {
            let own = entry.port;
            let mappings = ports.clone().filter(|it| integer(it.target()) == own.map(i64::from));
            let is_on = |mapping: Port<'_>, port: u16| integer(mapping.published()) == Some(port.into());
            let published = [443, 80].into_iter().find(|port| mappings.clone().any(|it| is_on(it, *port)));
            // With `8080:80`, the entry point moves to port 80, unless another one is published there.
            let is_free = |port: &u16| mappings.clone().next().is_some() && !ports.clone().any(|it| is_on(it, *port));
            let port = if self.is_on_host { own } else { published.or(own.filter(is_free)) };
            let has_tls =
                proxy.options.iter().any(|it| it.key.starts_with(&format!("entrypoints.{}.http.tls", entry.name)));
            entry.port = port.filter(|port| *port == 443 || *port == 80 && !has_tls);
            if let Some(port) = entry.port.filter(|_| published.is_none() && !self.is_on_host) {
                let message = format!("service {:?}: its routes move to port {port} of every node", proxy.name);
                cx.warn(&["services", proxy.name, "ports"], message);
            }
        }
    }
}

/// Whether the router `name` has one middleware, which redirects to HTTPS.
fn only_redirects(name: &str, router: &Section<'_>, sources: &[Labels<'_>]) -> bool {
    let [middleware] = list(router.get("middlewares").unwrap_or_default()).collect::<Vec<_>>()[..] else {
        return false;
    };
    let provider = if name.ends_with("@file") && !middleware.contains('@') { "@file" } else { "" };
    let middleware = format!("{}{provider}", local_name(middleware));
    sources
        .iter()
        .any(|it| it.middlewares.get(&*middleware).and_then(|it| it.get("redirectscheme.scheme")) == Some("https"))
}

/// Returns the TCP port of an entry point's address, if it listens on all addresses.
fn public_port(address: &str) -> Option<u16> {
    let (host, port) = address.trim().trim_end_matches("/tcp").rsplit_once(':')?;
    port.parse().ok().filter(|_| matches!(host, "" | "0.0.0.0" | "[::]"))
}

type Apply<'a> = dyn FnMut(&[&str], &str) -> Option<usize> + 'a;

/// Calls `apply` for each setting, and warns once of each section that has no effect.
fn report(cx: &mut Context<'_>, settings: &[Setting], apply: &mut Apply<'_>) {
    let mut reported = BTreeSet::new();
    for Setting { key, value, at } in settings {
        let key = key.to_ascii_lowercase();
        let parts: Vec<_> = key.split('.').collect();
        let Some(length) = apply(&parts, value.as_deref().unwrap_or_default()) else { continue };
        let section = parts[..length.min(parts.len())].join(".");
        let remedy = match &parts[..] {
            ["certificatesresolvers", ..] => "; certificates come from the cluster's setting `acme`",
            ["entrypoints", _, "forwardedheaders", ..] => "; use the cluster's setting `trusted-proxies`",
            _ => "",
        };
        let message = format!("Traefik's {section:?} has no effect{remedy}");
        if reported.insert(section) {
            cx.warnings.push(Warning { at: at.clone(), message, loses_meaning: true });
        }
    }
}
