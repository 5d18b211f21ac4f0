//! When others come back: nothing is decided on half of what they bring.
//!
//! What a member did while it was away comes record by record, over many turns and from whoever is connected first. On
//! the way there the view shows ReplicaSets whose pods have not come, sizes that were changed again, and pods on nodes that
//! are about to answer. Who decides on that makes pods that nobody needs, or ends some that are wanted.
//!
//! So from the first *sign* that somebody is back, controllers and scheduler rest until all that answer, or are connected, are
//! heard out: an exchange with each that began after it answered is shown. A sign is a connection to a member that did not
//! answer, an answer, or a record of its own that another member passes on. Those that were away with it come within moments, and
//! what they run would be taken for lost: for [`HOPE`] they are waited for too.
//!
//! What is new and was made on this side does not wait: nobody who was away can know of it.
//!
//! *Bounded.* Who never completes an exchange holds up nothing for long: [`MOST`] at a time, and a tenth of the time.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_base::ids::{NodeId, Uid};
use skein_base::time::{Mono, Now};
use skein_object::{Key, kinds};
use skein_state::store::{Snapshot, Store, WatchEvent};

use super::Cluster;
use super::peers::Peers;

/// How long others that are still silent are waited for after a sign of somebody.
const HOPE: Duration = Duration::from_millis(2_500);
/// For how long nothing is decided at most.
const MOST: Duration = Duration::from_secs(6);
/// How many times as long it takes until as much may be waited again.
const RECOVERY: u32 = 10;
/// How many controllers one above the other are looked at.
const LEVELS: usize = 4;

/// Whether others are waited for, and what goes on all the same.
#[derive(Debug)]
pub(crate) struct Returns {
    /// When somebody last gave a sign of being back.
    sign: Option<Mono>,
    /// Since when it is waited, if it is.
    since: Option<Mono>,
    /// For how long it may still be waited, as of when.
    left: Duration,
    counted: Mono,
    /// Whether all was waited that may be, and has not been recovered yet.
    spent: bool,
    /// What was made on this side since then.
    fresh: BTreeSet<Uid>,
}

impl Returns {
    pub fn new(now: Mono) -> Self {
        Self { sign: None, since: None, left: MOST, counted: now, spent: false, fresh: BTreeSet::new() }
    }

    /// Somebody who did not answer is back, or about to be.
    pub fn sign(&mut self, now: Mono) {
        self.sign = Some(now);
    }

    /// Tells whether somebody is waited for, or may have to be.
    fn is_alert(&self, now: Mono) -> bool {
        self.since.is_some() || self.sign.is_some_and(|at| now.since(at) < HOPE)
    }

    /// Looks whether others are to be waited for. `half`: somebody answers who is not heard out; `missing`: somebody does not
    /// answer.
    fn look(&mut self, now: Mono, half: bool, missing: bool) {
        let passed = now.since(self.counted);
        self.counted = now;
        self.left = match self.since {
            Some(_) => self.left.saturating_sub(passed),
            None => MOST.min(self.left + passed / RECOVERY),
        };
        self.spent = self.left.is_zero() || self.spent && self.left < MOST;
        let hopes = missing && self.sign.is_some_and(|at| now.since(at) < HOPE);
        if (half || hopes) && !self.spent {
            self.since.get_or_insert(now);
        } else {
            self.since = None;
            self.fresh.clear();
        }
    }

    /// Notes what is made on this side while others are waited for.
    pub(super) fn notice(&mut self, store: &Store, peers: &Peers, event: &WatchEvent) {
        let (Some(since), None, Some(new)) = (self.since, &event.old, &event.new) else { return };
        if new.controller.is_some() || *new.key.kind == kinds::EVENT {
            return;
        }
        let me = store.node_id();
        let was_here = |id: &NodeId| *id == me || peers.answers_since_before(id, since);
        if store.is_made_by(new.uid, was_here) {
            self.fresh.insert(new.uid);
        }
    }

    /// Tells whether decisions wait for somebody who is back.
    pub fn waits_for_others(&self) -> bool {
        self.since.is_some()
    }

    /// Tells whether an object may be decided about: nobody is waited for, or nobody who is can know of it.
    pub fn may_decide_about(&self, view: &Snapshot, key: &Key) -> bool {
        if !self.waits_for_others() {
            return true;
        }
        if self.fresh.is_empty() {
            return false;
        }
        let chain = std::iter::successors(view.get(key), |entry| view.by_uid(entry.controller?));
        chain.take(LEVELS).any(|entry| self.fresh.contains(&entry.uid))
    }
}

impl Cluster {
    /// Looks whether somebody is back and not heard out, so that decisions wait.
    pub fn look_for_returns(&mut self, now: Now) {
        // Nobody begins to return without a sign, but to who has just begun to decide. Members may be many.
        let is_new = self.in_office_since().is_some_and(|since| now.mono.since(since) < HOPE);
        let looks = self.decides().is_some() && (is_new || self.returns.is_alert(now.mono));
        let half = looks && self.is_anyone_returning();
        let missing = looks && self.peers.is_anyone_silent();
        self.returns.look(now.mono, half, missing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(Duration::from_secs(100) + Duration::from_millis(millis))
    }

    /// Looks every 100 ms from one moment to another. Returns for how long it was waited.
    fn waited(returns: &mut Returns, times: std::ops::Range<u64>, half: bool, missing: bool) -> u64 {
        let mut waited = 0;
        for millis in times.step_by(100) {
            returns.look(at(millis), half, missing);
            waited += 100 * u64::from(returns.since.is_some());
        }
        waited
    }

    #[test]
    fn who_is_back_is_heard_out_and_who_was_away_with_it_is_hoped_for() {
        let mut returns = Returns::new(at(0));
        assert_eq!(waited(&mut returns, 0..10_000, false, true), 0, "nobody is back");
        returns.sign(at(10_000));
        assert_eq!(waited(&mut returns, 10_000..11_000, true, true), 1_000);
        assert_eq!(waited(&mut returns, 11_000..20_000, false, true), 1_500);
        returns.sign(at(20_000));
        assert_eq!(waited(&mut returns, 20_000..20_300, true, false), 300);
        assert_eq!(waited(&mut returns, 20_300..30_000, false, false), 0, "all are here");
    }

    #[test]
    fn who_never_is_heard_out_holds_up_nothing_for_long() {
        let mut returns = Returns::new(at(0));
        assert_eq!(waited(&mut returns, 0..20_000, true, false), 6_000);
        let hour = waited(&mut returns, 20_000..3_620_000, true, false);
        assert!((300_000..=360_000).contains(&hour), "{hour} ms of an hour");
    }
}
