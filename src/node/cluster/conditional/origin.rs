//! The side of the node that serves the client: prepares a write, sends it to the leader, and answers.
//!
//! After a mismatch the write is planned again until one of the two nodes has caught up. A client therefore gets a
//! conflict once this node knows the write that caused it, and not because the leader lags behind.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skein_base::features::Feature;
use skein_base::ids::{NodeId, RequestId, Revision, Term};
use skein_base::time::{Mono, Now};
use skein_object::Key;
use skein_state::store::Rejected;

use crate::ledger::Waiter;
use crate::{Node, Request};

use super::wire::{WriteMessage, WriteRefusal, WriteRequest};

/// Maximum time that writes wait for an election while a majority of the voters seems reachable.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that a write waits for this node and the leader to agree on its object.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a write is no longer sent to the leader, since its client may have left.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(25);
/// Minimum pause after a refusal, unless the object changes.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Duration of a mismatch after which gossip has probably lost a record.
const EXCHANGE_DELAY: Duration = Duration::from_millis(300);
/// Timeout for the leader's decision, and the interval at which the request is repeated. Both grow with its size.
const DECISION_TIMEOUT: Duration = Duration::from_secs(12);
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// The lowest transfer rate that the timeouts allow for.
const MIN_BYTES_PER_SECOND: usize = 64 << 10;

/// The writes of this node's clients.
pub(super) struct Origin {
    /// Writes that wait for a leader, for a retry, or for a prepared write to their object. In the last case they may
    /// be unconditional.
    waiting: VecDeque<Write>,
    /// Prepared writes, by their object.
    sent: BTreeMap<Key, Sent>,
    last_id: u64,
    leaderless_since: Option<Mono>,
}

struct Write {
    client: RequestId,
    request: Request,
    since: Mono,
    refused: Option<Refused>,
}

struct Refused {
    first: Mono,
    retry_at: Mono,
    /// The revision on which the refused attempt was planned.
    revision: Option<Revision>,
}

struct Sent {
    write: Write,
    request: WriteRequest,
    revision: Option<Revision>,
    term: Term,
    /// Whether an earlier leader got the request too, and may have accepted it.
    is_in_doubt: bool,
    resend_at: Mono,
    until: Mono,
}

/// The way to a decision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Leader(NodeId, Term),
    Electing,
    None,
}

impl Origin {
    pub fn new(run: u64) -> Self {
        // Runs are numbered in milliseconds, and no node makes a million requests in one.
        Self { waiting: VecDeque::new(), sent: BTreeMap::new(), last_id: run << 20, leaderless_since: None }
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty()
    }

    /// Returns the object of the prepared write with this request ID.
    pub fn key_of(&self, id: u64) -> Option<&Key> {
        self.sent.iter().find(|(_, sent)| sent.request.id == id).map(|(key, _)| key)
    }
}

fn transfer_time(request: &WriteRequest) -> Duration {
    Duration::from_secs((request.bytes() / MIN_BYTES_PER_SECOND) as u64)
}

impl Node {
    /// Commits a client's write, or queues it if it needs the leader or its object is reserved.
    pub(crate) fn submit_write(&mut self, now: Now, client: RequestId, request: Request) {
        let key = request.change.key();
        if request.conditional.pod_node.is_some() && !request.conditional.by_leader {
            self.cluster.conditional.hints.on_local(now.mono, key);
        }
        if self.needs_leader(&request) || self.ledger.store.is_reserved(key) {
            let write = Write { client, request, since: now.mono, refused: None };
            let waiting = &mut self.cluster.conditional.origin.waiting;
            // A local write waits for one decision at most.
            if write.request.conditional.by_leader {
                waiting.push_back(write);
            } else {
                waiting.push_front(write);
            }
        } else {
            self.commit_request(now, client, request);
        }
    }

