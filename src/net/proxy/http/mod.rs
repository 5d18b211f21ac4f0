//! The gateway: an HTTP/1.1 and HTTP/2 reverse proxy with optional TLS, configured by `routing::http`.
//!
//! Every request is parsed and re-serialized, so a pod and the gateway cannot disagree about its length. Bodies are
//! streamed.

mod auth;
mod backtracking;
mod bodies;
mod chain;
mod client_cert;
mod connection;
mod cors;
mod exchange;
mod filters;
mod forwarded;
mod headers;
mod log;
mod middleware;
mod middleware_auth;
mod rate_limits;
mod request_body;
mod response;
mod stats;
mod tls;
mod upstream;
mod variables;

use std::path::PathBuf;

use skein_routing::http::GatewayConfig;

pub(super) use connection::{health, serve};
pub use stats::{CERTIFICATE_EXPIRY, GatewayStats};
pub use upstream::trust::system_roots;

/// Gateway state shared between requests.
pub(super) struct Gateway {
    pub refusals: upstream::resolve::Refusals,
    pub stats: std::sync::Arc<GatewayStats>,
    access: auth::state::AccessState,
    pool: upstream::pool::Pool,
    certificates: tls::Certificates,
    connectors: upstream::trust::Connectors,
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
