//! The shared handle to one connection, which opens streams and tracks activity.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use libp2p::swarm::ConnectionId;
use libp2p::{PeerId, Stream, StreamProtocol};
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, oneshot};
use tokio_util::compat::Compat;
use tokio_util::sync::CancellationToken;

use skein_base::ids::NodeId;
use skein_base::transport::Lane;

use super::dial::Path;
use super::health::{Health, Traffic, Verdict};
use super::member::Member;
use super::probe::Probe;
use super::{Peer, limits};

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Carries frames from the opener to the acceptor.
    Lane(Lane),
    /// A call.
    Call,
    /// Carries pings.
    Probe,
}

impl Purpose {
    pub(super) const ALL: [Self; 4] = [Self::Lane(Lane::Control), Self::Lane(Lane::Bulk), Self::Call, Self::Probe];

    pub(super) fn protocol(self) -> StreamProtocol {
        StreamProtocol::new(match self {
            Self::Lane(Lane::Control) => "/skein/control/1",
            Self::Lane(Lane::Bulk) => "/skein/bulk/1",
            Self::Call => "/skein/call/1",
            Self::Probe => "/skein/probe/1",
        })
    }

    pub(super) fn of(protocol: &StreamProtocol) -> Option<Self> {
        Self::ALL.into_iter().find(|p| p.protocol() == *protocol)
    }
}

/// A request to the connection's handler to open a stream.
#[derive(Debug)]
pub(super) struct OpenRequest {
    pub(super) purpose: Purpose,
    pub(super) reply: oneshot::Sender<io::Result<Stream>>,
}

/// The way in which a connection came about; see [`Link`] for the fields.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) dialled: bool,
    pub(super) address: Option<SocketAddr>,
    pub(super) relay: Option<NodeId>,
    pub(super) kind: Kind,
}

/// The properties of a direct connection. A relayed one has none of them.
#[derive(Clone, Copy, Default)]
pub(super) struct Kind {
    pub(super) is_on_lan: bool,
    pub(super) is_punched: bool,
    pub(super) uses_listening_port: bool,
}

/// A connection.
pub(super) struct Link {
    pub(super) id: ConnectionId,
    pub(super) peer: PeerId,
    pub(super) node: NodeId,
    /// Whether this side dialed.
    pub(super) dialled: bool,
    /// The peer's address.
    pub(super) address: Option<SocketAddr>,
    /// The member that relays this connection. The peer's address is unknown then.
    pub(super) relay: Option<NodeId>,
    pub(super) kind: Kind,
    pub(super) since: Instant,
    /// The member that this connection belongs to; `None` for an unknown peer.
    pub(super) member: ArcSwapOption<Member>,
    /// Cancelled when the connection closes, which stops all of its tasks.
    pub(super) ended: CancellationToken,
    pub(super) probe: Probe,
    health: Mutex<Health>,
    opens: mpsc::Sender<OpenRequest>,
    /// The time of the last received data, in microseconds after `since`.
    last_activity: AtomicU64,
    /// The largest step of `last_activity` since the last check.
    longest_gap: AtomicU64,
    /// The time of the first sent data that needs an answer. It has one once `last_activity` is later.
    unanswered: AtomicU64,
    /// Number of readers blocked on this node's own event loop. Silence during that time is not the peer's fault.
    blocked_readers: AtomicUsize,
    calls_in: Arc<AtomicUsize>,
    calls_out: Arc<AtomicUsize>,
}

impl Link {
    /// Creates a link, and the channel on which its handler receives requests to open streams.
    pub(super) fn new(
        id: ConnectionId,
        peer: PeerId,
        node: NodeId,
        Origin { dialled, address, relay, kind }: Origin,
        ended: CancellationToken,
    ) -> (Arc<Self>, mpsc::Receiver<OpenRequest>) {
        let (opens, requests) = mpsc::channel(limits::OPEN_QUEUE_CAPACITY);
        let link = Self {
            id,
            peer,
            node,
            dialled,
            address,
            relay,
            kind,
            since: Instant::now(),
            member: ArcSwapOption::empty(),
            ended,
            probe: Probe::default(),
            health: Mutex::default(),
            opens,
            last_activity: AtomicU64::new(0),
            longest_gap: AtomicU64::new(0),
            unanswered: AtomicU64::new(0),
            blocked_readers: AtomicUsize::new(0),
            calls_in: Arc::default(),
            calls_out: Arc::default(),
        };
        (Arc::new(link), requests)
    }

    /// Opens a stream. Its first bytes are sent with the negotiation, without waiting for a round trip.
    pub(super) async fn open(&self, purpose: Purpose) -> io::Result<Stream> {
        self.record_sent(Duration::ZERO);
        let (reply, stream) = oneshot::channel();
        let gone = || io::Error::from(io::ErrorKind::NotConnected);
        let opened = async {
            self.opens.send(OpenRequest { purpose, reply }).await.map_err(|_| gone())?;
            stream.await.map_err(|_| gone())?
        };
        tokio::select! {
            opened = tokio::time::timeout(limits::OPEN_TIMEOUT, opened) => opened.map_err(io::Error::from)?,
            () = self.ended.cancelled() => Err(gone()),
        }
    }

