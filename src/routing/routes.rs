//! What the proxy and the DNS server know of the cluster: nothing but this.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_base::ids::Uid;
use skein_base::transport::Protocol;

use super::http::Web;
use super::machine::Machine;
use super::policy::Policy;
use super::writers::{Generations, Writers};

/// The data path's whole configuration at one moment. Clones share what does not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// Where to listen, and whom to connect a client to.
    pub listeners: OrdMap<Listen, Arc<Backends>>,
    /// What names mean. Keys are lower-case and fully qualified, without the last dot
    /// (`web.shop.svc.cluster.local`).
    pub names: OrdMap<String, Arc<Name>>,
    /// Whose pods are where: each node's range, and its name.
    pub pod_ranges: BTreeMap<Ipv4Net, String>,
    /// What Ingresses and Gateways say.
    pub web: Arc<Web>,
    /// What NetworkPolicies say of this node's pods.
    pub policy: Arc<Policy>,
    /// This machine's host ports and addresses.
    pub machine: Arc<Machine>,
    /// This node's pods, for fencing.
    pub writers: Arc<Writers>,
    /// The generations of the volumes that have moved, for fencing.
    pub generations: Arc<Generations>,
}

impl Routes {
    /// Returns whom a place leads to. A pod's `hostPort` goes before a Service's port, and both before the gateway's.
    pub fn backends(&self, listen: Listen) -> Option<&Arc<Backends>> {
        self.host_port(listen).or_else(|| self.listeners.get(&listen))
    }

    /// Returns the pod whose `hostPort` has a place. A `hostIP` other than the node's address takes nothing from a Service or
    /// the gateway, since any pod could name theirs.
    pub fn host_port(&self, listen: Listen) -> Option<&Arc<Backends>> {
        let (_, backends) = self.machine.ports.iter().find(|(place, _)| *place == listen)?;
        let is_elsewhere =
            matches!(listen, Listen::Outer { address, .. } if Some(*address.ip()) != self.machine.address);
        let is_taken = is_elsewhere && (self.listeners.contains_key(&listen) || self.web.entrance(listen).is_some());
        (!is_taken).then_some(backends)
    }

    /// Lists the places that have to be open; one may come twice.
    pub fn places(&self) -> impl Iterator<Item = Listen> {
        let services = self.listeners.iter().filter(|(_, backends)| backends.is_open()).map(|(listen, _)| *listen);
        let pods = self.machine.ports.iter().map(|(listen, _)| *listen);
        let web = self.web.entrances.iter().map(|(listen, _)| *listen);
        services.chain(pods).chain(web).filter(|listen| !matches!(listen, Listen::Nowhere { .. }))
    }

    /// Returns the node to whose range `address` belongs.
    pub fn node_of(&self, address: Ipv4Addr) -> Option<&str> {
        // Ranges do not overlap, so only the last that begins at or before it can hold it.
        let (range, node) = self.pod_ranges.range(..=Ipv4Net::from(address)).next_back()?;
        range.contains(&address).then_some(node)
    }
}

/// A place to listen at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Listen {
    /// A Service's virtual address and port, in the agent's own namespace.
    Virtual {
        /// TCP or UDP.
        protocol: Protocol,
        /// ClusterIP and port.
        address: SocketAddrV4,
    },
    /// A port on all of the host's addresses.
    Node {
        /// TCP or UDP.
        protocol: Protocol,
        /// The port.
        port: u16,
    },
    /// A port of one address outside of the cluster's ranges, which need not be the host's.
    Outer {
        /// TCP or UDP.
        protocol: Protocol,
        /// A load balancer's address, one of `externalIPs`, or a `hostIP`.
        address: SocketAddrV4,
    },
    /// No place: how the gateway finds all endpoints of a Service whose virtual address is missing or leads to some only.
    Nowhere {
        /// TCP or UDP.
        protocol: Protocol,
        /// The Service.
        service: Uid,
        /// Its port.
        port: u16,
    },
}

