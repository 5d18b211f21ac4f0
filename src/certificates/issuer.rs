//! Runs due certificate orders one at a time and records their outcomes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use skein_auth::trust::Ca;
use skein_base::time::Wall;
use skein_handle::Handle;
use skein_node::leads;
use skein_object::time::KubeTime;
use skein_object::{Key, Kind, Note, NoteType, kinds, write};
use skein_routing::certificates::{self, Failure, NAME, Order, OrderState};
use skein_routing::reader::Reader;
use skein_routing::status::warning;
use skein_state::storage;
use skein_state::store::{Change, Precondition};

use super::acme;
use super::queue::Queue;
use super::signing::{self, Issued};

/// Timeout of one order. The Lease is held a minute longer, to allow for clock skew.
const ORDER_TIMEOUT: Duration = Duration::from_secs(240);
/// Time after an order during which no other node starts one, so that its outcome reaches all nodes first.
const ORDER_COOLDOWN: Duration = Duration::from_secs(5);
/// Minimum interval between scans for orders, so that the routes of one manifest share one certificate.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between scans, in case the clock changes.
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(3_600);

/// Issues certificates on one node. The leader handles ACME orders, and nodes with the CA key sign the others.
pub struct CertIssuer {
    /// The handle to the node's event loop.
    pub handle: Handle,
    /// The node's name.
    pub node: String,
    /// Returns the cluster CA, if this node has its key.
    pub ca: Box<dyn Fn() -> Option<Arc<Ca>> + Send + Sync>,
    /// Returns the wall time.
    pub clock: fn() -> Wall,
}

impl CertIssuer {
    /// Runs until the event loop stops.
    pub async fn run(self) -> Option<()> {
        let (mut pause, mut queue) = (MIN_SCAN_INTERVAL, Queue::default());
        loop {
            sleep(pause).await;
            let view = self.handle.wait_until(|view| (self.ca)().is_some() || leads(view, &self.node)).await?;
            let (started, is_leader) = (Instant::now(), leads(&view, &self.node));
            let (orders, mut read) =
                tokio::task::spawn_blocking(move || Reader::track(&view, certificates::orders)).await.ok()?;
            pause = MIN_SCAN_INTERVAL + started.elapsed() * 10;
            let ours =
                orders.iter().filter(|order| if order.acme.is_some() { is_leader } else { (self.ca)().is_some() });
            match queue.next(ours, (self.clock)()) {
                Some((order, Duration::ZERO)) => {
                    if let Err(why) = self.run_order(order, &mut queue).await {
                        tracing::debug!(secret = order.name(), why, "postponed a certificate order");
                        pause += ORDER_COOLDOWN;
                    }
                }
                next => {
                    let changed = self.handle.wait_until(|view| {
                        read.is_stale(view) || !orders.is_empty() && leads(view, &self.node) != is_leader
                    });
                    timeout(next.map_or(MAX_SCAN_INTERVAL, |(_, wait)| wait.min(MAX_SCAN_INTERVAL)), changed)
                        .await
                        .ok();
                }
            }
        }
    }

    async fn run_order(&self, order: &Order, queue: &mut Queue) -> Result<(), String> {
        self.acquire_lease(ORDER_TIMEOUT + Duration::from_secs(60)).await?;
        let failed = |why| Failure { why, reached: true, not_before: None };
        let issued = match &order.acme {
            Some(server) => timeout(ORDER_TIMEOUT, acme::obtain(self, server, &order.hosts))
                .await
                .unwrap_or_else(|elapsed| Err(failed(elapsed.to_string())))
                .map(|pair| (pair, None)),
            // No server's rate limit is at stake, so it can be retried soon.
            None => signing::issue(self, order).await.map_err(|why| Failure { reached: false, ..failed(why) }),
        };
        let failure = match issued {
            Ok(issued) => self.deliver(order, &issued).await.err().map(failed),
            Err(failure) => Some(failure),
        };
        // The outcome must be recorded, or the order would be repeated immediately.
        let mut close = |state: &mut OrderState| {
            state.close(order, failure.as_ref(), (self.clock)());
            queue.trim(state, (self.clock)());
        };
        while self.edit_state(&mut close).await.is_err() {
            sleep(ORDER_COOLDOWN).await;
        }
        // Other failures become Events through their record.
        if let Some(failure) = failure.filter(|_| queue.is_evicted(order)) {
            let message =
                format!("failed to issue a certificate for Secret {}: {:.512}", order.secret.name, failure.why);
            self.handle.note(warning(&order.by, "CertificateFailed", message));
        }
        self.acquire_lease(ORDER_COOLDOWN).await
    }

