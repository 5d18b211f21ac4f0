//! NetworkPolicy: who may reach this node's pods and whom they may reach, as addresses and ports.
//!
//! The firewall is written from it, and the proxy asks it about what it carries. While there is any policy, an address of
//! this node that is not known as a pod's is shut: so no pod is open before its policies are in force.
//!
//! DNS and the gateway are no pods, but policies written for other clusters name them as such. Each counts as a pod of
//! `kube-system`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::object::{Selector, kinds};
use crate::store::Entry;

use super::members;
use super::reader::{Object, Reader, items, number, text};
use super::routes::Protocol;
use super::slices::named_port;

/// Stands for the gateway of any node. No packet comes from it.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);

const SCTP: u8 = 132;

/// The first and the last of some addresses.
pub type Span = (u32, u32);

/// What all policies say of one node's pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The node's range of pods; `None` while the cluster has no policy.
    pub guarded: Option<Ipv4Net>,
    /// Its pods.
    pub pods: BTreeMap<Ipv4Addr, Walls>,
    /// Sets of addresses, each sorted and without overlaps.
    pub peers: Vec<Vec<Span>>,
}

/// What is let in and out. `None`: all, for no policy selects the pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Walls {
    /// In.
    pub ingress: Option<Vec<Gap>>,
    /// Out.
    pub egress: Option<Vec<Gap>>,
}

/// Something that is let through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Which of [`Policy::peers`] is at the other end.
    pub peers: usize,
    /// The protocol's number, the first port and the last. `None`: anything.
    pub ports: Option<(u8, u16, u16)>,
}

impl Policy {
    /// Computes it for the node with the pods `own`, whose pods ask `dns` for names.
    pub fn of(reader: &Reader, node: &str, own: Ipv4Net, dns: Ipv4Addr) -> Self {
        let policies = reader.by_age(&kinds::NETWORK_POLICY);
        if policies.is_empty() {
            return Self::default();
        }
        let here = reader.pods_on(node);
        let here: Vec<_> =
            here.iter().filter_map(|pod| Peer::of(pod)).filter(|pod| own.contains(&pod.address)).collect();
        let mut pods: BTreeMap<_, _> = here.iter().map(|pod| (pod.address, Walls::default())).collect();
        let mut builder = Builder { reader, dns, peers: Vec::new() };
        for policy in &policies {
            let selector = selector(&policy.spec()["podSelector"]);
            let is_meant = |pod: &Entry| pod.key.namespace == policy.namespace() && selector.matches(&pod.labels);
            let meant: Vec<_> = here.iter().filter(|pod| pod.entry.is_some_and(is_meant)).collect();
            for way in items(&policy.spec()["policyTypes"]).filter(|_| !meant.is_empty()) {
                let out = way == "Egress";
                for (pod, gaps) in meant.iter().zip(builder.gaps(policy, out, &meant)) {
                    let walls = pods.entry(pod.address).or_default();
                    if out { &mut walls.egress } else { &mut walls.ingress }.get_or_insert_default().extend(gaps);
                }
            }
        }
        Self { guarded: Some(own), pods, peers: builder.peers }
    }

    /// Tells whether `from` may open a connection, as far as either end is a pod of this node.
    pub fn allows(&self, protocol: Protocol, from: Ipv4Addr, to: SocketAddrV4) -> bool {
        let Some(own) = self.guarded.filter(|_| from != *to.ip()) else { return true };
        let passes = |pod: Ipv4Addr, other: Ipv4Addr, wall: fn(&Walls) -> &Option<Vec<Gap>>| {
            let fits = |gap: &Gap| {
                gap.ports.is_none_or(|(p, first, last)| p == protocol.number() && (first..=last).contains(&to.port()))
                    && contains(&self.peers[gap.peers], other)
            };
            let is_open = |walls| wall(walls).as_ref().is_none_or(|gaps| gaps.iter().any(fits));
            !own.contains(&pod) || self.pods.get(&pod).is_some_and(is_open)
        };
        // A node always reaches its own pods; it goes by the lowest address of their range.
        from == own.network() || passes(from, *to.ip(), |w| &w.egress) && passes(*to.ip(), from, |w| &w.ingress)
    }
}

fn contains(spans: &[Span], address: Ipv4Addr) -> bool {
    let address = address.to_bits();
    spans.get(spans.partition_point(|(_, last)| *last < address)).is_some_and(|(first, _)| *first <= address)
}

/// A pod, or without an entry what counts as one.
struct Peer<'a> {
    address: Ipv4Addr,
    entry: Option<&'a Entry>,
}

impl<'a> Peer<'a> {
    /// `None` without an address of its own: one that has ended has given it back.
    fn of(entry: &'a Entry) -> Option<Self> {
        #[derive(Deserialize)]
        struct Lean {
            status: Status,
        }
        #[derive(Deserialize)]
        struct Status {
            #[serde(rename = "podIP")]
            pod: Ipv4Addr,
            #[serde(rename = "hostIP")]
            host: Option<Ipv4Addr>,
        }
        let Status { pod, host } = entry.typed::<Lean>()?.status;
        let ended = matches!(entry.phase.as_deref(), Some("Succeeded" | "Failed"));
        (!ended && host != Some(pod)).then_some(Self { address: pod, entry: Some(entry) })
    }

    fn port(&self, name: &str, protocol: &str) -> Option<u16> {
        match self.entry {
            Some(entry) => named_port(&entry.typed::<Pod>()?, name, protocol)?.try_into().ok(),
            None => matches!(name, "dns" | "dns-tcp").then_some(53),
        }
    }

    fn span(&self) -> Span {
        (self.address.to_bits(), self.address.to_bits())
    }
}

