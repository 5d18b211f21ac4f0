//! The one door to the node's loop: a bounded mailbox in, a watchable Snapshot and Routes out.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use skein_auth::trust::{Declined, TrustState};
use skein_base::ids::NodeId;
use skein_node::partition::Partition;
use skein_node::{Input, Order, OrderResult, Request};
use skein_object::Note;
use skein_routing::Routes;
use skein_state::store::{Change, Committed, Rejected, Snapshot};

/// How many requests may wait for the loop before callers wait to hand theirs in.
pub const REQUEST_QUEUE_LEN: usize = 256;

/// The same for orders.
const ORDER_QUEUE_LEN: usize = 16;
/// How long [`Handle::wait_until`] looks away after a change that was not the one waited for.
const RECHECK_DELAY: Duration = Duration::from_millis(20);

/// What answers a request.
pub type Answer = Result<Committed, Rejected>;

/// A request and where its answer goes.
pub type PendingRequest = (Request, oneshot::Sender<Answer>);

/// Whether to recover by force, and where the answer goes.
pub type RecoveryRequest = (bool, oneshot::Sender<Result<String, String>>);

/// A door to the node's loop. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    requests: mpsc::Sender<PendingRequest>,
    recoveries: mpsc::Sender<RecoveryRequest>,
    notes: mpsc::Sender<Input>,
    orders: mpsc::Sender<(Order, oneshot::Sender<OrderResult>)>,
    trust_state: watch::Receiver<Arc<TrustState>>,
    snapshot: watch::Receiver<Snapshot>,
    routes: watch::Receiver<Arc<Routes>>,
    partitions: watch::Receiver<Arc<Vec<Partition>>>,
}

/// The loop's side of the door.
#[derive(Debug)]
pub struct Inbox {
    /// Requests come out here.
    pub requests: mpsc::Receiver<PendingRequest>,
    /// Who wants a new generation of the cluster.
    pub recoveries: mpsc::Receiver<RecoveryRequest>,
    /// What users are to be told, which needs no answer.
    pub notes: mpsc::Receiver<Input>,
    /// What the leader is to be asked for.
    pub orders: mpsc::Receiver<(Order, oneshot::Sender<OrderResult>)>,
    /// Who is who goes in here.
    pub trust_state: watch::Sender<Arc<TrustState>>,
    /// Snapshots go in here.
    pub snapshot: watch::Sender<Snapshot>,
    /// Routes go in here.
    pub routes: watch::Sender<Arc<Routes>>,
    /// What is known of partitions goes in here.
    pub partitions: watch::Sender<Arc<Vec<Partition>>>,
}

/// Makes a door that shows `snapshot` first.
pub fn channel(snapshot: Snapshot) -> (Handle, Inbox) {
    let (requests_in, requests) = mpsc::channel(REQUEST_QUEUE_LEN);
    let (recoveries_in, recoveries) = mpsc::channel(1);
    let (notes_in, notes) = mpsc::channel(REQUEST_QUEUE_LEN);
    let (snapshot_in, snapshot) = watch::channel(snapshot);
    let (routes_in, routes) = watch::channel(Arc::default());
    let (partitions_in, partitions) = watch::channel(Arc::default());
    let (orders_in, orders) = mpsc::channel(ORDER_QUEUE_LEN);
    let (roll_in, trust_state) = watch::channel(Arc::default());
    let handle = Handle {
        requests: requests_in,
        recoveries: recoveries_in,
        notes: notes_in,
        orders: orders_in,
        trust_state,
        snapshot,
        routes,
        partitions,
    };
    (
        handle,
        Inbox {
            requests,
            recoveries,
            notes,
            orders,
            trust_state: roll_in,
            snapshot: snapshot_in,
            routes: routes_in,
            partitions: partitions_in,
        },
    )
}

