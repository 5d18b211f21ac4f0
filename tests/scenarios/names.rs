//! Stable short names for objects whose names contain a hash.

use std::collections::{BTreeMap, BTreeSet};

use skein_object::{Key, kinds};
use skein_state::store::Entry;

/// Maps real names to short ones. Longer real names come first, so that no name shadows another.
#[derive(Default)]
pub struct Names {
    pairs: Vec<(String, String)>,
    uids: BTreeSet<String>,
    /// Number of children of each kind that an owner has had.
    children: BTreeMap<(String, &'static str), u8>,
}

impl Names {
    /// Assigns an object a short name if it needs one.
    pub fn register(&mut self, entry: &Entry) {
        self.uids.insert(entry.uid.to_string());
        let object = entry.value();
        let Some(owner) = object["metadata"]["ownerReferences"][0]["name"].as_str() else { return };
        let is_numbered = entry.labels.contains_key("apps.kubernetes.io/pod-index");
        if is_numbered || self.pairs.iter().any(|(real, _)| *real == entry.key.name) {
            return;
        }
        let owner = self.short(owner);
        let taken = self.children.entry((owner.clone(), entry.key.kind.kind)).or_default();
        let Some(child) = name_of(&entry.key, *taken) else { return };
        *taken += 1;
        let short = format!("{owner}-{child}");
        self.pairs.push((entry.key.name.clone(), short));
        self.pairs.sort_by_key(|(real, _)| std::cmp::Reverse(real.len()));
    }

    /// Replaces real names with short ones.
    pub fn short(&self, text: &str) -> String {
        let text = self.pairs.iter().fold(text.to_owned(), |text, (real, short)| text.replace(real, short));
        self.uids.iter().fold(text, |text, uid| text.replace(uid, "UID"))
    }

    /// Returns the real name for a short one.
    pub fn real(&self, name: &str) -> String {
        self.pairs.iter().find(|(_, short)| short == name).map_or(name, |(real, _)| real).to_owned()
    }
}

/// Returns a letter for a ReplicaSet or a revision, and a number for a pod or an EndpointSlice.
fn name_of(key: &Key, taken: u8) -> Option<String> {
    if [&kinds::REPLICA_SET, &kinds::CONTROLLER_REVISION].contains(&key.kind) {
        Some(char::from(b'A' + taken).to_string())
    } else if *key.kind == kinds::POD || *key.kind == kinds::ENDPOINT_SLICE {
        Some((taken + 1).to_string())
    } else {
        None
    }
}
