//! The stored state of one object, split into parts with separate merge rules.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use serde_json::{Map, Value, json};

use skein_base::ids::{NodeId, Uid};
use skein_base::time::Wall;
use skein_object::{Key, kinds};
use skein_packed::Packed;

use crate::store::document::Hash;
use crate::store::epoch::{Epoch, Serial};
use crate::store::record::Record;

use super::register::{ClientField, Register, Slot};
use super::small::SmallMap;

/// An object's creation metadata, called its *birth*. If one uid has two births, the earlier one wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Birth {
    /// The object's key.
    pub key: Key,
    /// The creation time.
    pub created: Wall,
    /// The number of objects created with this origin so far, including this one. 0 if there is no origin.
    pub incarnation: u64,
    /// The value from which the uid is derived, together with `incarnation`. `None` for a random uid.
    pub origin: Option<Uid>,
    /// The uid of the object's namespace.
    pub namespace: Option<Uid>,
}

/// Marks an object for deletion. Two marks merge into the earlier time, the shorter grace period and the intersection
/// of their finalizers, so a deletion is never postponed and finalizers only shrink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionMark {
    /// `metadata.deletionTimestamp` in seconds since the Unix epoch.
    pub at: i64,
    /// `metadata.deletionGracePeriodSeconds`.
    pub grace: Option<i64>,
    /// The finalizers present at deletion. Any added later are ignored.
    pub finalizers: BTreeSet<String>,
}

impl DeletionMark {
    /// Merges two marks.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        Self {
            at: self.at.min(other.at),
            grace: match (self.grace, other.grace) {
                (Some(a), Some(b)) => Some(a.min(b)),
                (a, b) => a.or(b),
            },
            finalizers: self.finalizers.intersection(&other.finalizers).cloned().collect(),
        }
    }
}

/// A deletion mark and its record.
#[derive(Clone, Debug)]
pub struct StoredMark {
    /// The mark.
    pub mark: DeletionMark,
    /// The signed record.
    pub record: Arc<[u8]>,
}

impl StoredMark {
    /// Returns whether `other` is redundant next to this mark. For equal marks, the smaller record is kept.
    fn covers(&self, other: &Self) -> bool {
        self.mark.merge(&other.mark) == self.mark && (self.mark != other.mark || self.record <= other.record)
    }
}

/// The parts of an object that must be durable before they are published. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Parts {
    /// The creation metadata.
    pub birth: Arc<Birth>,
    /// The intent: the object without its server-managed fields, as compact JSON.
    pub intent: Packed,
    /// The number of changes that touched the spec.
    pub spec_changes: u64,
    /// The deletion mark, if the object is being deleted.
    pub mark: Option<Arc<DeletionMark>>,
    /// The decision registers.
    pub registers: Arc<SmallMap<Slot, Register>>,
    /// The status written by clients, by field or condition type.
    pub client_status: Arc<SmallMap<String, ClientField>>,
    /// Whether the object has a tombstone.
    pub gone: bool,
}

impl Parts {
    /// Creates the parts of a new object.
    pub fn new(birth: Birth, intent: &Value) -> Self {
        // Few objects ever get one.
        static NO_CLIENT_STATUS: LazyLock<Arc<SmallMap<String, ClientField>>> = LazyLock::new(Arc::default);
        Self {
            birth: Arc::new(birth),
            intent: to_json(intent).into(),
            spec_changes: 0,
            mark: None,
            registers: Arc::default(),
            client_status: Arc::clone(&NO_CLIENT_STATUS),
            gone: false,
        }
    }

    /// Parses the intent.
    pub fn intent(&self) -> Map<String, Value> {
        serde_json::from_slice(&self.intent.get()).expect("an intent is a JSON object")
    }

    /// Returns the node that a pod is bound to, and the time of binding unless the node was set at creation.
    pub fn binding(&self, intent: &Map<String, Value>) -> Option<(String, Option<String>)> {
        if *self.birth.key.kind != kinds::POD {
            return None;
        }
        if let Some(node) = intent.get("spec").and_then(|spec| spec["nodeName"].as_str()) {
            return Some((node.to_owned(), None));
        }
        let decided = self.decided_binding()?;
        Some((decided["node"].as_str()?.to_owned(), decided["at"].as_str().map(str::to_owned)))
    }

    /// Returns the id of the node that the scheduler bound a pod to, if the binding records it.
    pub fn bound_to(&self) -> Option<NodeId> {
        let mut id = [0; 32];
        hex::decode_to_slice(self.decided_binding()?["id"].as_str()?, &mut id).ok()?;
        Some(NodeId(id))
    }

    /// Returns the binding decision. The leader's always wins over a caretaker's.
    fn decided_binding(&self) -> Option<Value> {
        let register = [Slot::Binding, Slot::CaretakerBinding].iter().find_map(|slot| self.registers.get(slot))?;
        serde_json::from_slice(&register.value()).ok()
    }

