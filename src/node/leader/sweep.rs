//! A full resync of all objects, after an election or after missed watch events. It runs in batches, so that a new
//! leader stays responsive before it has seen everything.

use skein_control::controllers;
use skein_object::Key;
use skein_state::store::Snapshot;

use super::work::Work;

/// Number of objects per batch.
const BATCH_SIZE: usize = 64;

/// The cursor of a full resync.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    started: bool,
    last: Option<Key>,
}

impl Sweep {
    /// Returns the keys to reconcile for the next batch, or `None` at the end. Concurrent changes are covered by their
    /// watch events.
    pub fn next(&mut self, view: &Snapshot) -> Option<Vec<Work>> {
        if !std::mem::replace(&mut self.started, true) {
            return Some(controllers::always());
        }
        let batch: Vec<_> = view.all_after(self.last.as_ref()).take(BATCH_SIZE).collect();
        self.last = Some(batch.last()?.key.clone());
        Some(batch.into_iter().flat_map(|entry| controllers::keys_for_entry(entry, view)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use skein_base::ids::Revision;
    use skein_control::controllers::Controller;
    use skein_object::kinds;
    use skein_state::store::Entry;

    use super::*;

    #[test]
    fn every_object_is_visited_in_batches() {
        let mut view = Snapshot::default();
        for n in 1..=200_u64 {
            let key = Key::new(&kinds::JOB, "default", format!("job-{n}"));
            let uid = format!("00000000-0000-4000-8000-{n:012}");
            let entry = Entry::of(key.clone(), Revision(n), &json!({"metadata": {"uid": uid}}));
            view.publish(&key, Some(entry.into()), Revision(n));
        }
        let mut sweep = Sweep::default();
        let batches: Vec<Vec<Work>> = std::iter::from_fn(|| sweep.next(&view)).collect();
        let jobs: BTreeSet<&Work> = batches.iter().flatten().filter(|(c, _)| *c == Controller::Job).collect();
        assert_eq!((batches.len(), jobs.len()), (5, 200));
        assert!(batches.iter().all(|found| found.len() < 2 * BATCH_SIZE));
    }
}
