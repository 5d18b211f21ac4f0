//! Where traffic goes: routes projected from Services, EndpointSlices and liveness; the balancing choice; DNS answers.
//!
//! Three projections and two choices, all pure:
//!
//! - [`endpoint_slices`]: a Service and its pods -> EndpointSlices; [`affected`] says when to compute them again.
//! - [`Router`]: Services and EndpointSlices -> [`Routes`], all that the proxy and the DNS server know.
//! - [`Balancer`]: which endpoint a new connection goes to.
//! - [`answer()`]: what a DNS question within the cluster domain is answered.
//!
//! What needs the whole picture is computed beside the node's loop, and again when something changes that a [`reader`] has read:
//!
//! - [`http`]: Ingresses and the Gateway API. [`policy`]: who may reach whom. [`machine`]: host ports, addresses on the LAN.
//! - [`duties`], what one node writes for all: [`addresses`] of load balancers, statuses, workloads that [`sleep`].
//! - [`standby`]: pods whose agent is silent. [`writers`] and [`fence`]: pods whose volume has been promoted elsewhere.
//! - [`certificates`]: which are to be made. [`lan`]: which node answers for an address. [`settings`]: what is the
//!   same for all nodes.
//!
//! Invariants: equal views give equal routes whatever was before (a [`Router`] is only a cache of [`routes()`]);
//! a part that did not change is the same `Arc` as before; only ready endpoints get traffic, unless none is and some
//! still serve while they terminate or are on standby.

pub mod addresses;
pub mod answer;
pub mod balance;
pub mod certificates;
pub mod delta;
pub mod duties;
mod endpoints;
pub mod fence;
pub mod http;
pub mod lan;
pub mod machine;
pub mod members;
mod mirror;
mod pod_address;
pub mod policy;
mod project;
pub mod reader;
pub mod router;
pub mod routes;
pub mod settings;
pub mod sleep;
pub mod slices;
pub mod standby;
pub mod writers;

#[cfg(test)]
mod fixtures;

pub use answer::{Answer, Question, answer};
pub use balance::Balancer;
pub use endpoints::endpoints;
pub use router::{Config, Router, routes};
pub use routes::Routes;
pub use slices::{affected, endpoint_slices};
