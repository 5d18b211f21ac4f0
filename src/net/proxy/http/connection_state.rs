//! The state and limits of one client connection, shared by all its requests.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tokio::time::sleep;

use skein_routing::routes::Listen;

use crate::proxy::access::Client;
use crate::proxy::shared::Shared;

/// Timeout for the TLS handshake, and for the head of the first request.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between idle checks. A connection with no request in flight between two checks is closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum size of a request or response head, and the read size for bodies, in bytes.
pub(super) const BUFFER_BYTES: usize = 64 * 1024;

pub(super) struct Connection {
    pub shared: Arc<Shared>,
    pub listen: Listen,
    /// The identity with which pods are dialled.
    pub client: Client,
    /// The client's address and the port that it dialled, as header values.
    pub address: HeaderValue,
    pub port: HeaderValue,
    /// The SNI name (possibly empty) if the connection uses TLS.
    pub sni: Option<String>,
    /// The future that takes over the connection after a protocol upgrade.
    pub upgraded: Mutex<Option<BoxFuture<'static, io::Result<()>>>>,
    /// Counts of started and finished requests.
    pub started: AtomicU64,
    pub finished: AtomicU64,
}

impl Connection {
    pub fn scheme(&self) -> &'static str {
        if self.sni.is_some() { "https" } else { "http" }
    }

    /// Completes once the connection has been idle for too long. This also limits slowly sent request heads.
    pub(super) async fn idle(&self) {
        sleep(FIRST_REQUEST_TIMEOUT).await;
        let mut ended = 0;
        while self.started.load(Ordering::Relaxed) != ended {
            ended = self.finished.load(Ordering::Relaxed);
            sleep(IDLE_CHECK_INTERVAL).await;
        }
    }
}
