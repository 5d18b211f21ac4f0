//! What this machine opens and answers for beside Services' ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use serde::{Deserialize, Serialize};

use crate::store::Entry;

use super::addresses::Pool;
use super::members::{self, DATA_PATH};
use super::reader::Reader;
use super::routes::{Backends, Endpoint, Listen, Protocol, Routes};
use super::slices::address;

/// This machine among the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The host's address.
    pub address: Option<Ipv4Addr>,
    /// Those of all nodes.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// Its pods' `hostPort`s.
    pub ports: Vec<(Listen, Arc<Backends>)>,
    /// The addresses of the LAN that it may answer for.
    pub pool: Pool,
    /// How many nodes it hears, itself among them.
    pub company: usize,
    /// The other nodes that take trunks, and whether packets too.
    pub peers: BTreeMap<String, bool>,
}

impl Machine {
    /// Computes it for a node.
    pub fn of(reader: &Reader, node: &str) -> Self {
        let members = members::all(reader);
        let me = members.iter().find(|member| member.name == node);
        let peers = members.iter().filter(|member| member.name != node);
        Self {
            address: me.map(|me| me.address),
            addresses: members.iter().map(|member| member.address).collect(),
            ports: reader.pods_on(node).iter().filter_map(|pod| host_ports(pod)).flatten().collect(),
            pool: if me.is_some_and(|me| me.excluded) { Pool::default() } else { Pool::of(&members) },
            company: members.iter().filter(|member| member.answers).count(),
            peers: peers
                .filter_map(|member| Some((member.name.clone(), member.says(DATA_PATH)?.contains("packets"))))
                .collect(),
        }
    }
}

fn host_ports(entry: &Entry) -> Option<Vec<(Listen, Arc<Backends>)>> {
    // Few pods have one, and parsing takes a hundred times as long.
    str::from_utf8(&entry.json).ok()?.find("\"hostPort\"")?;
    let pod: Pod = entry.typed()?;
    let (at, spec) = (address(&pod)?, pod.spec.filter(|spec| spec.host_network != Some(true))?);
    let place = |port: &ContainerPort| {
        let outer = u16::try_from(port.host_port?).ok().filter(|port| *port != 0)?;
        let host = port.host_ip.as_deref().filter(|ip| !ip.is_empty()).map(str::parse).transpose().ok()?;
        let endpoints =
            vec![Endpoint { address: SocketAddrV4::new(at, port.container_port.try_into().ok()?), node: None }];
        let service = format!("{}/{}:{outer}", entry.key.namespace, entry.key.name);
        let backends = Backends { service, endpoints, ..Backends::default() };
        Some((Listen::outside(Protocol::of(port.protocol.as_deref())?, host, outer), Arc::new(backends)))
    };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    Some(containers.flat_map(|container| container.ports.iter().flatten()).filter_map(place).collect())
}

impl Routes {
    /// Lists the addresses of the pool that are in use, and for each whether this node can serve all that is there.
    pub fn lan(&self) -> BTreeMap<Ipv4Addr, bool> {
        let is_served = |backends: &Backends| backends.inside.is_none() || !backends.endpoints.is_empty();
        let services = self.listeners.iter().map(|(listen, backends)| (listen, is_served(backends)));
        let mut all = BTreeMap::new();
        for (listen, served) in services.chain(self.web.entrances.iter().map(|(listen, _)| (listen, true))) {
            if let Listen::Outer { address, .. } = listen
                && self.machine.pool.contains(*address.ip())
            {
                *all.entry(*address.ip()).or_insert(true) &= served;
            }
        }
        all
    }
}
