//! Reads the labels of one router.

use std::collections::BTreeMap;

use super::labels::{Section, is_true, list};
use super::proxy::Settings;
use super::rule::{self, Alternative, PathKind};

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
#[derive(Debug)]
pub struct Router<'a> {
    pub name: &'a str,
    pub section: Section<'a>,
    pub alternatives: Vec<Alternative>,
    pub has_http: bool,
    pub has_https: bool,
    /// Whether Traefik would order a certificate for it.
    pub has_resolver: bool,
    pub middlewares: Vec<String>,
    pub priority: Option<&'a str>,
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
        let has = |port: &str| names.is_empty() || names.iter().any(|name| entry_point(settings, name) == Some(port));
        let is_tls = section.get("tls").map_or_else(|| has_option(&section, "tls."), is_true);
        let of_entry_points = settings.middlewares.iter().filter(|(name, _)| names.is_empty() || names.contains(name));
        let own = list(section.get("middlewares").unwrap_or_default()).map(str::to_owned);
        let fault = match &alternatives {
            Err(why) => Some(("rule", format!("its rule is invalid: {why}"))),
            Ok(_) if !has("web") && !has("websecure") => {
                Some(("entrypoints", "the gateway has only the entry points web and websecure".to_owned()))
            }
            Ok(_) => settings.restriction.clone().map(|why| ("rule", why)).or_else(|| unknown_option(&section)),
        };
        Self {
            name,
            alternatives: alternatives.unwrap_or_default(),
            has_http: has("web") && !is_tls,
            has_https: has("websecure") || is_tls,
            has_resolver: section.get("tls.certresolver").is_some(),
            middlewares: of_entry_points.map(|(_, name)| name.clone()).chain(own).collect(),
            priority: section.get("priority"),
            fault,
            takes_redirect: false,
            guards_any_host: false,
            section,
        }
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

fn entry_point(settings: &Settings, name: &str) -> Option<&'static str> {
    let configured = settings.entry_points.iter().find(|(other, _)| other == name).map(|(_, port)| *port);
    configured.unwrap_or(match name {
        "web" | "http" => Some("web"),
        "websecure" | "web-secure" | "https" => Some("websecure"),
        _ => None,
    })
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
