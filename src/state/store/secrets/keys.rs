//! The keys that a node has, and what they open.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use skein_base::crypto::{Seal, SealId};
use skein_base::time::Wall;
use skein_object::{Key, kinds};

use crate::store::parts::{Object, Parts};

use super::epoch_of;
use super::text::{self, Padding};

/// The field of a Secret's intent that says that it is sealed: the number of the epoch from which its history is, too.
pub(in crate::store) const MARK: &str = "sealed";
/// Begins the names of the parts of a Secret's status that carry a former key of its own, sealed with a later one.
pub(super) const CARRIED: &str = "field/sealed-";

/// Padded values are multiples of this, so that all shorter passwords look alike.
const BLOCK_BYTES: usize = 64;
/// A Secret with more values is not padded to whole blocks, or it might not fit into a record.
const MAX_VALUES_IN_BLOCKS: usize = 1_000;

/// The keys of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The cluster's, from which every Secret's follows.
    pub whole: Vec<Seal>,
    /// The one that seals; without one Secrets are stored as they are.
    pub current: Option<SealId>,
    /// Those of single Secrets: by the key that they follow from, and by [`Keys::name_of`].
    pub named: BTreeMap<SealId, BTreeMap<String, Seal>>,
    /// Whether these are a worker's keys, which come and go with its pods.
    pub is_partial: bool,
    /// Whether new values are padded and salted, and annotations encrypted.
    pub pads: bool,
}

impl Keys {
    /// Returns the name that a Secret's key follows from.
    pub fn name_of(secret: &Key) -> String {
        format!("{}/{}", secret.namespace, secret.name)
    }

    /// Lists the Secrets that have a key of their own here which `other` lacks.
    pub(super) fn named_beyond(&self, other: &Self) -> BTreeSet<Key> {
        let has = |id: &SealId, name: &String| other.named.get(id).is_some_and(|names| names.contains_key(name));
        let names = self.named.iter().flat_map(|(id, names)| names.keys().filter(move |name| !has(id, name)));
        names
            .filter_map(|name| name.split_once('/'))
            .map(|(space, name)| Key::new(&kinds::SECRET, space, name))
            .collect()
    }

    pub(super) fn given(&self, id: &str, secret: &Key) -> Option<Seal> {
        let name = Self::name_of(secret);
        let whole = self.whole.iter().find(|seal| seal.id() == id);
        whole.map(|seal| seal.of(&name)).or_else(|| self.named.get(id)?.get(&name).copied())
    }

    /// Returns a Secret's key of that name, be it given or carried.
    pub(super) fn find(&self, id: &str, parts: &Parts) -> Option<Seal> {
        let secret = &parts.birth.key;
        self.given(id, secret).or_else(|| {
            let carried = carried(id, parts)?;
            let opened = text::open(&self.given(text::key_of(id, &carried)?, secret)?, id, &carried)?;
            Some(Seal(hex::decode(opened).ok()?.try_into().ok()?))
        })
    }

    /// Opens one value; one that is not sealed stays as it is.
    fn open_value(&self, parts: &Parts, label: &str, value: &str) -> Option<String> {
        text::key_of(label, value)
            .map_or_else(|| Some(value.to_owned()), |id| text::open(&self.find(id, parts)?, label, value))
    }

    /// Opens a Secret, or what is asked of one. Returns whether all of it could be.
    pub(super) fn open(&self, parts: &Parts, secret: &mut Map<String, Value>) -> bool {
        secret.remove("status");
        if secret.remove(MARK).is_none() {
            return true;
        }
        let open =
            |(label, value): (String, &mut String)| self.open_value(parts, &label, value).map(|opened| *value = opened);
        text::values(secret, false).into_iter().map(open).filter(Option::is_none).count() == 0
    }