struct Builder<'a> {
    reader: &'a Reader<'a>,
    dns: Ipv4Addr,
    peers: Vec<Vec<Span>>,
}

impl<'a> Builder<'a> {
    /// Returns for each of the pods that a policy means what it lets `out`, or in.
    fn gaps(&mut self, policy: &Object, out: bool, meant: &[&Peer]) -> Vec<Vec<Gap>> {
        let (rules, ends) = if out { ("egress", "to") } else { ("ingress", "from") };
        let (mut each, mut all) = (vec![Vec::new(); meant.len()], Vec::new());
        for rule in items(&policy.spec()[rules]) {
            let peers = self.keep(self.spans(policy.namespace(), &rule[ends]));
            if items(&rule["ports"]).len() == 0 {
                all.push(Gap { peers, ports: None });
            }
            for port in items(&rule["ports"]) {
                let protocol = port["protocol"].as_str().unwrap_or("TCP");
                let code = Protocol::of(Some(protocol)).map_or(SCTP, Protocol::number);
                let gap = |peers, first, last| Gap { peers, ports: Some((code, first, last)) };
                match (number::<u16>(&port["port"]), port["port"].as_str()) {
                    (Some(first), _) => {
                        all.push(gap(peers, first, number(&port["endPort"]).unwrap_or(first).max(first)));
                    }
                    (_, Some(name)) if out => {
                        for (port, spans) in self.with_port(peers, name, protocol) {
                            all.push(gap(self.keep(spans), port, port));
                        }
                    }
                    (_, Some(name)) => {
                        for (pod, gaps) in meant.iter().zip(&mut each) {
                            gaps.extend(pod.port(name, protocol).map(|port| gap(peers, port, port)));
                        }
                    }
                    _ => all.extend(port["port"].is_null().then(|| gap(peers, 0, u16::MAX))),
                }
            }
        }
        each.iter_mut().for_each(|gaps| gaps.extend(&all));
        each
    }

    /// Sorts the pods among some peers by the number that they give a port's name.
    fn with_port(&self, peers: usize, name: &str, protocol: &str) -> BTreeMap<u16, Vec<Span>> {
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in
            self.pods(None, &Selector::everything()).iter().filter(|pod| contains(&self.peers[peers], pod.address))
        {
            if let Some(port) = pod.port(name, protocol) {
                found.entry(port).or_default().push(pod.span());
            }
        }
        found
    }

    fn spans(&self, home: &str, ends: &Value) -> Vec<Span> {
        if items(ends).len() == 0 {
            return vec![(0, u32::MAX)];
        }
        let mut spans = Vec::new();
        for end in items(ends) {
            let pods = selector(&end["podSelector"]);
            if end["ipBlock"].is_object() {
                spans.extend(self.block(&end["ipBlock"]));
            } else if end["namespaceSelector"].is_object() {
                let view = self.reader.any(&kinds::NAMESPACE);
                for namespace in view.selected(&kinds::NAMESPACE, None, &selector(&end["namespaceSelector"])) {
                    spans.extend(self.pods(Some(&namespace.key.name), &pods).iter().map(Peer::span));
                }
            } else {
                spans.extend(self.pods(Some(home), &pods).iter().map(Peer::span));
            }
        }
        spans
    }

    fn pods<'b>(&self, namespace: Option<&'b str>, selector: &'b Selector) -> Vec<Peer<'b>>
    where
        'a: 'b,
    {
        let pods = self.reader.any(&kinds::POD).selected(&kinds::POD, namespace, selector);
        let built_in = [(self.dns, "kube-dns"), (GATEWAY, "skein-gateway")].into_iter().filter(|(_, name)| {
            namespace.is_none_or(|n| n == "kube-system")
                && selector.matches(&[("k8s-app".into(), (*name).into())].into())
        });
        let built_in = built_in.map(|(address, _)| Peer { address, entry: None });
        pods.into_iter().filter_map(|pod| Peer::of(pod)).chain(built_in).collect()
    }

    fn block(&self, block: &Value) -> Vec<Span> {
        let span =
            |cidr| text(cidr).parse().ok().map(|net: Ipv4Net| (net.network().to_bits(), net.broadcast().to_bits()));
        let mut spans: Vec<_> = span(&block["cidr"]).into_iter().collect();
        for (from, to) in items(&block["except"]).filter_map(span) {
            let sides = |(first, last): Span| {
                [(first < from).then(|| (first, last.min(from - 1))), (last > to).then(|| (first.max(to + 1), last))]
            };
            spans = spans.into_iter().flat_map(sides).flatten().collect();
        }
        // What a host sends through the mesh comes from the lowest address of its pods' range.
        let hosts = members::all(self.reader).into_iter().filter(|member| contains(&spans, member.address));
        let hosts: Vec<_> = hosts.filter_map(|host| Some(host.pods?.network().to_bits())).collect();
        spans.extend(hosts.into_iter().map(|host| (host, host)));
        spans
    }

    fn keep(&mut self, mut spans: Vec<Span>) -> usize {
        spans.sort_unstable();
        spans.dedup_by(|next, kept| {
            let joins = next.0 <= kept.1.saturating_add(1);
            if joins {
                kept.1 = kept.1.max(next.1);
            }
            joins
        });
        self.peers.iter().position(|known| *known == spans).unwrap_or_else(|| {
            self.peers.push(spans);
            self.peers.len() - 1
        })
    }
}

/// One that is left out selects all.
fn selector(value: &Value) -> Selector {
    if value.is_null() {
        Selector::everything()
    } else {
        Selector::of_object(value).unwrap_or_else(|_| Selector::nothing())
    }
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
