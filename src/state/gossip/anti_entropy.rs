//! Schedules anti-entropy sessions: at most one at a time per peer, and a few in total.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use skein_base::ids::NodeId;
use skein_base::time::{Backoff, Mono};

use super::message::{Message, SessionId, SessionStep};
use super::session::{Context, Outcome, Session};
use super::{Origin, Output, Sites, first_bytes};

/// Maximum number of concurrent sessions.
const MAX_SESSIONS: usize = 4;
/// The number of tracked peers at which disconnected ones are dropped. Connected peers are always kept.
const MAX_PEERS: usize = 64;
/// The interval between periodic sessions, and its maximum random jitter.
const SYNC_INTERVAL: Duration = Duration::from_secs(15);
const SYNC_JITTER: Duration = Duration::from_secs(15);
/// The number of periodic sessions within the site for each one with another site: about three minutes, and an hour at
/// the slow pace.
const ROUNDS_PER_REMOTE_SYNC: u32 = 8;
const SLOW_ROUNDS_PER_REMOTE_SYNC: u32 = 160;
/// Minimum interval between sessions that this node initiates with one peer.
const MIN_INITIATE_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between sessions accepted from one peer: `MIN_INITIATE_INTERVAL` less an allowance for network
/// jitter.
const MIN_ACCEPT_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before retrying a busy peer, and also the maximum random jitter added to it.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The anti-entropy sessions of one node.
#[derive(Debug)]
pub(super) struct AntiEntropy {
    me: Origin,
    random: StdRng,
    /// The number of sessions that this node has initiated.
    initiated: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// The time of the next periodic session.
    next: Option<Mono>,
    /// The peer of the last periodic session.
    last: Option<NodeId>,
    /// The number of periodic rounds since the last session with another site.
    local_rounds: u32,
    /// Whether the cluster runs at the slow pace.
    pub is_slow: bool,
}

/// The anti-entropy state for one peer.
#[derive(Debug)]
struct Peer {
    connected: bool,
    request: Option<SessionRequest>,
    session: Option<Session>,
    /// The newest session that the peer initiated. Older ones are stale.
    newest: SessionId,
    /// The times at which the peer and this node last initiated a session.
    last_accepted: Option<Mono>,
    last_initiated: Option<Mono>,
    failures: Backoff,
    /// The last session that timed out during its transfer, and whether a part has arrived after such a timeout.
    timed_out: Option<SessionId>,
    is_line_slow: bool,
    /// The earliest time at which a gap may trigger a session, and the backoff for repeated gaps.
    next_gap_sync: Mono,
    gap_backoff: Backoff,
}

/// A pending request for a session.
#[derive(Clone, Copy, Debug)]
struct SessionRequest {
    /// The time of the request. A session that started earlier does not satisfy it.
    requested_at: Mono,
    /// The earliest time at which the session may start.
    from: Mono,
}

impl Default for Peer {
    fn default() -> Self {
        let (ms, s) = (Duration::from_millis, Duration::from_secs);
        Self {
            connected: false,
            request: None,
            session: None,
            newest: SessionId::default(),
            last_accepted: None,
            last_initiated: None,
            failures: Backoff::new(ms(200), s(10), s(60)),
            timed_out: None,
            is_line_slow: false,
            next_gap_sync: Mono::default(),
            gap_backoff: Backoff::new(s(1), s(30), s(60)),
        }
    }
}

impl Peer {
    /// Requests a session that starts after `requested_at` and not before `from`. Does not delay an earlier request.
    fn request_session(&mut self, requested_at: Mono, from: Mono) {
        let from = self.request.map_or(from, |request| request.from.min(from));
        self.request = Some(SessionRequest { requested_at, from });
    }

    /// Requests another session, not before `from`.
    fn retry(&mut self, requested_at: Mono, from: Mono) {
        self.request = Some(SessionRequest {
            requested_at: self.request.map_or(requested_at, |request| request.requested_at.max(requested_at)),
            from,
        });
    }
}

