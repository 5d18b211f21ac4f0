//! Makes the claims of a pod's `ephemeral` volumes. The pod owns them, so they go with it.

use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::storage::{self, items, text};
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::volumes::doing;
use super::{Plan, note, pod};

/// Makes those that the pod at `key` lacks.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| may_lack(entry)) else { return Plan::default() };
    let object = entry.value();
    doing(items(&object["spec"]["volumes"]).filter_map(|volume| {
        let template = volume["ephemeral"].get("volumeClaimTemplate")?;
        let name = format!("{}-{}", key.name, text(&volume["name"]));
        let key = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, &key.namespace, name);
        let claim = json!({"metadata": pod::metadata(template, entry, &key), "spec": template["spec"]});
        view.get(&key).is_none().then(|| storage::create(key, claim))
    }))
}

/// Tells whether an object is a pod that may lack a claim.
pub fn may_lack(entry: &Entry) -> bool {
    *entry.key.kind == kinds::POD && !entry.ties.is_empty() && pod::active(entry)
}

/// Names a pod that is new, or the pods of a claim that is gone.
pub fn lacking(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    match (&event.old, &event.new) {
        (None, Some(new)) if may_lack(new) => vec![new.key.clone()],
        (Some(old), None) if *old.key.kind == kinds::PERSISTENT_VOLUME_CLAIM => {
            view.tied(&kinds::POD, Some(&old.key.namespace), &old.key.name).map(|pod| pod.key.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Words why a claim could not be made.
pub fn refused(pod: &Entry, change: &Change, why: &str) -> Option<Note> {
    let message = format!("ephemeral volume: create PVC {}: {why}", change.key().name);
    Some(note(pod, NoteType::Warning, "ephemeral_volume", "FailedBinding", message))
}
