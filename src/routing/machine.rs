//! Per-node routing state besides Service ports: host ports, LAN addresses and peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use serde::{Deserialize, Serialize};

use skein_base::order::IntoMap as _;
use skein_base::transport::Protocol;
use skein_gateway::publish;
use skein_object::keys;
use skein_object::kinds;
use skein_state::reader::Reader;
use skein_state::storage::disk::StorageNode;
use skein_state::store::Entry;
use skein_state::store::class::NODE_LEASES;
use skein_topology::listen::{Endpoint, Listen};
use skein_topology::members::{self, FENCING, Member};
use skein_topology::pool::Pool;
use skein_topology::roles::LEADER;

use super::fence::Freshness;
use super::ipv6;
use super::lan::Fitness;
use super::port_claims::{self, PortClaim};
use super::routes::{Backends, Routes};
use super::slices::address;

/// This node's view of itself and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The host's address.
    pub address: Option<Ipv4Addr>,
    /// The addresses of all nodes.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// The `hostPort`s of this node's pods.
    pub ports: Vec<(Listen, Arc<Backends>)>,
    /// The requests for this host's ports, in order of precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<PortClaim>,
    /// The LAN addresses of all sites. Empty if this node is excluded from load balancers.
    pub pool: Pool,
    /// The part of the pool that belongs to this node's site, unless that is all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_pool: Option<Pool>,
    /// The addresses of Services that have chosen another site. The ranges of two sites may overlap.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub elsewhere: BTreeSet<Ipv4Addr>,
    /// Number of reachable nodes, including this one.
    #[serde(rename = "company")]
    pub visible_nodes: usize,
    /// Whether this node has a leader, and cannot reach a node that may be on its LAN.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outranks_lost_neighbour: bool,
    /// Other nodes that accept tunnel connections, and whether each also accepts packets.
    pub peers: BTreeMap<String, bool>,
    /// The peers that answer fencing queries and accept reverse tunnels.
    pub fencing_peers: BTreeSet<String>,
    /// Whether this node cannot write its WAL and therefore learns of no new pods.
    #[serde(default)]
    pub is_log_unwritable: bool,
    /// Whether this node forwards only what is published.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_public: bool,
    /// Which ports answer on IPv6.
    #[serde(default)]
    pub ipv6: ipv6::Scope,
    /// The nodes whose pods do not see the addresses of a published port's clients.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hiding_clients: BTreeSet<String>,
}

impl Machine {
    /// Computes the state for `node`.
    pub fn of(reader: &Reader, node: &str) -> Self {
        let members = members::all(reader);
        let me = members.iter().find(|member| member.name == node);
        let peers = members.iter().filter(|member| member.name != node);
        let (pool, site) = (Pool::of(&members), me.and_then(|me| me.site.as_deref()));
        let is_lost_neighbour =
            |member: &Member| !member.is_reachable && (member.site.is_none() || site.is_none_or(|it| member.is_at(it)));
        Self {
            site_pool: Some(Pool::at(&members, site)).filter(|own| *own != pool),
            elsewhere: site.map(|site| addresses_elsewhere(reader, site)).unwrap_or_default(),
            address: me.map(|me| me.address),
            addresses: members.iter().map(|member| member.address).collect(),
            ports: reader.pods_on(node).iter().filter_map(|pod| host_ports(pod)).flatten().collect(),
            claims: port_claims::on_node(reader, node),
            pool: if me.is_some_and(|me| me.excluded) { Pool::default() } else { pool },
            is_public: publish::is_restricted(reader, node),
            ipv6: ipv6::Scope::of(reader),
            hiding_clients: members
                .iter()
                .filter(|member| members::hides_clients(member.annotation(keys::DATA_PATH).or(Some(""))))
                .map(|member| member.name.clone())
                .collect(),
            visible_nodes: members.iter().filter(|member| member.is_reachable).count(),
            outranks_lost_neighbour: peers.clone().any(is_lost_neighbour)
                && reader.get(&kinds::LEASE, NODE_LEASES, LEADER).is_some(),
            is_log_unwritable: reader
                .get(&kinds::NODE, "", node)
                .is_some_and(|own| StorageNode::read(own).is_some_and(|disk| disk.wal_failure().is_some())),
            fencing_peers: peers
                .clone()
                .filter(|member| {
                    member.annotation(keys::DATA_PATH).is_some_and(|capabilities| capabilities.contains(FENCING))
                })
                .map(|member| member.name.clone())
                .collect(),
            peers: peers
                .filter_map(|member| {
                    Some((member.name.clone(), member.annotation(keys::DATA_PATH)?.contains("packets")))
                })
                .into_map(),
        }
    }

    fn may_hold(&self, address: Ipv4Addr) -> bool {
        self.pool.contains(address)
            && self.site_pool.as_ref().is_none_or(|pool| pool.contains(address))
            && !self.elsewhere.contains(&address)
    }
}