    /// Returns the decided status as JSON. A caretaker's status applies only until a leader writes a new one. So the
    /// result depends only on the stored records, and the leader always wins.
    pub fn decided_status(&self) -> Option<Cow<'_, [u8]>> {
        let by_caretaker = self.registers.get(&Slot::CaretakerStatus).and_then(|register| {
            let mut value: Value = serde_json::from_slice(&register.value()).ok()?;
            (value["over"] == self.elected_stamp()).then(|| Cow::Owned(to_json(&value["status"].take()).to_vec()))
        });
        by_caretaker.or_else(|| Some(self.registers.get(&Slot::Status)?.value()))
    }

    /// Returns the stamp of the leader's status in the form that a caretaker's status refers to, or null if there is
    /// none.
    pub fn elected_stamp(&self) -> Value {
        self.registers
            .get(&Slot::Status)
            .map_or(Value::Null, |register| json!([register.stamp.major, register.stamp.minor]))
    }

    /// Returns the effective finalizers: those in `intent`, restricted to the deletion mark's once the object is being
    /// deleted.
    pub fn finalizers(&self, intent: &Map<String, Value>) -> Vec<String> {
        let requested = intent.get("metadata").and_then(|meta| meta["finalizers"].as_array());
        let requested = requested.into_iter().flatten().filter_map(Value::as_str);
        let holds = |name: &&str| self.mark.as_ref().is_none_or(|mark| mark.finalizers.contains(*name));
        requested.filter(holds).map(str::to_owned).collect()
    }
}

/// A stored change of an object's document.
#[derive(Clone, Debug)]
pub struct StoredChange {
    /// The hash in the document: that of the change, or of its image.
    pub hash: Hash,
    /// The signed record.
    pub record: Packed,
    /// The byte range of the chunk in the record.
    pub chunk: std::ops::Range<usize>,
    /// Whether the change touches the spec.
    pub spec: bool,
    /// The image that represents a late change in the document.
    pub image: Option<Arc<Image>>,
}

/// A late change, rebased onto the current epoch.
#[derive(Clone, Debug)]
pub struct Image {
    /// The hash of the late change.
    pub of: Hash,
    /// The encoded image.
    pub chunk: Vec<u8>,
}

impl StoredChange {
    /// Returns the chunk that is in the document.
    pub fn in_document(&self) -> Cow<'_, [u8]> {
        if let Some(image) = &self.image {
            return Cow::Borrowed(&image.chunk);
        }
        self.record.slice(self.chunk.clone())
    }

    /// Returns the hash of the original change.
    pub fn original_hash(&self) -> Hash {
        self.image.as_ref().map_or(self.hash, |image| image.of)
    }

    /// Returns the record's serial.
    pub fn serial(&self) -> Serial {
        Serial::of(&Record::read(self.record.shared()).expect("a stored record was parsed before"))
    }
}

/// Counts the distinct changes that touch the spec. Several records may hold the same change.
pub fn spec_changes(changes: &[StoredChange]) -> u64 {
    let specs: BTreeSet<Hash> = changes.iter().filter(|stored| stored.spec).map(|stored| stored.hash).collect();
    specs.len() as u64
}

/// The full stored state of one object.
#[derive(Clone, Debug)]
pub struct Object {
    /// The latest state, including changes that are not durable yet.
    pub working: Parts,
    /// The durable state, or `None` until the object's creation is durable.
    pub published: Option<Parts>,
    /// The number of changes to the intent, and of local clients' status writes, that are not durable yet.
    pub pending: u32,
    /// The document's epoch, or `None` for the first.
    pub epoch: Option<Arc<Epoch>>,
    /// The document's changes in this epoch, parents before children.
    pub changes: Vec<StoredChange>,
    /// Records of the previous epoch, retained in case a competing decision wins. They are not replicated.
    pub former: Vec<Packed>,
    /// The deletion marks. Only those that no other mark covers are stored, so every node stores the same set.
    pub marks: Vec<StoredMark>,
    /// The status observed by each kubelet. Published immediately.
    pub observed: SmallMap<NodeId, Register>,
}

impl Object {
    /// Creates an unpublished object without changes. It is boxed because up to half of a B-tree's slots are empty.
    pub fn new(working: Parts) -> Box<Self> {
        Box::new(Self {
            working,
            published: None,
            pending: 0,
            epoch: None,
            changes: Vec::new(),
            former: Vec::new(),
            marks: Vec::new(),
            observed: SmallMap::default(),
        })
    }

    /// Stores a change whose parents are already stored.
    pub fn add_change(&mut self, change: StoredChange) {
        if self.changes.len() < 4 {
            // Most objects have only one or two changes.
            self.changes.reserve_exact(1);
        }
        self.changes.push(change);
    }

    /// Stores a deletion mark. Returns the marks that it replaces, or `None` if it is redundant.
    pub fn add_mark(&mut self, mark: DeletionMark, record: Arc<[u8]>) -> Option<Vec<StoredMark>> {
        let new = StoredMark { mark, record };
        if self.marks.iter().any(|stored| stored.covers(&new)) {
            return None;
        }
        let replaced = self.marks.extract_if(.., |stored| new.covers(stored)).collect();
        self.marks.push(new);
        Some(replaced)
    }

    /// Returns the sort key among objects with the same name. The oldest keeps the name.
    pub fn seniority(&self, uid: Uid) -> (Wall, Uid) {
        (self.working.birth.created, uid)
    }
}

/// Serializes a value as compact JSON.
pub fn to_json(value: &Value) -> Arc<[u8]> {
    serde_json::to_vec(value).expect("a JSON value serialises").into()
}
