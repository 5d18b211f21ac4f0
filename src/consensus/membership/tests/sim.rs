//! A simulator for many failure detectors on one clock. Links take 1 to 20 ms and lose messages, and members die, stall
//! or are partitioned. A stalled member does nothing and its messages queue up. When it wakes, it handles a tick first.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use skein_base::ids::NodeId;

use crate::membership::*;

use super::{TICK, ms};

const START: Duration = Duration::from_secs(1_000);

enum Event {
    Arrives { from: usize, message: Message },
    Tick,
    Stalls,
    Wakes,
}

/// Ranges for the interval between a member's stalls and for their duration, in milliseconds.
#[derive(Clone, Copy)]
pub struct Stalls {
    pub interval: (u64, u64),
    pub duration: (u64, u64),
}

struct Member {
    id: NodeId,
    machine: Membership,
    dead: bool,
    /// The start of the current stall, and the messages queued during it.
    stalled: Option<Mono>,
    waiting: Vec<(usize, Message)>,
    stalls: Option<Stalls>,
}

pub struct SimCluster {
    pub now: Mono,
    members: Vec<Member>,
    indexes: BTreeMap<NodeId, usize>,
    queue: BTreeMap<(Mono, u64), (usize, Event)>,
    serial: u64,
    random: StdRng,
    /// Message loss, per thousand.
    loss_per_mille: u32,
    /// The cut links, as (from, to).
    pub cut_links: BTreeSet<(usize, usize)>,
    /// State changes, as (time, observer, member, state).
    pub changes: Vec<(Duration, usize, usize, State)>,
    pub sent: usize,
    /// The site of each member, if there are several, and the number of messages sent between sites.
    sites: Vec<usize>,
    pub sent_between_sites: usize,
    /// The arrival time of the last message on each link between sites.
    last_arrivals: BTreeMap<(usize, usize), Mono>,
}

