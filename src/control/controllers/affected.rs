//! Maps watch events to the keys to reconcile: every key whose plan may have changed, and few others.
//!
//! The registry lists each controller's own watches. This module holds the rules common to all controllers.

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Entry, Snapshot, WatchEvent};

use super::registry::{Keys, ROWS};
use super::{Controller, node, rollback};

/// Returns the keys to reconcile after `event`, sorted and deduplicated. `view` must already reflect the event.
pub fn affected(event: &WatchEvent, view: &Snapshot) -> Vec<(Controller, Key)> {
    if *event.key().kind == kinds::EVENT {
        // Ignore Events: any worker can write one, with arbitrary uid and fields.
        return Vec::new();
    }
    let mut triggers = Triggers { view, keys: BTreeSet::new() };
    if let (Some(before), Some(after)) = (&event.old, &event.new)
        && before.uid != after.uid
    {
        // The object was deleted and another was created under the same name.
        triggers.handle_event(&WatchEvent { new: None, ..event.clone() });
        triggers.handle_event(&WatchEvent { old: None, ..event.clone() });
    } else {
        triggers.handle_event(event);
    }
    triggers.keys.into_iter().collect()
}

/// Returns the keys to reconcile for an existing object. Used to fill the queue at startup and on becoming leader.
pub fn keys_for_entry(entry: &Entry, view: &Snapshot) -> impl Iterator<Item = (Controller, Key)> + use<> {
    let mut triggers = Triggers { view, keys: BTreeSet::new() };
    triggers.own(&entry.key);
    for row in ROWS {
        if let Keys::Any(concerns) = row.keys
            && *entry.key.kind != kinds::EVENT
            && concerns(entry)
        {
            triggers.add(row.controller, &entry.key);
        }
    }
    triggers.keys.into_iter()
}

/// Returns the keys that are reconciled even if their object is missing, since a missing object produces no watch
/// event.
pub fn always() -> Vec<(Controller, Key)> {
    let wanted = ROWS.iter().filter_map(|row| match row.keys {
        Keys::Always(_, wanted) => Some((row.controller, wanted())),
        Keys::Of(_) | Keys::Any(_) => None,
    });
    wanted.flat_map(|(controller, keys)| keys.into_iter().map(move |key| (controller, key))).collect()
}

struct Triggers<'a> {
    view: &'a Snapshot,
    keys: BTreeSet<(Controller, Key)>,
}

impl Triggers<'_> {
    fn add(&mut self, controller: Controller, key: &Key) {
        self.keys.insert((controller, key.clone()));
    }

    fn handle_event(&mut self, event: &WatchEvent) {
        let key = event.key();
        self.own(key);
        for entry in event.old.iter().chain(&event.new) {
            match entry.controller {
                Some(uid) => self.owner(uid),
                None => self.adopters(entry),
            }
        }
        if key.kind == &kinds::POD {
            self.pod(event);
        } else if key.kind == &kinds::NODE {
            self.node(event);
        } else if let Some(workload) = rollback::gate::successor(self.view, event) {
            self.own(&workload.key);
        } else if let Some(workload) = rollback::gate::workload(self.view, key) {
            // The record decides which template may have pods.
            self.own(&workload.key);
            self.view.controlled_by(workload.uid, &kinds::REPLICA_SET).for_each(|set| self.own(&set.key));
        }
        for row in ROWS {
            for watch in row.watches.iter().filter(|watch| watch.kind.is_none_or(|kind| kind == key.kind)) {
                self.keys.extend((watch.mapper)(event, self.view).into_iter().map(|key| (row.controller, key)));
            }
        }
    }

    /// Triggers the controllers that reconcile objects of this kind.
    fn own(&mut self, key: &Key) {
        for row in ROWS.iter().filter(|row| row.keys.kinds().contains(&key.kind)) {
            self.add(row.controller, key);
        }
    }

    /// Triggers the controller of the owner with this `uid`, such as a pod's ReplicaSet or a ReplicaSet's Deployment.
    fn owner(&mut self, uid: Uid) {
        let Some(owner) = self.view.by_uid(uid) else { return };
        for row in ROWS.iter().filter(|row| row.owns.is_some() && row.keys.kinds().contains(&owner.key.kind)) {
            self.add(row.controller, &owner.key);
        }
    }

    /// Triggers the potential owners whose selector matches `orphan`.
    fn adopters(&mut self, orphan: &Entry) {
        let view = self.view;
        let selecting = |&kind: &&'static Kind| view.selecting(kind, &orphan.key.namespace, &orphan.labels);
        for row in ROWS {
            let Some(owns) = row.owns.as_ref().filter(|owns| owns.kinds.contains(&orphan.key.kind)) else { continue };
            for entry in row.keys.kinds().iter().flat_map(selecting) {
                if (owns.selector)(entry).is_some_and(|selector| selector.matches(&orphan.labels)) {
                    self.add(row.controller, &entry.key);
                }
            }
        }
    }

    /// Triggers the owner of a pod's owner when the pod is created, terminates or finishes: a Deployment counts the
    /// pods it waits for.
    fn pod(&mut self, event: &WatchEvent) {
        let state = |side: &Option<Arc<Entry>>| side.as_ref().map(|pod| (pod.terminating, pod.is_finished()));
        if state(&event.old) == state(&event.new) {
            return;
        }
        let owner = event.new.as_ref().or(event.old.as_ref()).and_then(|pod| self.view.by_uid(pod.controller?));
        if let Some(above) = owner.and_then(|owner| owner.controller) {
            self.owner(above);
        }
    }

    /// Triggers the owners of a node's pods, and their owners, when the node is added or removed or its taints change.
    fn node(&mut self, event: &WatchEvent) {
        let taints = |side: &Option<Arc<Entry>>| side.as_ref().map(|node| node::taints(node));
        if taints(&event.old) == taints(&event.new) {
            return;
        }
        let view = self.view;
        for owner in view.on_node(&event.key().name).filter_map(|pod| view.by_uid(pod.controller?)) {
            self.owner(owner.uid);
            if let Some(above) = owner.controller {
                self.owner(above);
            }
        }
    }
}