impl Handle {
    /// Returns the cluster as it is shown now.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot.borrow().clone()
    }

    /// Returns a receiver that wakes with every new snapshot.
    pub fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshot.clone()
    }

    /// Waits for a snapshot of which something holds; `None` when the node's loop has ended. For tasks that wait for what is rare: a
    /// busy node shows thousands of snapshots a second, and waking every task for each costs more than making them.
    pub async fn wait_until(&self, mut predicate: impl FnMut(&Snapshot) -> bool) -> Option<Snapshot> {
        let (mut views, mut was_woken) = (self.snapshots(), false);
        loop {
            if let Some(view) = Some(views.borrow_and_update().clone()).filter(&mut predicate) {
                return Some(view);
            }
            if std::mem::replace(&mut was_woken, true) {
                tokio::time::sleep(RECHECK_DELAY).await;
            }
            views.changed().await.ok()?;
        }
    }

    /// Returns a receiver that wakes with every new set of routes.
    pub fn routes(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.clone()
    }

    /// Returns who is who.
    pub fn trust_state(&self) -> Arc<TrustState> {
        Arc::clone(&self.trust_state.borrow())
    }

    /// Returns a receiver that wakes when that changes.
    pub fn trust_states(&self) -> watch::Receiver<Arc<TrustState>> {
        let mut trust_states = self.trust_state.clone();
        trust_states.mark_unchanged();
        trust_states
    }

    /// Asks the leader for something.
    ///
    /// # Errors
    /// Why it is not done, and whether to ask again may help.
    pub async fn order(&self, order: Order) -> OrderResult {
        let (done_in, done) = oneshot::channel();
        self.orders.send((order, done_in)).await.ok();
        done.await.unwrap_or_else(|_| Err(Declined::transient("the agent is shutting down")))
    }

    /// Does so without waiting. What finds no room is dropped.
    pub fn try_order(&self, order: Order) {
        self.orders.try_send((order, oneshot::channel().0)).ok();
    }

    /// Returns what is known of partitions: the last few, the newest last.
    pub fn partitions(&self) -> Arc<Vec<Partition>> {
        self.partitions.borrow().clone()
    }

    /// Makes a change and waits until it is durable and shown.
    ///
    /// # Errors
    /// [`Rejected`] says why not; [`Rejected::Stale`] means that reading again and retrying may succeed.
    pub async fn commit(&self, change: Change, dry_run: bool) -> Answer {
        self.request(Request { change, dry_run, user: None }).await
    }

    /// Makes a change that `user` asks for, whose name goes into the object's history.
    ///
    /// # Errors
    /// As [`Handle::commit`].
    pub async fn commit_for(&self, user: &str, change: Change, dry_run: bool) -> Answer {
        self.request(Request { change, dry_run, user: Some(user.to_owned()) }).await
    }

    /// Tells users something in an Event. What finds no room is dropped.
    pub fn note(&self, note: Note) {
        self.notes.try_send(Input::Note(note)).ok();
    }

    /// Reports the names of all volumes that cannot be used on this node. Works while the disk refuses writes.
    pub async fn report_damaged_volumes(&self, volumes: std::collections::BTreeSet<String>) {
        self.notes.send(Input::DamagedVolumes(volumes)).await.ok();
    }

    /// Tells users in an Event of a call that a worker may not make.
    pub fn report_forbidden_call(&self, worker: NodeId, what: &'static str) {
        self.notes.try_send(Input::CallDenied { worker, what }).ok();
    }

    /// Makes this node the first voter of a new generation of the cluster. Returns what has been done and what is given up.
    ///
    /// # Errors
    /// One sentence: it would do harm (`force` overrules that), or cannot be done.
    pub async fn recover(&self, force: bool) -> Result<String, String> {
        let stopping = |_| "the agent is shutting down".to_owned();
        let (answer_in, answer) = oneshot::channel();
        self.recoveries.send((force, answer_in)).await.map_err(|error| stopping(error.to_string()))?;
        answer.await.map_err(|error| stopping(error.to_string()))?
    }

    async fn request(&self, request: Request) -> Answer {
        let stopping = || Rejected::Unavailable { message: "the agent is shutting down".into() };
        let (answer_in, answer) = oneshot::channel();
        self.requests.send((request, answer_in)).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }
}

#[cfg(test)]
mod tests {
    use skein_base::ids::Revision;

    use super::*;

    #[tokio::test]
    async fn wait_until_skips_intermediate_snapshots() {
        let (handle, door) = channel(Snapshot::default());
        let mut checks = 0;
        let waiting = handle.wait_until(|view| {
            checks += 1;
            view.revision() == Revision(1_000)
        });
        let showing = async {
            for revision in 1..=1_000 {
                tokio::task::yield_now().await;
                door.snapshot.send_replace(Snapshot::starting_at(Revision(revision)));
            }
        };
        assert!(tokio::join!(waiting, showing).0.is_some());
        assert!(checks < 100, "{checks} looks");
        drop(door);
        assert!(handle.wait_until(|_| false).await.is_none());
    }
}
