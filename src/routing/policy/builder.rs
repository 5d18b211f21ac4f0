//! Resolves the selectors of NetworkPolicies to addresses.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use serde_json::Value;

use skein_backup_policy::drill;
use skein_base::ids::Uid;
use skein_base::transport::Protocol;
use skein_object::typed::Service;
use skein_object::{Selector, keys, kinds};
use skein_state::reader::{Object, Reader, items, number, text};
use skein_state::store::Entry;
use skein_topology::members::{self, Member};
use skein_topology::pod_address::PodRanges;

use crate::published;
use crate::slices::named_port;

use super::{AllowRule, GATEWAY, PodRules, Policy, RemoteIngress, Seal, Span, contains};

const SCTP: u8 = 132;

impl Policy {
    /// Computes the policy for `node`, which has the pod CIDR `own` and the cluster DNS address `dns`.
    pub fn of(reader: &Reader, node: &str, own: Ipv4Net, dns: Ipv4Addr) -> Self {
        let policies = reader.by_age(&kinds::NETWORK_POLICY);
        let mut scratch = reader.labelled(&kinds::NAMESPACE, keys::DRILL);
        scratch.retain(|namespace| {
            let has_pods = || reader.pods_on(node).iter().any(|pod| pod.key.namespace == namespace.entry.key.name);
            drill::is_scratch(&namespace.entry) && (namespace.annotation(keys::DRILL_NODE) == Some(node) || has_pods())
        });
        let is_guarded = !policies.is_empty() || !scratch.is_empty();
        if !is_guarded && reader.labelled(&kinds::SERVICE, keys::COMPOSE_SERVICE).is_empty() {
            return Self::default();
        }
        let local_pods = reader.pods_on(node);
        let local_pods: Vec<_> =
            local_pods.iter().filter_map(|pod| Peer::of(pod)).filter(|pod| own.contains(&pod.address)).collect();
        let entries = Vec::from_iter(local_pods.iter().filter_map(|pod| Some((pod.address, pod.entry?))));
        let published = published::targets(reader, &entries);
        if !is_guarded {
            return Self { published, ..Self::default() };
        }
        let mut pods: BTreeMap<_, _> = local_pods.iter().map(|pod| (pod.address, PodRules::default())).collect();
        let mut builder = Builder::new(reader, dns);
        for policy in &policies {
            let selector = selector(&policy.spec()["podSelector"]);
            let is_selected = |pod: &Entry| pod.key.namespace == policy.namespace() && selector.matches(&pod.labels);
            let selected: Vec<_> = local_pods.iter().filter(|pod| pod.entry.is_some_and(is_selected)).collect();
            for direction in items(&policy.spec()["policyTypes"]).filter(|_| !selected.is_empty()) {
                let out = direction == "Egress";
                for (pod, allow_rules) in selected.iter().zip(builder.allow_rules(policy, out, &selected)) {
                    let pod_rules = pods.entry(pod.address).or_default();
                    if out { &mut pod_rules.egress } else { &mut pod_rules.ingress }
                        .get_or_insert_default()
                        .extend(allow_rules);
                }
            }
        }
        let mut sealed = BTreeMap::new();
        for namespace in &scratch {
            let name = &namespace.entry.key.name;
            let members = local_pods.iter().filter(|pod| pod.entry.is_some_and(|pod| pod.key.namespace == *name));
            let spans = Vec::from_iter(members.clone().map(Peer::span));
            let mut allow = |spans| Some(vec![AllowRule { peers: builder.intern(spans), ports: None }]);
            let with_dns = [&spans[..], &[(dns.to_bits(), dns.to_bits())]].concat();
            // These replace the rules of any NetworkPolicy.
            let rules = PodRules { ingress: allow(spans), egress: allow(with_dns) };
            pods.extend(members.clone().map(|pod| (pod.address, rules.clone())));
            let services = reader.in_namespace(&kinds::SERVICE, name);
            let seal = Seal {
                app: namespace.annotation(keys::DRILL_OF).unwrap_or(name).into(),
                pods: members.map(|pod| pod.address).collect(),
                services: services
                    .iter()
                    .filter_map(|it| Service::of(&it.value).spec().cluster_ip()?.parse().ok())
                    .collect(),
            };
            sealed.insert(name.clone(), seal);
        }
        let peers = std::mem::take(&mut builder.peers);
        let remote =
            if local_pods.is_empty() { RemoteIngress::default() } else { builder.remote_ingress(&policies, own) };
        Self { guarded: Some(own), pods, peers, remote, sealed, published }
    }
}