    pub(super) fn path(&self) -> Path {
        if self.relay.is_some() { Path::Relayed } else { Path::Direct }
    }

    pub(super) fn has_calls(&self) -> bool {
        self.calls_in.load(Ordering::Relaxed) + self.calls_out.load(Ordering::Relaxed) > 0
    }

    /// Records that data was received.
    pub(super) fn record_activity(&self) {
        let now = self.age_micros();
        let gap = now.saturating_sub(self.last_activity.swap(now, Ordering::Relaxed));
        self.longest_gap.fetch_max(gap, Ordering::Relaxed);
    }

    /// Records that data was sent. It needs an answer, unless something was received within `reply_window`.
    pub(super) fn record_sent(&self, reply_window: Duration) {
        let (now, received) = (self.age_micros(), self.last_activity.load(Ordering::Relaxed));
        let is_reply = Duration::from_micros(now.saturating_sub(received)) < reply_window;
        if !is_reply && self.unanswered.load(Ordering::Relaxed) <= received {
            self.unanswered.store(now, Ordering::Relaxed);
        }
    }

    fn age_micros(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Writes bulk data to one of this connection's streams; see [`Probe::poll_room`].
    pub(super) fn poll_write_paced(
        &self,
        cx: &mut Context<'_>,
        stream: &mut Compat<Stream>,
        blocked_in: &mut Option<u64>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.record_sent(limits::REPLY_WINDOW);
        if self.kind.is_on_lan {
            return Pin::new(stream).poll_write(cx, bytes);
        }
        let room = ready!(self.probe.poll_room(cx, blocked_in));
        let written = ready!(Pin::new(stream).poll_write(cx, &bytes[..bytes.len().min(room)]))?;
        self.probe.sent(written);
        Poll::Ready(Ok(written))
    }

    pub(super) fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the connection's timers.
    pub(super) fn check(&self, now: Instant, is_slow: bool, is_overloaded: bool) -> Option<Verdict> {
        if self.blocked_readers.load(Ordering::Relaxed) > 0 {
            self.record_activity();
        }
        let [last_received, sent] =
            [&self.last_activity, &self.unanswered].map(|at| Duration::from_micros(at.load(Ordering::Relaxed)));
        let unanswered = (sent > last_received).then_some(sent);
        let (now, rtt, is_on_lan) = (now.duration_since(self.since), self.probe.rtt(), self.kind.is_on_lan);
        let longest_gap = Some(Duration::from_micros(self.longest_gap.swap(0, Ordering::Relaxed)));
        let traffic = Traffic { now, last_received, longest_gap, unanswered, rtt, is_on_lan, is_slow, is_overloaded };
        self.health().check(&traffic)
    }

    /// Returns this node's address as the peer sees it.
    pub(super) fn observed(&self) -> Option<SocketAddr> {
        self.probe.hello.get()?.observed
    }

    /// Returns whether the other end has one of `peer`'s own addresses, and so is not behind NAT from here.
    pub(super) fn is_at_own_address(&self, peer: &Peer) -> bool {
        let ip = self.address.filter(|_| self.relay.is_none()).map(|at| at.ip());
        peer.addresses.iter().any(|own| Some((*own.ip()).into()) == ip)
    }

    /// Returns the time since the last received data, or zero while a reader is blocked on this node.
    pub(super) fn silent_for(&self) -> Duration {
        if self.blocked_readers.load(Ordering::Relaxed) > 0 {
            return Duration::ZERO;
        }
        self.since.elapsed().saturating_sub(Duration::from_micros(self.last_activity.load(Ordering::Relaxed)))
    }

    /// Marks a reader as blocked on this node until the guard is dropped.
    pub(super) fn mark_blocked(&self) -> BlockedReader<'_> {
        self.blocked_readers.fetch_add(1, Ordering::Relaxed);
        BlockedReader(self)
    }

    /// Reserves a slot for an incoming call.
    pub(super) fn reserve_inbound(&self) -> Option<Slot> {
        let bound = if self.member.load().is_some() { limits::MAX_CALLS } else { limits::MAX_UNKNOWN_PEER_CALLS };
        Slot::take(&self.calls_in, bound)
    }

    /// Reserves a slot for an outgoing call.
    pub(super) fn reserve_outbound(&self) -> Option<Slot> {
        Slot::take(&self.calls_out, limits::MAX_CALLS)
    }
}

/// The guard returned by [`Link::mark_blocked`].
pub(super) struct BlockedReader<'a>(&'a Link);

impl Drop for BlockedReader<'_> {
    fn drop(&mut self) {
        self.0.record_activity();
        self.0.blocked_readers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A slot for one call, released on drop.
pub(super) struct Slot(Arc<AtomicUsize>);

impl Slot {
    fn take(taken: &Arc<AtomicUsize>, bound: usize) -> Option<Self> {
        let more = |n: usize| (n < bound).then_some(n + 1);
        taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok().map(|_| Self(taken.clone()))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
