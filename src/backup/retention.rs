//! The retention policy of `restic forget`, applied to whole generations.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use rustic_core::Id;

use crate::Generation;

/// The generations to keep: those that any rule selects, or all if every number is 0.
///
/// A rule for a period selects the newest generation in each of the last periods that have one. If that is partial,
/// it also selects the period's newest complete generation, and its newest copy of each claim that failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The number of newest generations.
    pub last: u32,
    /// The number of hours.
    pub hourly: u32,
    /// The number of days.
    pub daily: u32,
    /// The number of ISO weeks.
    pub weekly: u32,
    /// The number of months.
    pub monthly: u32,
    /// The number of years.
    pub yearly: u32,
}

impl Retention {
    /// Returns which of one owner's `generations`, oldest first, to forget.
    ///
    /// Beyond the rules it keeps the newest generation that is not partial, and the newest sound copy of the state and
    /// of each claim that a selected generation has or has failed to save.
    /// So a deleted claim expires with the generations from its lifetime.
    pub(crate) fn expired<'a>(
        &self,
        generations: &'a [Generation],
        zone: &TimeZone,
        damaged: &BTreeSet<Id>,
    ) -> Vec<&'a Generation> {
        if *self == Self::default() {
            return Vec::new();
        }
        let newest_first = || generations.iter().rev();
        let mut kept: Vec<_> = newest_first().take(self.last as usize).collect();
        let rules = [
            (self.hourly, "%F %H %z"),
            (self.daily, "%F"),
            (self.weekly, "%G %V"),
            (self.monthly, "%Y %m"),
            (self.yearly, "%Y"),
        ];
        for (count, format) in rules {
            let mut periods = BTreeSet::new();
            let period = |generation: &Generation| generation.time.to_zoned(zone.clone()).strftime(format).to_string();
            for newest in newest_first().filter(|generation| periods.insert(period(generation))).take(count as usize) {
                kept.push(newest);
                // One bad night at the end of a month must not cost a claim that month's copy.
                let its_period = period(newest);
                let others = || newest_first().filter(|generation| period(generation) == its_period);
                kept.extend(others().find(|generation| !generation.partial));
                for claim in &newest.failed {
                    kept.extend(others().find(|generation| generation.volume(claim).is_some()));
                }
            }
        }
        // If a snapshot has disappeared, its claim is not known, so every claim is protected.
        let unknown = kept.iter().any(|generation| generation.lost_volumes > 0);
        let mut claims = BTreeSet::new();
        for generation in if unknown { newest_first().collect() } else { kept.clone() } {
            claims.extend(generation.volumes.iter().map(|volume| &volume.claim).chain(&generation.failed));
        }
        let sound = |generation: &&Generation| !damaged.contains(&generation.state.id);
        kept.extend(newest_first().find(sound));
        kept.extend(newest_first().filter(sound).find(|generation| !generation.partial));
        for claim in claims {
            let copies = || newest_first().filter_map(|generation| Some((generation, generation.volume(claim)?)));
            let good = copies().find(|(generation, volume)| sound(generation) && !damaged.contains(&volume.stored.id));
            // A damaged copy is better than none.
            kept.extend(good.or_else(|| copies().next()).map(|(generation, _)| generation));
        }
        generations.iter().filter(|generation| kept.iter().all(|kept| kept.id != generation.id)).collect()
    }
}
