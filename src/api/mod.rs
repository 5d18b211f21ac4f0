//! The Kubernetes API over HTTPS: discovery, verbs, watch, tables, logs, sessions.
//!
//! Reads come from the newest snapshot, writes go through the door to the node's loop, and a watch is a cursor into
//! the snapshots' history. The room holds no state of the cluster of its own, so that any number of connections
//! agree, and a restart loses nothing.
//!
//! - [`Server`]: TLS and connections; [`Api`]: one request, one answer, also without TLS
//! - a path becomes a [`routes::Route`], a method and a route become a verb
//! - an error is a [`status::Status`] everywhere; HTTP codes are known here and nowhere else in the house
//!
//! Its files and folders stand in layers, and each names only those of lower ones:
//!
//! ```text
//! server                                                           connections
//! dispatch                                                         one request, one answer
//! verbs, classes, pod_security, quota                              what is done with objects
//! admission, forward, impersonate, sessions
//! authorize, logs, metrics, proxied, websocket                     what needs an Api to answer
//! state                                                            the Api, and a Call
//! audit, watch
//! asked, discovery, openapi, present                               answers, and what they are made of
//! answer, auth, body, filter, routes, table
//! authenticate, charges, containers, lists, negotiate, params, refusals, socket
//! clock, customs, hooks, places, relays, status, tls, unstored, version    words
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod adapters;
mod admission;
mod answer;
mod asked;
mod audit;
mod auth;
mod authenticate;
mod authorize;
mod body;
mod charges;
mod classes;
mod clock;
mod containers;
mod customs;
mod discovery;
mod dispatch;
mod filter;
mod forward;
mod guests;
mod hooks;
mod impersonate;
mod lists;
mod logs;
mod metrics;
mod negotiate;
mod openapi;
mod outbound;
mod params;
mod places;
mod pod_security;
mod present;
mod proxied;
mod quota;
mod refusals;
mod relays;
mod routes;
mod server;
mod sessions;
mod socket;
mod state;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod unstored;
mod verbs;
mod version;
mod watch;
mod websocket;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::handle::{Containers, Handle};

pub use audit::Audit;
pub use authenticate::{Shown, Tokens};
pub use body::MAX_BODY;
pub use relays::{Relay, RelayGuard, Relays};
pub use server::Server;
pub use state::{Api, REQUEST_TIMEOUT};
pub use tls::{ApiError, Certificate, Tls};
pub use version::git_version;

/// Configuration of the API server.
#[derive(Debug)]
pub struct Config {
    /// The bound socket.
    pub listener: TcpListener,
    /// Certificates and key.
    pub tls: Tls,
}

/// Serves the API until `shutdown` is cancelled, then returns once in-flight requests have finished.
///
/// # Errors
/// Returns [`ApiError`] if the server cannot start.
pub async fn serve(
    config: Config,
    handle: Handle,
    containers: Arc<dyn Containers>,
    shutdown: CancellationToken,
) -> Result<(), ApiError> {
    let api = Arc::new(Api::new(handle, containers, shutdown.clone()));
    let server = Server::new(api, &config.tls)?;
    server.run(config.listener, shutdown).await;
    Ok(())
}
