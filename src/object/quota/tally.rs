//! The running total of a namespace's quota usage.

use std::collections::BTreeMap;

use skein_base::time::Wall;

use crate::fit::Resources;

use super::{Class, Cost};

/// The summed cost of all objects in a namespace, with a separate sum per pod class.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally(BTreeMap<Option<Class>, Resources>);

impl Tally {
    /// Adds an object's cost.
    pub fn add(&mut self, cost: Cost) {
        let sum = self.0.entry(cost.class).or_default();
        for (name, amount) in cost.usage.into_iter().filter(|(_, amount)| !amount.is_zero()) {
            *sum.entry(name).or_default() += amount;
        }
    }

    /// Subtracts a cost that was added before.
    pub fn remove(&mut self, cost: &Cost) {
        let Some(sum) = self.0.get_mut(&cost.class) else { return };
        for (name, amount) in &cost.usage {
            if let Some(left) = sum.get_mut(name) {
                *left -= *amount;
            }
        }
        sum.retain(|_, left| !left.is_zero());
        if sum.is_empty() {
            self.0.remove(&cost.class);
        }
    }

    /// Iterates over the sums by class. Objects other than pods are under `None`.
    pub fn classes(&self) -> impl Iterator<Item = (Option<&Class>, &Resources)> {
        self.0.iter().map(|(class, sum)| (class.as_ref(), sum))
    }

    /// Returns the next time at which a deleted pod stops counting without any update to it.
    pub fn next_expiry(&self, now: Wall) -> Option<Wall> {
        self.0.keys().filter_map(|class| class.as_ref()?.until).filter(|until| *until >= now).min()
    }
}
