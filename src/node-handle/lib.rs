//! The handle to the node's event loop. Requests go in through bounded channels; snapshots, routes and other state come
//! out through watch channels.

#![allow(clippy::disallowed_methods)]

mod publisher;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use skein_auth::trust::{Declined, TrustState};
use skein_base::ids::{NodeId, Revision};
use skein_node::tie_breaker::{Exchange, Target};
use skein_node::{Input, Order, OrderResult, Request};
use skein_object::{Key, Note};
use skein_routing::Routes;
use skein_state::store::{Change, Committed, Rejected, Snapshot};
use skein_topology::partition::Partition;

pub use publisher::Publisher;

/// Number of requests that can be queued for the event loop before callers block.
pub const REQUEST_QUEUE_LEN: usize = 256;

/// Number of orders that can be queued for the event loop before callers block.
const ORDER_QUEUE_LEN: usize = 16;
/// The bounds of the delay before [`Handle::wait_until`] checks again after a snapshot that did not match.
const MIN_RECHECK_DELAY: Duration = Duration::from_millis(20);
const MAX_RECHECK_DELAY: Duration = Duration::from_millis(100);
/// The delay for each change that was published during the last one. So it grows only above 200 changes a second.
const RECHECK_DELAY_PER_CHANGE: Duration = Duration::from_millis(5);

/// The result of a write request.
pub type CommitResult = Result<Committed, Rejected>;

/// A write request and the channel for its result.
pub type PendingRequest = (Request, oneshot::Sender<CommitResult>);

/// A recovery request: the `force` flag and the channel for the result.
pub type RecoveryRequest = (bool, oneshot::Sender<Result<String, String>>);

/// A handle to the node's event loop. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    requests: mpsc::Sender<PendingRequest>,
    recoveries: mpsc::Sender<RecoveryRequest>,
    notes: mpsc::Sender<Input>,
    orders: mpsc::Sender<(Order, oneshot::Sender<OrderResult>)>,
    trust_state: watch::Receiver<Arc<TrustState>>,
    snapshot: watch::Receiver<Snapshot>,
    changes: watch::Receiver<Revision>,
    change_count: Arc<AtomicU32>,
    routes: watch::Receiver<Arc<Routes>>,
    partitions: watch::Receiver<Arc<Vec<Partition>>>,
    exchanges: watch::Receiver<Option<Exchange>>,
}

/// The event loop's ends of the channels behind a [`Handle`].
#[derive(Debug)]
pub struct Inbox {
    /// Receives write requests.
    pub requests: mpsc::Receiver<PendingRequest>,
    /// Receives requests to start a new cluster generation.
    pub recoveries: mpsc::Receiver<RecoveryRequest>,
    /// Receives Events and other reports that need no response.
    pub notes: mpsc::Receiver<Input>,
    /// Receives orders for the leader.
    pub orders: mpsc::Receiver<(Order, oneshot::Sender<OrderResult>)>,
    /// Publishes the trust state.
    pub trust_state: watch::Sender<Arc<TrustState>>,
    /// Publishes snapshots.
    pub snapshot: Publisher,
    /// Publishes routes.
    pub routes: watch::Sender<Arc<Routes>>,
    /// Publishes the partition history.
    pub partitions: watch::Sender<Arc<Vec<Partition>>>,
    /// Publishes the node's latest exchange with the tie-breaker. It no longer waits for an earlier one.
    pub exchanges: watch::Sender<Option<Exchange>>,
}