impl AntiEntropy {
    /// Creates the scheduler for the run `me`.
    pub fn new(me: Origin, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed ^ first_bytes(me.node));
        Self {
            me,
            random,
            initiated: 0,
            peers: BTreeMap::new(),
            next: None,
            last: None,
            local_rounds: 0,
            is_slow: false,
        }
    }

    /// Handles a new connection. The node with the smaller id initiates a session.
    pub fn connected(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        self.prune_peers();
        let state = self.peers.entry(peer).or_default();
        state.connected = true;
        state.session = None;
        state.failures.succeed();
        if self.me.node < peer {
            state.retry(cx.now, cx.now);
        }
        self.start_due(cx);
    }

    /// Handles a disconnect. A pending request stays pending.
    pub fn disconnected(&mut self, peer: NodeId) {
        if let Some(state) = self.peers.get_mut(&peer) {
            state.connected = false;
            state.session = None;
        }
    }

    /// Aborts all running sessions. Those that this node initiated are restarted.
    pub fn interrupt(&mut self) {
        for state in self.peers.values_mut() {
            if let Some(session) = state.session.take_if(|session| session.is_initiator) {
                state.retry(session.started_at, session.started_at);
            }
            state.session = None;
        }
    }

    /// Requests a session now, or as soon as the peer connects.
    pub fn request(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        self.prune_peers();
        self.peers.entry(peer).or_default().request_session(cx.now, cx.now);
        self.start_due(cx);
    }

    /// Requests a session for a gap that no pull can fill, backing off if the gap persists.
    pub fn gap(&mut self, now: Mono, peer: NodeId) {
        let Some(state) = self.peers.get_mut(&peer) else { return };
        if state.session.is_none() && state.request.is_none() {
            let from = state.next_gap_sync.max(now);
            state.request_session(now, from);
            state.next_gap_sync = from + state.gap_backoff.fail(from);
        }
    }

    /// Returns whether a session with `peer` is running or requested.
    pub fn is_busy(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|state| state.session.is_some() || state.request.is_some())
    }

    /// Aborts stuck sessions and starts those that are due.
    pub fn tick(&mut self, cx: &mut Context<'_>) {
        for state in self.peers.values_mut() {
            let Some(session) = state.session.take_if(|session| session.is_timed_out(cx.now, state.is_line_slow))
            else {
                continue;
            };
            if !session.is_fresh() {
                state.timed_out = Some(session.id);
            }
            if session.outcome().is_none() {
                let wait = state.failures.fail(cx.now) + jitter(&mut self.random, BUSY_RETRY_DELAY);
                state.retry(cx.now, cx.now + wait);
            }
        }
        self.periodic(cx.now, cx.sites);
        self.start_due(cx);
    }

    fn periodic(&mut self, now: Mono, sites: &Sites) {
        let next = *self.next.get_or_insert_with(|| now + SYNC_INTERVAL + jitter(&mut self.random, SYNC_JITTER));
        if now < next {
            return;
        }
        self.next = Some(now + SYNC_INTERVAL + jitter(&mut self.random, SYNC_JITTER));
        let connected = || self.peers.iter().filter(|(_, state)| state.connected).map(|(peer, _)| *peer);
        let local = || connected().filter(|peer| !sites.is_remote(peer));
        let after = local().find(|peer| self.last.is_none_or(|last| *peer > last));
        self.last = after.or_else(|| local().next());
        self.local_rounds += 1;
        let mut remote = None;
        if self.local_rounds >= if self.is_slow { SLOW_ROUNDS_PER_REMOTE_SYNC } else { ROUNDS_PER_REMOTE_SYNC } {
            self.local_rounds = 0;
            // A worker may omit records, so the choice falls on a trusted member if there is one.
            let rank = |peer: &NodeId| (sites.is_trusted(peer), self.random.random::<u32>());
            remote = connected().filter(|peer| sites.is_remote(peer)).max_by_key(rank);
        }
        for peer in self.last.into_iter().chain(remote) {
            self.peers.entry(peer).or_default().request_session(now, now);
        }
    }

    fn start_due(&mut self, cx: &mut Context<'_>) {
        let mut running = self.running();
        for (peer, state) in &mut self.peers {
            let due = state.request.is_some_and(|request| request.from <= cx.now);
            let spaced = state.last_initiated.is_none_or(|at| cx.now.since(at) >= MIN_INITIATE_INTERVAL);
            if running == MAX_SESSIONS || !due || !spaced || !state.connected || state.session.is_some() {
                continue;
            }
            running += 1;
            self.initiated += 1;
            let id = SessionId { incarnation: self.me.incarnation, number: self.initiated };
            state.last_initiated = Some(cx.now);
            state.session = Some(Session::begin(id, *peer, cx));
        }
    }

    fn running(&self) -> usize {
        self.peers.values().filter(|state| state.session.is_some()).count()
    }

    /// Handles a session message from a connected peer.
    pub fn received(&mut self, from: NodeId, id: SessionId, step: SessionStep, cx: &mut Context<'_>) {
        if let SessionStep::Begin { fingerprint, numbers } = step {
            if self.admits(from, id, cx)
                && let Some(state) = self.peers.get_mut(&from)
            {
                state.newest = id;
                state.last_accepted = Some(cx.now);
                state.session = Some(Session::accept(id, from, fingerprint, numbers, cx));
            }
            return;
        }
        let Some(state) = self.peers.get_mut(&from) else { return };
        let Some(session) = state.session.as_mut().filter(|session| session.id == id) else {
            // The timeout was spurious, and the next transfer would meet it again.
            state.is_line_slow |= state.timed_out == Some(id);
            if matches!(step, SessionStep::Reply { .. }) {
                // This node abandoned the session for one that the peer initiated, which has finished. Without an
                // answer the peer would keep waiting and start no other session.
                cx.out.push(Output::Send {
                    to: from,
                    message: Message::Exchange { session: id, step: SessionStep::Busy {} },
                });
            }
            return;
        };
        if matches!(step, SessionStep::Busy {}) {
            if !session.is_initiator && session.is_fresh() {
                state.session = None;
            } else if session.is_fresh() {
                state.session = None;
                let wait = BUSY_RETRY_DELAY + jitter(&mut self.random, BUSY_RETRY_DELAY);
                state.retry(cx.now, cx.now + wait);
            }
            return;
        }
        let before = session.outcome();
        session.step(from, step, cx);
        if let (None, Some(outcome)) = (before, session.outcome()) {
            let (began, peer_numbers) = (session.started_at, std::mem::take(&mut session.peer_versions));
            match outcome {
                Outcome::Complete => {
                    state.failures.succeed();
                    state.request = state.request.filter(|request| request.requested_at > began);
                    cx.learned.push(peer_numbers);
                    cx.out.push(Output::Exchanged { peer: from, began });
                }
                Outcome::Partial => state.retry(cx.now, cx.now),
            }
        }
        if state.session.take_if(|session| session.is_over()).is_some() {
            state.is_line_slow = false;
        }
    }

    /// Returns whether a peer may start a session now. If not, sends the appropriate reply, if any.
    fn admits(&mut self, from: NodeId, id: SessionId, cx: &mut Context<'_>) -> bool {
        let running = self.running();
        let Some(state) = self.peers.get_mut(&from) else { return false };
        let too_soon = state.last_accepted.is_some_and(|at| cx.now.since(at) < MIN_ACCEPT_INTERVAL);
        let repeated = state.session.as_ref().is_some_and(|s| !s.is_initiator && s.id == id && s.is_fresh());
        if !state.connected || too_soon || (id <= state.newest && !repeated) {
            return false;
        }
        let busy = match &state.session {
            // Both sides initiated. The smaller node's session wins, and its `Begin` is resent in case it was lost.
            Some(session) if session.is_initiator && session.is_fresh() && self.me.node < from => {
                session.send_begin(from, cx);
                return false;
            }
            Some(session) => session.is_initiator && !session.is_fresh() && session.outcome().is_none(),
            None => running >= MAX_SESSIONS,
        };
        if busy {
            let message = Message::Exchange { session: id, step: SessionStep::Busy {} };
            cx.out.push(Output::Send { to: from, message });
        }
        !busy
    }

    /// Drops disconnected peers if too many are tracked.
    fn prune_peers(&mut self) {
        if self.peers.len() >= MAX_PEERS {
            self.peers.retain(|_, state| state.connected);
        }
    }

    /// Returns the time of the next periodic session, if none is running or requested.
    pub fn idle_until(&self) -> Option<Mono> {
        let is_busy =
            self.peers.values().any(|peer| peer.session.is_some() || peer.connected && peer.request.is_some());
        self.next.filter(|_| !is_busy)
    }
}

/// Returns a random duration below `max`.
fn jitter(random: &mut StdRng, max: Duration) -> Duration {
    max.mul_f64(random.random_range(0.0..1.0))
}
