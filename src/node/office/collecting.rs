//! The leader's part in collecting tombstones: seals them in batches, and moves the horizon and what follows it.

use std::time::Duration;

use skein_base::features::Feature;
use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, ProposalId, Undecided};
use skein_state::store::{Horizon, HorizonProgress, RecordId, Store};

use crate::cluster::{Cluster, HORIZON};

use super::Desk;

/// A horizon's time is counted in slices, so that it passes under leaders that do not last.
const SLICES: u32 = 8;
/// How often the leader looks, as a part of a horizon's time: every ten seconds of a day.
const LOOKS: u32 = 8_640;
/// For how long, as a part of a horizon's time, a leader concludes nothing from an absence: the first hour.
const UNSURE: u32 = 24;

/// How far the leader is with it.
pub(super) struct Collecting {
    /// How long a horizon takes.
    period: Duration,
    /// How many tombstones are not left to wait for its end.
    many: usize,
    next_look: Mono,
    /// Up to when slices are counted.
    counted: Mono,
    /// The batch that is to be decided when it is durable.
    sealed: Option<RecordId>,
    /// What is being decided, and the horizon that this leader acks with it.
    proposed: Option<(ProposalId, Option<u64>)>,
    /// Whether it may conclude from absences.
    sure: bool,
}

impl Collecting {
    pub fn new(period: Duration, many: usize) -> Self {
        let start = Mono::default();
        Self { period, many, next_look: start, counted: start, sealed: None, proposed: None, sure: false }
    }

    /// Begins a term of office: nothing is concluded from an absence at first.
    pub fn begin(&mut self, now: Mono, store: &mut Store, members: usize) {
        *self = Self { counted: now, next_look: now, ..Self::new(self.period, self.many) };
        if members > 1 {
            store.set_complete(false);
        }
    }

    /// Proposes what may be dropped and forgotten now, if there is anything.
    fn collection(&mut self, store: &Store, cluster: &mut Cluster) -> Option<election::Input> {
        let me = store.node_id();
        let standing = |id: &NodeId| if *id == me { store.horizon_progress() } else { cluster.horizons.standing(id) };
        let standings: Vec<HorizonProgress> = cluster.peers.members.iter().map(|member| standing(&member.id)).collect();
        let floor = standings.iter().map(|s| s.acked).min().unwrap_or(0);
        let known = cluster.registered_horizon()?;
        let young = standings.iter().filter(|s| s.acked >= known.floor);
        let cleared = young.map(|s| s.floor).min().unwrap_or(0);
        let wanted = known.collected(floor, cleared);
        (wanted != known).then(|| self.propose(cluster, &wanted, None))
    }

    /// Proposes the next horizon, when it is time and there is something to collect. `idle`: whether the controllers have nothing
    /// left to do.
    fn advance(&mut self, now: Now, store: &mut Store, cluster: &mut Cluster, idle: bool) -> Option<election::Input> {
        let known = cluster.registered_horizon().unwrap_or_default();
        if let Some(batch) = self.sealed {
            if !store.is_durable(batch) {
                return None;
            }
            self.sealed = None;
            let next = known.advanced(store.horizon_progress().acked, batch);
            return Some(self.propose(cluster, &next, Some(next.number)));
        }
        if may_hurry(cluster, &known, idle) && store.has_unsealed(self.many) {
            self.sealed = store.seal(now);
            self.next_look = now.mono;
            return None;
        }
        let slice = self.period / SLICES;
        let passed = u32::try_from(now.mono.since(self.counted).as_nanos() / slice.as_nanos().max(1));
        let passed = passed.unwrap_or(SLICES).min(SLICES);
        if passed == 0 || !store.has_unsealed(1) {
            return None;
        }
        self.counted = now.mono;
        if known.slices.saturating_add(passed) >= SLICES {
            self.sealed = store.seal(now);
            self.next_look = now.mono;
            return None;
        }
        Some(self.propose(cluster, &known.later(passed), None))
    }

    fn propose(&mut self, cluster: &mut Cluster, horizon: &Horizon, acks: Option<u64>) -> election::Input {
        let id = cluster.leading.number();
        self.proposed = Some((id, acks));
        election::Input::Propose { id, key: HORIZON.into(), value: horizon.to_bytes() }
    }

    /// The election says what became of a proposal.
    pub fn decided(&mut self, store: &mut Store, id: ProposalId, result: Result<(), Undecided>) {
        let Some((_, acks)) = self.proposed.take_if(|(proposed, _)| *proposed == id) else { return };
        if result.is_ok() {
            // It holds what it sealed.
            acks.into_iter().for_each(|number| store.ack(number));
        }
    }
}

/// Tells whether the next horizon may come before its time. How many of them a member may be behind stands for days: so only
/// while all members answer and have done with the last one, which who goes away now has not with the next. And only
/// when the controllers have nothing left to do: they look for what the deleted owned by its tombstone.
fn may_hurry(cluster: &Cluster, known: &Horizon, idle: bool) -> bool {
    known.cleared == known.number && !cluster.peers.is_anyone_silent() && idle
}

impl Desk {
    /// The election says what became of a proposal.
    pub fn horizon_decided(&mut self, store: &mut Store, id: ProposalId, result: Result<(), Undecided>) {
        self.collecting.decided(store, id, result);
    }

    /// Does, as the leader, what is due about tombstones. Returns what is to be decided about them.
    pub(super) fn collect_tombstones(
        &mut self,
        now: Now,
        store: &mut Store,
        cluster: &mut Cluster,
    ) -> Option<election::Input> {
        let office = cluster.leading.since()?;
        if now.mono < self.collecting.next_look {
            return None;
        }
        self.collecting.next_look = now.mono + self.collecting.period / LOOKS;
        let sole = cluster.peers.members.iter().count() == 1;
        if sole {
            // Nobody else could know better.
            store.ack(store.horizon());
        }
        if store.is_too_old() || cluster.horizons.may_be_behind() || self.collecting.proposed.is_some() {
            return None;
        }
        let settled = now.mono.since(office) >= self.collecting.period / UNSURE && cluster.knows_most();
        if !sole && settled && !self.collecting.sure {
            self.collecting.sure = true;
            store.set_complete(true);
            self.look_at_everything();
        }
        if !cluster.leading.may_use(Feature::Horizon) {
            return None;
        }
        let idle = self.work.is_done(now.mono);
        self.collecting.collection(store, cluster).or_else(|| self.collecting.advance(now, store, cluster, idle))
    }
}
