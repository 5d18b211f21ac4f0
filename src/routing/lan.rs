//! Which node answers for an address of the LAN. The nodes settle that on the LAN itself, so it needs no leader and no agent,
//! and every LAN of a cluster has a holder of its own.
//!
//! The holder *beats*. A node that has heard nothing for a while *asks* who has the address, and takes it if nobody says so:
//! a device that has it keeps it. When two holders meet after a cut, the one with the lower [`Claim`] gives way.
//!
//! One broken link must not split the address, so a node that hears the holder *relays* its claim to a node that asks, and to a
//! second holder. A node takes the address from a living holder only if it reaches more of the Services there ([`Fitness`]),
//! so a node that comes back causes no second move.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use skein_base::time::Mono;

use super::fence::Freshness;

/// How often a holder beats.
pub const BEAT: Duration = Duration::from_millis(300);
/// After so long without a beat the first node asks; the last one up to 255 ms later.
const SILENCE: Duration = Duration::from_millis(1_000);
/// How long an answer is waited for.
const ASKING: Duration = Duration::from_millis(200);
/// How often a new holder tells everybody, since frames get lost.
const ANNOUNCEMENTS: u8 = 3;
/// Maximum age of a beat that is relayed. Below [`SILENCE`], so that a dead holder is not kept alive.
const RELAY_MAX_AGE: Duration = Duration::from_millis(700);
/// Time for which a node must serve better than the holder to take over: all nodes notice a dead one within that.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// Time for which a holder announces itself after losing sight of a node, which may have taken the address too.
const REANNOUNCE_FOR: Duration = Duration::from_secs(3);
/// [`Claim::missing`] of a node whose routes are outdated.
const OUTDATED: u16 = u16::MAX;

/// A node's hardware address on the LAN.
pub type Station = [u8; 6];

/// A measure of how well this node would serve an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    company: u16,
    missing: u16,
    /// Whether its agent is there, without which it cannot tell that it serves better.
    may_take_over: bool,
}

impl Fitness {
    /// Creates it of the values that [`Claim::company`] and [`Claim::missing`] describe.
    pub fn new(company: usize, missing: usize, freshness: Freshness) -> Self {
        if freshness == Freshness::Outdated {
            return Self { company: 0, missing: OUTDATED, may_take_over: false };
        }
        Self {
            company: company.try_into().unwrap_or(u16::MAX),
            missing: missing.try_into().unwrap_or(OUTDATED).min(OUTDATED - 1),
            may_take_over: freshness == Freshness::Current,
        }
    }
}

/// A frame about the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Another node asks who has it.
    Ask,
    /// Its holder speaks.
    Holder(Claim),
    /// Another node has just heard a holder.
    Relayed(Claim),
    /// A device that is no node has it.
    Device,
}

/// A holder's right to an address; the greater wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// How many nodes it hears: one that was cut off has not been serving the clients.
    pub company: u16,
    /// One more than that of the holder before it.
    pub term: u32,
    /// Its lot.
    pub lot: u32,
    /// The weight of the Services at the address whose pods it does not reach. Older builds send 0. It comes last, since
    /// all builds must order claims alike.
    #[serde(default)]
    pub missing: u16,
}

/// What to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Say {
    /// Who has it?
    Ask,
    /// I still have it; changes nobody's cache.
    Beat(Claim),
    /// I have it: all are to send here.
    Announce(Claim),
}

/// One node's part in one address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Seat {
    claim: Claim,
    /// How many nodes it heard at the last tick.
    company: u16,
    stage: Stage,
    due: Duration,
    #[serde(skip)]
    fitness: Fitness,
    /// The last claim that a holder itself was heard to make, and when.
    #[serde(skip)]
    last_beat: Option<(Station, Claim, Mono)>,
    /// Since when this node would serve better than the holder.
    #[serde(skip)]
    better_since: Option<Mono>,
    #[serde(skip)]
    announce_until: Mono,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Stage {
    Waiting,
    Asking,
    Holding { announcements: u8 },
}

impl Seat {
    /// Begins by asking, after a time that differs by `lot`.
    pub fn new(now: Mono, lot: u32) -> Self {
        let claim = Claim { lot, ..Claim::default() };
        let (company, fitness, last_beat, better_since, announce_until) = Default::default();
        let due = now.0 + stagger(lot);
        Self { claim, company, stage: Stage::Waiting, due, fitness, last_beat, better_since, announce_until }
    }