/// Creates a [`Handle`] and its [`Inbox`], with `snapshot` as the initial snapshot.
pub fn channel(snapshot: Snapshot) -> (Handle, Inbox) {
    let (requests_tx, requests) = mpsc::channel(REQUEST_QUEUE_LEN);
    let (recoveries_tx, recoveries) = mpsc::channel(1);
    let (notes_tx, notes) = mpsc::channel(REQUEST_QUEUE_LEN);
    let (changes_tx, changes) = watch::channel(snapshot.revision());
    let change_count = Arc::<AtomicU32>::default();
    let (snapshot_tx, snapshot) = watch::channel(snapshot);
    let (routes_tx, routes) = watch::channel(Arc::default());
    let (partitions_tx, partitions) = watch::channel(Arc::default());
    let (orders_tx, orders) = mpsc::channel(ORDER_QUEUE_LEN);
    let (trust_state_tx, trust_state) = watch::channel(Arc::default());
    let (exchanges_tx, exchanges) = watch::channel(None);
    let handle = Handle {
        requests: requests_tx,
        recoveries: recoveries_tx,
        notes: notes_tx,
        orders: orders_tx,
        trust_state,
        snapshot,
        changes,
        change_count: Arc::clone(&change_count),
        routes,
        partitions,
        exchanges,
    };
    (
        handle,
        Inbox {
            requests,
            recoveries,
            notes,
            orders,
            trust_state: trust_state_tx,
            snapshot: Publisher { snapshots: snapshot_tx, changes: changes_tx, change_count },
            routes: routes_tx,
            partitions: partitions_tx,
            exchanges: exchanges_tx,
        },
    )
}

