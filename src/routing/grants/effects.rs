//! Finds the added and removed grants of a Namespace that need a warning.

use std::collections::BTreeSet;

use serde_json::Value;

use skein_state::reader::Reader;
use skein_state::store::Snapshot;

use super::claims::Claims;
use super::grant::{Grant, added};
use super::owners::{Owners, Rival};

/// The results of an edit that its author may not expect.
#[derive(Debug, Default)]
pub struct Effects {
    /// The added grants for something that is in use, each with its user.
    pub contested: Vec<(Grant, Rival)>,
    /// The removed grants that the leader will record again, because a stored object needs them.
    pub still_used: Vec<Grant>,
}

/// Compares the grants of the `new` and the `old` Namespace.
pub fn effects(view: &Snapshot, namespace: &str, new: &Value, old: &Value) -> Effects {
    let (given, removed) = (added(new, old).unwrap_or_default(), added(old, new).unwrap_or_default());
    if given.is_empty() && removed.is_empty() {
        return Effects::default();
    }
    let compare = |reader: &Reader| {
        let held = Claims::new(reader).held(|_| true);
        let owners = Owners::new(reader, &held).with_reservations();
        let own = held.iter().filter(|it| it.by.namespace == namespace && owners.is_usable(it));
        let own: BTreeSet<_> = own.map(|it| &it.claim).collect();
        let contested = |grant| owners.rival(namespace, &grant).map(|rival| (grant, rival));
        let needed = removed.into_iter().filter(|grant| own.contains(grant)).filter_map(contested);
        Effects {
            contested: given.into_iter().filter_map(contested).filter(|it| it.1 != Rival::Backups).collect(),
            still_used: needed.map(|(grant, _)| grant).collect(),
        }
    };
    Reader::track(view, compare).0
}
