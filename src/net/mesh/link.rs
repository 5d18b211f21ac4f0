//! The shared handle to one connection, which opens streams and tracks activity.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use libp2p::swarm::ConnectionId;
use libp2p::{PeerId, Stream, StreamProtocol};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use skein_base::ids::NodeId;
use skein_base::transport::Lane;

use super::dial::Path;
use super::limits;
use super::member::Member;

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Carries frames from the opener to the acceptor.
    Lane(Lane),
    /// A call.
    Call,
}

impl Purpose {
    pub(super) const ALL: [Self; 3] = [Self::Lane(Lane::Control), Self::Lane(Lane::Bulk), Self::Call];

    pub(super) fn protocol(self) -> StreamProtocol {
        StreamProtocol::new(match self {
            Self::Lane(Lane::Control) => "/skein/control/1",
            Self::Lane(Lane::Bulk) => "/skein/bulk/1",
            Self::Call => "/skein/call/1",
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
    pub(super) since: Instant,
    /// The member that this connection belongs to; `None` for an unknown peer.
    pub(super) member: ArcSwapOption<Member>,
    /// Cancelled when the connection closes, which stops all of its tasks.
    pub(super) ended: CancellationToken,
    opens: mpsc::Sender<OpenRequest>,
    /// The time of the last received data, in milliseconds after `since`.
    last_activity: AtomicU64,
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
        Origin { dialled, address, relay }: Origin,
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
            since: Instant::now(),
            member: ArcSwapOption::empty(),
            ended,
            opens,
            last_activity: AtomicU64::new(0),
            blocked_readers: AtomicUsize::new(0),
            calls_in: Arc::default(),
            calls_out: Arc::default(),
        };
        (Arc::new(link), requests)
    }

    /// Opens a stream. Its first bytes are sent with the negotiation, without waiting for a round trip.
    pub(super) async fn open(&self, purpose: Purpose) -> io::Result<Stream> {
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
        let now = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_activity.store(now, Ordering::Relaxed);
    }

    /// Returns the time since the last received data, or zero while a reader is blocked on this node.
    pub(super) fn silent_for(&self) -> Duration {
        if self.blocked_readers.load(Ordering::Relaxed) > 0 {
            return Duration::ZERO;
        }
        self.since.elapsed().saturating_sub(Duration::from_millis(self.last_activity.load(Ordering::Relaxed)))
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
