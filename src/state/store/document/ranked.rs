//! Ranked leaves, which make a write that the leader has decided win over a concurrent local one.
//!
//! Automerge's choice among concurrent values cannot be influenced, and a late change overwrites whatever a compaction
//! has folded into the base. So a decided write stores a field under a new name, `!RANK=PATH`, and the removal of a
//! field as `!RANK-PATH`. Such a leaf hides the plain one at `PATH`. A writer that has seen it deletes it by its name,
//! which a concurrent writer cannot know.

use std::borrow::Cow;
use std::collections::BTreeMap;

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;

use super::leaves::{self, Delta, Leaf, Leaves};
use super::scan::MAX_NAME_BYTES;

/// Number of hexadecimal digits of a rank. The width is fixed, so that names sort by rank.
const RANK_DIGITS: usize = 12;
const MAX_RANK: u64 = (1 << (4 * RANK_DIGITS)) - 1;
/// Number of removals that an object remembers. An object whose keys keep changing would otherwise grow forever.
const MAX_REMOVALS: usize = 64;

/// A ranked leaf.
struct Ranked<'a> {
    name: &'a str,
    rank: u64,
    path: &'a str,
    /// The field's value, or `None` if it is removed.
    value: Option<&'a Leaf>,
}

impl<'a> Ranked<'a> {
    fn read((name, leaf): (&'a String, &'a Leaf)) -> Option<Self> {
        let (rank, rest) = name.strip_prefix('!')?.split_at_checked(RANK_DIGITS)?;
        let (operation, path) = rest.split_at_checked(1)?;
        Some(Self { name, rank: u64::from_str_radix(rank, 16).ok()?, path, value: (operation == "=").then_some(leaf) })
    }
}

/// Lists the ranked leaves, lowest rank first. They sort before all paths.
fn ranked(stored: &Leaves) -> impl Iterator<Item = Ranked<'_>> {
    stored.iter().take_while(|(name, _)| name.starts_with('!')).filter_map(Ranked::read)
}

/// Returns the leaves of the object that a document's `stored` leaves describe.
pub fn resolve(stored: &Leaves) -> Cow<'_, Leaves> {
    let mut resolved = Cow::Borrowed(stored);
    for Ranked { name, path, value, .. } in ranked(stored) {
        let leaves = resolved.to_mut();
        match leaves.remove(name).filter(|_| value.is_some()) {
            Some(leaf) => leaves.insert(path.to_owned(), leaf),
            None => leaves.remove(path),
        };
    }
    resolved
}

/// Returns the name under which the value at `path` is stored.
pub fn name_of<'a>(stored: &'a Leaves, path: &'a str) -> &'a str {
    ranked(stored).filter(|leaf| leaf.path == path).last().map_or(path, |leaf| leaf.name)
}

/// Maps the path of each plain leaf that has lost to a ranked one to the kept and the lost value.
pub fn hidden(stored: &Leaves) -> BTreeMap<&str, (Option<&Leaf>, &Leaf)> {
    let all = ranked(stored).filter_map(|leaf| Some((leaf.path, (leaf.value, stored.get(leaf.path)?))));
    all.filter(|(_, (kept, lost))| *kept != Some(*lost)).into_map()
}

/// Returns the rank of a decided write at `now`. It follows the clock, so that a deleted name is not used again.
pub fn next_rank(stored: &Leaves, now: Wall) -> u64 {
    let above = ranked(stored).last().map_or(0, |leaf| leaf.rank + 1);
    above.max(u64::try_from(now.millis()).unwrap_or(0)).min(MAX_RANK)
}

/// Returns the operations after which `stored` resolves to `target`. A decided write has a `rank`.
pub fn diff(stored: &Leaves, target: &Leaves, rank: Option<u64>) -> Delta {
    let edits = leaves::diff(&resolve(stored), target);
    if rank.is_none() && ranked(stored).next().is_none() {
        return edits;
    }
    let mut names = BTreeMap::<&str, Vec<&str>>::new();
    ranked(stored).for_each(|leaf| names.entry(leaf.path).or_default().push(leaf.name));
    let (mut delta, mut removals) = (Delta::new(), 0);
    for (path, leaf) in edits {
        let rank = rank.filter(|_| path.len() + RANK_DIGITS + 2 <= MAX_NAME_BYTES);
        let put = match (rank, leaf) {
            (Some(rank), Some(leaf)) => Some((format!("!{rank:0RANK_DIGITS$x}={path}"), leaf)),
            (Some(rank), None) if removals < MAX_REMOVALS => {
                removals += 1;
                Some((format!("!{rank:0RANK_DIGITS$x}-{path}"), Leaf::Null))
            }
            (_, leaf) => leaf.map(|leaf| (path.clone(), leaf)),
        };
        let former = names.remove(path.as_str()).unwrap_or_default();
        replace(&mut delta, stored, &path, former, put);
    }
    let is_removed = |leaf: &Ranked<'_>| names.contains_key(leaf.path) && !target.contains_key(leaf.path);
    let remembered: Vec<&str> = ranked(stored).filter(is_removed).map(|leaf| leaf.path).collect();
    for path in remembered.iter().take((remembered.len() + removals).saturating_sub(MAX_REMOVALS)) {
        if let Some(former) = names.remove(path) {
            replace(&mut delta, stored, path, former, None);
        }
    }
    delta
}

/// Adds the operations that leave `put` as the only leaf for `path`, whose ranked leaves are `former`.
fn replace(delta: &mut Delta, stored: &Leaves, path: &str, former: Vec<&str>, put: Option<(String, Leaf)>) {
    let is_replaced = |name: &&str| stored.contains_key(*name) && put.as_ref().is_none_or(|(new, _)| new != name);
    let replaced: Vec<&str> = [path].into_iter().chain(former).filter(is_replaced).collect();
    // The put comes first, since a large delta is split into changes that peers show one by one.
    delta.extend(put.filter(|(name, leaf)| stored.get(name) != Some(leaf)).map(|(name, leaf)| (name, Some(leaf))));
    delta.extend(replaced.into_iter().map(|name| (name.to_owned(), None)));
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn any_mix_of_writes_resolves_to_the_last_and_stays_bounded() {
        let (mut random, mut stored) = (StdRng::seed_from_u64(1), Leaves::new());
        for round in 0..2_000 {
            let mut field = |_| (format!("/{}", round / 4 + random.random_range(0..6)), Leaf::Bool(random.random()));
            let target: Leaves = (0..4).map(&mut field).collect();
            let rank = random.random_bool(0.7).then(|| next_rank(&stored, Wall(0)));
            let delta = diff(&stored, &target, rank);
            assert!(delta.iter().all(|(name, leaf)| stored.get(name) != leaf.as_ref()), "{delta:?}");
            leaves::apply(&mut stored, delta);
            assert_eq!(*resolve(&stored), target);
            assert!(stored.len() <= target.len() + MAX_REMOVALS && hidden(&stored).is_empty(), "{stored:?}");
        }
    }
}
