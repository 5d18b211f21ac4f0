//! An index of who has each host, port and address.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use skein_base::transport::Protocol;
use skein_object::kinds;
use skein_state::reader::Reader;

use crate::host_listeners;

use super::claims::Held;
use super::grant::{Grant, Stored};

/// The reason why a claim needs a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rival {
    /// This namespace uses it or has a grant for it. A tenant must not be shown the name.
    Namespace(String),
    /// The gateway serves Ingresses or Gateways there.
    Gateway,
    /// The agent or another program listens on the port on some node.
    HostProgram,
    /// Backups run the hook, whatever the rights of its author.
    Backups,
}

pub struct Owners<'r, 'a> {
    reader: &'r Reader<'a>,
    hosts: Names<'a>,
    certificates: Names<'a>,
    places: BTreeMap<Grant, BTreeSet<&'a str>>,
    /// The ports and the address that the gateway shares between namespaces.
    gateway: OnceCell<BTreeSet<Grant>>,
    /// The ports of host programs, for each node.
    listeners: OnceCell<Vec<BTreeSet<(u16, Protocol)>>>,
}

impl<'r, 'a> Owners<'r, 'a> {
    pub fn new(reader: &'r Reader<'a>, held: &[Held<'a>]) -> Self {
        let (hosts, certificates, places, gateway, listeners) = Default::default();
        let mut owners = Self { reader, hosts, certificates, places, gateway, listeners };
        for Held { by, claim } in held {
            owners.add(&by.namespace, claim.clone());
        }
        owners
    }

    /// Counts grants as held, so that nobody takes the host of an app that is down.
    pub fn with_reservations(mut self) -> Self {
        let namespaces = self.reader.any(&kinds::NAMESPACE).list(&kinds::NAMESPACE, None);
        for namespace in namespaces.filter(|it| it.mentions("grants")) {
            Stored::of(namespace).all().into_iter().for_each(|grant| self.add(&namespace.key.name, grant));
        }
        self
    }

    fn add(&mut self, namespace: &'a str, claim: Grant) {
        let holders = match claim {
            Grant::Host(host) => self.hosts.0.entry(reversed(&host)).or_default(),
            Grant::Certificate(host) => self.certificates.0.entry(reversed(&host)).or_default(),
            Grant::Port(..) | Grant::HostPort(..) | Grant::Address(_) => self.places.entry(claim).or_default(),
            Grant::BackupHook(_) => return,
        };
        holders.insert(namespace);
    }

    /// Returns who contests a claim of `namespace`.
    pub fn rival(&self, namespace: &str, claim: &Grant) -> Option<Rival> {
        let other = |holder: &str| (holder != namespace).then(|| Rival::Namespace(holder.to_owned()));
        let of_paths = |host| self.hosts.within(host).chain(self.hosts.above(host)).find_map(other);
        let of_place = |claim: &Grant| match claim {
            Grant::Port(port, protocol) if self.listeners().iter().any(|it| it.contains(&(*port, *protocol))) => {
                Some(Rival::HostProgram)
            }
            Grant::Port(80 | 443, _) | Grant::Address(_) if self.gateway().contains(claim) => Some(Rival::Gateway),
            _ => self.places.get(claim)?.iter().copied().find_map(other),
        };
        match claim {
            Grant::Host(host) => of_paths(host),
            Grant::Certificate(host) => of_paths(host).or_else(|| self.certificates.within(host).find_map(other)),
            Grant::BackupHook(_) => Some(Rival::Backups),
            Grant::HostPort(port, protocol) => of_place(&Grant::Port(*port, *protocol)),
            Grant::Port(port, protocol) => of_place(claim).or_else(|| of_place(&Grant::HostPort(*port, *protocol))),
            Grant::Address(_) => of_place(claim),
        }
    }

    /// Returns false for a port that a host program has on every node: its object only waits for it. A host port
    /// may be open beside the program, on another address.
    pub fn is_usable(&self, held: &Held) -> bool {
        let Grant::Port(port, protocol) = held.claim else { return true };
        self.listeners().iter().any(|ports| !ports.contains(&(port, protocol)))
    }

    fn listeners(&self) -> &[BTreeSet<(u16, Protocol)>] {
        let nodes = || self.reader.any(&kinds::NODE).list(&kinds::NODE, None);
        self.listeners.get_or_init(|| nodes().map(|node| host_listeners::on_node(node)).collect())
    }

    fn gateway(&self) -> &BTreeSet<Grant> {
        self.gateway.get_or_init(|| {
            let report = skein_gateway::compile(self.reader).1;
            let on_nodes = report.gateways.iter().filter(|gateway| gateway.address.is_none());
            let listeners = on_nodes.flat_map(|gateway| &gateway.listeners).map(|listener| listener.at(None).parts());
            let mut all: BTreeSet<_> = listeners.map(|(protocol, at)| Grant::Port(at.port(), protocol)).collect();
            if !report.ingresses.is_empty() {
                all.extend([80, 443].map(|port| Grant::Port(port, Protocol::Tcp)));
            }
            all.extend(report.ingress_address.map(Grant::Address));
            all
        })
    }
}

/// The namespaces that have each host. Names are [`reversed`], so those below a wildcard form one range.
#[derive(Default)]
struct Names<'a>(BTreeMap<String, BTreeSet<&'a str>>);

impl<'a> Names<'a> {
    /// Iterates over the holders of `host` and, for a wildcard, of the names below it, whose unmatched paths it gets.
    fn within(&self, host: &str) -> impl Iterator<Item = &'a str> {
        let (start, is_wildcard) = (reversed(host), host.starts_with('*'));
        let range = self.0.range(start.clone()..);
        let names = range.take_while(move |(name, _)| **name == start || is_wildcard && name.starts_with(&start));
        names.flat_map(|(_, holders)| holders).copied()
    }

    /// Iterates over the holders of the wildcards that cover `host`. Rules without a host own no name.
    fn above(&self, host: &str) -> impl Iterator<Item = &'a str> {
        host.match_indices('.').filter_map(|(dot, _)| self.0.get(&reversed(&host[dot..]))).flatten().copied()
    }
}

fn reversed(host: &str) -> String {
    host.trim_start_matches('*').chars().rev().collect()
}
