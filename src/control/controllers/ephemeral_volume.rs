//! Ephemeral volume controller: creates the claims for a pod's `ephemeral` volumes. The pod owns them, so they are
//! deleted with it.

use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::storage::{self, items, text};
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::volumes::plan_changes;
use super::{Plan, note, pod};

/// Creates the missing claims of the pod at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| may_need_claim(entry)) else { return Plan::default() };
    let object = entry.value();
    plan_changes(items(&object["spec"]["volumes"]).filter_map(|volume| {
        let template = volume["ephemeral"].get("volumeClaimTemplate")?;
        let name = format!("{}-{}", key.name, text(&volume["name"]));
        let key = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, &key.namespace, name);
        let claim = json!({"metadata": pod::metadata(template, entry, &key), "spec": template["spec"]});
        view.get(&key).is_none().then(|| storage::create(key, claim))
    }))
}

/// Returns whether `entry` is an active pod that may be missing a claim.
pub fn may_need_claim(entry: &Entry) -> bool {
    *entry.key.kind == kinds::POD && !entry.ties.is_empty() && pod::active(entry)
}

/// Returns a newly created pod, or the pods of a deleted claim.
pub fn pods_needing_claim(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    match (&event.old, &event.new) {
        (None, Some(new)) if may_need_claim(new) => vec![new.key.clone()],
        (Some(old), None) if *old.key.kind == kinds::PERSISTENT_VOLUME_CLAIM => {
            view.tied(&kinds::POD, Some(&old.key.namespace), &old.key.name).map(|pod| pod.key.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Builds the Event for a claim that could not be created.
pub fn refused(pod: &Entry, change: &Change, why: &str) -> Option<Note> {
    let message = format!("ephemeral volume: create PVC {}: {why}", change.key().name);
    Some(note(pod, NoteType::Warning, "ephemeral_volume", "FailedBinding", message))
}
