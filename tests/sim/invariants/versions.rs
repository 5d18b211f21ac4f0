//! Invariant: resourceVersions increase, even across restarts, and no two objects share one.

use std::collections::BTreeSet;

use skein_base::ids::Revision;
use skein_state::store::Snapshot;

pub const NAME: &str = "versions grow";

pub fn check(view: &Snapshot, newest: Revision) -> Result<(), String> {
    if view.revision() < newest {
        return Err(format!("{NAME}: {} is shown after {newest}", view.revision()));
    }
    let mut seen = BTreeSet::new();
    match view.all().find(|e| !seen.insert(e.revision) || e.revision > view.revision()) {
        Some(entry) => Err(format!("{NAME}: {} has version {}", entry.key, entry.revision)),
        None => Ok(()),
    }
}
