//! The simulated network: partitions, packet loss, and connections that behave like the mesh's.
//!
//! An idle connection stays open, so a host notices a broken one only after it has sent something. Frames that meet a
//! partition are lost even if the connection survives it, which is harsher than TCP.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use skein_node::message::Message;

use crate::wire::Wire;

/// Interval at which connections are updated.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a disconnected member is dialled.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);

/// Silence after which a frame expects an answer, and the time after which the mesh pings for one.
const PING_DELAY: Duration = Duration::from_millis(500);
/// Time after an unanswered frame at which a connection on a LAN is closed.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Round trips that are added to [`ANSWER_TIMEOUT`] between sites.
const ANSWER_ROUND_TRIPS: u32 = 16;
/// Silence after which a released build closes a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Replaces both timeouts at the slow pace.
const SLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// Silence after which the mesh pings an idle connection: between sites, within one, and at the slow pace. Worlds
/// without sites go without, since only the byte counts may depend on it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const LAN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const SLOW_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(200);

/// The settings of one host's mesh.
#[derive(Clone, Copy)]
pub struct Mesh {
    pub is_slow_paced: bool,
    pub closes_idle_links: bool,
}

/// One direction of a link: sender and receiver.
pub type Direction = (usize, usize);

/// A frame in flight.
#[derive(Clone)]
pub struct Frame {
    pub direction: Direction,
    /// The connection on which it was sent.
    pub connection: u64,
    /// Sequence number in send order.
    pub number: u64,
    pub messages: Vec<Message>,
}

/// A connection event for one end.
#[derive(Clone, Copy, Debug)]
pub enum LinkEvent {
    Connected(Direction),
    /// The first host has lost its connection to the second. The flag indicates a reset.
    Gone(Direction, bool),
}

/// The network.
#[derive(Default)]
pub struct Network {
    pub wire: Wire,
    partitions: BTreeMap<u64, BTreeSet<Direction>>,
    links: BTreeMap<Direction, Link>,
    /// Time at which each host without an agent was last dialled.
    refusals: BTreeMap<Direction, Duration>,
    last_id: u64,
    /// Frames lost per thousand.
    pub loss: u32,
    /// Frames duplicated per thousand.
    pub duplication: u32,
}

/// The connection between two hosts, keyed with the lower index first.
#[derive(Default)]
struct Link {
    connection: u64,
    /// Whether each end considers the connection up.
    up: [bool; 2],
    ends: [End; 2],
    /// Time at which the connection is re-established.
    dial: Option<Duration>,
}

/// One end's view of whether its connection still works.
#[derive(Clone, Copy, Default)]
struct End {
    received: Duration,
    /// Time of the first frame that waits for an answer.
    unanswered: Option<Duration>,
    /// Arrival time of the answer to a ping.
    pong: Option<Duration>,
}

impl End {
    fn heard(now: Duration) -> Self {
        Self { received: now, ..Self::default() }
    }

    fn has_timed_out(self, now: Duration, mesh: Mesh, round_trip: Option<Duration>) -> bool {
        let (since, timeout) = if mesh.closes_idle_links {
            (Some(self.received), IDLE_TIMEOUT)
        } else {
            (self.unanswered, ANSWER_TIMEOUT + round_trip.unwrap_or_default() * ANSWER_ROUND_TRIPS)
        };
        since.is_some_and(|since| now >= since + if mesh.is_slow_paced { SLOW_TIMEOUT } else { timeout })
    }
}

impl Network {
    /// Cuts a site off from all others. Returns the partition's id.
    pub fn cut_uplink(&mut self, site: usize) -> u64 {
        let sites = &self.wire.sites;
        let all = (0..sites.len()).flat_map(|a| (0..sites.len()).map(move |b| (a, b)));
        self.partition(all.filter(|(a, b)| (sites[*a] == site) != (sites[*b] == site)).collect())
    }

    /// Blocks these directions until the partition is healed. Returns the partition's id.
    pub fn partition(&mut self, directions: BTreeSet<Direction>) -> u64 {
        self.last_id += 1;
        self.partitions.insert(self.last_id, directions);
        self.last_id
    }

    /// Heals one partition. Returns whether it existed.
    pub fn heal(&mut self, partition: u64) -> bool {
        self.partitions.remove(&partition).is_some()
    }

    /// Heals all partitions, and stops loss and duplication.
    pub fn heal_all(&mut self) {
        self.partitions.clear();
        (self.loss, self.duplication) = (0, 0);
    }

    /// Returns the number of active partitions.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Returns whether two hosts can reach each other in both directions.
    pub fn is_open(&self, a: usize, b: usize) -> bool {
        self.carries((a, b)) && self.carries((b, a))
    }

    /// Returns whether any connection is up at only one end.
    pub fn has_half_open(&self) -> bool {
        self.links.values().any(|link| link.up[0] != link.up[1])
    }

    fn carries(&self, direction: Direction) -> bool {
        !self.partitions.values().any(|directions| directions.contains(&direction))
    }

    /// Returns the connection that the sender considers up, if any.
    pub fn connection(&self, (from, to): Direction) -> Option<u64> {
        let link = self.links.get(&(from.min(to), from.max(to)))?;
        link.up[usize::from(from > to)].then_some(link.connection)
    }

