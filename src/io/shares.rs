//! A counting limit with a reserve, so that one tenant cannot use it up for the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Number of places beyond the limit, for owners that hold few.
pub const RESERVE: usize = 64;
/// Number of places up to which an owner may draw on the reserve.
const MIN_SHARE: usize = 16;

/// The places in use, by owner.
#[derive(Clone, Debug)]
pub struct Shares {
    limit: usize,
    held: Arc<Mutex<BTreeMap<String, usize>>>,
}

/// One place of [`Shares`], released on drop.
#[derive(Debug)]
pub struct SharePermit {
    shares: Shares,
    owner: String,
}

impl Shares {
    /// Creates `limit` places that anybody can take, and the reserve.
    pub fn new(limit: usize) -> Self {
        Self { limit, held: Arc::default() }
    }

    /// Takes a place, unless none is left for `owner`.
    pub fn try_acquire(&self, owner: &str) -> Option<SharePermit> {
        let mut held = self.held();
        let own = held.get(owner).copied().unwrap_or_default();
        let limit = if own < MIN_SHARE { self.limit + RESERVE } else { self.limit };
        (held.values().sum::<usize>() < limit).then(|| {
            held.insert(owner.into(), own + 1);
            SharePermit { shares: self.clone(), owner: owner.into() }
        })
    }

    /// Returns the number of places in use.
    pub fn in_use(&self) -> usize {
        self.held().values().sum()
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        let mut held = self.shares.held();
        if let Some((owner, count)) = held.remove_entry(&self.owner).filter(|(_, count)| *count > 1) {
            held.insert(owner, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_takes_all_it_can_leaves_a_bounded_reserve() {
        let shares = Shares::new(100);
        let take_all = |owner| std::iter::from_fn(|| shares.try_acquire(owner)).collect::<Vec<_>>();
        let taken = ["a", "b", "c", "d", "e", "f"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [100, 16, 16, 16, 16, 0]);
        drop(taken);
        assert!(shares.held().is_empty());
    }
}