/// Returns the ingress rules of `policies` for `pod`, with address sets that leave out all pods and nodes.
pub(super) fn rules_for_built_in_peers(
    reader: &Reader,
    policies: &[&Object],
    pod: &Entry,
) -> (Vec<AllowRule>, Vec<Vec<Span>>) {
    let mut builder =
        Builder { skips_pods: true, members: Vec::new().into(), ..Builder::new(reader, Ipv4Addr::UNSPECIFIED) };
    let pod = Peer { address: Ipv4Addr::UNSPECIFIED, entry: Some(pod) };
    let rules = policies.iter().flat_map(|policy| builder.allow_rules(policy, false, &[&pod])).flatten().collect();
    (rules, builder.peers)
}

/// A pod or, without an entry, DNS or the gateway.
struct Peer<'a> {
    address: Ipv4Addr,
    entry: Option<&'a Entry>,
}

impl<'a> Peer<'a> {
    /// Returns `None` if the pod has no address of its own. A finished pod has released its address.
    fn of(entry: &'a Entry) -> Option<Self> {
        #[derive(Deserialize)]
        struct PartialPod {
            status: Status,
        }
        #[derive(Deserialize)]
        struct Status {
            #[serde(rename = "podIP")]
            pod: Ipv4Addr,
            #[serde(rename = "hostIP")]
            host: Option<Ipv4Addr>,
        }
        let Status { pod, host } = entry.typed::<PartialPod>()?.status;
        let ended = entry.is_finished();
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
    /// The range of addresses that are relevant as peers.
    within: Ipv4Net,
    /// Cache from a `from` or `to` list to its index in `peers`. Most namespaces use the same few lists, some of which
    /// select all pods.
    known: BTreeMap<(String, String), usize>,
    /// Cache of pod addresses, so that each pod is parsed once however many rules select it.
    addresses: RefCell<BTreeMap<Uid, Option<Ipv4Addr>>>,
    ranges: RefCell<PodRanges>,
    members: OnceCell<Vec<Member>>,
    /// Whether selectors resolve only to DNS and the gateway.
    skips_pods: bool,
}

impl<'a> Builder<'a> {
    fn new(reader: &'a Reader<'a>, dns: Ipv4Addr) -> Self {
        let (peers, within, known, addresses, ranges, members) = Default::default();
        Self { reader, dns, peers, within, known, addresses, ranges, members, skips_pods: false }
    }

    /// Computes which pods in `own` the pods of other nodes admit.
    fn remote_ingress(mut self, policies: &[Object], own: Ipv4Net) -> RemoteIngress {
        (self.within, self.known) = (own, BTreeMap::new());
        let mut pods: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for policy in policies
            .iter()
            .filter(|policy| items(&policy.spec()["policyTypes"]).any(|direction| direction == "Ingress"))
        {
            let selector = selector(&policy.spec()["podSelector"]);
            let all = self.pods(Some(policy.namespace()), &selector);
            let selected: Vec<_> =
                all.iter().filter(|pod| pod.entry.is_some() && !own.contains(&pod.address)).collect();
            if !selected.is_empty() {
                for (pod, allow_rules) in selected.iter().zip(self.allow_rules(policy, false, &selected)) {
                    pods.entry(pod.address).or_default().extend(allow_rules);
                }
            }
        }
        RemoteIngress { pods, peers: self.peers }
    }

    /// Returns a policy's rules for each selected pod: egress rules if `out` is set, otherwise ingress rules.
    fn allow_rules(&mut self, policy: &Object, out: bool, selected: &[&Peer]) -> Vec<Vec<AllowRule>> {
        let (rules, ends) = if out { ("egress", "to") } else { ("ingress", "from") };
        let (mut each, mut all) = (vec![Vec::new(); selected.len()], Vec::new());
        for rule in items(&policy.spec()[rules]) {
            let peers = self.peers_of(policy.namespace(), &rule[ends]);
            if items(&rule["ports"]).len() == 0 {
                all.push(AllowRule { peers, ports: None });
            }
            for port in items(&rule["ports"]) {
                let protocol = port["protocol"].as_str().unwrap_or("TCP");
                let code = Protocol::of(Some(protocol)).map_or(SCTP, Protocol::number);
                let allow_rule = |peers, first, last| AllowRule { peers, ports: Some((code, first, last)) };
                match (number::<u16>(&port["port"]), port["port"].as_str()) {
                    (Some(first), _) => {
                        all.push(allow_rule(peers, first, number(&port["endPort"]).unwrap_or(first).max(first)));
                    }
                    (_, Some(name)) if out => {
                        for (port, spans) in self.with_port(peers, name, protocol) {
                            all.push(allow_rule(self.intern(spans), port, port));
                        }
                    }
                    (_, Some(name)) => {
                        for (pod, allow_rules) in selected.iter().zip(&mut each) {
                            allow_rules.extend(pod.port(name, protocol).map(|port| allow_rule(peers, port, port)));
                        }
                    }
                    _ => all.extend(port["port"].is_null().then(|| allow_rule(peers, 0, u16::MAX))),
                }
            }
        }
        each.iter_mut().for_each(|allow_rules| allow_rules.extend(&all));
        each
    }