    fn needs_leader(&self, request: &Request) -> bool {
        request.conditional.by_leader
            && self.cluster.peers.members.iter().nth(1).is_some()
            && self.cluster.might_use(Feature::ConditionalWrites)
            && self.ledger.forwarded_writes.is_none()
            && !self.cluster.is_quorum_lease(request.change.key())
            && self.ledger.store.can_prepare(&request.change)
    }

    fn route(&mut self, now: Now) -> Route {
        let (me, cluster) = (self.ledger.store.node_id(), &mut self.cluster);
        let leadership = &cluster.leadership;
        let is_connected = |node: &NodeId| *node == me || cluster.dissemination.is_connected(node);
        let can_decide = |leader: &NodeId| {
            if *leader == me { leadership.voters().has_majority(is_connected) } else { is_connected(leader) }
        };
        let since = &mut cluster.conditional.origin.leaderless_since;
        if let Some(leader) = leadership.leader(me).filter(can_decide) {
            *since = None;
            let is_established = leadership.commit_stamp().term == leadership.term();
            return if is_established { Route::Leader(leader, leadership.term()) } else { Route::Electing };
        }
        let may_elect = !leadership.has_leader_state()
            || leadership.voters().has_majority(|voter| *voter == me || cluster.peers.is_alive(voter));
        let is_recent = now.mono.since(*since.get_or_insert(now.mono)) < ELECTION_TIMEOUT;
        if may_elect && is_recent { Route::Electing } else { Route::None }
    }

    /// Answers the writes that are decided or lost, and starts those that can start.
    pub(super) fn advance_own_writes(&mut self, now: Now) {
        let route = self.route(now);
        if self.cluster.conditional.origin.is_idle() {
            return;
        }
        for (key, receipt) in self.ledger.store.take_receipts() {
            let Some(sent) = self.cluster.conditional.origin.sent.remove(&key) else { continue };
            let Some(receipt) = receipt.filter(|_| self.host.health.is_writable()) else {
                self.answer_unknown(sent.write.client, key, "this node could not store the write");
                continue;
            };
            if let Some((waiter, committed)) = self.ledger.wait_for(receipt, Waiter::Request(sent.write.client)) {
                self.notify_committed(now, waiter, committed);
            }
        }
        let is_lost = |_: &Key, sent: &mut Sent| route == Route::None || sent.until <= now.mono;
        for (key, sent) in self.cluster.conditional.origin.sent.extract_if(.., is_lost).collect::<Vec<_>>() {
            self.ledger.store.abandon_prepared(&key);
            self.answer_unknown(sent.write.client, key, "the leader did not confirm the write");
        }
        for write in std::mem::take(&mut self.cluster.conditional.origin.waiting) {
            let waits = self.start_write(now, route, write);
            self.cluster.conditional.origin.waiting.extend(waits);
        }
        if let Route::Leader(leader, term) = route {
            self.send_due_requests(now, leader, term);
        }
    }

    /// Returns the write if it has to go on waiting.
    fn start_write(&mut self, now: Now, route: Route, write: Write) -> Option<Write> {
        let key = write.request.change.key();
        if write.request.conditional.by_leader && now.mono.since(write.since) >= QUEUE_TIMEOUT {
            self.ledger.out.answer(write.client, Err(Rejected::Busy { key: key.clone() }));
            return None;
        }
        if self.ledger.store.is_reserved(key) {
            return Some(write);
        }
        if !self.needs_leader(&write.request) {
            self.commit_request(now, write.client, write.request);
            return None;
        }
        let revision = self.ledger.store.snapshot().get(key).map(|entry| entry.revision);
        let waits_since = write.refused.as_ref().map_or(write.since, |refused| refused.retry_at);
        let is_pausing = write.refused.as_ref().is_some_and(|it| it.revision == revision && now.mono < it.retry_at);
        let prepared = match route {
            Route::Leader(..) if is_pausing => return Some(write),
            Route::Leader(_, term) => self.prepare_request(now, &write.request).map(|request| (request, term)),
            Route::Electing if now.mono < waits_since + 2 * ELECTION_TIMEOUT => return Some(write),
            _ => Err(Rejected::NoLeader { key: key.clone(), message: "this node hears no leader".into() }),
        };
        match prepared {
            Ok((request, term)) => {
                let (key, until) = (key.clone(), now.mono + DECISION_TIMEOUT + transfer_time(&request));
                let sent = Sent { write, request, revision, term, is_in_doubt: false, resend_at: now.mono, until };
                self.cluster.conditional.origin.sent.insert(key, sent);
            }
            Err(rejected) => self.ledger.out.answer(write.client, Err(rejected)),
        }
        None
    }

