//! The gateway: an HTTP/1.1 and HTTP/2 reverse proxy with optional TLS, configured by `routing::http`.
//!
//! Every request is parsed and re-serialized, so a pod and the gateway cannot disagree about its length. Bodies are
//! streamed.

mod affinity;
mod auth;
mod auth_basic;
mod auth_hashes;
mod auth_recent;
mod auth_request;
mod auth_state;
mod auth_workers;
mod backtracking;
mod bodies;
mod chain;
mod client_cert;
mod client_cert_chain;
mod client_cert_handshake;
mod client_cert_names;
mod compress;
mod connection;
mod connection_state;
mod connection_stream;
mod cors;
mod error_pages;
mod exchange;
mod filters;
mod forwarded;
mod forwarded_stream;
mod headers;
mod linger;
mod log;
mod middleware;
mod middleware_auth;
mod mirror;
mod pool;
mod rate_limits;
mod request_body;
mod resolve;
mod response;
mod response_rate;
mod response_rewrite;
mod stats;
mod tls;
mod trust;
mod upstream;
mod upstream_buffer;
mod upstream_options;
mod upstream_retries;
mod upstream_timeouts;
mod variables;

use std::path::PathBuf;

use skein_routing::http::GatewayConfig;

pub(super) use connection::{health, serve};
pub use stats::{CERTIFICATE_EXPIRY, GatewayStats};
pub use trust::system_roots;

/// Gateway state shared between requests.
pub(super) struct Gateway {
    pub refusals: resolve::Refusals,
    pub stats: std::sync::Arc<GatewayStats>,
    access: auth_state::AccessState,
    pool: pool::Pool,
    certificates: tls::Certificates,
    connectors: trust::Connectors,
    log: Option<std::sync::Arc<log::Log>>,
}

impl Gateway {
    pub fn new(access_log: Option<PathBuf>) -> Self {
        let (refusals, stats, access, pool, certificates, connectors) = Default::default();
        Self { refusals, stats, access, pool, certificates, connectors, log: access_log.map(log::Log::new) }
    }

    /// Drops idle connections, and the cached TLS state and counters that `web` does not use.
    pub fn prune(&self, web: &GatewayConfig) {
        self.access.prune();
        self.pool.prune();
        self.stats.prune(web);
        self.certificates.prune(web);
        self.connectors.prune();
    }
}
