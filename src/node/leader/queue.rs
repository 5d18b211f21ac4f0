//! A fair work queue: due keys are served round-robin by namespace, and oldest first within each.
//!
//! A tenant that deletes a thousand objects therefore does not delay other tenants' pods.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use skein_base::time::Mono;

use crate::sleep::Deadline;

use super::work::Work;

/// The queued keys. Each is in `times`, and in either `later` or `ready`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    times: BTreeMap<Arc<Work>, Mono>,
    later: BTreeSet<(Mono, Arc<Work>)>,
    /// The due keys, by namespace. Among keys due at the same time, the controllers of owners come before those of
    /// their dependents.
    ready: BTreeMap<String, BTreeSet<(Mono, Arc<Work>)>>,
    /// The namespace that was served last.
    last: String,
}

impl Queue {
    /// Queues a key for `at`, unless it is already due earlier.
    pub fn add(&mut self, work: Work, at: Mono) {
        let work = Arc::new(work);
        if let Some(known) = self.times.get(&work) {
            if *known <= at {
                return;
            }
            self.remove(&work);
        }
        self.times.insert(Arc::clone(&work), at);
        self.later.insert((at, work));
    }

    /// Removes a key if it is queued.
    fn remove(&mut self, work: &Arc<Work>) {
        let Some((work, at)) = self.times.remove_entry(work) else { return };
        let entry = (at, work);
        if !self.later.remove(&entry)
            && let Some(ready) = self.ready.get_mut(&entry.1.1.namespace)
        {
            ready.remove(&entry);
            if ready.is_empty() {
                self.ready.remove(&entry.1.1.namespace);
            }
        }
    }

    /// Pops the next due key.
    pub fn next(&mut self, now: Mono) -> Option<Work> {
        while self.later.first().is_some_and(|(at, _)| *at <= now) {
            let entry = self.later.pop_first().expect("the queue is not empty");
            self.ready.entry(entry.1.1.namespace.clone()).or_default().insert(entry);
        }
        let after = (Bound::Excluded(self.last.as_str()), Bound::Unbounded);
        let (namespace, keys) = self.ready.range::<str, _>(after).next().or_else(|| self.ready.first_key_value())?;
        let (namespace, work) = (namespace.clone(), Arc::clone(&keys.first().expect("no namespace is kept empty").1));
        self.remove(&work);
        self.last = namespace;
        Some(Arc::unwrap_or_clone(work))
    }

    /// Returns whether `work` is due.
    pub fn has(&self, work: &Work, now: Mono) -> bool {
        self.times.get(work).is_some_and(|at| *at <= now)
    }

    /// Returns whether any key is due.
    pub fn is_due(&self, now: Mono) -> bool {
        !self.ready.is_empty() || self.later.first().is_some_and(|(at, _)| *at <= now)
    }

    /// Removes all keys.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the time at which the first key is due.
    pub fn deadline(&self) -> Deadline {
        self.later.first().map_or(Deadline::NEVER, |(at, _)| Deadline(*at)).or_now_if(!self.ready.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_control::controllers::Controller;
    use skein_object::{Key, kinds};

    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(Duration::from_millis(millis))
    }

    fn work(namespace: &str, name: &str) -> Work {
        (Controller::Job, Key::new(&kinds::JOB, namespace, name))
    }

    fn names(queue: &mut Queue, now: Mono) -> Vec<String> {
        std::iter::from_fn(|| queue.next(now)).map(|(_, key)| format!("{}/{}", key.namespace, key.name)).collect()
    }

    #[test]
    fn namespaces_are_served_round_robin() {
        let mut queue = Queue::default();
        for n in 0..1_000 {
            queue.add(work("crowd", &format!("{n:03}")), at(1));
        }
        queue.add(work("home", "b"), at(2));
        queue.add(work("home", "a"), at(3));
        let order = names(&mut queue, at(3));
        assert_eq!(order[..5], ["crowd/000", "home/b", "crowd/001", "home/a", "crowd/002"]);
        assert_eq!(order.len(), 1_002);
        assert!(!queue.is_due(at(9)) && queue.ready.is_empty() && queue.times.is_empty());
    }

    #[test]
    fn key_is_queued_once_at_its_earliest_time() {
        let mut queue = Queue::default();
        for millis in [30, 10, 20] {
            queue.add(work("a", "x"), at(millis));
        }
        assert!(!queue.is_due(at(9)) && queue.is_due(at(10)));
        assert_eq!(queue.next(at(9)), None);
        assert!(!queue.has(&work("a", "x"), at(9)) && queue.has(&work("a", "x"), at(10)));
        assert_eq!(names(&mut queue, at(10)), ["a/x"]);
        queue.add(work("a", "x"), at(11));
        queue.add(work("a", "y"), at(12));
        assert_eq!(names(&mut queue, at(12)), ["a/x", "a/y"]);
    }

    #[test]
    fn ready_key_can_be_moved_earlier() {
        let mut queue = Queue::default();
        queue.add(work("a", "y"), at(5));
        queue.add(work("a", "z"), at(6));
        assert_eq!(queue.next(at(6)), Some(work("a", "y")));
        queue.add(work("a", "z"), at(1));
        queue.add(work("a", "y"), at(2));
        assert_eq!(names(&mut queue, at(6)), ["a/z", "a/y"]);
    }
}
