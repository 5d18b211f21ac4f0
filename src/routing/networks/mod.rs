//! Named networks as in Docker: DNS names that depend on the asking pod, and ClusterIPs that forward every port.
//!
//! A pod is on a network if both it and its Namespace have the network's label. A Service likewise has names only on
//! networks that its Namespace is on. Namespace labels take cluster-wide rights, so a tenant cannot join a network.

mod builder;
mod table;

pub use builder::{ALL_PORTS, DNS_OPTIONS, NAMES, NETWORK_PREFIX};
pub use table::{Client, NameHolder, Networks};
