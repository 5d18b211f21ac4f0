//! The watch history: the most recent events of each kind, bounded by count and by size.
//!
//! An event holds the old and the new object. The snapshot shares the new one, but only the history keeps the old one
//! alive, so an event costs the size of its old object. Without the size bound, a kind with large objects would retain
//! a thousand of them on every node.

use std::sync::Arc;

use imbl::{OrdMap, Vector};

use skein_base::ids::Revision;
use skein_object::Kind;

use super::entry::{Entry, WatchEvent};

/// Maximum number of events retained per kind. A watcher that falls further behind has to list again.
pub const MAX_EVENTS: usize = 1_024;
/// Maximum size of one kind's events, in bytes. It exceeds the size of any object, so a watcher that keeps up misses
/// nothing.
const MAX_KIND_BYTES: usize = 4 << 20;
/// Maximum size of all kinds' events together, in bytes. The largest kind is trimmed first.
const MAX_TOTAL_BYTES: usize = 8 << 20;
/// Approximate overhead in bytes of an entry beyond its JSON, and of an event beyond its objects.
const ENTRY_OVERHEAD_BYTES: usize = 384;
const EVENT_OVERHEAD_BYTES: usize = 64;

/// The newest events of all kinds. Clones share almost everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Histories {
    /// In `Arc`s, because a change to one kind clones its neighbours in the map.
    kinds: OrdMap<&'static Kind, Arc<History>>,
    /// The total size of all histories, in bytes.
    bytes: usize,
}

/// The newest events of one kind.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct History {
    /// Events at or below this revision are no longer retained.
    floor: Revision,
    events: Vector<Arc<WatchEvent>>,
    /// The memory that only these events keep alive, in bytes.
    bytes: usize,
}

impl Histories {
    /// Returns every kind that has ever had an event.
    pub fn kinds(&self) -> impl Iterator<Item = &'static Kind> {
        self.kinds.keys().copied()
    }

    /// Returns the kinds that have had an event after `revision`.
    pub fn changed_since(&self, revision: Revision) -> impl Iterator<Item = &'static Kind> {
        self.kinds.iter().filter(move |(_, history)| history.last() > Some(revision)).map(|(kind, _)| *kind)
    }

    /// Returns the history of a kind.
    pub fn of(&self, kind: &Kind) -> Option<&History> {
        self.kinds.get(kind).map(Arc::as_ref)
    }

    /// Appends an event, and drops the oldest events while a limit is exceeded.
    pub fn add(&mut self, kind: &'static Kind, event: Arc<WatchEvent>) {
        self.change(kind, |history| {
            history.bytes += cost(&event);
            history.events.push_back(event);
            while history.events.len() > MAX_EVENTS || history.bytes > MAX_KIND_BYTES && history.events.len() > 1 {
                history.forget_oldest();
            }
        });
        while self.bytes > MAX_TOTAL_BYTES {
            let largest = self.kinds.iter().filter(|(_, history)| history.events.len() > 1);
            let Some(kind) = largest.max_by_key(|(_, history)| history.bytes).map(|(kind, _)| *kind) else { break };
            self.change(kind, History::forget_oldest);
        }
    }

    fn change(&mut self, kind: &'static Kind, change: impl FnOnce(&mut History)) {
        let history = Arc::make_mut(self.kinds.entry(kind).or_default());
        let before = history.bytes;
        change(history);
        self.bytes = self.bytes + history.bytes - before;
    }
}

impl History {
    /// Returns the revision up to which events have been dropped.
    pub fn floor(&self) -> Revision {
        self.floor
    }

    /// Returns the revision of the newest event.
    pub fn last(&self) -> Option<Revision> {
        self.events.last().map(|event| event.revision)
    }

