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
//! the [`Reader`](skein_state::reader::Reader) tracked changes:
//!
//! - [`skein_gateway`]: Ingresses and the Gateway API.
//! - [`policy`]: NetworkPolicies. [`machine`]: host ports and LAN addresses.
//! - [`published`]: the ports of Compose projects. [`ipv6`]: the ports that also answer there.
//! - [`networks`]: names by network, and ClusterIPs that forward every port.
//! - [`status`] (leader only): load balancer [`addresses`], statuses and scale-to-zero ([`sleep`]).
//! - [`standby`]: pods whose agent is unreachable. [`writers`] and [`fence`]: fencing of pods whose volume has failed
//!   over.
//! - [`lan`]: the node that announces each address. [`public_nodes`]: the Services that a public node opens.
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
mod config;
pub mod delta;
mod endpoints;
pub mod fence;
pub mod grants;
pub mod host_listeners;
pub mod ipv6;
pub mod kube_dns;
pub mod lan;
pub mod lookup;
pub mod machine;
mod mirror;
pub mod networks;
pub mod policy;
pub mod port_claims;
mod project;
pub mod public_nodes;
pub mod published;
pub mod router;
pub mod routes;
pub mod sleep;
mod slice_names;
pub mod slices;
pub mod standby;
pub mod status;
pub mod writers;

#[doc(hidden)]
pub mod fixtures;

pub use answer::{Answer, Question, answer};
pub use balance::{Balancer, Preference};
pub use config::Config;
pub use endpoints::endpoints;
pub use router::{Router, routes};
pub use routes::Routes;
pub use slices::{affected, endpoint_slices};
