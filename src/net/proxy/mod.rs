//! The data path: accepts on virtual addresses and NodePorts, connects to endpoints. Knows nothing but Routes.
//!
//! ```text
//!   a Service whose pods are all here ─────────> the kernel, by the firewall's table ──────────> pod
//!   any other Service, a hostPort on loopback ─> listener ─> Balancer ─┬─ dialled from the host ─> pod
//!   an Ingress or Gateway ─────────────────────> listener ─> `http` ───┴─ stream ~~> Exit ──────> pod of another node
//!   the address of another node's pod ─────────> Tunnel ~~> Tunnel ─────────────────────────────> that pod
//! ```
//!
//! - [`Namespace`]: a network namespace without a name, in which the whole service range is local. Nothing that
//!   listens on the host gets in the way of a virtual address, and no virtual address reaches what the host listens on.
//! - [`Proxy`]: keeps listeners as [`skein_routing::Routes`] has them. A port without a ready endpoint has no listener,
//!   so that connections to it are refused at once.
//! - [`Exit`]: what other nodes' proxies call to reach the pods of this one.
//! - [`Lan`]: draws the clients of load balancers to this node.
//!
//! Invariants: connections outlive changes of the routes; a dial that fails is repeated elsewhere before the client
//! hears of it; an idle connection costs two sockets (to another node: one, and a stream) and no buffer; nobody takes a
//! connection that was cut off for one that ended.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod access;
mod arp;
mod datagrams;
mod dial;
mod exit;
mod flow;
mod guide;
mod http;
mod link;
mod namespace;
mod packets;
mod pieced;
mod relay;
mod server;
mod shared;
mod sockets;
mod target;
mod tcp;
mod tunnel;
mod udp;

pub use arp::Lan;
pub use exit::Exit;
pub use http::system_roots;
pub use namespace::{Namespace, NamespaceConfig, NamespaceError};
pub use packets::Tunnel;
pub use server::{Proxy, Troubles};
pub use shared::Config;
pub use sockets::{Lent, Sockets};
pub use target::now;