    /// Returns the events after a revision, oldest first.
    pub fn after(&self, from: Revision) -> impl Iterator<Item = &Arc<WatchEvent>> {
        // Search from the end: callers are usually almost up to date, and query every kind after every change.
        let newer = self.events.iter().rev().take_while(|event| event.revision > from).count();
        (self.events.len() - newer..self.events.len()).map(|at| &self.events[at])
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.events.pop_front() {
            self.bytes -= cost(&oldest);
            self.floor = oldest.revision;
        }
    }
}

fn cost(event: &WatchEvent) -> usize {
    let entry = |entry: &Arc<Entry>| entry.json.len() + ENTRY_OVERHEAD_BYTES;
    EVENT_OVERHEAD_BYTES + event.old.as_ref().map_or(0, entry)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_object::Key;
    use skein_object::kinds::{CONFIG_MAP, KINDS, POD, SECRET};

    use crate::store::Snapshot;

    use super::*;

    /// Returns the `n`-th revision of one node.
    fn at(n: u64) -> Revision {
        Revision(n << 16)
    }

    /// Publishes an object with `bytes` bytes of JSON at the `n`-th revision.
    fn publish(snapshot: &mut Snapshot, kind: &'static Kind, n: u64, bytes: usize) {
        let key = Key::new(kind, "default", "a");
        let object = json!({"metadata": {"uid": "00000000-0000-4000-8000-000000000001"}});
        let entry = Entry { json: vec![0; bytes].into(), ..Entry::of(key.clone(), at(n), &object) };
        snapshot.publish(&key, Some(Arc::new(entry)), at(n));
    }

    /// Returns all retained events of a kind.
    fn events(snapshot: &Snapshot, kind: &'static Kind) -> Vec<Arc<WatchEvent>> {
        let oldest = snapshot.events_since(kind, Revision(0)).err().map_or(Revision(0), |too_old| too_old.oldest);
        snapshot.events_since(kind, oldest).expect("the oldest revision is retained").cloned().collect()
    }

    #[test]
    fn small_objects_are_bounded_by_their_number() {
        let mut snapshot = Snapshot::starting_at(Revision(0));
        (1..=3_000).for_each(|n| publish(&mut snapshot, &CONFIG_MAP, n, 10));
        assert_eq!(events(&snapshot, &CONFIG_MAP).len(), MAX_EVENTS);
    }

    #[test]
    fn large_objects_are_bounded_by_their_bytes_and_the_newest_event_stays() {
        let mut snapshot = Snapshot::starting_at(Revision(0));
        (1..=61).for_each(|n| publish(&mut snapshot, &CONFIG_MAP, n, 1_000_000));
        assert_eq!(events(&snapshot, &CONFIG_MAP).len(), 4);
        assert!(snapshot.events_since(&CONFIG_MAP, at(56)).is_err(), "list again");
        assert_eq!(snapshot.events_since(&CONFIG_MAP, at(57)).expect("the events are retained").count(), 4);
        (62..=63).for_each(|n| publish(&mut snapshot, &CONFIG_MAP, n, 9_000_000));
        assert_eq!(events(&snapshot, &CONFIG_MAP).len(), 1);
        assert_eq!(snapshot.last_change(&CONFIG_MAP), at(63));
    }

    #[test]
    fn total_limit_trims_largest_kinds_first() {
        let mut snapshot = Snapshot::starting_at(Revision(0));
        (1..=100).for_each(|n| publish(&mut snapshot, &POD, n, 500));
        let others = KINDS.iter().filter(|kind| ***kind != POD);
        for (at, kind) in others.enumerate() {
            (1..=40).for_each(|n| publish(&mut snapshot, kind, 100 * (at as u64 + 1) + n, 100_000));
        }
        let events_of_all = KINDS.iter().flat_map(|kind| events(&snapshot, kind));
        let all: usize = events_of_all.filter_map(|event| Some(event.old.as_ref()?.json.len())).sum();
        assert!(all <= MAX_TOTAL_BYTES && all > MAX_TOTAL_BYTES - 400_000, "{all}");
        assert_eq!(events(&snapshot, &POD).len(), 100);
        assert!(!events(&snapshot, &SECRET).is_empty());
    }
}