    async fn deliver(&self, order: &Order, (pair, gateway_ca): &Issued) -> Result<(), String> {
        // Otherwise it would be reordered immediately, forever.
        certificates::renewal(pair)
            .filter(|due| *due > (self.clock)())
            .ok_or("the issued certificate is unusable, or a clock is wrong")?;
        if order.is_free(&self.handle.snapshot()) {
            self.edit(order.secret.clone(), |secret| order.fill(secret, pair, gateway_ca.as_deref())).await?;
            let message = format!("Secret {} has a new certificate for {}", order.secret.name, order.hosts.join(", "));
            self.handle.note(Note { kind: NoteType::Normal, ..warning(&order.by, "CertificateIssued", message) });
            if let Some(name) = &order.exposes {
                let why = format!(
                    "its previous certificate is valid for {name}, a name of the API, until it expires; to end \
                     that, run `agent access rotate`"
                );
                self.handle.note(warning(&order.by, "CertificateReplaced", why));
            }
        }
        Ok(())
    }

    /// Acquires the Lease for `time`, unless another node holds it.
    async fn acquire_lease(&self, time: Duration) -> Result<(), String> {
        let (now, mut is_free) = ((self.clock)(), true);
        let take = |lease: &mut Value| {
            let spec = &mut lease["spec"];
            let since = serde_json::from_value(spec["renewTime"].clone()).map_or(Wall(0), |time| Wall::of(&time));
            is_free = spec["holderIdentity"] == self.node
                || now.since(since).as_secs() >= spec["leaseDurationSeconds"].as_u64().unwrap_or(0);
            if is_free {
                *spec = json!({"holderIdentity": self.node, "renewTime": now.micro_time(), "leaseDurationSeconds": time.as_secs()});
            }
        };
        self.edit(state_key(&kinds::LEASE), take).await?;
        if is_free { Ok(()) } else { Err("another node is running an order".into()) }
    }

    pub(super) async fn edit_state(&self, edit: impl FnOnce(&mut OrderState)) -> Result<(), String> {
        self.edit(state_key(&kinds::CONFIG_MAP), |map| {
            let mut state = OrderState::of(map);
            edit(&mut state);
            state.write(map);
        })
        .await
    }

    /// Updates an object, creating it if needed.
    pub(super) async fn edit(&self, key: Key, edit: impl FnOnce(&mut Value)) -> Result<(), String> {
        let entry = self.handle.snapshot().get(&key).cloned();
        let mut object = entry.as_ref().map_or_else(|| json!({}), |entry| entry.value());
        edit(&mut object);
        let mut change = match entry {
            Some(entry) if entry.value() == object => return Ok(()),
            Some(entry) => Change::Update { key, object, when: Precondition::unchanged(&entry) },
            None => storage::create(key, object),
        };
        if let Change::Create { key, object } = &mut change {
            *object =
                write::create_value(key.kind, &key.namespace, object.take()).map_err(|error| error.to_string())?.object;
        }
        self.handle.commit(change, false).await.map(drop).map_err(|refused| refused.to_string())
    }
}

pub(super) fn state_key(kind: &'static Kind) -> Key {
    Key::new(kind, "kube-system", NAME)
}
