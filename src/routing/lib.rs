//! Service routing: computes routes from Services, EndpointSlices and node liveness, balances load and answers DNS
//! queries.
//!
//! All code here is sans-IO. The core consists of:
//!
//! - [`endpoint_slices`]: computes a Service's EndpointSlices from its pods; [`affected`] decides when to recompute
//!   them.
//! - [`Router`]: turns Services and EndpointSlices into [`Routes`], the only input of the proxy and the DNS server.
//! - [`Balancer`]: picks the endpoint for a new connection.
//! - [`answer()`]: answers DNS queries within the cluster domain.
//!
//! Results that depend on the whole cluster state are computed off the event loop, and recomputed when an object that
//! the [`reader`] tracked changes:
//!
//! - [`http`]: Ingresses and the Gateway API. [`policy`]: NetworkPolicies. [`machine`]: host ports and LAN addresses.
//! - [`networks`]: names by network, and ClusterIPs that forward every port.
//! - [`status`] (leader only): load balancer [`addresses`], statuses and scale-to-zero ([`sleep`]).
//! - [`standby`]: pods whose agent is unreachable. [`writers`] and [`fence`]: fencing of pods whose volume has failed
//!   over.
//! - [`certificates`]: certificates to issue. [`lan`]: the node that announces each address. [`settings`]: cluster-wide
//!   settings. [`site`]: the nodes that share a LAN.
//! - [`grants`]: the namespaces that may use a host or a port. [`host_listeners`]: the ports of other programs.
//!
//! Invariants:
//!
//! - Equal snapshots give equal routes regardless of history; a [`Router`] only caches [`routes()`].
//! - An unchanged part of the routes keeps its `Arc`.
//! - Only ready endpoints get traffic. If there are none, endpoints that are terminating but still serving, or on
//!   standby, are used.

pub mod addresses;
pub mod answer;
pub mod balance;
pub mod certificates;
mod config;
pub mod delta;
mod endpoints;
mod events;
pub mod fence;
pub mod grants;
pub mod host_listeners;
pub mod http;
pub mod kube_dns;
pub mod lan;
mod listen;
pub mod lookup;
pub mod machine;
pub mod members;
mod mirror;
pub mod networks;
mod pod_address;
pub mod policy;
mod pool;
pub mod port_claims;
mod project;
pub mod reader;
pub mod router;
pub mod routes;
pub mod settings;
pub mod site;
pub mod sleep;
mod slice_names;
pub mod slices;
pub mod standby;
pub mod status;
pub mod writers;

#[cfg(test)]
mod fixtures;

pub use answer::{Answer, Question, answer};
pub use balance::{Balancer, Preference};
pub use config::Config;
pub use endpoints::endpoints;
pub use router::{Router, routes};
pub use routes::Routes;
pub use slices::{affected, endpoint_slices};
