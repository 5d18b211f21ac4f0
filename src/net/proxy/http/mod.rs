//! The gateway: an HTTP/1.1 and HTTP/2 reverse proxy with optional TLS, configured by `routing::http`.
//!
//! Every request is parsed and re-serialized, so a pod and the gateway cannot disagree about its length. Bodies are
//! streamed.

mod bodies;
mod connection;
mod connection_state;
mod exchange;
mod filters;
mod headers;
mod log;
mod pool;
mod request_body;
mod resolve;
mod stats;
mod tls;
mod trust;
mod upstream;

use std::path::PathBuf;

use skein_routing::http::GatewayConfig;

pub(super) use connection::{health, serve};
pub use stats::{CERTIFICATE_EXPIRY, GatewayStats};
pub use trust::system_roots;

/// Gateway state shared between requests.
pub(super) struct Gateway {
    pub refusals: resolve::Refusals,
    pub stats: std::sync::Arc<GatewayStats>,
    pool: pool::Pool,
    certificates: tls::Certificates,
    connectors: trust::Connectors,
    log: Option<std::sync::Arc<log::Log>>,
}

impl Gateway {
    pub fn new(access_log: Option<PathBuf>) -> Self {
        let (refusals, stats, pool, certificates, connectors) = Default::default();
        Self { refusals, stats, pool, certificates, connectors, log: access_log.map(log::Log::new) }
    }

    /// Drops idle connections, and the cached TLS state and counters that `web` does not use.
    pub fn prune(&self, web: &GatewayConfig) {
        self.pool.prune();
        self.stats.prune(web);
        self.certificates.prune(web);
        self.connectors.prune();
    }
}
