//! The keys that a node has, and what they open.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::object::Key;
use crate::seal::{Seal, SealId};
use crate::store::parts::Parts;

use super::text;

/// The field of a Secret's intent that says that it is sealed: the number of the epoch from which its history is, too.
pub(in crate::store) const MARK: &str = "sealed";
/// Begins the names of the parts of a Secret's status that carry a former key of its own, sealed with a later one.
pub(super) const CARRIED: &str = "field/sealed-";

/// The keys of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The cluster's, from which every Secret's follows.
    pub whole: Vec<Seal>,
    /// The one that seals; without one Secrets are stored as they are.
    pub current: Option<SealId>,
    /// Those of single Secrets: by the key that they follow from, and by [`Keys::name_of`].
    pub named: BTreeMap<SealId, BTreeMap<String, Seal>>,
}

impl Keys {
    /// Returns the name that a Secret's key follows from.
    pub fn name_of(secret: &Key) -> String {
        format!("{}/{}", secret.namespace, secret.name)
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
            let opened = text::open(&self.given(text::key_of(&carried)?, secret)?, id, &carried)?;
            Some(Seal(hex::decode(opened).ok()?.try_into().ok()?))
        })
    }

    /// Opens one value; one that is not sealed stays as it is.
    fn open_value(&self, parts: &Parts, label: &str, value: &str) -> Option<String> {
        text::key_of(value)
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
        text::values(secret).into_iter().map(open).filter(Option::is_none).count() == 0
    }

    /// Seals what is asked of a Secret. A value that has not changed keeps its bytes, so that it is no edit that could collide
    /// with another's. Returns whether there was a key.
    pub(super) fn close(&self, key: &Key, before: Option<(&Parts, u64)>, intent: &mut Map<String, Value>) -> bool {
        intent.remove(MARK);
        let mut old = before.map(|(parts, _)| parts.intent()).unwrap_or_default();
        let mark = old.get(MARK).and_then(Value::as_u64);
        let Some((id, seal)) = self.current.as_ref().and_then(|id| Some((id, self.given(id, key)?))) else {
            return mark.is_none();
        };
        let old: BTreeMap<_, _> = text::values(&mut old).into_iter().collect();
        let is_clean = mark.is_some() && old.values().all(|value| text::key_of(value).is_some());
        for (label, value) in text::values(intent) {
            let same = old.get(&label).zip(before).filter(|(old, (parts, _))| {
                mark.is_some()
                    && text::key_of(old).is_some()
                    && self.open_value(parts, &label, old).as_ref() == Some(value)
            });
            *value = same.map_or_else(|| text::close(id, &seal, &label, value), |(old, _)| (*old).clone());
        }
        // A cut keeps the epoch before it, for changes that come late.
        let clean_from = mark.filter(|_| is_clean).or(before.map(|(_, epoch)| epoch + 2));
        intent.insert(MARK.into(), clean_from.unwrap_or_default().into());
        true
    }
}

/// Returns a former key of a Secret as that carries it.
pub(super) fn carried(id: &str, parts: &Parts) -> Option<String> {
    serde_json::from_slice(parts.told.get(&format!("{CARRIED}{id}"))?.value.as_deref()?).ok()
}

/// Lists the keys that a Secret's values are sealed with; `None` if it is not sealed, or one of them is not.
pub(super) fn in_use(intent: &mut Map<String, Value>) -> Option<BTreeSet<SealId>> {
    intent.get(MARK)?;
    text::values(intent).iter().map(|(_, value)| text::key_of(value).map(str::to_owned)).collect()
}
