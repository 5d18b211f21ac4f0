//! What the gateway serves where.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::reader::Reader;
use crate::routes::Listen;

use super::matching::{Asked, Choice, Hosts, Paths};
use super::pairs::Pair;
use super::rule::{Place, Rule};

/// The gateway's whole configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Web {
    /// Where it listens, sorted.
    pub entrances: Vec<(Listen, Entrance)>,
    /// What [`Choice`]s lead to.
    pub rules: Vec<Rule>,
    /// By `namespace/name` of their Secrets.
    pub certificates: BTreeMap<String, Pair>,
    /// Whom backends must be signed by, in PEM, by its hash. Kept once: a bundle is large, and many rules may name it.
    pub authorities: BTreeMap<String, String>,
    /// What an ACME server is to be told, by host.
    pub challenges: BTreeMap<String, String>,
}

/// One port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entrance {
    /// Whether clients begin with TLS.
    pub tls: bool,
    /// By the name that clients ask for.
    pub sites: Hosts<Site>,
}

/// A Gateway's listener, or a host of Ingresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// What is done with a connection.
    pub mode: Mode,
    /// A listener keeps its requests to itself. What an Ingress has no rule for goes on to less specific hosts.
    pub isolated: bool,
    /// Which of [`Web::certificates`] it has.
    pub certificates: Vec<String>,
    /// Whether it shows a self-signed certificate when neither it nor a less specific site has one.
    #[serde(default)]
    pub default_certificate: bool,
    /// Its routes. Streams have theirs at the root.
    pub hosts: Hosts<Paths>,
}

/// What is done with a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Its requests are read.
    #[default]
    Http,
    /// It is handed on as it is.
    Pass,
    /// It is handed on without its TLS.
    Terminate,
}

impl Web {
    /// Computes it.
    pub fn of(reader: &Reader) -> Self {
        super::compile(reader).0
    }

    /// Finds what is served at a place.
    pub fn entrance(&self, listen: Listen) -> Option<&Entrance> {
        self.entrances.binary_search_by_key(&listen, |(at, _)| *at).ok().map(|found| &self.entrances[found].1)
    }

    /// Lists the Services that the rules of an entrance lead to; one may come twice.
    pub fn services<'a>(&'a self, entrance: &'a Entrance) -> impl Iterator<Item = Listen> {
        let choices = entrance.sites.0.values().flat_map(|site| site.hosts.0.values()).flat_map(Paths::choices);
        choices.flat_map(|choice| &self.rules[choice.rule].shares).filter_map(|share| {
            if let Place::Service(listen) = share.to.as_ref().ok()?.place { Some(listen) } else { None }
        })
    }

    /// Finds the rule for a stream to a place, whose client has asked for `name` or for none.
    pub fn stream(&self, listen: Listen, name: &str) -> Option<&Rule> {
        let site = self.entrance(listen)?.sites(name).next().filter(|site| site.mode != Mode::Http)?;
        site.hosts.find(name).find_map(|(_, paths)| paths.root()).map(|choice| &self.rules[choice.rule])
    }
}

impl Entrance {
    /// Lists the sites for a name, the most specific first. An Ingress's wildcard stands for one label, a listener's for many.
    pub fn sites<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Site> {
        self.sites.find(name).filter(|(labels, site)| site.isolated || *labels <= 1).map(|(_, site)| site)
    }

    /// Tells whether any of its sites is for requests, and not for streams.
    pub fn speaks_http(&self) -> bool {
        self.sites.0.values().any(|site| site.mode == Mode::Http)
    }

    /// Finds what a request is for. `greeted`: the name that its connection was made for by TLS.
    ///
    /// # Errors
    /// The status to answer with.
    pub fn choose(&self, greeted: Option<&str>, host: &str, path: &str, asked: &impl Asked) -> Result<&Choice, u16> {
        // Browsers use one connection for all names of its certificate, and make another when they are told so.
        if let Some((name, site)) =
            greeted.filter(|name| *name != host).and_then(|name| Some((name, self.sites(host).next()?)))
            && site.isolated
            && self.sites(name).next().is_none_or(|other| !std::ptr::eq(site, other))
        {
            return Err(421);
        }
        for site in self.sites(host).take_while(|site| site.mode == Mode::Http) {
            let found = site.hosts.find(host).find_map(|(_, paths)| paths.find(path, asked));
            if found.is_some() || site.isolated {
                return found.ok_or(404);
            }
        }
        Err(404)
    }
}
