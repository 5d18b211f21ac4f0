//! How much there is in a namespace, kept as a sum.

use std::collections::BTreeMap;

use skein_base::time::Wall;

use crate::fit::Resources;

use super::{Class, Cost};

/// The sum of what all objects of a namespace take, pods of different classes apart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally(BTreeMap<Option<Class>, Resources>);

impl Tally {
    /// Counts an object in.
    pub fn add(&mut self, cost: Cost) {
        let sum = self.0.entry(cost.class).or_default();
        for (name, amount) in cost.takes.into_iter().filter(|(_, amount)| !amount.is_zero()) {
            *sum.entry(name).or_default() += amount;
        }
    }

    /// Takes an object out that was counted in.
    pub fn remove(&mut self, cost: &Cost) {
        let Some(sum) = self.0.get_mut(&cost.class) else { return };
        for (name, amount) in &cost.takes {
            if let Some(left) = sum.get_mut(name) {
                *left -= *amount;
            }
        }
        sum.retain(|_, left| !left.is_zero());
        if sum.is_empty() {
            self.0.remove(&cost.class);
        }
    }

    /// Returns the sums; that of all that are no pods is `None`'s.
    pub fn classes(&self) -> impl Iterator<Item = (Option<&Class>, &Resources)> {
        self.0.iter().map(|(class, sum)| (class.as_ref(), sum))
    }

    /// Returns when some pod counts no more, though nothing changes it.
    pub fn next_over(&self, now: Wall) -> Option<Wall> {
        self.0.keys().filter_map(|class| class.as_ref()?.until).filter(|until| *until >= now).min()
    }
}