    /// Seals what is asked of a Secret. A value that has not changed keeps its bytes, so that it is no edit that could collide
    /// with another's. Returns whether there was a key.
    pub(super) fn close(&self, key: &Key, before: Option<&Object>, now: Wall, intent: &mut Map<String, Value>) -> bool {
        intent.remove(MARK);
        let mut old = before.map(|object| object.working.intent()).unwrap_or_default();
        let mark = old.get(MARK).and_then(Value::as_u64);
        let Some((id, seal)) = self.current.as_ref().and_then(|id| Some((id, self.given(id, key)?))) else {
            return mark.is_none();
        };
        // A node that has not heard of the feature level yet must not write in clear what another has encrypted.
        let has_annotations = text::values(&mut old, false).iter().any(|(label, _)| text::is_other_annotation(label));
        let pads = self.pads || mark.is_some() && has_annotations;
        let is_clean = is_all_encrypted(&mut old, pads);
        // The writer saw the shown state: a value that it leaves as shown must not undo a change that waits for the disk.
        let states = before.into_iter().flat_map(|object| object.shown.iter().chain([&object.working]));
        let states: Vec<_> = states.map(|parts| (parts, encrypted_values(&mut parts.intent()))).collect();
        let values = text::values(intent, pads);
        let block = if values.len() <= MAX_VALUES_IN_BLOCKS { BLOCK_BYTES } else { 1 };
        for (label, value) in values {
            let same = states.iter().find_map(|(parts, old)| {
                old.get(&label).filter(|old| self.open_value(parts, &label, old).as_ref() == Some(value))
            });
            let replaced = states.last().and_then(|(_, old)| old.get(&label));
            let padding = || pads.then(|| Padding { salt: salt(before, replaced, now), block });
            *value = same.map_or_else(|| text::close(id, &seal, &label, value, padding()), String::clone);
        }
        // A cut keeps the epoch before it, for changes that come late.
        let clean_from = mark.filter(|_| is_clean).or(before.map(|object| epoch_of(object) + 2));
        intent.insert(MARK.into(), clean_from.unwrap_or_default().into());
        true
    }
}

/// Returns a salt that this value of a Secret has not had before. For an edit it follows from the state that is edited, so
/// that the same edit on two sides of a partition gives the same bytes and is no conflict.
fn salt(before: Option<&Object>, replaced: Option<&String>, now: Wall) -> [u8; 8] {
    let source = match (before, replaced) {
        (_, Some(replaced)) => blake3::hash(replaced.as_bytes()),
        (Some(object), None) => {
            let (born, changes) = (object.working.birth.created.0, object.changes.len());
            blake3::hash(format!("{born} {} {changes}", epoch_of(object)).as_bytes())
        }
        (None, None) => return now.0.to_le_bytes(),
    };
    std::array::from_fn(|index| source.as_bytes()[index])
}

/// Returns the encrypted values of a Secret by their labels.
fn encrypted_values(intent: &mut Map<String, Value>) -> BTreeMap<String, String> {
    let is_marked = intent.contains_key(MARK);
    let values = text::values(intent, false).into_iter();
    let encrypted = values.filter(|(label, value)| is_marked && text::key_of(label, value).is_some());
    encrypted.map(|(label, value)| (label, value.clone())).collect()
}

/// Returns whether nothing of a Secret is in clear that should be encrypted.
pub(super) fn is_all_encrypted(intent: &mut Map<String, Value>, all_annotations: bool) -> bool {
    intent.contains_key(MARK)
        && text::values(intent, all_annotations).iter().all(|(label, value)| text::key_of(label, value).is_some())
}

/// Returns a former key of a Secret as that carries it.
pub(super) fn carried(id: &str, parts: &Parts) -> Option<String> {
    serde_json::from_slice(parts.told.get(&format!("{CARRIED}{id}"))?.value.as_deref()?).ok()
}

/// Lists the keys that a Secret's values are sealed with.
pub(super) fn in_use(intent: &mut Map<String, Value>) -> BTreeSet<SealId> {
    let values = encrypted_values(intent);
    values.iter().filter_map(|(label, value)| text::key_of(label, value).map(str::to_owned)).collect()
}
