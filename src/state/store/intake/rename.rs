//! Resolves two first changes that give one uid different names, which only a faulty member can cause. The winner is
//! picked by content, so every node agrees whichever change arrived first. The loser and its descendants are evicted.
//!
//! A birth whose uid is derived from its name wins over one whose uid is not. After that the older birth wins, and then
//! the one with the smaller name.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Map, Value};

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_object::Key;

use crate::store::change::uid;
use crate::store::document::{Document, Hash};
use crate::store::epoch::ChangeRecord;
use crate::store::parts::{Birth, to_json};
use crate::store::record::Record;
use crate::store::state::Store;
use crate::store::view::PublishAction;

/// The sort key among births of one uid. The lowest wins.
type Rank<'a> = (bool, Wall, u64, Option<Uid>, Option<Uid>, &'a Key);

fn rank(uid: Uid, birth: &Birth) -> Rank<'_> {
    (!derives(uid, birth), birth.created, birth.incarnation, birth.origin, birth.namespace, &birth.key)
}

/// Returns whether `uid` is derived from `birth`, as far as that can be checked from the birth alone.
fn derives(uid: Uid, birth: &Birth) -> bool {
    let named = uid::origin(&birth.key, &Map::new(), birth.namespace);
    birth.origin.is_some_and(|origin| {
        uid::of_incarnation(origin, birth.incarnation) == uid && named.is_none_or(|named| named == origin)
    })
}

/// Returns the winning birth, and the hashes of the changes that give the uid a different name.
pub(in crate::store) fn winning_birth(uid: Uid, births: &[(Hash, Birth)]) -> (Option<&Birth>, BTreeSet<Hash>) {
    let birth = births.iter().map(|(_, birth)| birth).min_by(|one, other| rank(uid, one).cmp(&rank(uid, other)));
    let other = |at: &&(Hash, Birth)| birth.is_some_and(|birth| birth.key != at.1.key);
    (birth, births.iter().filter(other).map(|(hash, _)| *hash).collect())
}

/// The outcome of a change that gives an object a different name.
pub(super) enum RenameOutcome {
    /// The object keeps its name.
    Refused,
    /// A dependency of the change has not arrived yet.
    Waiting,
    /// The object takes the new name, and its intent is reset.
    Renamed,
}

impl Store {
    /// Handles a change that gives an object a different name.
    pub(super) fn try_rename(&mut self, uid: Uid, found: &ChangeRecord, birth: &Birth) -> RenameOutcome {
        let (Some(object), chunk) = (self.objects.get(&uid), &found.chunk) else { return RenameOutcome::Renamed };
        if !self.has_better_name(uid, birth) || found.base.is_some() {
            return RenameOutcome::Refused;
        }
        if !chunk.parents().all(|parent| object.changes.iter().any(|stored| stored.hash == parent)) {
            return RenameOutcome::Waiting;
        }
        // A change that depends on changes it would evict would be evicted with them.
        if chunk.parents().next().is_some() || Document::default().merged(chunk.clone()).is_err() {
            return RenameOutcome::Refused;
        }
        self.rename(uid, birth);
        RenameOutcome::Renamed
    }

    /// Returns whether `birth` wins over the object's current one.
    pub(in crate::store) fn has_better_name(&self, uid: Uid, birth: &Birth) -> bool {
        self.objects.get(&uid).is_none_or(|object| rank(uid, birth) < rank(uid, &object.working.birth))
    }

    /// Renames an object according to `birth` and discards its intent.
    pub(in crate::store) fn rename(&mut self, uid: Uid, birth: &Birth) {
        self.unindex_object(uid);
        self.documents.take(uid);
        self.epochs.forget_images();
        self.quarantine.forget_object(uid);
        let Some(object) = self.objects.get(&uid) else { return };
        let old_key = object.working.birth.key.clone();
        self.reallocate(uid, &old_key, None);
        self.publish_queue.forget_parts(uid);
        let Some(object) = self.objects.get_mut(&uid) else { return };
        let gone = std::mem::take(&mut object.changes);
        (object.epoch, object.former) = (None, Vec::new());
        object.working.birth = Arc::new(birth.clone());
        object.working.intent = to_json(&Value::Object(Map::new())).into();
        object.working.spec_changes = 0;
        (object.published, object.pending) = (None, 0);
        self.remove_name(&old_key, uid);
        self.register_birth(uid, birth);
        self.queue_publish_detached(&old_key, PublishAction::Refresh);
        for record in gone.into_iter().filter_map(|stored| Record::read(stored.record.shared()).ok()) {
            self.refuse_change(&record, "it or one of its dependencies gives the object the wrong name");
        }
    }
}