    fn prepare_request(&mut self, now: Now, request: &Request) -> Result<WriteRequest, Rejected> {
        self.host.health.check(&self.ledger.name)?;
        let change = self.with_credentials(now, request.change.clone())?;
        let proposal = self.ledger.store.prepare(now, request.user.clone(), self.ledger.term, change)?;
        let node = |name: &String| if name.is_empty() { self.ledger.name.clone() } else { name.clone() };
        let origin = &mut self.cluster.conditional.origin;
        origin.last_id += 1;
        Ok(WriteRequest::new(origin.last_id, &proposal, request.conditional.pod_node.as_ref().map(node)))
    }

    /// Sends new requests, and repeats old ones. That is safe under a new leader too: a write that has taken effect has
    /// changed the version that it expects.
    fn send_due_requests(&mut self, now: Now, leader: NodeId, term: Term) {
        let mut due = Vec::new();
        for sent in self.cluster.conditional.origin.sent.values_mut() {
            if sent.term != term || sent.resend_at <= now.mono {
                sent.is_in_doubt |= std::mem::replace(&mut sent.term, term) != term;
                sent.resend_at = now.mono + RESEND_INTERVAL + transfer_time(&sent.request);
                due.push(Box::new(sent.request.clone()));
            }
        }
        for request in due {
            self.send_write_message(now, leader, WriteMessage::Request { term: term.0, request });
        }
    }

    pub(super) fn on_write_refused(&mut self, now: Now, leader: NodeId, term: u64, id: u64, refusal: WriteRefusal) {
        let is_meant = |_: &Key, sent: &mut Sent| sent.request.id == id && sent.term.0 == term;
        let Some((key, sent)) = self.cluster.conditional.origin.sent.extract_if(.., is_meant).next() else { return };
        let Sent { mut write, revision, is_in_doubt, .. } = sent;
        if is_in_doubt {
            self.ledger.store.abandon_prepared(&key);
            return self.answer_unknown(write.client, key, "the leader changed during the write");
        }
        self.ledger.store.discard_prepared(&key);
        let first = write.refused.as_ref().map_or(now.mono, |refused| refused.first);
        let lasted = now.mono.since(first);
        let rejected = match refusal {
            WriteRefusal::Unable => Rejected::NoLeader { key, message: "the leader cannot store writes".into() },
            WriteRefusal::Busy => Rejected::Busy { key },
            WriteRefusal::Mismatch if lasted >= MISMATCH_TIMEOUT => Rejected::Stale { key },
            WriteRefusal::Mismatch | WriteRefusal::SteppedDown => {
                if lasted >= EXCHANGE_DELAY && leader != self.ledger.store.node_id() {
                    self.cluster.exchange_soon(now, &mut self.ledger, leader);
                }
                write.refused = Some(Refused { first, retry_at: now.mono + MIN_RETRY_DELAY + lasted / 2, revision });
                return self.cluster.conditional.origin.waiting.push_back(write);
            }
        };
        self.ledger.out.answer(write.client, Err(rejected));
    }

    fn answer_unknown(&mut self, client: RequestId, key: Key, why: &str) {
        let message = format!("{why}, which may still take effect: read the object again");
        self.ledger.out.answer(client, Err(Rejected::Unknown { key, message }));
    }
}
