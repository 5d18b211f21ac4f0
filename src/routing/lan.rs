//! Which node answers for an address of the LAN. The nodes settle that on the LAN itself, so it needs no leader and no agent,
//! and every LAN of a cluster has a holder of its own.
//!
//! The holder *beats*. A node that has heard nothing for a while *asks* who has the address, and takes it if nobody says so:
//! a device that has it keeps it. Nobody takes it from a holder, so a node that comes back causes no second move. When two
//! holders meet after a cut, the one with the lower [`Claim`] gives way.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Mono;

/// How often a holder beats.
pub const BEAT: Duration = Duration::from_millis(300);
/// After so long without a beat the first node asks; the last one up to 255 ms later.
const SILENCE: Duration = Duration::from_millis(1_000);
/// How long an answer is waited for.
const ASKING: Duration = Duration::from_millis(200);
/// How often a new holder tells everybody, since frames get lost.
const ANNOUNCEMENTS: u8 = 3;

/// A holder's right to an address; the greater wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// How many nodes it hears: one that was cut off has not been serving the clients.
    pub company: u16,
    /// One more than that of the holder before it.
    pub term: u32,
    /// Its lot.
    pub lot: u32,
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
        Self { claim, company: 0, stage: Stage::Waiting, due: now.0 + stagger(lot) }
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
    pub fn tick(&mut self, now: Mono, company: u16) -> Option<Say> {
        if now.0 < self.due {
            return None;
        }
        // One that comes back hears the others before it hears the holder, and must still count as who it was meanwhile.
        self.claim.company = company.min(std::mem::replace(&mut self.company, company));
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
        Some(if announcements > 0 { Say::Announce(self.claim) } else { Say::Beat(self.claim) })
    }

    /// Another says that it has the address: a node by its claim, or some device.
    pub fn heard(&mut self, now: Mono, other: Option<Claim>) {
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
mod tests {
    use super::*;

    /// Lets three seats talk for so many milliseconds, all but the one that is `cut` off. Returns who has announced to others.
    fn run(seats: &mut [Seat], now: &mut Mono, millis: u32, cut: Option<usize>) -> Vec<usize> {
        let mut announced = Vec::new();
        for _ in 0..millis {
            *now = *now + Duration::from_millis(1);
            for n in 0..3 {
                let said = seats[n].tick(*now, cut.map_or(3, |cut| if cut == n { 1 } else { 2 }));
                for other in (0..3).filter(|other| *other != n && cut.is_none_or(|cut| cut != n && cut != *other)) {
                    match (said, seats[other].holds()) {
                        (Some(Say::Ask), Some(claim)) => seats[n].heard(*now, Some(claim)),
                        (Some(Say::Beat(claim) | Say::Announce(claim)), _) => seats[other].heard(*now, Some(claim)),
                        _ => {}
                    }
                    announced.extend(matches!(said, Some(Say::Announce(_))).then_some(n));
                }
            }
        }
        announced.dedup();
        announced
    }

    fn holders(seats: &[Seat]) -> Vec<usize> {
        (0..3).filter(|n| seats[*n].holds().is_some()).collect()
    }

    #[test]
    fn an_address_moves_within_two_seconds_and_stays_whoever_comes_back() {
        for phase in (0..300).step_by(20) {
            for (cut, next) in [(0, 1), (2, 0)] {
                let mut now = Mono::default();
                let mut seats = [10, 130, 255].map(|lot| Seat::new(now, lot));
                assert_eq!(run(&mut seats, &mut now, 2_000, None), [0]);
                run(&mut seats, &mut now, 1_500, Some(cut));
                assert!(holders(&seats).contains(&next));
                run(&mut seats, &mut now, 3_000 + phase, Some(cut));
                assert!(!run(&mut seats, &mut now, 5_000, None).contains(&cut), "{phase} {cut}");
                assert_eq!(holders(&seats), [next]);
            }
        }
    }

    #[test]
    fn a_device_that_has_the_address_keeps_it() {
        let mut seat = Seat::new(Mono::default(), 0);
        for _ in 0..5 {
            let now = seat.due();
            assert_eq!(seat.tick(now, 1), Some(Say::Ask));
            seat.heard(now, None);
        }
    }
}
