//! Reads the labels of one router.

use std::collections::BTreeMap;

use skein_gateway::traefik::rule::{self, Alternative, PathKind};

use super::labels::{Section, is_true, list};
use super::middleware::HTTPS_REDIRECT;
use super::settings::Settings;

/// The options that are read, or that have no bearing on who reaches a route. An entry that ends in a dot is a prefix.
const KNOWN: [&str; 11] = [
    "rule",
    "entrypoints",
    "middlewares",
    "service",
    "priority",
    "tls",
    "tls.certresolver",
    "tls.domains[",
    "rulesyntax",
    "observability.",
    "tls.options",
];

/// A router in the gateway's terms.
#[derive(Clone, Debug)]
pub struct Router<'a> {
    pub name: &'a str,
    pub section: Section<'a>,
    pub alternatives: Vec<Alternative>,
    pub has_http: bool,
    pub has_https: bool,
    /// Whether Traefik would order a certificate for it.
    pub has_resolver: bool,
    pub middlewares: Vec<String>,
    pub priority: Option<i64>,
    /// The option that keeps the router closed, and the reason.
    pub fault: Option<(&'a str, String)>,
    /// Whether requests on port 80 are redirected to this router, in place of another router that did so.
    pub takes_redirect: bool,
    /// Whether it guards paths that another router serves for every host.
    pub guards_any_host: bool,
}

impl<'a> Router<'a> {
    /// Reads a router.
    pub fn read(name: &'a str, section: Section<'a>, settings: &Settings) -> Self {
        let alternatives = section.get("rule").ok_or_else(|| "it is missing".to_owned()).and_then(rule::parse);
        let names: Vec<_> = list(section.get("entrypoints").unwrap_or_default()).map(str::to_ascii_lowercase).collect();
        let entry_points = settings.entry_points_of(&names);
        let has = |port| entry_points.iter().any(|it| it.port == Some(port));
        let is_tls = section.get("tls").map_or_else(|| has_option(&section, "tls."), is_true);
        let mut middlewares = Vec::new();
        for name in entry_points.iter().flat_map(|it| &it.middlewares) {
            if !middlewares.contains(name) {
                middlewares.push(name.clone());
            }
        }
        middlewares.extend(list(section.get("middlewares").unwrap_or_default()).map(str::to_owned));
        let fault = match (&alternatives, &settings.restriction) {
            (Err(why), _) => Some(("rule", format!("its rule is invalid: {why}"))),
            (_, Some(why)) => Some(("rule", why.clone())),
            _ if entry_points.is_empty() || is_tls && !has(443) => {
                let port = if is_tls { "443" } else { "80 or 443" };
                Some((
                    "entrypoints",
                    format!("Traefik's `ports` publish none of its entry points on port {port} of all addresses"),
                ))
            }
            (Ok(all), _) => closed_host(all, settings).or_else(|| unknown_option(&section)),
        };
        Self {
            name,
            alternatives: alternatives.unwrap_or_default(),
            has_http: has(80) && !is_tls,
            has_https: has(443) || is_tls,
            has_resolver: section.get("tls.certresolver").is_some()
                || entry_points.iter().any(|it| it.has_resolver) && (is_tls || !has(80) || settings.redirects()),
            middlewares,
            priority: section.get("priority").and_then(|it| it.parse().ok()).filter(|it| *it != 0),
            fault,
            takes_redirect: false,
            guards_any_host: false,
            section,
        }
    }

    /// Returns `routers` for an entry point on port 80 that redirects everything: those for HTTPS, and one redirect.
    pub fn redirect_all(mut routers: Vec<Self>) -> Vec<Self> {
        routers.retain(|it| it.has_https || it.fault.is_some());
        routers.iter_mut().filter(|it| it.has_https).for_each(|it| it.has_http = false);
        let open = || routers.iter().filter(|it| it.fault.is_none());
        let mut alternatives = Vec::new();
        for alternative in open().flat_map(|it| &it.alternatives).filter(|it| it.unsupported.is_none()) {
            if !alternatives.contains(alternative) {
                alternatives.push(alternative.clone());
            }
        }
        let redirect = open().next().map(|first| Self {
            name: HTTPS_REDIRECT,
            alternatives,
            has_http: true,
            has_https: false,
            has_resolver: false,
            middlewares: vec![HTTPS_REDIRECT.into()],
            priority: None,
            ..first.clone()
        });
        routers.extend(redirect);
        routers
    }

    /// Returns the priority that Traefik gives it.
    pub fn rank(&self) -> i64 {
        self.priority.unwrap_or(self.section.get("rule").unwrap_or_default().len() as i64)
    }

    /// Returns the hosts of its rule.
    pub fn hosts(&self) -> impl Iterator<Item = &String> {
        self.alternatives.iter().filter_map(|it| it.host.as_ref())
    }

    /// Whether some requests for it cannot be told by their host, so that other routers would get them.
    pub fn lacks_host(&self) -> bool {
        self.alternatives.is_empty() || self.alternatives.iter().any(|it| it.host.is_none())
    }

    /// Whether it serves whole hosts, whatever the path.
    pub fn is_whole_hosts(&self) -> bool {
        let is_whole = |it: &Alternative| it.host.is_some() && it.path.is_none() && it.unsupported.is_none();
        self.fault.is_none() && self.priority.is_none() && self.alternatives.iter().all(is_whole)
    }

    /// Groups the alternatives by what an Ingress's annotations have to say of all its paths: whether they are
    /// expressions, and whether they are closed.
    pub fn groups(&self) -> BTreeMap<(bool, bool), Vec<&Alternative>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for alternative in &self.alternatives {
            let is_closed = self.fault.is_some() || alternative.unsupported.is_some();
            // A closed route without a host would also close the catch-all routes of other projects.
            if !is_closed || alternative.host.is_some() || self.guards_any_host {
                let is_expression = matches!(alternative.path, Some((PathKind::Expression, _)));
                groups.entry((is_expression, is_closed)).or_default().push(alternative);
            }
        }
        groups
    }
}

fn closed_host(alternatives: &[Alternative], settings: &Settings) -> Option<(&'static str, String)> {
    let host = alternatives.iter().filter_map(|it| it.host.as_ref()).find(|it| settings.closed_hosts.contains(it))?;
    Some(("rule", format!("a router in Traefik's own configuration guards {host:?}; move that one to labels")))
}

fn has_option(section: &Section<'_>, prefix: &str) -> bool {
    section.options.iter().any(|(key, _)| key.to_ascii_lowercase().starts_with(prefix))
}

fn unknown_option<'a>(section: &Section<'a>) -> Option<(&'a str, String)> {
    section.options.iter().find_map(|(key, value)| {
        let lower = key.to_ascii_lowercase();
        let is_known = |known: &&str| lower == *known || known.ends_with(['.', '[']) && lower.starts_with(known);
        // TLS options may require client certificates.
        let is_guard = lower == "tls.options" && *value != "default";
        (is_guard || !KNOWN.iter().any(is_known)).then(|| (*key, format!("its option {key:?} is not supported")))
    })
}
