//! The wires under the connections: sites, their uplinks as TCP shows them, and byte counters.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::network::Direction;

/// Bytes that TCP, TLS and the stream multiplexer add to a frame, on a direct and on a relayed connection.
const FRAME_OVERHEAD: usize = 104;
const RELAYED_FRAME_OVERHEAD: usize = 140;
/// Size of the headers of a TCP segment, and so of a bare ACK.
const HEADER_BYTES: usize = 66;
const MAX_SEGMENT_BYTES: usize = 1_448;
/// Time for which an ACK waits for a reply to carry it.
const ACK_DELAY: Duration = Duration::from_millis(40);
/// The margin of Linux's retransmission timeout over the round trip.
const RTO_MARGIN: Duration = Duration::from_millis(200);

/// A site's line to the internet. A packet between two sites crosses both of theirs.
#[derive(Clone, Copy, Debug)]
pub struct Uplink {
    /// Delay in each direction.
    pub delay: Duration,
    /// Packets lost per thousand, in each direction.
    pub loss: u32,
    /// Whether the site is behind NAT. Connections between two such sites count as relayed.
    pub is_nat: bool,
}

impl Uplink {
    pub const PUBLIC: Self = Self { delay: Duration::from_millis(1), loss: 0, is_nat: false };
    pub const HOME: Self = Self { delay: Duration::from_millis(10), loss: 0, is_nat: true };
    /// A round trip of 150 ms, with 2 % loss.
    pub const LOSSY: Self = Self { delay: Duration::from_millis(75), loss: 20, is_nat: true };
}

/// Bytes on the wire. What a relay carries for others is not counted at the relay.
#[derive(Debug, Default)]
pub struct Meter {
    /// Sent by each host.
    pub hosts: BTreeMap<usize, usize>,
    /// Sent plus received, for each site.
    pub uplinks: BTreeMap<usize, usize>,
    /// The number of frames and their bytes, by whether they crossed sites and by their first message.
    pub kinds: BTreeMap<(bool, String), (usize, usize)>,
}

/// The sites. Without any, all hosts share one LAN.
#[derive(Default)]
pub struct Wire {
    /// The site of each host.
    pub sites: Vec<usize>,
    /// The uplink of each site.
    pub uplinks: Vec<Uplink>,
    /// `None` disables counting, which has to encode every frame.
    pub meter: Option<Meter>,
    /// Arrival time of the last frame, which later ones cannot overtake.
    arrivals: BTreeMap<Direction, Duration>,
    /// Arrival time of the last frame whose ACK is not counted yet.
    unacked: BTreeMap<Direction, Duration>,
}

impl Wire {
    /// Returns the two uplinks between hosts at different sites.
    fn path(&self, (from, to): Direction) -> Option<[Uplink; 2]> {
        let (from, to) = (*self.sites.get(from)?, *self.sites.get(to)?);
        (from != to).then(|| [self.uplinks[from], self.uplinks[to]])
    }

    /// Returns the round trip between hosts at different sites.
    pub fn round_trip(&self, direction: Direction) -> Option<Duration> {
        self.path(direction).map(|[near, far]| 2 * (near.delay + far.delay))
    }

    pub fn crosses_sites(&self, direction: Direction) -> bool {
        self.path(direction).is_some()
    }

    pub fn is_relayed(&self, direction: Direction) -> bool {
        self.path(direction).is_some_and(|[near, far]| near.is_nat && far.is_nat)
    }

    /// Forgets the stalls of an earlier connection.
    pub fn reconnect(&mut self, (a, b): Direction) {
        self.arrivals.remove(&(a, b));
        self.arrivals.remove(&(b, a));
    }

    /// Sends a frame with `payload` bytes, and returns the time of its arrival.
    pub fn transmit(
        &mut self,
        now: Duration,
        random: &mut StdRng,
        direction: Direction,
        payload: usize,
        kind: impl FnOnce() -> String,
    ) -> Duration {
        let segments = payload.div_ceil(MAX_SEGMENT_BYTES).max(1);
        let arrival = match self.path(direction) {
            None => now + Duration::from_micros(random.random_range(200..20_000)),
            Some(path) => {
                let slowest = (0..segments).map(|_| segment_delay(random, path)).max().unwrap_or_default();
                let last = self.arrivals.entry(direction).or_default();
                *last = (now + slowest).max(*last);
                *last
            }
        };
        if self.meter.is_some() {
            // An earlier frame's ACK is counted once it is clear that no reply has carried it.
            let reverse = self.unacked.remove(&(direction.1, direction.0));
            let own_acks = usize::from(reverse.is_some_and(|at| !(at..at + ACK_DELAY).contains(&now)));
            let their_acks = segments / 2 + usize::from(self.unacked.insert(direction, arrival).is_some());
            let overhead = if self.is_relayed(direction) { RELAYED_FRAME_OVERHEAD } else { FRAME_OVERHEAD };
            let sent = payload + overhead + (segments - 1 + own_acks) * HEADER_BYTES;
            self.count(direction, sent, their_acks * HEADER_BYTES, kind());
        }
        arrival
    }

    fn count(&mut self, direction: Direction, forth: usize, back: usize, kind: String) {
        let bytes = forth + back;
        let crosses_sites = self.crosses_sites(direction);
        let Some(meter) = &mut self.meter else { return };
        for (host, sent) in [(direction.0, forth), (direction.1, back)] {
            *meter.hosts.entry(host).or_default() += sent;
            if crosses_sites {
                *meter.uplinks.entry(self.sites[host]).or_default() += bytes;
            }
        }
        let (frames, total) = meter.kinds.entry((crosses_sites, kind)).or_default();
        (*frames, *total) = (*frames + 1, *total + bytes);
    }
}

/// Draws the delay of one segment. Every loss costs a retransmission timeout, which doubles (RFC 6298): control traffic
/// is too sparse for fast retransmit.
fn segment_delay(random: &mut StdRng, path: [Uplink; 2]) -> Duration {
    let mut delay = (path[0].delay + path[1].delay).mul_f64(random.random_range(1.0..1.1));
    let mut timeout = 2 * delay + RTO_MARGIN;
    while path.iter().any(|uplink| random.random_ratio(uplink.loss, 1_000)) {
        delay += timeout;
        timeout *= 2;
    }
    delay
}
