//! Dispatches events to watchers from a single task.
//!
//! Waking a thousand watchers for each of five hundred writes per second would use a whole core just to discard events.
//! Instead, one task tests each event against each watcher's scope, at a few hundred nanoseconds per test.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio_util::sync::CancellationToken;

use skein_base::ids::Revision;
use skein_object::Kind;
use skein_object::custom::Definition;
use skein_object::kinds::CUSTOM_RESOURCE_DEFINITION;
use skein_state::store::{Entry, Snapshot};

use super::options::{Scope, Start};
use super::watcher::Watcher;

/// Watchers by kind.
type Watchers = BTreeMap<&'static Kind, Vec<Weak<Watcher>>>;

/// All watches of an API.
pub struct Hub {
    snapshots: Receiver<Snapshot>,
    watchers: Mutex<Watchers>,
    registered: Notify,
    stall_timeout: Duration,
}

impl Hub {
    /// Creates a hub that closes watches that are not read for `stall_timeout`.
    pub fn new(snapshots: Receiver<Snapshot>, stall_timeout: Duration) -> Self {
        Self { snapshots, watchers: Mutex::default(), registered: Notify::new(), stall_timeout }
    }

    /// Registers a new watch.
    pub fn register(&self, scope: Scope, start: Start, mark_initial_end: bool) -> Arc<Watcher> {
        let kind = scope.kind;
        let watcher = Arc::new(Watcher::new(scope, start, mark_initial_end, self.snapshots.clone()));
        let mut watchers = self.watchers();
        let of_kind = watchers.entry(kind).or_default();
        if of_kind.len() == of_kind.capacity() {
            // Drop dead entries before the vector grows.
            of_kind.retain(|watcher| watcher.strong_count() > 0);
        }
        of_kind.push(Arc::downgrade(&watcher));
        self.registered.notify_one();
        watcher
    }

    /// Wakes watchers until `shutdown`. While there are none, neither a write nor a timer wakes this task.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let serve = async {
            loop {
                self.registered.notified().await;
                self.follow_snapshots().await;
            }
        };
        shutdown.run_until_cancelled(serve).await;
    }

    /// Wakes watchers until none is left or the snapshot channel closes.
    async fn follow_snapshots(&self) {
        let Some(mut seen) = self.all().iter().map(|watcher| watcher.opened).min() else { return };
        let mut snapshots = self.snapshots.clone();
        // There may have been writes since the first watch was opened.
        snapshots.mark_changed();
        let mut ticks = tokio::time::interval(self.stall_timeout / 4);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    self.close_stalled();
                    if self.watchers().values().all(Vec::is_empty) {
                        return;
                    }
                }
                changed = snapshots.changed() => {
                    if changed.is_err() {
                        return self.each(|watcher| watcher.end());
                    }
                    let snapshot = snapshots.borrow_and_update().clone();
                    self.end_outdated(&snapshot, seen);
                    self.dispatch(&snapshot, seen);
                    seen = snapshot.revision();
                }
            }
        }
    }

    fn dispatch(&self, snapshot: &Snapshot, seen: Revision) {
        for (kind, watchers) in &mut *self.watchers() {
            let events = snapshot.events_since(kind, seen).ok().map(Iterator::collect::<Vec<_>>);
            if events.as_ref().is_some_and(Vec::is_empty) {
                continue;
            }
            watchers.retain(|watcher| {
                let Some(watcher) = watcher.upgrade() else { return false };
                let events = events.as_ref().map(|events| events.iter().map(|event| &***event));
                watcher.notify(events, snapshot.revision());
                true
            });
        }
    }

    /// Ends the watches of custom kinds whose CRD has changed or gone. Their clients resume under the new definition.
    fn end_outdated(&self, snapshot: &Snapshot, seen: Revision) {
        for event in snapshot.events_since(&CUSTOM_RESOURCE_DEFINITION, seen).into_iter().flatten() {
            let watchers: Vec<_> = {
                let all = self.watchers();
                let of_crd = all.iter().filter(|(kind, _)| kind.is_custom() && kind.to_string() == event.key().name);
                of_crd.flat_map(|(_, watchers)| watchers).filter_map(Weak::upgrade).collect()
            };
            let older = watchers.iter().filter(|watcher| watcher.opened < event.revision);
            let generation =
                |crd: &Entry| Definition::names_only(&crd.json.get()).map(|definition| definition.revision);
            match (&event.old, &event.new) {
                _ if watchers.is_empty() => {}
                (_, None) => older.for_each(|watcher| watcher.finish()),
                (Some(old), Some(new)) if !new.terminating && generation(old) != generation(new) => {
                    older.for_each(|watcher| watcher.end());
                }
                _ => {}
            }
        }
    }

    fn close_stalled(&self) {
        self.each(|watcher| {
            if watcher.close_if_stalled(self.stall_timeout) {
                tracing::info!(kind = %watcher.scope.kind, "closed a watch that the client stopped reading");
            }
        });
    }

    fn each(&self, mut act: impl FnMut(&Watcher)) {
        for watchers in self.watchers().values_mut() {
            watchers.retain(|watcher| watcher.upgrade().inspect(|watcher| act(watcher)).is_some());
        }
    }

    fn watchers(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all live watches.
    pub fn all(&self) -> Vec<Arc<Watcher>> {
        self.watchers().values().flatten().filter_map(Weak::upgrade).collect()
    }
}
