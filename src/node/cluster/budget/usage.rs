//! The leader's accounting of each owner's usage of each [`Pool`], including writes in flight.

use std::collections::BTreeMap;

use crate::leases::record::{MAX_TOTAL_LEASE_BYTES, size};

use super::limits::{Pool, SYSTEM_NAMESPACE, capacity_and_reserve};

/// Bytes by which a register may grow although its owner is over its share: a Lease gets another holder, a volume moves.
const REGISTER_GROWTH_BYTES: usize = 320;

/// A request to write a non-empty value to a register.
#[derive(Clone, Debug)]
pub struct Demand {
    /// The budget that it counts toward.
    pub pool: Pool,
    /// The namespace or user to charge if the register is new.
    pub owner: String,
    /// The register's name.
    pub register: String,
    /// The length of its value.
    pub value_bytes: usize,
}

/// The size of the register state, against which a [`Demand`] is checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct StateSize {
    /// Total bytes of all registers, including the system's.
    pub bytes: usize,
    /// Whether the cluster's feature level allows a large state.
    pub is_large: bool,
}

/// The usage in one term. A deleted register leaves a tombstone until the next term, which its owner pays for.
#[derive(Debug, Default)]
pub(super) struct Usage {
    charges: BTreeMap<String, Charge>,
    tallies: BTreeMap<Pool, BTreeMap<String, Tally>>,
    /// Whether a write was refused that would fit without the tombstones.
    pub needs_compaction: bool,
}

/// The cost of one register.
#[derive(Clone, Debug)]
pub(super) struct Charge {
    pool: Pool,
    owner: String,
    bytes: usize,
    /// The size to which the register may grow regardless of its owner's share; `None` for a tombstone.
    ceiling: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    all: usize,
    tombstones: usize,
}

impl Charge {
    fn tombstone_bytes(&self) -> usize {
        if self.ceiling.is_none() { self.bytes } else { 0 }
    }
}

impl Usage {
    /// Counts a register that exists already, whatever the limits are.
    pub fn adopt(&mut self, Demand { pool, owner, register, value_bytes }: Demand) {
        let bytes = size(&register, value_bytes);
        self.record(register, Charge { pool, owner, bytes, ceiling: Some(bytes + REGISTER_GROWTH_BYTES) });
    }

    /// Returns the charge to [record](Self::record) for a write, or a message that names the owner and the limit.
    pub fn check(&mut self, demand: &Demand, state: StateSize) -> Result<Charge, String> {
        self.evaluate(demand, state, true).map_err(|message| {
            if self.evaluate(demand, state, false).is_err() {
                return message;
            }
            self.needs_compaction = true;
            format!("{message}; deleted ones count until the leader compacts them, usually within five minutes")
        })
    }

    /// Counts a write that is being proposed.
    pub fn record(&mut self, register: String, charge: Charge) {
        let tally = self.tally(&charge);
        tally.all += charge.bytes;
        tally.tombstones += charge.tombstone_bytes();
        if let Some(old) = self.charges.insert(register, charge) {
            let tally = self.tally(&old);
            tally.all -= old.bytes;
            tally.tombstones -= old.tombstone_bytes();
        }
    }

    /// Counts the deletion of a register, if it is a tenant's.
    pub fn release(&mut self, register: &str) {
        if let Some(charge) = self.charges.get(register) {
            let tombstone = Charge { bytes: size(register, 0), ceiling: None, ..charge.clone() };
            self.record(register.to_owned(), tombstone);
        }
    }

    fn tally(&mut self, charge: &Charge) -> &mut Tally {
        self.tallies.entry(charge.pool).or_default().entry(charge.owner.clone()).or_default()
    }

    fn tallies_of(&self, pool: Pool) -> impl Iterator<Item = (&String, &Tally)> {
        self.tallies.get(&pool).into_iter().flatten()
    }

    fn evaluate(&self, demand: &Demand, state: StateSize, with_tombstones: bool) -> Result<Charge, String> {
        let (pool, bytes) = (demand.pool, size(&demand.register, demand.value_bytes));
        let old = self.charges.get(&demand.register).filter(|old| with_tombstones || old.ceiling.is_some());
        let live = old.and_then(|old| Some((old, old.ceiling?)));
        let owner = live.map_or(&demand.owner, |(old, _)| &old.owner);
        let charge = |ceiling| Charge { pool, owner: owner.clone(), bytes, ceiling: Some(ceiling) };
        if let Some((_, ceiling)) = live.filter(|(old, _)| bytes <= old.bytes) {
            return Ok(charge(ceiling.min(bytes + REGISTER_GROWTH_BYTES)));
        }
        let ignored = |tally: &Tally| if with_tombstones { 0 } else { tally.tombstones };
        let used = |(_, tally): (&String, &Tally)| tally.all - ignored(tally);
        let growth = bytes.saturating_sub(old.map_or(0, |old| old.bytes));
        let headroom = live.map(|(_, ceiling)| ceiling).filter(|ceiling| bytes <= *ceiling);
        let full_message = |limit: usize| format!("{} cannot grow: {limit} bytes", pool.describe(owner));

        let (capacity, reserve) = capacity_and_reserve(state.is_large);
        let limit = capacity - if headroom.is_some() || owner == SYSTEM_NAMESPACE { reserve / 2 } else { reserve };
        let freed: usize = self.tallies.values().flat_map(BTreeMap::values).map(ignored).sum();
        if state.bytes.saturating_sub(freed) + growth > limit {
            return Err(format!("{} is the limit of all that the voters keep", full_message(limit)));
        }
        // A leader of an older build would refuse even renewals above this.
        if !state.is_large && matches!(pool, Pool::Leases | Pool::Bindings) {
            let all: usize = self.tallies_of(Pool::Leases).chain(self.tallies_of(Pool::Bindings)).map(used).sum();
            if all + growth > MAX_TOTAL_LEASE_BYTES {
                let full = full_message(MAX_TOTAL_LEASE_BYTES);
                return Err(format!(
                    "{full} is the limit of all Leases and volume bindings until all nodes are upgraded"
                ));
            }
        }

        let limits = pool.limits(state.is_large);
        let own: usize = self.tallies_of(pool).filter(|(name, _)| *name == owner).map(used).sum();
        let wanted = own - old.filter(|old| old.owner == *owner).map_or(0, |old| old.bytes) + bytes;
        let share = limits.share(owner, wanted, self.tallies_of(pool).filter(|(name, _)| *name != owner).map(used));
        if wanted <= share {
            return Ok(charge(bytes + REGISTER_GROWTH_BYTES));
        }
        // Each term grants new headroom, so the sum needs a bound too.
        if let Some(ceiling) = headroom.filter(|_| wanted <= limits.total()) {
            return Ok(charge(ceiling));
        }
        let why = if share < limits.largest_share() { " while the cluster's budget for them is this full" } else { "" };
        Err(format!("{} would take {wanted} bytes, and the limit is {share}{why}", pool.describe(owner)))
    }
}

#[cfg(test)]
#[path = "usage_tests.rs"]
mod tests;
