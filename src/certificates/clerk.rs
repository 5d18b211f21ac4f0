//! Takes the orders that are due, one after the other, and writes down how they end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use skein_auth::trust::Authority;
use skein_base::time::Wall;
use skein_handle::Handle;
use skein_node::leads;
use skein_object::time::KubeTime;
use skein_object::{Key, Kind, Note, NoteType, kinds, write};
use skein_routing::certificates::{self, Desk, Failure, NAME, Order};
use skein_routing::duties::{creation, warning};
use skein_routing::reader::Reader;
use skein_state::store::{Change, Precondition};

use super::acme;
use super::queue::Queue;
use super::signing::{self, Issued};

/// The longest that an order takes. The Lease is held for a minute more, since clocks differ.
const LONGEST: Duration = Duration::from_secs(240);
/// For so long after an order nobody else begins one, so that all have heard how it has ended.
const AFTER: Duration = Duration::from_secs(5);
/// Between two looks, at least: the routes of one manifest are to get one certificate.
const REST: Duration = Duration::from_secs(1);
/// And at most, in case the clock is set.
const LOOK: Duration = Duration::from_secs(3_600);

/// A node's part in it. The leader asks ACME servers; whoever has the authority's key signs.
pub struct Clerk {
    /// The node.
    pub handle: Handle,
    /// Its name.
    pub node: String,
    /// The cluster's, if the node has its key.
    pub authority: Box<dyn Fn() -> Option<Arc<Authority>> + Send + Sync>,
    /// Tells the time.
    pub clock: fn() -> Wall,
}

impl Clerk {
    /// Ends with the node's loop.
    pub async fn run(self) -> Option<()> {
        let (mut rest, mut queue) = (REST, Queue::default());
        loop {
            sleep(rest).await;
            let view = self.handle.until(|view| (self.authority)().is_some() || leads(view, &self.node)).await?;
            let (began, is_leader) = (Instant::now(), leads(&view, &self.node));
            let (orders, mut read) =
                tokio::task::spawn_blocking(move || Reader::track(&view, certificates::orders)).await.ok()?;
            rest = REST + began.elapsed() * 10;
            let ours = orders
                .iter()
                .filter(|order| if order.acme.is_some() { is_leader } else { (self.authority)().is_some() });
            match queue.next(ours, (self.clock)()) {
                Some((order, Duration::ZERO)) => {
                    if let Err(why) = self.carry_out(order, &mut queue).await {
                        tracing::debug!(secret = order.name(), why, "a certificate has to wait");
                        rest += AFTER;
                    }
                }
                next => {
                    let news = self.handle.until(|view| {
                        read.is_stale(view) || !orders.is_empty() && leads(view, &self.node) != is_leader
                    });
                    timeout(next.map_or(LOOK, |(_, wait)| wait.min(LOOK)), news).await.ok();
                }
            }
        }
    }

    async fn carry_out(&self, order: &Order, queue: &mut Queue) -> Result<(), String> {
        self.hold(LONGEST + Duration::from_secs(60)).await?;
        let failed = |why| Failure { why, reached: true, not_before: None };
        let issued = match &order.acme {
            Some(server) => timeout(LONGEST, acme::obtain(self, server, &order.hosts))
                .await
                .unwrap_or_else(|late| Err(failed(late.to_string())))
                .map(|pair| (pair, None)),
            // No server's rate limit is at stake, so it is tried again soon.
            None => signing::issue(self, order).await.map_err(|why| Failure { reached: false, ..failed(why) }),
        };
        let failure = match issued {
            Ok(issued) => self.deliver(order, &issued).await.err().map(failed),
            Err(failure) => Some(failure),
        };
        // Without this on the desk the server would be asked again at once.
        let mut close = |desk: &mut Desk| {
            desk.close(order, failure.as_ref(), (self.clock)());
            queue.trim(desk, (self.clock)());
        };
        while self.at_desk(&mut close).await.is_err() {
            sleep(AFTER).await;
        }
        // Other failures become Events by way of their record.
        if let Some(failure) = failure.filter(|_| queue.is_evicted(order)) {
            let message =
                format!("failed to issue a certificate for Secret {}: {:.512}", order.secret.name, failure.why);
            self.handle.note(warning(&order.by, "CertificateFailed", message));
        }
        self.hold(AFTER).await
    }

    async fn deliver(&self, order: &Order, (pair, gateway_ca): &Issued) -> Result<(), String> {
        // Else it would be ordered again at once, and for ever.
        certificates::renewal(pair)
            .filter(|due| *due > (self.clock)())
            .ok_or("what was issued is unusable, or a clock is wrong")?;
        if order.is_free(&self.handle.snapshot()) {
            self.edit(order.secret.clone(), |secret| order.fill(secret, pair, gateway_ca.as_deref())).await?;
            let message = format!("Secret {} has a new certificate for {}", order.secret.name, order.hosts.join(", "));
            self.handle.note(Note { kind: NoteType::Normal, ..warning(&order.by, "CertificateIssued", message) });
            if let Some(name) = &order.exposes {
                let why = format!(
                    "its former certificate is valid for {name}, a name of the API, until it expires; to end that, run `agent access rotate`"
                );
                self.handle.note(warning(&order.by, "CertificateReplaced", why));
            }
        }
        Ok(())
    }

    /// Takes the Lease unless another has it.
    async fn hold(&self, time: Duration) -> Result<(), String> {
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
        self.edit(ours(&kinds::LEASE), take).await?;
        if is_free { Ok(()) } else { Err("another node is at work".into()) }
    }

    pub(super) async fn at_desk(&self, edit: impl FnOnce(&mut Desk)) -> Result<(), String> {
        self.edit(ours(&kinds::CONFIG_MAP), |map| {
            let mut desk = Desk::of(map);
            edit(&mut desk);
            desk.write(map);
        })
        .await
    }

    /// Changes an object, or makes it.
    pub(super) async fn edit(&self, key: Key, edit: impl FnOnce(&mut Value)) -> Result<(), String> {
        let entry = self.handle.snapshot().get(&key).cloned();
        let mut object = entry.as_ref().map_or_else(|| json!({}), |entry| entry.value());
        edit(&mut object);
        let mut change = match entry {
            Some(entry) if entry.value() == object => return Ok(()),
            Some(entry) => Change::Update { key, object, when: Precondition::unchanged(&entry) },
            None => creation(key, object),
        };
        if let Change::Create { key, object } = &mut change {
            *object =
                write::create_value(key.kind, &key.namespace, object.take()).map_err(|error| error.to_string())?.object;
        }
        self.handle.commit(change, false).await.map(drop).map_err(|refused| refused.to_string())
    }
}

pub(super) fn ours(kind: &'static Kind) -> Key {
    Key::new(kind, "kube-system", NAME)
}
