//! The networks as the data path of one node knows them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::machine::Machine;

/// The names and addresses of all networks, and this node's pods on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Networks {
    /// The pods behind each ClusterIP that forwards every port.
    pub forwards: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    /// The Services that have each lower-case name, oldest first.
    pub names: BTreeMap<String, Vec<NameHolder>>,
    /// This node's pods that are on a network or have DNS options.
    pub clients: BTreeMap<Ipv4Addr, Client>,
}

impl Networks {
    /// Returns the ClusterIP for each pair of a client and a fixed address. The nodes' LANs are left out, so that no
    /// Service captures the traffic to a machine. A Node does not list its prefix, which is taken to be /24.
    pub fn fixed_addresses(&self, machine: &Machine) -> BTreeMap<(Ipv4Addr, Ipv4Addr), Ipv4Addr> {
        let mut all = BTreeMap::new();
        for (pod, client) in &self.clients {
            for (fixed, service) in &client.fixed {
                let is_on_lan = machine.addresses.iter().any(|node| node.octets()[..3] == fixed.octets()[..3]);
                if !is_on_lan && !machine.pool.contains(*fixed) {
                    all.insert((*pod, *fixed), *service);
                }
            }
        }
        all
    }
}

/// A Service that has a name or a fixed address on one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameHolder {
    /// The Service's namespace.
    pub namespace: String,
    /// The network.
    pub network: String,
    /// The Service's ClusterIP.
    pub address: Ipv4Addr,
    /// The pods that the name stands for, if not for the ClusterIP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pods: Option<Vec<Ipv4Addr>>,
}

/// A pod's view of its networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// The pod's namespace.
    pub namespace: String,
    /// The networks that it is on. One that ends at its namespace is written `NAMESPACE/NETWORK`.
    pub networks: Vec<String>,
    /// The ClusterIPs of the Services that select it.
    pub services: Vec<Ipv4Addr>,
    /// The fixed addresses on its networks, each with the ClusterIP that it stands for.
    #[serde(default)]
    pub fixed: BTreeMap<Ipv4Addr, Ipv4Addr>,
    /// Lower-case names that only this pod knows, each with the name that it stands for.
    pub links: Vec<(String, String)>,
    /// Whether names outside the cluster are refused, so that the pod's resolver asks its next server.
    pub refuses_external: bool,
}