fn addresses_elsewhere(reader: &Reader, own: &str) -> BTreeSet<Ipv4Addr> {
    let services = reader.tied(&kinds::SERVICE, "LoadBalancer");
    let away = services.iter().filter(|service| service.annotation(keys::SITE).is_some_and(|site| site != own));
    away.filter_map(|it| it.value["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()?.parse().ok()).collect()
}

pub(crate) fn host_ports(entry: &Entry) -> Option<Vec<(Listen, Arc<Backends>)>> {
    // Few pods have a host port, and parsing is a hundred times slower than this search.
    entry.mentions("\"hostPort\"").then_some(())?;
    let pod: Pod = entry.typed()?;
    let (at, spec) = (address(&pod)?, pod.spec.filter(|spec| spec.host_network != Some(true))?);
    let listener = |port: &ContainerPort| {
        let outer = u16::try_from(port.host_port?).ok().filter(|port| *port != 0)?;
        let host = port.host_ip.as_deref().filter(|ip| !ip.is_empty()).map(str::parse).transpose().ok()?;
        let endpoints =
            vec![Endpoint { address: SocketAddrV4::new(at, port.container_port.try_into().ok()?), node: None }];
        let service = format!("{}/{}:{outer}", entry.key.namespace, entry.key.name);
        let backends = Backends { service, endpoints, ..Backends::default() };
        Some((Listen::outside(Protocol::of(port.protocol.as_deref())?, host, outer), Arc::new(backends)))
    };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    Some(containers.flat_map(|container| container.ports.iter().flatten()).filter_map(listener).collect())
}

impl Routes {
    /// Returns, for each port of the host, the claim of the object that these routes serve there.
    pub fn served_claims(&self) -> Vec<PortClaim> {
        let is_served = |claim: &PortClaim| match (self.backends(claim.listen), &claim.owner) {
            (Some(backends), Some((namespace, name))) => backends.owner() == (namespace.as_str(), name.as_str()),
            (None, None) => self.web.port(claim.listen).is_some(),
            _ => false,
        };
        let mut seen = BTreeSet::new();
        self.machine.claims.iter().filter(|claim| is_served(claim) && seen.insert(claim.listen)).cloned().collect()
    }

    /// Returns the pool addresses in use, and whether this node can serve everything on each.
    pub fn lan(&self) -> BTreeMap<Ipv4Addr, bool> {
        let is_served = |backends: &Backends| backends.inside.is_none() || !backends.endpoints.is_empty();
        let services = self.listeners.iter().map(|(listen, backends)| (listen, is_served(backends)));
        let mut all = BTreeMap::new();
        for (listen, served) in services.chain(self.web.ports.iter().map(|(listen, _)| (listen, true))) {
            if let Listen::Outer { address, .. } = listen
                && self.machine.may_hold(*address.ip())
            {
                *all.entry(*address.ip()).or_insert(true) &= served;
            }
        }
        all
    }

    /// Returns, for each pool address in use, the listeners that hold the cluster-wide endpoints of its Services.
    pub fn lan_services(&self) -> BTreeMap<Ipv4Addr, BTreeSet<Listen>> {
        let in_pool = |listen: &Listen| match listen {
            Listen::Outer { address, .. } => Some(*address.ip()).filter(|address| self.machine.may_hold(*address)),
            _ => None,
        };
        let mut all: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (listen, backends) in &self.listeners {
            if let Some(address) = in_pool(listen) {
                all.entry(address).or_default().insert(backends.inside.unwrap_or(*listen));
            }
        }
        for (listen, gateway_port) in &self.web.ports {
            if let Some(address) = in_pool(listen) {
                all.entry(address).or_default().extend(self.web.services(gateway_port));
            }
        }
        all
    }

    /// Returns the pool addresses that this node may hold, with its fitness for each.
    pub fn lan_fitness(&self, freshness: Freshness) -> BTreeMap<Ipv4Addr, Fitness> {
        let (usable, visible_nodes) = (self.lan(), self.machine.visible_nodes);
        let is_isolated = visible_nodes < 2 && self.machine.addresses.len() > 1;
        let fitness = |(address, services): (Ipv4Addr, BTreeSet<Listen>)| {
            let all = || services.iter().filter_map(|listen| self.listeners.get(listen));
            // A node with an unwritable WAL drops deleted pods but cannot learn of their replacements.
            let is_blind = |backends: &Backends| self.machine.is_log_unwritable && backends.endpoints.is_empty();
            let affected = || all().filter(|backends| backends.node_unreachable || is_blind(backends));
            // An isolated node cannot learn that another holds the address, so it must not attract clients that it
            // cannot serve.
            let is_useless = is_isolated && affected().next().is_some() && all().all(|it| it.endpoints.is_empty());
            if usable.get(&address) != Some(&true) || is_useless || freshness == Freshness::Expired && visible_nodes > 1
            {
                return None;
            }
            // A standby endpoint is better than none.
            let missing: usize = affected().map(|backends| if backends.endpoints.is_empty() { 2 } else { 1 }).sum();
            let fitness = Fitness::new(visible_nodes, missing, freshness);
            // While this side has no pod, the clients are better off with a lost node that still has one.
            let insists = self.machine.outranks_lost_neighbour && all().any(|it| !it.endpoints.is_empty());
            Some((address, if insists { fitness.insisting() } else { fitness }))
        };
        self.lan_services().into_iter().filter_map(fitness).into_map()
    }
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
