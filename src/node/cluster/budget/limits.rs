//! The sizes of the budgets, and the rule that divides each among namespaces.

use skein_consensus::election::{MAX_ALL, MAX_STATE};

const KIB: usize = 1024;

/// The namespace that has a reserve in every budget.
pub const SYSTEM_NAMESPACE: &str = "kube-system";

/// A kind of register that tenants can cause, with a budget of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pool {
    /// Leases, including those that track quotas and disruption budgets.
    Leases,
    /// Volume bindings, charged to the namespace of their claim.
    Bindings,
    /// Holders of exactly-one slots, charged to the namespace of their pod.
    Slots,
    /// User certificates seen in use, charged to the user.
    Certificates,
}

impl Pool {
    /// Returns the limits in bytes. `is_large` says whether the registers may exceed [`MAX_ALL`].
    pub(super) fn limits(self, is_large: bool) -> Limits {
        let (tiers, reserve): (&'static [(usize, usize)], usize) = match self {
            Self::Leases => (&[(256 * KIB, 128 * KIB), (384 * KIB, 16 * KIB), (512 * KIB, 4 * KIB)], 64 * KIB),
            Self::Bindings if is_large => {
                (&[(3_264 * KIB, 3_072 * KIB), (3_360 * KIB, 16 * KIB), (3_456 * KIB, 2 * KIB)], 64 * KIB)
            }
            Self::Bindings => (&[(384 * KIB, 368 * KIB), (416 * KIB, 2 * KIB)], 16 * KIB),
            Self::Slots => (&[(144 * KIB, 96 * KIB), (176 * KIB, 8 * KIB), (224 * KIB, 2 * KIB)], 32 * KIB),
            Self::Certificates => (&[(64 * KIB, 16 * KIB), (128 * KIB, KIB)], 0),
        };
        Limits { tiers, reserve }
    }

    /// Names the registers of `owner` for an error message.
    pub(super) fn describe(self, owner: &str) -> String {
        match self {
            Self::Leases => format!("the Leases of namespace {owner:?}"),
            Self::Bindings => format!("the volume bindings of namespace {owner:?}"),
            Self::Slots => format!("the exactly-one slots of namespace {owner:?}"),
            Self::Certificates => format!("the certificates of user {owner:?}"),
        }
    }
}

/// Returns the total capacity of the registers in bytes, and the part reserved for members, removals and keys.
pub(super) fn capacity_and_reserve(is_large: bool) -> (usize, usize) {
    if is_large { (MAX_STATE, 512 * KIB) } else { (MAX_ALL, 256 * KIB) }
}

/// A budget whose shares shrink as it fills, so that it takes dozens of namespaces to starve another one.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Pairs of a total and the share that applies up to that total, in ascending order.
    pub tiers: &'static [(usize, usize)],
    /// The amount that [`SYSTEM_NAMESPACE`] may always have.
    pub reserve: usize,
}

impl Limits {
    /// Returns the share of `owner` if it used `wanted` and the other owners used the amounts in `others`.
    pub fn share(&self, owner: &str, wanted: usize, others: impl Iterator<Item = usize>) -> usize {
        // A namespace that exceeded its share before shares were enforced must not use up those of the others.
        let total: usize = others.chain([wanted]).map(|used| used.min(self.largest_share())).sum();
        let share = self.tiers.iter().find(|(upto, _)| total <= *upto).map_or(0, |(_, share)| *share);
        if owner == SYSTEM_NAMESPACE { share.max(self.reserve) } else { share }
    }

    /// Returns the share while the budget is far from full.
    pub fn largest_share(&self) -> usize {
        self.tiers.first().map_or(0, |(_, share)| *share)
    }

    /// Returns the size of the whole budget.
    pub fn total(&self) -> usize {
        self.tiers.last().map_or(0, |(total, _)| *total) + self.reserve
    }
}
