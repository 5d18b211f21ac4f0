//! The Kubernetes API server: discovery, verbs, watches, tables, logs and sessions over HTTPS.
//!
//! Reads are served from the latest snapshot, writes go through the inbox of the node's event loop, and a watch is a
//! cursor into the snapshot history. The crate keeps no cluster state of its own, so all connections agree and a
//! restart loses nothing.
//!
//! - [`Server`] handles TLS and connections. [`Api`] handles single requests, with or without TLS.
//! - A path is parsed into a [`routes::Route`], and a method and a route select a verb.
//! - Every error is a [`status::Status`]. No other part of the crate deals with the API's HTTP codes.
//!
//! The modules form layers, and each imports only from lower ones:
//!
//! ```text
//! server                                                    connections
//! dispatch                                                  request routing
//! what_if                                                   operations on a copy of the state
//! verbs, classes, pod_security, quota                       operations on objects
//! admission, aggregator, components, health, kubelet, metrics
//! embedded, ui_login                                        the web UI's access
//! adapters, builtin_objects
//! aggregator_client
//! auth_request, conversion, forward, impersonate, insight, notifier, outbound_service, sessions
//! authorize, logs, prometheus_node, proxied, websocket      handlers that need an Api
//! state                                                     Api and Call
//! prometheus
//! audit, flow_control, oidc, watch
//! converter
//! outbound, protobuf, spdy
//! discovery, openapi, present, request_info, revocation     responses and their parts
//! aggregated, auth, body, filter, respond, routes, table
//! authenticate, charges, containers, errors, lists, negotiate, params, socket
//! clock, crds, hooks, relays, status, tls, unstored, version                 basic types
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod adapters;
mod admission;
mod aggregated;
mod aggregator;
mod aggregator_client;
mod audit;
mod auth;
mod auth_request;
mod authenticate;
mod authorize;
mod body;
mod builtin_objects;
mod bundle_verifier;
mod charges;
mod classes;
mod clock;
mod components;
mod containers;
mod conversion;
mod converter;
mod crds;
mod discovery;
mod dispatch;
mod embedded;
mod errors;
mod filter;
mod flow_control;
mod forward;
mod grants;
mod health;
mod hooks;
mod images;
mod images_store;
mod impersonate;
mod insight;
mod k3s;
mod kubelet;
mod lists;
mod logs;
mod metrics;
mod negotiate;
mod notifier;
mod oidc;
mod openapi;
mod outbound;
mod outbound_service;
mod params;
mod pod_security;
mod present;
mod prometheus;
mod prometheus_node;
mod protobuf;
mod proxied;
mod quota;
mod relays;
mod repoll;
mod request_info;
mod respond;
mod revocation;
mod routes;
mod server;
mod sessions;
mod socket;
mod spdy;
mod state;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod ui_login;
mod unstored;
mod user_info;
mod verbs;
mod version;
mod volume_import;
mod watch;
mod websocket;
mod what_if;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use skein_handle::Handle;
use skein_io::Containers;

pub use aggregator::FrontProxy;
pub use audit::Audit;
pub use authenticate::{ClientCert, Tokens};
pub use axum::body::Body;
pub use body::MAX_BODY;
pub use clock::now;
pub use embedded::{Access, Caller};
pub use images_store::{Gather, ImageStore};
pub use oidc::Oidc;
pub use relays::{Relay, RelayGuard, Relays};
pub use server::{ClientFilter, Server, Site};
pub use sessions::{LocalSession, SessionSlot};
pub use skein_io::conn_limits::{ConnLimiter, ConnPermit, MAX_CONNECTIONS};
pub use state::{Api, REQUEST_TIMEOUT};
pub use tls::{ApiError, Certificate, Tls};
pub use ui_login::{LoginCodes, Proof, ProofVerifier, UI_LOGIN_PATH};
pub use version::{document as version_document, git_version};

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