    /// Returns its claim, if this node answers for the address.
    pub fn holds(&self) -> Option<Claim> {
        matches!(self.stage, Stage::Holding { .. }).then_some(self.claim)
    }

    /// Returns when [`Seat::tick`] has something to do.
    pub fn due(&self) -> Mono {
        Mono(self.due)
    }

    /// Lets time pass.
    pub fn tick(&mut self, now: Mono, fitness: Fitness) -> Option<Say> {
        let Fitness { company, missing, .. } = fitness;
        if company < std::mem::replace(&mut self.fitness, fitness).company {
            self.announce_until = now + REANNOUNCE_FOR;
        }
        if now.0 < self.due {
            return None;
        }
        // One that comes back hears the others before it hears the holder, and must still count as who it was meanwhile.
        self.claim.company = company.min(std::mem::replace(&mut self.company, company));
        self.claim.missing = missing;
        let announcements = match self.stage {
            Stage::Waiting => {
                (self.stage, self.due) = (Stage::Asking, now.0 + ASKING);
                return Some(Say::Ask);
            }
            Stage::Asking => {
                self.claim = Claim { company, term: self.claim.term.wrapping_add(1), ..self.claim };
                ANNOUNCEMENTS
            }
            Stage::Holding { announcements } => announcements,
        };
        (self.stage, self.due) = (Stage::Holding { announcements: announcements.saturating_sub(1) }, now.0 + BEAT);
        let announces = announcements > 0 || missing == 0 && now < self.announce_until;
        Some(if announces { Say::Announce(self.claim) } else { Say::Beat(self.claim) })
    }

    /// Takes in a frame. Returns the claims to relay, each with its receiver. A holder answers questions by [`Seat::holds`].
    pub fn receive(&mut self, now: Mono, from: Station, heard: Heard) -> Vec<(Station, Claim)> {
        let is_fresh = |(station, _, at): &(Station, Claim, Mono)| *station != from && now.since(*at) < RELAY_MAX_AGE;
        let other_holder = self.last_beat.filter(is_fresh).filter(|_| self.holds().is_none());
        match heard {
            Heard::Ask => return other_holder.map(|(_, claim, _)| (from, claim)).into_iter().collect(),
            Heard::Relayed(claim) => self.heard(now, Some(claim)),
            Heard::Device => self.heard(now, None),
            Heard::Holder(claim) => {
                self.heard(now, Some(claim));
                self.consider_takeover(now, claim);
                self.last_beat = Some((from, claim, now));
                if let Some((station, other, _)) = other_holder {
                    return vec![(from, other), (station, claim)];
                }
            }
        }
        Vec::new()
    }

    fn consider_takeover(&mut self, now: Mono, holder: Claim) {
        let Fitness { company, missing, may_take_over } = self.fitness;
        // With less company its claim would lose against the holder's.
        let is_better = may_take_over && missing < holder.missing && company >= holder.company;
        let was_heard = self.last_beat.is_some_and(|(_, _, at)| now.since(at) < SILENCE);
        let since = self.better_since.filter(|_| was_heard).unwrap_or(now);
        self.better_since = Some(since).filter(|_| is_better && self.holds().is_none());
        if self.better_since.is_some() && (holder.missing == OUTDATED || now.since(since) >= TAKEOVER_DELAY) {
            (self.stage, self.due, self.company, self.better_since) = (Stage::Asking, now.0, company, None);
        }
    }

    /// Another says that it has the address: a node by its claim, or some device.
    fn heard(&mut self, now: Mono, other: Option<Claim>) {
        if self.holds().is_some() && other.is_some_and(|other| other < self.claim) {
            (self.stage, self.due) = (Stage::Holding { announcements: ANNOUNCEMENTS }, now.0);
            return;
        }
        self.claim.term = other.map_or(self.claim.term, |other| other.term);
        (self.stage, self.due) = (Stage::Waiting, now.0 + SILENCE + stagger(self.claim.lot));
    }
}

fn stagger(lot: u32) -> Duration {
    Duration::from_millis(u64::from(lot % 256))
}

#[cfg(test)]
#[path = "lan_tests.rs"]
mod tests;