    /// Records that a frame was sent.
    pub fn sent(&mut self, now: Duration, direction: Direction) {
        let end = self.sender(direction);
        if now >= end.received + PING_DELAY {
            end.unanswered.get_or_insert(now);
        }
    }

    /// Records that a frame has arrived.
    pub fn received(&mut self, now: Duration, (from, to): Direction) {
        *self.sender((to, from)) = End::heard(now);
    }

    fn sender(&mut self, (from, to): Direction) -> &mut End {
        &mut self.links.entry((from.min(to), from.max(to))).or_default().ends[usize::from(from > to)]
    }

    /// Returns whether `frame` arrives.
    pub fn delivers(&self, frame: &Frame) -> bool {
        let (from, to) = frame.direction;
        self.carries(frame.direction) && self.connection((to, from)) == Some(frame.connection)
    }

    /// Handles an agent crash: reachable peers lose their connection immediately, with a reset unless it is relayed.
    pub fn crashed(&mut self, host: usize) -> Vec<LinkEvent> {
        let open: BTreeSet<usize> = self
            .links
            .keys()
            .map(|direction| other(*direction, host))
            .filter(|peer| self.carries((host, *peer)))
            .collect();
        let mut changes = Vec::new();
        for (direction, link) in
            self.links.iter_mut().filter(|(direction, _)| direction.0 == host || direction.1 == host)
        {
            let (peer, end) = (other(*direction, host), usize::from(direction.1 == host));
            link.up[end] = false;
            link.dial = None;
            if link.up[1 - end] && open.contains(&peer) {
                link.up[1 - end] = false;
                changes.push(LinkEvent::Gone((peer, host), !self.wire.is_relayed(*direction)));
            }
        }
        changes
    }

    /// Dials a host without an agent, at most once per second. Returns whether the refusal arrives. One from
    /// another site does not count, since it may be a router's.
    pub fn refuses(&mut self, now: Duration, direction: Direction) -> bool {
        let last = self.refusals.entry(direction).or_default();
        if now < *last + REDIAL_INTERVAL {
            return false;
        }
        *last = now;
        self.is_open(direction.0, direction.1) && !self.wire.crosses_sites(direction)
    }

    /// Opens and closes connections. `wanted` returns whether both hosts are up and know each other.
    pub fn poll(
        &mut self,
        now: Duration,
        random: &mut StdRng,
        meshes: &[Mesh],
        wanted: impl Fn(Direction) -> bool,
    ) -> Vec<LinkEvent> {
        let mut changes = Vec::new();
        let hosts = meshes.len();
        for direction in (0..hosts).flat_map(|a| (a + 1..hosts).map(move |b| (a, b))) {
            let back = (direction.1, direction.0);
            let open = self.carries(direction) && self.carries(back);
            let link = self.links.entry(direction).or_default();
            let round_trip = self.wire.round_trip(direction);
            let keepalive = match round_trip {
                _ if meshes[direction.0].is_slow_paced => SLOW_KEEPALIVE_INTERVAL,
                Some(_) => KEEPALIVE_INTERVAL,
                None => LAN_KEEPALIVE_INTERVAL,
            };
            if !self.wire.sites.is_empty() && now >= link.ends[0].received + keepalive {
                link.ends[0].unanswered.get_or_insert(now);
            }
            let works = open && link.up == [true, true];
            for ((end, up), (from, to)) in link.ends.iter_mut().zip(&mut link.up).zip([direction, back]) {
                let mesh = meshes[from];
                if works && !mesh.closes_idle_links && end.unanswered.is_some_and(|at| now >= at + PING_DELAY) {
                    let pong = *end.pong.get_or_insert_with(|| {
                        let there = self.wire.transmit(now, random, (from, to), 0, || "Ping".into());
                        self.wire.transmit(there, random, (to, from), 0, || "Ping".into())
                    });
                    if now >= pong {
                        *end = End::heard(now);
                    }
                }
                if *up && end.has_timed_out(now, mesh, round_trip) {
                    *up = false;
                    changes.push(LinkEvent::Gone((from, to), false));
                }
            }
            if works || !open || !wanted(direction) {
                link.dial = None;
                continue;
            }
            let handshake = 4 * round_trip.unwrap_or_default();
            let wait = || now + handshake + Duration::from_millis(random.random_range(10..900));
            if now >= *link.dial.get_or_insert_with(wait) {
                // The new connection replaces one that an end still holds.
                let stale = [direction, back].into_iter().zip(link.up).filter(|(_, up)| *up);
                changes.extend(stale.map(|(direction, _)| LinkEvent::Gone(direction, false)));
                self.last_id += 1;
                self.wire.reconnect(direction);
                *link = Link { connection: self.last_id, up: [true; 2], ends: [End::heard(now); 2], dial: None };
                changes.extend([LinkEvent::Connected(direction), LinkEvent::Connected(back)]);
            }
        }
        changes
    }
}

fn other(direction: Direction, host: usize) -> usize {
    if direction.0 == host { direction.1 } else { direction.0 }
}
