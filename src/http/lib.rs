//! The HTTP/1.1 client for everything that the agent and the CLI call outside the cluster.
//!
//! * **Addresses.** IPv4 races IPv6 (RFC 8305). An [`AddressRule`] is applied to the very addresses that are dialled,
//!   at every hop and also through a proxy.
//! * **Proxies.** [`PROXY_VARIABLES`] are honoured, except for private addresses and names.
//! * **TLS.** A trusted certificate may be the server's own: see [`tls`].
//! * **Redirects** are followed only [on request](Client::following_redirects), and only by GET and HEAD. They never
//!   lead from HTTPS to HTTP, and another origin gets no header that could hold a credential.
//! * **Retries.** A request is sent once. A caller that has no schedule of its own repeats it by [`Retries`], which
//!   allows that only for idempotent methods.

#![allow(clippy::disallowed_methods)]

mod client;
mod connection;
mod dial;
mod error;
mod policy;
mod route;
#[cfg(test)]
mod tests;
pub mod tls;

pub use client::{Client, Sink, TransferTimeouts};
pub use connection::{Duplex, exchange};
pub use error::Error;
pub use policy::{Retries, is_transient};
pub use route::{AddressRule, PROXY_VARIABLES};
