//! Shares the time of a backup and the room on its target among namespaces.
//!
//! A backup goes in rounds. In each, the namespaces that are left share what is left, and an item that needs more than
//! its share continues in the next. The first round is short, and gives every item a turn. After it claims come before
//! all other data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skein_base::order::Order as _;

/// The divisor of the time and of the room in the first round.
const FIRST_ROUND_DIVISOR: u32 = 4;
/// The shortest turn, unless its namespace has less time left. Less would all go into listing.
const MIN_TURN: Duration = Duration::from_secs(3);
/// With less time than this, no round starts.
const MIN_ROUND: Duration = Duration::from_secs(1);
/// The room that is kept for the commit, unless that is over an eighth of what is free.
const COMMIT_RESERVE_BYTES: u64 = 64 << 20;

/// Something to save.
#[derive(Clone, Debug)]
pub struct Item {
    /// Its namespace.
    pub namespace: String,
    /// Whether it is a claim's local volume.
    pub is_claim: bool,
    /// Its size in the repository.
    pub stored_bytes: u64,
}

/// The share that an item has used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Its time.
    Time,
    /// Its room on the target.
    Room,
}

/// The next step of a backup. Items are given by their position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Run the hooks of a namespace, for at most this time.
    Hooks(String, Duration),
    /// Save an item for at most this time, adding at most these bytes, and then call [`Shares::end_turn`].
    Save(usize, Duration, Option<u64>),
    /// Commit what is saved so far, since another round follows.
    Commit,
    /// Record that an item has failed.
    GiveUp(usize, Limit),
}

/// The items of a backup that have yet to be saved.
pub struct Shares {
    items: Vec<Item>,
    /// The turns that are left in this round, by namespace.
    round: VecDeque<usize>,
    /// The items for a later round.
    waiting: BTreeMap<usize, Limit>,
    is_first_round: bool,
    /// Whether an item has left since the round began, so that the others' shares grow.
    has_shrunk: bool,
    is_committed: bool,
    hooked: BTreeSet<String>,
    /// The namespace that has its turn, and the time that will be left of the backup after it.
    turn: Option<(String, Duration)>,
}

impl Shares {
    /// Plans the first round.
    pub fn new(items: Vec<Item>) -> Self {
        let mut round = Vec::from_iter(0..items.len());
        round.order_by_key(|at| (&items[*at].namespace, !items[*at].is_claim));
        let (waiting, hooked, turn) = Default::default();
        let is_first_round = items.len() > 1;
        Self {
            items,
            round: round.into(),
            waiting,
            is_first_round,
            has_shrunk: false,
            is_committed: true,
            hooked,
            turn,
        }
    }

    /// Lists the items that are neither saved nor failed.
    pub fn pending(&self) -> impl Iterator<Item = usize> {
        self.round.iter().chain(self.waiting.keys()).copied()
    }

    /// Returns the next step, given the time that is left, and the room if the target tells it. `None` is the end.
    pub fn next(&mut self, left: Duration, free_bytes: Option<u64>) -> Option<Step> {
        while let Some(&at) = self.round.front() {
            let namespace = self.items[at].namespace.clone();
            let namespaces = BTreeSet::from_iter(self.round.iter().map(|it| &self.items[*it].namespace)).len() as u32;
            if self.hooked.insert(namespace.clone()) {
                return Some(Step::Hooks(namespace, left / (namespaces + 1)));
            }
            let share = left / namespaces / if self.is_first_round { FIRST_ROUND_DIVISOR } else { 1 };
            self.turn.take_if(|(other, _)| *other != namespace);
            let own = left.saturating_sub(self.turn.get_or_insert_with(|| (namespace.clone(), left - share)).1);
            let turns = self.round.iter().take_while(|it| self.items[**it].namespace == namespace).count() as u32;
            self.round.pop_front();
            if !own.is_zero() {
                let bytes = free_bytes.map(|free| self.allowance(at, free) / u64::from(namespaces));
                return Some(Step::Save(at, (own / turns).max(MIN_TURN.min(own)), bytes));
            }
            self.waiting.insert(at, Limit::Time);
        }
        self.between_rounds(left, free_bytes)
    }

    /// Records the end of an item's turn. Without a `limit` it was saved, or has failed.
    pub fn end_turn(&mut self, at: usize, limit: Option<Limit>, added_bytes: u64) {
        self.items[at].stored_bytes = self.items[at].stored_bytes.saturating_add(added_bytes);
        match limit {
            Some(limit) => drop(self.waiting.insert(at, limit)),
            None => (self.has_shrunk, self.is_committed) = (true, false),
        }
    }

