//! The service proxy: accepts connections on ClusterIPs and NodePorts and forwards them to endpoints. Its only input is
//! `Routes`.
//!
//! ```text
//!   a Service whose pods are all local ────────> the kernel, by the firewall's table ───────────> pod
//!   any other Service, a hostPort on loopback ─> listener ─> Balancer ─┬─ dialled from the host ─> pod
//!   an Ingress or Gateway ─────────────────────> listener ─> `http` ───┴─ stream ~~> Exit ──────> pod of another node
//!   the address of another node's pod ─────────> Tunnel ~~> Tunnel ─────────────────────────────> that pod
//! ```
//!
//! - [`Namespace`]: an anonymous network namespace in which the whole service range is local. Host listeners do not
//!   conflict with virtual addresses and cannot be reached through them.
//! - [`Proxy`]: keeps the listeners in sync with [`skein_routing::Routes`]. A port without ready endpoints has no
//!   listener, so connections to it are refused immediately.
//! - [`Exit`]: serves other nodes' proxies when they connect to local pods.
//! - [`Lan`]: announces load balancer addresses with ARP.
//!
//! Invariants:
//!
//! - Connections survive route changes.
//! - A failed dial is retried on another endpoint before the client notices.
//! - An idle connection costs two sockets (to another node: one socket and a stream) and no buffer.
//! - An aborted connection is never presented as cleanly closed.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod access;
mod arp;
mod chunked;
mod datagrams;
mod dial;
mod dispatch;
mod exit;
mod flow;
mod host_ports;
mod http;
mod ipv6;
mod link;
mod links;
mod namespace;
mod packets;
mod read_size;
mod relay;
mod server;
mod shared;
mod sock_diag;
mod socket_options;
mod socket_table;
mod sockets;
mod target;
mod tcp;
mod threads;
mod tunnel;
mod udp;

pub use access::Caller;
pub use arp::Lan;
pub use exit::Exit;
pub use http::{AddressRules, CERTIFICATE_EXPIRY, GatewayStats, fuzz_response};
pub use namespace::{Namespace, NamespaceConfig, NamespaceError};
pub use packets::Tunnel;
pub use server::{ApplyErrors, Proxy};
pub use shared::Config;
pub use sockets::{SharedFd, Sockets};
pub use target::now;
