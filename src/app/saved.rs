//! The objects of a backup as a [`Scope`], so that an app is the same there as in the cluster.

use std::sync::Arc;

use serde_json::Value;

use skein_auth::trust::TrustState;
use skein_base::ids::Revision;
use skein_base::time::Wall;
use skein_object::Key;
use skein_state::store::{Entry, Snapshot};

use crate::Scope;

/// The objects of a backup. Whoever has opened it may see all of them.
pub struct Saved {
    snapshot: Snapshot,
    trust: TrustState,
}

impl Saved {
    /// Wraps the state that a backup holds.
    pub fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, trust: TrustState::default() }
    }

    /// Indexes objects that were read from a store, and so have uids.
    pub fn of<'a>(objects: impl IntoIterator<Item = (&'a Key, &'a Value)>) -> Self {
        let mut snapshot = Snapshot::default();
        for ((key, object), revision) in objects.into_iter().zip((1..).map(Revision)) {
            snapshot.publish(key, Some(Arc::new(Entry::of(key.clone(), revision, object))), revision);
        }
        Self::new(snapshot)
    }

    /// Returns the scope, which knows no time, node or member.
    pub fn scope(&self) -> Scope<'_> {
        Scope::new(&self.snapshot, Wall::default(), "", &self.trust, &[], &|_, _, _, _| true)
    }
}
