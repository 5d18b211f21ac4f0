//! All limits and timeouts of the mesh. No peer can make this node wait longer or buffer more than these allow.

use std::time::Duration;

/// Maximum size of a frame on the control lane.
pub const MAX_CONTROL_FRAME_BYTES: usize = 2 * 1024 * 1024;
/// Maximum size of a frame on the bulk lane.
pub const MAX_BULK_FRAME_BYTES: usize = 5 * 1024 * 1024;
/// Maximum number of control frames queued per peer. Beyond it, the oldest are dropped.
pub const CONTROL_QUEUE_FRAMES: usize = 256;
/// Maximum number of bulk frames queued per peer. Beyond it, new ones are dropped.
pub const BULK_QUEUE_FRAMES: usize = 64;
/// Maximum bytes of bulk frames queued per peer. Beyond it, new frames are dropped.
pub const BULK_QUEUE_BYTES: usize = 16 * 1024 * 1024;
/// Approximate size of the writes into which small frames are batched.
pub const WRITE_BUFFER_BYTES: usize = 64 * 1024;
/// Size up to which the muxer's writes share a TLS record.
pub const SMALL_WRITE_BYTES: usize = 1024;
/// Size of a connection's read buffer.
pub const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Size up to which the allocator keeps freed blocks for the next frame. It keeps twice as much free memory in total.
pub const RETAINED_BLOCK_BYTES: usize = 2 * 1024 * 1024;

/// Maximum size of a call's JSON header.
pub const MAX_CALL_HEADER_BYTES: usize = 4 * 1024;
/// Timeout for a caller to send its call's header.
pub const CALL_HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of open calls per connection and direction. Both directions plus streams in flight must stay below
/// [`MAX_STREAMS`], beyond which the muxer closes the whole connection.
pub const MAX_CALLS: usize = 1_800;
/// Maximum number of open calls on an unknown peer's connection.
pub const MAX_UNKNOWN_PEER_CALLS: usize = 2;
/// Maximum number of muxer streams per connection. The muxer's total receive window is 1 GiB, of which each stream
/// reserves 256 KiB. The remaining 8 MiB go to streams that carry more than that in two round trips.
pub const MAX_STREAMS: usize = 4_064;
/// Maximum number of streams per connection that are negotiated concurrently.
pub const MAX_NEGOTIATING_STREAMS: usize = 256;
/// Capacity of a connection's queue of requests to open a stream. Callers wait when it is full.
pub const OPEN_QUEUE_CAPACITY: usize = 64;
/// Timeout for opening a stream.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of inbound connections in their handshake: from members' addresses, from others, and through relays.
pub const MAX_HANDSHAKES: usize = 32;
/// Maximum number of inbound handshakes through one relay, so that it cannot take all slots.
pub const MAX_HANDSHAKES_PER_RELAY: usize = 8;
/// Maximum number of connections per member and path: two when both sides dial at once, plus one while a dead one is
/// undetected.
pub const MAX_CONNECTIONS_PER_MEMBER: usize = 3;
/// Maximum number of connected unknown peers.
pub const MAX_UNKNOWN_PEERS: usize = 4;
/// Maximum number of unknown peers from one address, so that one host cannot keep all others from joining.
pub const MAX_UNKNOWN_PEERS_PER_ADDRESS: usize = 2;
/// Maximum lifetime of an inbound connection from an unknown peer.
pub const UNKNOWN_PEER_LIFETIME: Duration = Duration::from_secs(15);
/// Time after which an unknown peer's connection is closed if it has no call.
pub const UNKNOWN_PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a TCP connect.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a whole dial. Through a relay, that is four round trips over two uplinks.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between dials of a disconnected member.
pub const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of addresses dialed per member.
pub const MAX_ADDRESSES: usize = 16;
/// Maximum number of those addresses that come from discovery on the local network.
pub const MAX_DISCOVERED_ADDRESSES: usize = 4;
/// Maximum number of a member's advertised addresses that are looked up.
pub const MAX_ADVERTISED: usize = 5;
/// Interval between lookups of a disconnected member's advertised names.
pub const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum interval between dials through relays, and between dials of a relayed member that could be dialed before.
pub const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Maximum interval between attempts at a path that has never worked.
pub const MAX_UPGRADE_BACKOFF: Duration = Duration::from_secs(600);
/// Replaces [`MAX_UPGRADE_BACKOFF`] at the slow pace.
pub const SLOW_UPGRADE_BACKOFF: Duration = Duration::from_secs(4 * 3_600);
/// First interval between attempts at hole punching.
pub const PUNCH_RETRY_INTERVAL: Duration = Duration::from_secs(12);
/// Maximum number of addresses that a member offers for hole punching.
pub const MAX_PUNCH_CANDIDATES: usize = 4;
/// Interval at which the records of past hole punching are dropped.
pub const PUNCH_RESET_INTERVAL: Duration = Duration::from_secs(3_600);
/// Capacity of the swarm task's queue of dials by address.
pub const DIAL_QUEUE_CAPACITY: usize = 16;