impl SimCluster {
    pub fn new(count: usize, seed: u64, loss_per_mille: u32, config: Config) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let now = Mono(START);
        let ids: Vec<NodeId> = (0..count).map(|_| NodeId(random.random())).collect();
        let member = |id: &NodeId| {
            let machine = Membership::new(*id, config, seed);
            Member { id: *id, machine, dead: false, stalled: None, waiting: Vec::new(), stalls: None }
        };
        let mut sim = Self {
            now,
            members: ids.iter().map(member).collect(),
            indexes: ids.iter().copied().zip(0..).collect(),
            queue: BTreeMap::new(),
            serial: 0,
            random,
            loss_per_mille,
            cut_links: BTreeSet::new(),
            changes: Vec::new(),
            sent: 0,
            sites: Vec::new(),
            sent_between_sites: 0,
            last_arrivals: BTreeMap::new(),
        };
        for at in 0..count {
            let others = ids.iter().filter(|id| **id != ids[at]).copied().collect();
            sim.input(at, Input::Members(others));
            let first = sim.random_duration((0, 99));
            sim.schedule(sim.now + first, at, Event::Tick);
        }
        sim
    }

    fn random_duration(&mut self, (min, max): (u64, u64)) -> Duration {
        ms(self.random.random_range(min..=max))
    }

    fn schedule(&mut self, when: Mono, at: usize, event: Event) {
        self.serial += 1;
        self.queue.insert((when, self.serial), (at, event));
    }

    /// Makes all but the first `trusted` members workers.
    pub fn set_workers(&mut self, trusted: usize) {
        let workers: BTreeSet<_> = self.members[trusted..].iter().map(|member| member.id).collect();
        self.members.iter_mut().for_each(|member| member.machine.set_workers(workers.clone()));
    }

    /// Makes a member send a rumor to all others.
    pub fn spread(&mut self, from: usize, about: usize, incarnation: u64, accusers: &[usize]) {
        let accusers = accusers.iter().map(|at| self.members[*at].id).collect();
        let message = Message::News(vec![Rumour { about: self.members[about].id, incarnation, accusers }]);
        (0..self.members.len()).filter(|to| *to != from).for_each(|to| self.send(from, to, &message));
    }

    /// Turns on ring monitoring, with the members at `sites`. They know the sites if these are `labelled`.
    pub fn use_rings(&mut self, sites: &[usize], labelled: bool) {
        self.sites = sites.to_vec();
        let labels = self.members.iter().zip(sites).map(|(member, site)| (member.id, site.to_string()));
        let labels: BTreeMap<_, _> = labels.filter(|_| labelled).collect();
        self.members.iter_mut().for_each(|member| member.machine.use_rings(self.now, labels.clone()));
    }

    pub fn id(&self, at: usize) -> NodeId {
        self.members[at].id
    }

    /// Returns the arrival time over TCP on lines with a round trip of 150 ms and 2 % loss. Site 0 relays for the others.
    fn arrival_between_sites(&mut self, from: usize, to: usize) -> Mono {
        self.sent_between_sites += 1;
        let mut arrives = self.now;
        for _ in [from, to].iter().filter(|end| self.sites[**end] != 0) {
            let losses = (0..3).take_while(|_| self.random.random_ratio(2, 100)).count();
            arrives = arrives + ms(75 + [0, 400, 1_100, 2_500][losses]);
        }
        let last = self.last_arrivals.entry((from, to)).or_default();
        *last = arrives.max(*last);
        *last
    }

    pub fn kill(&mut self, at: usize) {
        self.members[at].dead = true;
    }

    /// Makes a member stall periodically from now on.
    pub fn stalls(&mut self, at: usize, stalls: Stalls) {
        self.members[at].stalls = Some(stalls);
        let wait = self.random_duration((0, stalls.interval.1));
        self.schedule(self.now + wait, at, Event::Stalls);
    }

    pub fn state(&self, at: usize, of: usize) -> State {
        self.members[at].machine.state(&self.members[of].id)
    }

    pub fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= until) {
            self.now = next.key().0;
            let (at, event) = next.remove();
            if !self.members[at].dead {
                self.handle_event(at, event);
            }
        }
        self.now = until;
    }

    fn handle_event(&mut self, at: usize, event: Event) {
        match event {
            Event::Arrives { from, message } if self.members[at].stalled.is_some() => {
                self.members[at].waiting.push((from, message));
            }
            Event::Arrives { from, message } => self.received(at, from, message),
            Event::Tick => {
                if self.members[at].stalled.is_none() {
                    self.input(at, Input::Tick);
                }
                self.schedule(self.now + TICK, at, Event::Tick);
            }
            Event::Stalls => {
                let Some(stalls) = self.members[at].stalls else { return };
                self.members[at].stalled = Some(self.now);
                let long = self.random_duration(stalls.duration);
                self.schedule(self.now + long, at, Event::Wakes);
            }
            Event::Wakes => {
                self.members[at].stalled = None;
                self.input(at, Input::Tick);
                for (from, message) in std::mem::take(&mut self.members[at].waiting) {
                    self.received(at, from, message);
                }
                if let Some(stalls) = self.members[at].stalls {
                    let wait = self.random_duration(stalls.interval);
                    self.schedule(self.now + wait, at, Event::Stalls);
                }
            }
        }
    }

    fn received(&mut self, at: usize, from: usize, message: Message) {
        let from = self.members[from].id;
        self.input(at, Input::Received { from, message });
    }

    pub fn input(&mut self, at: usize, input: Input) {
        for output in self.members[at].machine.handle(self.now, input) {
            match output {
                Output::Send { to, message } => self.send(at, self.indexes[&to], &message),
                Output::Changed { peer, state } => {
                    self.changes.push((self.now.0 - START, at, self.indexes[&peer], state));
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, message: &Message) {
        self.sent += 1;
        if self.cut_links.contains(&(from, to)) || self.random.random_ratio(self.loss_per_mille, 1_000) {
            return;
        }
        let message = Message::of_bytes(&message.to_bytes()).expect("the message round-trips");
        let hash = (from.min(to) * 7_919 + from.max(to) * 104_729) as u64 % 19_000;
        let arrives = if self.sites.get(from) == self.sites.get(to) {
            self.now + Duration::from_micros(1_000 + hash)
        } else {
            self.arrival_between_sites(from, to)
        };
        self.schedule(arrives, to, Event::Arrives { from, message });
    }
}
