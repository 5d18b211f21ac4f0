//! The PersistentVolumeClaims of a StatefulSet's pods. They outlive both pod and set, unless the retention policy makes
//! one of those their owner.

use std::ops::Range;

use serde_json::{Value, json};

use skein_object::{Key, kinds};
use skein_state::storage::{self, items, text};
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::super::{edit, owner};

/// The claims of one StatefulSet.
pub struct Claims<'a> {
    view: &'a Snapshot,
    set: &'a Entry,
    spec: Value,
}

impl<'a> Claims<'a> {
    pub fn of(view: &'a Snapshot, set: &'a Entry) -> Self {
        Self { view, set, spec: set.value()["spec"].take() }
    }

    /// Lists the claim templates, each with the key of its claim for `ordinal`.
    fn each(&self, ordinal: u64) -> impl Iterator<Item = (&Value, Key)> {
        items(&self.spec["volumeClaimTemplates"]).map(move |template| {
            let name = format!("{}-{}-{ordinal}", text(&template["metadata"]["name"]), self.set.key.name);
            (template, Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, &self.set.key.namespace, name))
        })
    }

    fn deletes(&self, when: &str) -> bool {
        self.spec["persistentVolumeClaimRetentionPolicy"][when] == "Delete"
    }

    /// Returns the changes that create the missing claims of `ordinal`.
    pub fn missing(&self, ordinal: u64) -> Vec<Change> {
        let missing = self.each(ordinal).filter(|(_, key)| self.view.get(key).is_none()).map(|(template, key)| {
            let mut labels = edit::map(&template["metadata"]["labels"]);
            labels.extend(edit::map(&self.spec["selector"]["matchLabels"]));
            let mut metadata =
                json!({"labels": labels, "annotations": edit::map(&template["metadata"]["annotations"])});
            if self.deletes("whenDeleted") {
                metadata["ownerReferences"] = json!([owner::reference(self.set)]);
            }
            storage::create(key, json!({"metadata": metadata, "spec": template["spec"]}))
        });
        missing.collect()
    }

    /// Returns whether all claims of `ordinal` exist and are not about to be deleted.
    pub fn are_ready(&self, ordinal: u64) -> bool {
        let stays = |claim: &Entry| !claim.terminating && claim.controller.is_none_or(|uid| !self.view.is_gone(uid));
        self.each(ordinal).all(|(_, key)| self.view.get(&key).is_some_and(|claim| stays(claim)))
    }

    /// Returns the changes that set the owner of a pod's claims according to the retention policy. Claims with another
    /// controller are skipped.
    pub fn update_owners(&self, wanted: &Range<u64>, ordinal: u64, pod: &Entry) -> Vec<Change> {
        let by_pod = (!wanted.contains(&ordinal) && self.deletes("whenScaled")).then_some(pod);
        let new_owner = by_pod.or(self.deletes("whenDeleted").then_some(self.set));
        let claims = self.each(ordinal).filter_map(|(_, key)| self.view.get(&key));
        let ours = claims.filter(|claim| claim.controller.is_none_or(|uid| uid == pod.uid || uid == self.set.uid));
        let wrong =
            ours.filter(|claim| !claim.terminating && claim.controller != new_owner.map(|new_owner| new_owner.uid));
        let updates = wrong.map(|claim| {
            let mut object = claim.value();
            let owners = &mut object["metadata"]["ownerReferences"];
            *owners = items(owners).cloned().chain(new_owner.map(owner::reference)).collect();
            edit::retain_owners(&mut object, |reference| reference["uid"] != json!(claim.controller));
            edit::update(claim, object)
        });
        updates.collect()
    }
}

/// Returns the StatefulSets that may own a claim, judging by its name `TEMPLATE-SET-ORDINAL`.
pub fn sets_of_claim(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let Key { namespace, name, .. } = event.key();
    let stem = name.rsplit_once('-').map_or("", |(stem, _)| stem);
    let sets = stem.match_indices('-').map(|(at, _)| Key::new(&kinds::STATEFUL_SET, namespace, &stem[at + 1..]));
    sets.filter(|set| view.get(set).is_some()).collect()
}
