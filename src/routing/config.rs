//! The node's routing configuration.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Routing settings that do not come from cluster objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's name, for `internalTrafficPolicy: Local` and `externalTrafficPolicy: Local`.
    pub node: String,
    /// The cluster's DNS domain, in lower case and without the trailing dot.
    pub cluster_domain: String,
    /// The ClusterIP range. No endpoint may lie within it.
    pub service_range: Ipv4Net,
}

impl Config {
    /// Creates the configuration for `node` with the defaults `cluster.local` and 10.96.0.0/16.
    pub fn of(node: impl Into<String>) -> Self {
        let service_range = Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 16);
        Self { node: node.into(), cluster_domain: "cluster.local".into(), service_range }
    }
}
