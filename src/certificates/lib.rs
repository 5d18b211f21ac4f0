//! Issues the certificates that `gateway::certificates` requests, from an ACME server or from the gateway CA.
//!
//! Only one node runs orders at a time. It holds a Lease, which requires a majority, so
//! two sides of a partition cannot both use up a server's rate limits.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acme;
mod api_names;
mod ari;
mod client;
mod dns;
mod issuer;
mod jobs;
mod pool;
mod queue;
mod signing;
mod store;

pub use api_names::publish_api_names;
pub use issuer::CertIssuer;

/// The limit for a response from an ACME server or a DNS provider.
const MAX_RESPONSE_BYTES: usize = 256 * 1024;

type Error = Box<dyn std::error::Error + Send + Sync>;