impl Listen {
    /// Returns a port of one address, or without one of all that the host has.
    pub fn outside(protocol: Protocol, address: Option<Ipv4Addr>, port: u16) -> Self {
        match address.filter(|address| !address.is_unspecified()) {
            Some(address) => Self::Outer { protocol, address: SocketAddrV4::new(address, port) },
            None => Self::Node { protocol, port },
        }
    }

    /// Returns its protocol and its address, which is 0.0.0.0 where it has no certain one.
    pub fn parts(self) -> (Protocol, SocketAddrV4) {
        match self {
            Self::Virtual { protocol, address } | Self::Outer { protocol, address } => (protocol, address),
            Self::Node { protocol, port } | Self::Nowhere { protocol, port, .. } => {
                (protocol, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))
            }
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (protocol, address) if address.ip().is_unspecified() => {
                write!(f, "port {}/{}", address.port(), protocol.name())
            }
            (protocol, address) => write!(f, "{address}/{}", protocol.name()),
        }
    }
}

/// Whom a listener may connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backends {
    /// `namespace/name:port` of the Service, for logs and metrics.
    pub service: String,
    /// Ready endpoints, sorted. Empty: connections are refused at once.
    pub endpoints: Vec<Endpoint>,
    /// `sessionAffinity: ClientIP`: for how many seconds a client keeps its endpoint.
    pub affinity_seconds: Option<u32>,
    /// `externalTrafficPolicy: Local`: where clients within the cluster go, for whom it does not hold.
    pub inside: Option<Listen>,
    /// `loadBalancerSourceRanges`: who may connect. `None`: all.
    pub sources: Option<Vec<Ipv4Net>>,
    /// Pods are told the client's address by the PROXY protocol.
    pub proxy_protocol: bool,
    /// Its pods are stopped while nobody asks: clients wait for them.
    pub on_demand: bool,
    /// A `healthCheckNodePort`: clients are told how many endpoints there are, and not connected.
    pub health: bool,
    /// Its only ready pods are on nodes whose agent does not answer. Its endpoints, if any, are [standby](super::standby) ones.
    pub node_unreachable: bool,
}

impl Backends {
    fn is_open(&self) -> bool {
        !self.endpoints.is_empty() || self.on_demand || self.health || self.inside.is_some()
    }

    /// Returns the namespace and the name of the Service.
    pub fn owner(&self) -> (&str, &str) {
        let whole = self.service.split(':').next().unwrap_or_default();
        whole.split_once('/').unwrap_or(("", whole))
    }

    /// Tells whether the kernel can do all that is asked, given the range of this node's pods. It cannot encrypt for another
    /// node, wait, or speak. It keeps a client with one pod only while the pods stay the same, which is worth it where the
    /// client's address has to be kept.
    pub fn suits_kernel(&self, own_pods: Ipv4Net) -> bool {
        let is_plain = !(self.proxy_protocol || self.on_demand || self.health);
        let is_here = !self.endpoints.is_empty() && self.endpoints.iter().all(|e| own_pods.contains(e.address.ip()));
        is_plain && is_here && (self.affinity_seconds.is_none() || self.inside.is_some())
    }
}

/// One ready endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// Address and port of the pod.
    pub address: SocketAddrV4,
    /// The node it is on; `None` for one outside the cluster.
    pub node: Option<String>,
}

/// What a name means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Name {
    /// Addresses (A records): a ClusterIP, or a headless Service's ready endpoints. Empty: the name exists and has
    /// no address just now.
    Addresses(Vec<Ipv4Addr>),
    /// An ExternalName Service (CNAME record).
    Alias(String),
    /// A named port (SRV records): target name and port.
    Service(Vec<(String, u16)>),
    /// The name of an address (PTR records); its key ends in `in-addr.arpa`.
    Pointer(String),
}
