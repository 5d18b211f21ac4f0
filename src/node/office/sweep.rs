//! Going through all there is, for the start of an office and after changes that went by unseen: a stretch at a time, so that a new
//! leader speaks before it has seen everything.

use skein_control::controllers;
use skein_object::Key;
use skein_state::store::Snapshot;

use super::work::Work;

/// How many objects are looked at in one go.
const STRETCH: usize = 64;

/// How far it has come.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    begun: bool,
    last: Option<Key>,
}

impl Sweep {
    /// Names the keys to reconcile of the next stretch, none at the end. What changes meanwhile is told by its event.
    pub fn next(&mut self, view: &Snapshot) -> Option<Vec<Work>> {
        if !std::mem::replace(&mut self.begun, true) {
            return Some(controllers::always());
        }
        let stretch: Vec<_> = view.all_after(self.last.as_ref()).take(STRETCH).collect();
        self.last = Some(stretch.last()?.key.clone());
        Some(stretch.into_iter().flat_map(|entry| controllers::concerned(entry, view)).collect())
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
    fn every_object_has_its_turn_in_stretches() {
        let mut view = Snapshot::default();
        for n in 1..=200_u64 {
            let key = Key::new(&kinds::JOB, "default", format!("job-{n}"));
            let uid = format!("00000000-0000-4000-8000-{n:012}");
            let entry = Entry::of(key.clone(), Revision(n), &json!({"metadata": {"uid": uid}}));
            view.show(&key, Some(entry.into()), Revision(n));
        }
        let mut sweep = Sweep::default();
        let stretches: Vec<Vec<Work>> = std::iter::from_fn(|| sweep.next(&view)).collect();
        let jobs: BTreeSet<&Work> = stretches.iter().flatten().filter(|(c, _)| *c == Controller::Job).collect();
        assert_eq!((stretches.len(), jobs.len()), (5, 200));
        assert!(stretches.iter().all(|found| found.len() < 2 * STRETCH));
    }
}
