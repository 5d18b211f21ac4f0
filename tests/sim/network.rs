//! The simulated network: partitions, packet loss, and connections that behave like the mesh's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use skein_node::message::Message;

/// Interval at which connections are updated.
pub const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a disconnected member is dialled.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);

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
    /// Time since which the link has been broken in either direction, and the timeout for detecting that.
    broken: Option<(Duration, Duration)>,
    /// Time at which the connection is re-established.
    dial: Option<Duration>,
}

impl Network {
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

    /// Returns whether `frame` arrives.
    pub fn delivers(&self, frame: &Frame) -> bool {
        let (from, to) = frame.direction;
        self.carries(frame.direction) && self.connection((to, from)) == Some(frame.connection)
    }

    /// Handles an agent crash: reachable peers see a reset immediately.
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
                changes.push(LinkEvent::Gone((peer, host), true));
            }
        }
        changes
    }

    /// Dials a host without an agent, at most once per second. Returns whether the refusal arrives.
    pub fn refuses(&mut self, now: Duration, direction: Direction) -> bool {
        let last = self.refusals.entry(direction).or_default();
        if now < *last + REDIAL_INTERVAL {
            return false;
        }
        *last = now;
        self.is_open(direction.0, direction.1)
    }

    /// Opens and closes connections. `wanted` returns whether both hosts are up and know each other.
    pub fn poll(
        &mut self,
        now: Duration,
        random: &mut StdRng,
        hosts: usize,
        wanted: impl Fn(Direction) -> bool,
    ) -> Vec<LinkEvent> {
        let mut changes = Vec::new();
        for direction in (0..hosts).flat_map(|a| (a + 1..hosts).map(move |b| (a, b))) {
            let back = (direction.1, direction.0);
            let open = self.carries(direction) && self.carries(back);
            let link = self.links.entry(direction).or_default();
            match link.up {
                [true, true] if open => link.broken = None,
                [false, false] => {
                    link.broken = None;
                    if !(open && wanted(direction)) {
                        link.dial = None;
                        continue;
                    }
                    let wait = Duration::from_millis(random.random_range(10..900));
                    if now >= *link.dial.get_or_insert(now + wait) {
                        self.last_id += 1;
                        *link = Link { connection: self.last_id, up: [true, true], ..Link::default() };
                        changes.extend([LinkEvent::Connected(direction), LinkEvent::Connected(back)]);
                    }
                }
                up => {
                    let timeout = Duration::from_millis(random.random_range(2_000..2_500));
                    let (since, timeout) = *link.broken.get_or_insert((now, timeout));
                    if now >= since + timeout {
                        *link = Link::default();
                        let ends = [direction, back].into_iter().zip(up).filter(|(_, up)| *up);
                        changes.extend(ends.map(|(direction, _)| LinkEvent::Gone(direction, false)));
                    }
                }
            }
        }
        changes
    }
}

fn other(direction: Direction, host: usize) -> usize {
    if direction.0 == host { direction.1 } else { direction.0 }
}
