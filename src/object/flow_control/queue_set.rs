//! Start-time fair queuing with shuffle sharding, for one priority level.
//!
//! A flow's hash deals it a small *hand* of queues, and its requests join the shortest of them. A flood therefore fills
//! only a few queues, and another flow is unlikely to have all of them in its own hand. Free seats go to the queue that
//! has been served least.

use std::collections::{BTreeMap, VecDeque};

/// Maximum number of queues in a hand. A 64-bit hash cannot deal more.
const MAX_HAND_SIZE: u64 = 20;

/// The limits of a priority level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The number of seats. A request that needs more runs alone.
    pub seats: u64,
    /// The number of queues. Without any, a request that finds no seat is rejected.
    pub queues: u64,
    /// The number of queues that one flow may use.
    pub hand_size: u64,
    /// Maximum number of requests in one queue.
    pub queue_length: u64,
}

/// Identifies a request in a [`QueueSet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    number: u64,
    queue: u64,
}

/// The fate of a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// It has its seats.
    Seated(Ticket),
    /// It waits until [`QueueSet::dispatch`] returns its ticket.
    Queued(Ticket),
    /// There is neither a seat nor room in a queue.
    Rejected,
}

/// The seats and queues of one priority level.
#[derive(Debug, Default)]
pub struct QueueSet {
    limits: Limits,
    /// The queues that are not empty.
    queues: BTreeMap<u64, Queue>,
    /// The seats of each running request.
    running: BTreeMap<Ticket, u64>,
    occupied: u64,
    /// The virtual start time of the last dispatched request, in seats served.
    virtual_time: u64,
    issued: u64,
}

#[derive(Debug)]
struct Queue {
    /// The virtual start time of the first request.
    start: u64,
    /// The requests, each with the seats that it needs.
    waiting: VecDeque<(Ticket, u64)>,
}

impl QueueSet {
    /// Changes the limits. Running and waiting requests stay.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Adds a request of `flow` that needs `seats`. Unless it is rejected, it must [`leave`](Self::leave) again.
    pub fn arrive(&mut self, flow: u64, seats: u64) -> Arrival {
        self.issued += 1;
        if self.queues.is_empty() && self.has_room(seats) {
            let ticket = Ticket { number: self.issued, queue: 0 };
            self.seat(ticket, seats);
            return Arrival::Seated(ticket);
        }
        let length = |index: &u64| self.queues.get(index).map_or(0, |queue| queue.waiting.len() as u64);
        let shortest = deal(flow, &self.limits).into_iter().min_by_key(length);
        let Some(index) = shortest.filter(|index| length(index) < self.limits.queue_length) else {
            return Arrival::Rejected;
        };
        let (ticket, start) = (Ticket { number: self.issued, queue: index }, self.virtual_time);
        let queue = self.queues.entry(index).or_insert_with(|| Queue { start, waiting: VecDeque::new() });
        queue.waiting.push_back((ticket, seats));
        Arrival::Queued(ticket)
    }

    /// Removes a running or waiting request. Others may then be [dispatched](Self::dispatch).
    pub fn leave(&mut self, ticket: Ticket) {
        if let Some(seats) = self.running.remove(&ticket) {
            self.occupied -= seats;
        } else if let Some(queue) = self.queues.get_mut(&ticket.queue) {
            queue.waiting.retain(|(waiting, _)| *waiting != ticket);
            if queue.waiting.is_empty() {
                self.queues.remove(&ticket.queue);
            }
        }
    }

    /// Seats the next waiting request, if there is room for it.
    pub fn dispatch(&mut self) -> Option<Ticket> {
        let heads = self.queues.values().filter_map(|queue| Some((queue.start, *queue.waiting.front()?)));
        let (start, (ticket, seats)) = heads.min().filter(|(_, (_, seats))| self.has_room(*seats))?;
        let queue = self.queues.get_mut(&ticket.queue)?;
        queue.waiting.pop_front();
        queue.start += seats;
        if queue.waiting.is_empty() {
            self.queues.remove(&ticket.queue);
        }
        self.virtual_time = start;
        self.seat(ticket, seats);
        Some(ticket)
    }

    fn has_room(&self, seats: u64) -> bool {
        self.running.is_empty() || self.occupied + seats <= self.limits.seats
    }

    fn seat(&mut self, ticket: Ticket, seats: u64) {
        self.running.insert(ticket, seats);
        self.occupied += seats;
    }
}

/// Deals the distinct queues of a flow, reading its hash as a number in a mixed radix.
fn deal(mut flow: u64, limits: &Limits) -> Vec<u64> {
    let mut hand: Vec<u64> = Vec::new();
    for dealt in 0..limits.hand_size.min(limits.queues).min(MAX_HAND_SIZE) {
        let left = limits.queues - dealt;
        // The hand is sorted, so this skips the queues that are taken.
        let card = hand.iter().fold(flow % left, |card, taken| card + u64::from(*taken <= card));
        hand.insert(hand.partition_point(|taken| *taken < card), card);
        flow /= left;
    }
    hand
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { seats: 2, queues: 64, hand_size: 4, queue_length: 10 };

    fn set(limits: Limits) -> QueueSet {
        QueueSet { limits, ..QueueSet::default() }
    }

    fn ticket(arrival: Arrival) -> Ticket {
        let (Arrival::Seated(ticket) | Arrival::Queued(ticket)) = arrival else { panic!("rejected") };
        ticket
    }

    #[test]
    fn hands_are_distinct_and_cover_all_combinations() {
        let limits = Limits { queues: 6, hand_size: 3, ..LIMITS };
        let hands: std::collections::BTreeSet<_> = (0..120).map(|flow| deal(flow, &limits)).collect();
        assert_eq!(hands.len(), 20);
        assert!(hands.iter().all(|hand| hand[0] < hand[1] && hand[1] < hand[2] && hand[2] < 6));
    }

    #[test]
    fn flood_fills_only_its_hand_and_another_flow_overtakes_it() {
        let mut set = set(LIMITS);
        let mut running = ticket(set.arrive(1, 1));
        let accepted = (0..100).filter(|_| set.arrive(1, 1) != Arrival::Rejected).count();
        assert_eq!(accepted, 1 + 4 * 10);
        let other = ticket(set.arrive(0x1234_5678_9abc, 1));
        let turns = (1..).find(|_| {
            set.leave(running);
            running = set.dispatch().unwrap();
            assert_eq!(set.dispatch(), None, "only one seat was free");
            running == other
        });
        assert_eq!(turns, Some(5), "once after each of the flood's queues");
    }

    #[test]
    fn wide_request_runs_alone_and_cancelled_one_frees_its_place() {
        let mut set = set(LIMITS);
        let [first, wide, cancelled, last] = [1, 5, 1, 1].map(|seats| ticket(set.arrive(7, seats)));
        set.leave(cancelled);
        assert_eq!(set.dispatch(), None);
        set.leave(first);
        assert_eq!([set.dispatch(), set.dispatch()], [Some(wide), None]);
        set.leave(wide);
        assert_eq!([set.dispatch(), set.dispatch()], [Some(last), None]);
    }

    #[test]
    fn level_without_queues_rejects() {
        let mut set = set(Limits { seats: 1, ..Limits::default() });
        assert!(matches!([set.arrive(1, 1), set.arrive(2, 1)], [Arrival::Seated(_), Arrival::Rejected]));
    }
}