    /// Groups the pods in a peer set by the number to which they map a named port.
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

    fn peers_of(&mut self, policy_namespace: &str, ends: &Value) -> usize {
        let is_namespaced = items(ends).any(|end| !end["ipBlock"].is_object() && !end["namespaceSelector"].is_object());
        let key = (if is_namespaced { policy_namespace } else { "" }.to_owned(), ends.to_string());
        let peers = self.known.get(&key).copied().unwrap_or_else(|| self.intern(self.spans(policy_namespace, ends)));
        self.known.insert(key, peers);
        peers
    }

    fn spans(&self, policy_namespace: &str, ends: &Value) -> Vec<Span> {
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
                let wanted = selector(&end["namespaceSelector"]);
                let namespaces = if self.skips_pods {
                    let system = self.reader.get(&kinds::NAMESPACE, "", "kube-system");
                    Vec::from_iter(system.filter(|system| wanted.matches(&system.labels)))
                } else {
                    view.selected(&kinds::NAMESPACE, None, &wanted)
                };
                for namespace in namespaces {
                    spans.extend(self.pods(Some(&namespace.key.name), &pods).iter().map(Peer::span));
                }
            } else {
                spans.extend(self.pods(Some(policy_namespace), &pods).iter().map(Peer::span));
            }
        }
        spans
    }

    fn pods<'b>(&self, namespace: Option<&'b str>, selector: &'b Selector) -> Vec<Peer<'b>>
    where
        'a: 'b,
    {
        let view = self.reader.any(&kinds::POD);
        let pods = if self.skips_pods { Vec::new() } else { view.selected(&kinds::POD, namespace, selector) };
        let built_in = [(self.dns, "kube-dns"), (GATEWAY, "skein-gateway")].into_iter().filter(|(_, name)| {
            namespace.is_none_or(|n| n == "kube-system")
                && selector.matches(&[("k8s-app".into(), (*name).into())].into())
        });
        let built_in = built_in.map(|(address, _)| Peer { address, entry: None });
        let mut addresses = self.addresses.borrow_mut();
        let pods = pods.into_iter().filter_map(|pod| {
            let address = *addresses.entry(pod.uid).or_insert_with(|| self.address_of(pod));
            Some(Peer { address: address?, entry: Some(&**pod) })
        });
        pods.chain(built_in).collect()
    }

    fn address_of(&self, pod: &Entry) -> Option<Ipv4Addr> {
        let node = pod.node.as_ref().and_then(|node| self.reader.get(&kinds::NODE, "", node));
        Some(Peer::of(pod)?.address).filter(|address| self.ranges.borrow_mut().allow(node, *address))
    }

    fn block(&self, block: &Value) -> Vec<Span> {
        // Older agents stored `except` unvalidated. If it cannot be parsed, admit nobody.
        if items(&block["except"]).any(|cidr| text(cidr).parse::<IpNet>().is_err()) {
            return Vec::new();
        }
        let span =
            |cidr| text(cidr).parse().ok().map(|net: Ipv4Net| (net.network().to_bits(), net.broadcast().to_bits()));
        let mut spans: Vec<_> = span(&block["cidr"]).into_iter().collect();
        for (from, to) in items(&block["except"]).filter_map(span) {
            let sides = |(first, last): Span| {
                [(first < from).then(|| (first, last.min(from - 1))), (last > to).then(|| (first.max(to + 1), last))]
            };
            spans = spans.into_iter().flat_map(sides).flatten().collect();
        }
        // Host traffic sent through the mesh has the lowest address of the node's pod CIDR as its source.
        let hosts = self
            .members
            .get_or_init(|| members::all(self.reader))
            .iter()
            .filter(|member| contains(&spans, member.address));
        let hosts: Vec<_> = hosts.filter_map(|host| Some(host.pods?.network().to_bits())).collect();
        spans.extend(hosts.into_iter().map(|host| (host, host)));
        spans
    }

    fn intern(&mut self, mut spans: Vec<Span>) -> usize {
        let (lowest, highest) = (self.within.network().to_bits(), self.within.broadcast().to_bits());
        spans.retain(|(first, last)| *last >= lowest && *first <= highest);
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

/// Parses a selector. An omitted one selects everything, an invalid one nothing.
pub(super) fn selector(value: &Value) -> Selector {
    if value.is_null() {
        Selector::everything()
    } else {
        Selector::of_object(value).unwrap_or_else(|_| Selector::nothing())
    }
}
