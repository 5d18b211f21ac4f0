//! Issues the certificates that `routing::certificates` requests, from an ACME server or from the gateway CA.
//!
//! Only one order runs at a time in the whole cluster. The issuing node holds a Lease, which requires a majority, so
//! two sides of a partition cannot both use up a server's rate limits.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acme;
mod api_names;
mod client;
mod issuer;
mod queue;
mod signing;

pub use api_names::publish_api_names;
pub use issuer::CertIssuer;
