//! Scaling: detects changes of `spec.replicas`, and distributes them proportionally during a rollout.

use std::cmp::Reverse;

use skein_base::order::Order as _;

use super::DeploymentSync;
use super::params::DeploymentParams;
use super::set::{DESIRED, MAX, ReplicaSetState, sum};

impl DeploymentSync<'_> {
    /// Returns whether `spec.replicas` changed since an active set was last scaled. Under Recreate, multiple active
    /// sets are leftovers for the strategy to remove, so they are not scaled proportionally.
    pub fn is_scaling_event(&self) -> bool {
        let active = || self.sets.iter().filter(|s| s.active());
        let differs = |s: &ReplicaSetState| s.count(DESIRED).is_some_and(|n| n != self.params.replicas);
        (self.params.rolling || active().count() <= 1) && active().any(differs)
    }

    /// Scales without rolling out: the only active set, or all sets proportionally.
    pub fn scale(&mut self) {
        if let Some(only) = self.only_active() {
            return self.resize(only, self.params.replicas);
        }
        if self.newest.is_some_and(|i| saturated(&self.sets[i], &self.params)) {
            for index in self.active_older() {
                self.resize(index, 0);
            }
        } else {
            self.scale_in_proportion();
        }
    }

    /// Returns the only active set, the newest set if none is active, or `None` if several are.
    fn only_active(&self) -> Option<usize> {
        let mut active = (0..self.sets.len()).filter(|i| self.sets[*i].active());
        match (active.next(), active.next()) {
            (Some(only), None) => Some(only),
            (Some(_), Some(_)) => None,
            (None, _) => {
                let latest = self.older().max_by_key(|i| (self.sets[*i].created, Reverse(self.sets[*i].name.clone())));
                self.newest.or(latest)
            }
        }
    }

    /// Distributes added or removed replicas in proportion to the sets' sizes, which preserves the progress of a
    /// rollout. The rounding remainder goes to the largest set.
    fn scale_in_proportion(&mut self) {
        if !self.params.rolling {
            return;
        }
        let allowed = if self.params.replicas > 0 { self.params.max_pods() } else { 0 };
        let mut order: Vec<usize> = (0..self.sets.len()).filter(|i| self.sets[*i].active()).collect();
        let to_add = allowed - sum(&self.sets, |s| s.replicas);
        order.order_by_key(|i| {
            let ReplicaSetState { replicas, created, name, .. } = &self.sets[*i];
            // Among sets of equal size, the newer grows first and the older shrinks first.
            let age = if to_add > 0 { -created.0 } else { created.0 };
            (Reverse(*replicas), age, name.clone())
        });
        let mut sizes = Vec::new();
        let mut added = 0;
        for index in &order {
            let set = &self.sets[*index];
            let share = share(set, &self.params, self.before.replicas.unwrap_or(0), to_add - added, to_add);
            sizes.push(set.replicas + share);
            added += share;
        }
        if let Some(largest) = sizes.first_mut() {
            *largest = (*largest + to_add - added).max(0);
        }
        for (index, size) in order.into_iter().zip(sizes) {
            self.resize(index, size);
        }
    }
}

/// Returns whether `set` has all the desired replicas and they are available.
fn saturated(set: &ReplicaSetState, params: &DeploymentParams) -> bool {
    set.replicas == params.replicas && set.count(DESIRED) == Some(params.replicas) && set.available() == params.replicas
}

/// Returns the part of `to_add` that goes to `set`, limited by `left`, the part not yet distributed.
fn share(set: &ReplicaSetState, params: &DeploymentParams, actual: i32, left: i32, to_add: i32) -> i32 {
    if to_add == 0 || left == 0 {
        return 0;
    }
    let fraction = fraction(set, params, actual);
    if to_add > 0 { fraction.min(left) } else { fraction.max(left) }
}

/// Returns the proportional change in the size of `set`: its share of the former maximum, applied to the new maximum
/// and rounded half up.
fn fraction(set: &ReplicaSetState, params: &DeploymentParams, actual: i32) -> i32 {
    if params.replicas == 0 {
        return -set.replicas;
    }
    let former = set.count(MAX).filter(|n| *n > 0).unwrap_or(actual);
    if former <= 0 {
        return 0;
    }
    let (part, former) = (i64::from(set.replicas) * i64::from(params.max_pods()), i64::from(former));
    let size = (2 * part + former) / (2 * former);
    i32::try_from(size).unwrap_or(i32::MAX) - set.replicas
}