    fn between_rounds(&mut self, left: Duration, free_bytes: Option<u64>) -> Option<Step> {
        if left < MIN_ROUND || self.waiting.is_empty() {
            return self.waiting.pop_first().map(|(at, limit)| Step::GiveUp(at, limit));
        }
        if !std::mem::replace(&mut self.is_committed, true) {
            return Some(Step::Commit);
        }
        let has_claims = self.waiting.keys().any(|at| self.items[*at].is_claim);
        let mut round =
            Vec::from_iter(self.waiting.keys().copied().filter(|at| self.items[*at].is_claim == has_claims));
        let too_large =
            round.iter().filter(|at| self.waiting[at] == Limit::Room && !self.has_shrunk && !self.is_first_round);
        if let Some(&largest) = too_large.max_by_key(|at| self.items[**at].stored_bytes) {
            self.waiting.remove(&largest);
            (self.items[largest].stored_bytes, self.has_shrunk) = (0, true);
            return Some(Step::GiveUp(largest, Limit::Room));
        }
        round.order_by_key(|at| &self.items[*at].namespace);
        self.waiting.retain(|at, _| !round.contains(at));
        (self.round, self.is_first_round, self.has_shrunk, self.turn) = (round.into(), false, false, None);
        self.next(left, free_bytes)
    }

    /// Returns the most that an item may add. Beyond its namespace's equal part of the target, it leaves room for the
    /// others' changes of the next nights. Other data than claims leaves more, also for its own namespace's claims.
    fn allowance(&self, at: usize, free: u64) -> u64 {
        let sum = |is_counted: &dyn Fn(&Item) -> bool| {
            self.items.iter().filter(|it| is_counted(it)).fold(0_u64, |sum, it| sum.saturating_add(it.stored_bytes))
        };
        let (item, all) = (&self.items[at], sum(&|_| true));
        let (own, pool) = (sum(&|it| it.namespace == item.namespace), free.saturating_add(all));
        let part =
            (pool / BTreeSet::from_iter(self.items.iter().map(|it| &it.namespace)).len() as u64).saturating_sub(own);
        let (part, reserve) = match item.is_claim {
            true => (part, (all - own).min(pool / 10)),
            false => (part / 2, (all - item.stored_bytes).min(pool / 2)),
        };
        let spare = free - COMMIT_RESERVE_BYTES.min(free / 8);
        let divisor = if self.is_first_round && !item.is_claim { FIRST_ROUND_DIVISOR } else { 1 };
        part.max(spare.saturating_sub(reserve)).min(spare) / u64::from(divisor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Runs a backup of 1,000 s of items that each take some seconds and MiB. Returns the positions of the saved ones.
    fn saved(demands: &[(&str, bool, u64, u64)], mut free: u64) -> Vec<usize> {
        let item = |it: &(&str, bool, u64, u64)| Item { namespace: it.0.into(), is_claim: it.1, stored_bytes: 0 };
        let (mut shares, mut left) = (Shares::new(demands.iter().map(item).collect()), Duration::from_secs(1_000));
        let (mut done, mut saved) = (vec![0.0; demands.len()], Vec::new());
        while let Some(step) = shares.next(left, Some(free)) {
            match step {
                Step::Save(at, time, bytes) => {
                    let (seconds, size) = (demands[at].2 as f64, (demands[at].3 * MIB) as f64);
                    let (by_time, by_room) = (time.as_secs_f64() / seconds, bytes.unwrap() as f64 / size);
                    let part = f64::min(1.0 - done[at], by_time.min(by_room));
                    let limit = if by_time < by_room { Limit::Time } else { Limit::Room };
                    let limit = (part < 1.0 - done[at]).then_some(limit);
                    (done[at], free) = (done[at] + part, free - (part * size) as u64);
                    left = left.saturating_sub(Duration::from_secs_f64(part * seconds));
                    saved.extend(limit.is_none().then_some(at));
                    shares.end_turn(at, limit, (part * size) as u64);
                }
                Step::GiveUp(at, Limit::Room) => free += (done[at] * (demands[at].3 * MIB) as f64) as u64,
                Step::Hooks(..) | Step::Commit | Step::GiveUp(..) => {}
            }
        }
        saved.sort_unstable();
        saved
    }

    #[test]
    fn a_namespace_with_many_endless_claims_takes_only_its_share_of_the_time() {
        let mut demands = vec![("z", true, 300, 1)];
        demands.extend([("a", true, 1_000_000, 1); 500]);
        assert_eq!(saved(&demands, 10_000 * MIB), [0]);
    }

    #[test]
    fn an_item_that_does_not_fit_fails_alone() {
        assert_eq!(saved(&[("a", true, 1, 4_000), ("b", true, 1, 600), ("c", true, 1, 5)], 1_000 * MIB), [1, 2]);
    }

    #[test]
    fn one_large_item_gets_what_the_others_leave() {
        assert_eq!(saved(&[("a", true, 900, 800), ("b", true, 10, 5), ("c", false, 10, 5)], 1_000 * MIB), [0, 1, 2]);
    }

    #[test]
    fn other_data_does_not_crowd_out_a_claim() {
        assert_eq!(saved(&[("a", false, 1_000_000, 1), ("b", true, 800, 1)], 1_000 * MIB), [1]);
        assert_eq!(saved(&[("a", false, 1, 10_000_000), ("b", true, 1, 700)], 1_000 * MIB), [1]);
    }
}