/// Time for which a disconnected member is dialed only directly, so that a working LAN never uses a relay.
pub const DIRECT_HEAD_START: Duration = Duration::from_millis(400);
/// Replaces [`DIRECT_HEAD_START`] until a member's address is known. A new member starts only after its admission.
pub const NEW_MEMBER_HEAD_START: Duration = Duration::from_secs(2);
/// First interval between dials through relays.
pub const RELAY_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of relays that one dial tries.
pub const MAX_RELAYS_PER_DIAL: usize = 8;
/// Maximum number of concurrent dials through relays. libp2p takes ten requests at a time on one connection.
pub const MAX_RELAYED_DIALS: usize = 4;
/// Number of extra dials through a relay that has just connected. The other end may not have its reservation yet.
pub const NEW_RELAY_ATTEMPTS: usize = 3;
/// Interval between requests to a member that does not relay.
pub const RESERVATION_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of circuits that this node relays.
pub const MAX_CIRCUITS: usize = 4_096;
/// Maximum number of a member's circuits at which it may open another. They count towards [`MAX_STREAMS`].
pub const MAX_CIRCUITS_PER_MEMBER: usize = 128;
/// Time that calls on a relayed connection get to finish, once there is a direct one.
pub const RELAY_DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a second relayed connection is kept. Hole punching makes its three tries over it.
pub const SPARE_CIRCUIT_LIFETIME: Duration = Duration::from_secs(10);
/// Timeout for measuring a round trip.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Minimum time without a byte from a member before its connection is closed.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Data that is sent within this time of receiving counts as a reply, and needs no answer.
pub const REPLY_WINDOW: Duration = Duration::from_millis(500);
/// Time for which expected data may be late before a ping is sent.
pub const PING_DELAY: Duration = Duration::from_millis(500);
/// Timeout for a ping on a LAN.
pub const MIN_ANSWER_TIMEOUT: Duration = Duration::from_millis(1_400);
/// Timeout for a ping on the slowest path, and on an overloaded node.
pub const MAX_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The part of a ping's timeout that does not depend on the round-trip time.
pub const RETRANSMISSION_BASE: Duration = Duration::from_millis(800);
/// Timeout for a ping at the slow pace, and the wait before it.
pub const SLOW_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The round-trip time of a connection beyond the LAN, until it is measured.
pub const ASSUMED_RTT: Duration = Duration::from_millis(150);
/// Interval between pings on an idle connection beyond the LAN.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between pings on an idle connection on the LAN.
pub const LAN_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between pings on an idle connection at the slow pace. Some NAT gateways forget one after four minutes.
pub const SLOW_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(200);
/// Maximum number of pings in flight on a connection.
pub const MAX_UNANSWERED_PINGS: usize = 64;
/// Interval between timeout checks.
pub const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between reviews of the paths while every member is connected on the LAN and nothing happens.
pub const SETTLED_REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// A longer gap between checks means that this process was stalled, so silence before it proves nothing.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Two connections opened within this time count as both sides having dialed simultaneously.
pub const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(1);
/// Time before a duplicate connection is closed. The peer may need this long to finish a handshake that is already
/// complete on this side.
pub const DUPLICATE_GRACE: Duration = Duration::from_secs(1);
/// Delay before reopening a broken lane.
pub const LANE_REOPEN_DELAY: Duration = Duration::from_millis(100);
/// Maximum unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). More would only delay heartbeats behind bulk data on a
/// slow link.
pub const MAX_UNSENT_BYTES: u32 = 256 * 1024;

/// The delay that bulk data may add to a round trip beyond the LAN, besides a quarter of the round trip itself.
pub const TARGET_QUEUE_DELAY: Duration = Duration::from_millis(80);
/// Smallest window for bulk data: 65 ms at 1 Mbit/s.
pub const MIN_WINDOW_BYTES: usize = 8 * 1024;
/// Window for bulk data on a new connection.
pub const INITIAL_WINDOW_BYTES: usize = 16 * 1024;
/// Largest window for bulk data.
pub const MAX_WINDOW_BYTES: usize = 32 * 1024 * 1024;
/// Smallest share of the window that a waiting stream gets.
pub const MIN_PACED_WRITE_BYTES: usize = 256;
