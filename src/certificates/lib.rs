//! Gets the certificates that `routing::certificates` asks for: from an ACME server, or from the gateway CA.
//!
//! There is one order at a time in the whole cluster. Who makes it holds a Lease, which takes a majority; so no two sides of a cut
//! use up a server's limits.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acme;
mod api_names;
mod clerk;
mod client;
mod queue;
mod signing;

pub use api_names::publish_api_names;
pub use clerk::Clerk;
