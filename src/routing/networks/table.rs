//! The networks as the data path of one node knows them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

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

/// A Service that has a name on one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameHolder {
    /// The Service's namespace.
    pub namespace: String,
    /// The network.
    pub network: String,
    /// The Service's ClusterIP.
    pub address: Ipv4Addr,
}

/// A pod as a DNS client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// The pod's namespace.
    pub namespace: String,
    /// The networks that it is on.
    pub networks: Vec<String>,
    /// The ClusterIPs of the Services that select it.
    pub services: Vec<Ipv4Addr>,
    /// Lower-case names that only this pod knows, each with the name that it stands for.
    pub links: Vec<(String, String)>,
    /// Whether names outside the cluster are refused, so that the pod's resolver asks its next server.
    pub refuses_external: bool,
}