impl Handle {
    /// Returns the latest published snapshot.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot.borrow().clone()
    }

    /// Returns a receiver that is notified of every new snapshot.
    pub fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshot.clone()
    }

    /// Returns a receiver of the revision of the latest snapshot that did more than update clients' Leases.
    pub fn changes(&self) -> watch::Receiver<Revision> {
        self.changes.clone()
    }

    /// Waits for a snapshot that satisfies `predicate`. Returns `None` if the event loop has stopped.
    ///
    /// Meant for rare conditions, and may skip snapshots: a busy node publishes thousands per second, and waking every
    /// task for each costs more than building them. Only [`Handle::changes`] wake it.
    pub async fn wait_until(&self, mut predicate: impl FnMut(&Snapshot) -> bool) -> Option<Snapshot> {
        let (mut receiver, mut was_woken) = (self.changes(), false);
        let mut counted = self.change_count.load(Ordering::Relaxed);
        loop {
            receiver.mark_unchanged();
            if let Some(current) = Some(self.snapshot()).filter(&mut predicate) {
                return Some(current);
            }
            let skipped = self.change_count.load(Ordering::Relaxed).wrapping_sub(counted);
            counted = counted.wrapping_add(skipped);
            let delay = (RECHECK_DELAY_PER_CHANGE * skipped).clamp(MIN_RECHECK_DELAY, MAX_RECHECK_DELAY);
            let next_check = Instant::now() + delay;
            receiver.changed().await.ok()?;
            // Starting a timer costs a system call, so a lone write starts none.
            if std::mem::replace(&mut was_woken, true) && Instant::now() < next_check {
                tokio::time::sleep_until(next_check).await;
            }
        }
    }

    /// Returns a receiver that is notified of every new set of routes.
    pub fn routes(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.clone()
    }

    /// Returns the current trust state.
    pub fn trust_state(&self) -> Arc<TrustState> {
        Arc::clone(&self.trust_state.borrow())
    }

    /// Returns a receiver that is notified when the trust state changes.
    pub fn trust_states(&self) -> watch::Receiver<Arc<TrustState>> {
        let mut trust_states = self.trust_state.clone();
        trust_states.mark_unchanged();
        trust_states
    }

    /// Sends an order to the leader and waits for the result.
    ///
    /// # Errors
    /// Returns the reason the order was declined, and whether a retry may succeed.
    pub async fn order(&self, order: Order) -> OrderResult {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.orders.send((order, reply_tx)).await.ok();
        reply_rx.await.unwrap_or_else(|_| Err(Declined::transient("the agent is shutting down")))
    }

    /// Sends an order to the leader without waiting. The order is dropped if the queue is full.
    pub fn try_order(&self, order: Order) {
        self.orders.try_send((order, oneshot::channel().0)).ok();
    }

    /// Returns the most recent network partitions, newest last.
    pub fn partitions(&self) -> Arc<Vec<Partition>> {
        self.partitions.borrow().clone()
    }

    /// Commits a change and waits until it is durable and published.
    ///
    /// # Errors
    /// Returns [`Rejected`] with the reason. After [`Rejected::Stale`], reading the object again and retrying may
    /// succeed.
    pub async fn commit(&self, change: Change, dry_run: bool) -> CommitResult {
        self.request(Request { dry_run, ..change.into() }).await
    }

    /// Commits a change on behalf of `user`, whose name is recorded in the object's history.
    ///
    /// # Errors
    /// Same as [`Handle::commit`].
    pub async fn commit_for(&self, user: &str, change: Change, dry_run: bool) -> CommitResult {
        self.request(Request { dry_run, user: Some(user.to_owned()), ..change.into() }).await
    }

    /// Emits a Kubernetes Event. The Event is dropped if the queue is full.
    pub fn note(&self, note: Note) {
        self.notes.try_send(Input::Note(note)).ok();
    }

    /// Reports the names of all volumes that cannot be used on this node. Works while the disk refuses writes.
    pub async fn report_damaged_volumes(&self, volumes: std::collections::BTreeSet<String>) {
        self.notes.send(Input::DamagedVolumes(volumes)).await.ok();
    }

    /// Returns a receiver of the exchanges that the node wants with the tie-breaker's target.
    pub fn exchanges(&self) -> watch::Receiver<Option<Exchange>> {
        self.exchanges.clone()
    }

    /// Answers the exchange `id` with all records on the target.
    pub async fn report_exchange(&self, id: u64, result: Result<Vec<Vec<u8>>, String>) {
        self.notes.send(Input::Exchanged { id, result }).await.ok();
    }

    /// Reports whether this node can use the tie-breaker's target; `None` if the setting is off.
    pub async fn report_tie_breaker(&self, target: Option<Target>) {
        self.notes.send(Input::TieBreaker(target)).await.ok();
    }

    /// Publishes objects on this node without storing them. `None` withdraws one.
    pub async fn project(&self, objects: Vec<(Key, Option<Value>)>) {
        self.notes.send(Input::Project(objects)).await.ok();
    }

    /// Emits an Event about a call that a worker is not allowed to make.
    pub fn report_forbidden_call(&self, worker: NodeId, what: &'static str) {
        self.notes.try_send(Input::CallDenied { worker, what }).ok();
    }

    /// Makes this node the first voter of a new cluster generation. Returns a description of what was done and what is
    /// lost.
    ///
    /// # Errors
    /// Returns a message if recovery is impossible, or if it is unsafe and `force` is not set.
    pub async fn recover(&self, force: bool) -> Result<String, String> {
        let stopping = |_| "the agent is shutting down".to_owned();
        let (reply_tx, reply_rx) = oneshot::channel();
        self.recoveries.send((force, reply_tx)).await.map_err(|error| stopping(error.to_string()))?;
        reply_rx.await.map_err(|error| stopping(error.to_string()))?
    }

    /// Submits a write and waits for its result.
    ///
    /// # Errors
    /// Same as [`Handle::commit`].
    pub async fn request(&self, request: Request) -> CommitResult {
        let stopping = || Rejected::Unavailable { message: "the agent is shutting down".into() };
        let (reply_tx, reply_rx) = oneshot::channel();
        self.requests.send((request, reply_tx)).await.map_err(|_| stopping())?;
        reply_rx.await.map_err(|_| stopping())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_until_skips_intermediate_snapshots() {
        let (handle, inbox) = channel(Snapshot::default());
        let mut checks = 0;
        let waiting = handle.wait_until(|current| {
            checks += 1;
            current.revision() == Revision(1_000)
        });
        let publishing = async {
            for revision in 1..=1_000 {
                tokio::task::yield_now().await;
                inbox.snapshot.send_replace(Snapshot::starting_at(Revision(revision)));
            }
        };
        assert!(tokio::join!(waiting, publishing).0.is_some());
        assert!(checks < 100, "{checks} checks");
        drop(inbox);
        assert!(handle.wait_until(|_| false).await.is_none());
    }

    #[tokio::test]
    async fn a_flood_of_changes_makes_checks_rarer() {
        let (handle, inbox) = channel(Snapshot::default());
        let started = Instant::now();
        let mut checks = 0;
        let waiting = handle.wait_until(|_| {
            checks += 1;
            false
        });
        let publishing = async move {
            while started.elapsed() < 5 * MAX_RECHECK_DELAY {
                for _ in 0..20 {
                    inbox.snapshot.send_replace(Snapshot::default());
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::join!(waiting, publishing);
        // The first two checks have no delay.
        let allowed = 3 + started.elapsed().as_millis() / MAX_RECHECK_DELAY.as_millis();
        assert!(checks <= allowed, "{checks} checks");
    }
}
