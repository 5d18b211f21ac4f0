//! Polls ACME Renewal Information (RFC 9773), by which a server moves a renewal, for example after a revocation.
//!
//! The library's call needs an account and fails without `Retry-After`, so the two plain requests are made here. The
//! chosen time is stored on the Secret. The poll times are not stored: a new leader polls each certificate once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{Request, Response};
use serde_json::Value;

use skein_base::time::Wall;
use skein_gateway::certificates::{self, Order};
use skein_http::Client;

use super::client::{REQUEST_TIMEOUT, retry_after};
use super::store::Store;
use crate::{Error, MAX_RESPONSE_BYTES};

/// Poll interval if the server names none, lacks ARI or does not know the certificate (RFC 9773, section 4.3.3).
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(86_400);
/// Poll interval while the server is unreachable or failing.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The ARI identifier of a certificate, and the time of its next poll.
pub(super) type Polled = (String, Wall);

/// The next poll of each certificate, by its ARI identifier.
#[derive(Default)]
pub(super) struct Schedule(BTreeMap<String, Wall>);

impl Schedule {
    /// Returns the orders to poll now, and the time until the next of the others.
    pub fn due(&mut self, orders: &[Order], now: Wall) -> (Vec<Order>, Option<Duration>) {
        let (before, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for order in orders {
            let current = order.current.as_ref().filter(|current| now < current.renewal);
            let Some(id) = current.and_then(|current| current.id.as_ref()) else { continue };
            match before.get(id).filter(|at| now < **at) {
                Some(at) => drop(self.0.insert(id.clone(), *at)),
                None => due.push(order.clone()),
            }
        }
        (due, self.0.values().min().map(|at| at.since(now)))
    }

    pub fn record(&mut self, polled: Vec<Polled>) {
        self.0.extend(polled);
    }
}

/// Polls the certificates of `orders` one after the other. A server that fails is not asked about the rest.
pub(super) async fn poll_all(store: Arc<Store>, orders: Vec<Order>) -> Vec<Polled> {
    let (http, mut polled) = (Client::new(MAX_RESPONSE_BYTES), Vec::new());
    // For each server its ARI endpoint, or else the time until it is asked again.
    let mut endpoints = BTreeMap::<&str, Result<String, Duration>>::new();
    for order in &orders {
        let Some((server, id)) = order.acme.as_deref().zip(order.current.as_ref().and_then(|it| it.id.as_ref())) else {
            continue;
        };
        if !endpoints.contains_key(server) {
            endpoints.insert(server, endpoint(&http, server).await);
        }
        let wait = match endpoints[server].clone() {
            Ok(base) => poll(&store, &http, order, &base, id).await.unwrap_or_else(|error| {
                tracing::debug!(secret = order.name(), %error, "failed to poll renewal information");
                endpoints.insert(server, Err(RETRY_INTERVAL));
                RETRY_INTERVAL
            }),
            Err(wait) => wait,
        };
        polled.push((id.clone(), store.now() + wait));
    }
    polled
}

skein_object::views! {
    /// An ACME server's directory.
    struct Directory {
        "renewalInfo" => renewal_info: Option<&'a str>,
    }
}

async fn endpoint(http: &Client, server: &str) -> Result<String, Duration> {
    let response = get(http, server).await.ok().filter(|it| it.status().is_success()).ok_or(RETRY_INTERVAL)?;
    let directory: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let url = Directory::of(&directory).renewal_info().filter(|url| url.starts_with("https://"));
    url.map(|url| url.trim_end_matches('/').to_owned()).ok_or(DEFAULT_INTERVAL)
}

/// Polls one certificate and stores its renewal time. Returns the time until its next poll.
async fn poll(store: &Store, http: &Client, order: &Order, base: &str, id: &str) -> Result<Duration, Error> {
    let (response, now) = (get(http, &format!("{base}/{id}")).await?, store.now());
    if response.status().is_success() {
        let info: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let record = |secret: &mut Value| {
            // The Secret may have been deleted or replaced meanwhile.
            if certificates::is_ours(secret)
                && let Err(why) = certificates::record_window(secret, id, &info)
            {
                tracing::debug!(secret = order.name(), why, "ignored renewal information");
            }
        };
        // This is no failure of the server, which must still be asked about the other certificates.
        if let Err(why) = store.edit(order.secret.clone(), record).await {
            tracing::debug!(secret = order.name(), why, "failed to store renewal information");
            return Ok(RETRY_INTERVAL);
        }
    }
    let default = if response.status().is_server_error() { RETRY_INTERVAL } else { DEFAULT_INTERVAL };
    let wanted = response.headers().get(RETRY_AFTER).and_then(|value| retry_after(value.to_str().ok()?, now));
    Ok(wanted.map_or(default, |at| at.since(now)).clamp(MIN_INTERVAL, MAX_INTERVAL))
}

async fn get(http: &Client, url: &str) -> Result<Response<Bytes>, Error> {
    Ok(http.send(Request::get(url).body(Bytes::new())?, REQUEST_TIMEOUT).await?)
}
