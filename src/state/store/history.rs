//! An object's edit history for users, and undo of a single change.
//!
//! The history is read from the document's changes, so it goes back to the start of the current epoch. Each change is
//! described as its author saw it: relative to its parents, not to concurrent writes. Status and pod bindings are
//! registers that keep only their latest value, so they have no history.

use std::collections::BTreeSet;

use serde_json::Value;

use skein_base::ids::NodeId;
use skein_object::Key;

use super::document::{
    Chunk, Delta, Hash, Leaf, Leaves, ListKeys, Segment, Shape, flatten, inflate, leaves, path, ranked,
};
use super::record::{Attribution, Record};
use super::state::Store;

/// The number of hexadecimal digits in a change's short name.
const NAME_DIGITS: usize = 8;

/// A single change in an object's history.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit {
    /// The change's hash.
    pub hash: Hash,
    /// The node that signed the change.
    pub node: NodeId,
    /// The change's attribution.
    pub attribution: Attribution,
    /// Whether the change created the object.
    pub is_creation: bool,
    /// The modified fields, sorted by path.
    pub fields: Vec<FieldEdit>,
}

/// The effect of a change on one field.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldEdit {
    path: String,
    before: Option<Leaf>,
    after: Option<Leaf>,
}

/// The reason a change cannot be undone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UndoError {
    /// No change has this name.
    #[error("the object has no change {0}: see its history")]
    Unknown(String),
    /// The name is a prefix of several changes.
    #[error("several changes of the object begin with {0}: give more digits")]
    Ambiguous(String),
    /// The change created the object.
    #[error("change {0} created the object: delete the object instead")]
    Birth(String),
    /// A later change touched the same field.
    #[error("change {later} has modified {field} since: undo that change first, or use --force")]
    Touched {
        /// The field.
        field: String,
        /// The name of the later change, or `-` if it is unknown.
        later: String,
    },
    /// The fields already have their earlier values.
    #[error("nothing to undo for change {0}: its fields already have their earlier values")]
    Nothing(String),
}

/// The field that records field ownership.
const MANAGED_FIELDS: &str = "metadata.managedFields";

impl Edit {
    /// Returns the change's short name: a prefix of its hash.
    pub fn name(&self) -> String {
        let mut name = hex::encode(self.hash);
        name.truncate(NAME_DIGITS);
        name
    }
}

impl FieldEdit {
    /// Returns the field path, such as `spec.template.spec.containers[web].image`.
    pub fn field(&self) -> String {
        format_path(&self.path)
    }

    /// Returns the value before the change, or `None` if the field was absent.
    pub fn old_value(&self) -> Option<Value> {
        self.before.as_ref().map(value)
    }

    /// Returns the value after the change, or `None` if the field was removed.
    pub fn new_value(&self) -> Option<Value> {
        self.after.as_ref().map(value)
    }

    /// Returns whether this edit only concerns the order of a list's elements.
    pub fn is_order(&self) -> bool {
        self.path.ends_with('#')
    }
}

impl Store {
    /// Returns the changes of the object at `key`, oldest first, or `None` if there is no such object.
    pub fn history(&mut self, key: &Key) -> Option<Vec<Edit>> {
        let (uid, object) = self.holder(key)?;
        let (changes, parts) = (object.changes.clone(), object.working.clone());
        let document = self.document(uid);
        let loaded = document.loaded();
        let edits = changes.iter().filter_map(|change| {
            let record = Record::read(change.record.shared()).ok()?;
            let parents: Vec<Hash> = Chunk::read(&change.in_document()).ok()?.parents().collect();
            let [before, after] =
                [&parents[..], &[change.hash]].map(|at| self.decrypt_leaves(&parts, &loaded.leaves_at(at)));
            Some(Edit {
                hash: change.original_hash(),
                node: record.author,
                attribution: record.attribution(),
                is_creation: parents.is_empty(),
                fields: fields(&before, &after),
            })
        });
        let edits = edits.collect();
        self.documents.put(uid, document);
        Some(edits)
    }

    /// Decrypts the leaves of a Secret. A value that was replaced before its key was rotated stays encrypted.
    fn decrypt_leaves(&self, parts: &crate::store::parts::Parts, leaves: &Leaves) -> Leaves {
        let shape = self.shape(&parts.birth.key);
        if *shape.kind != skein_object::kinds::SECRET || leaves.is_empty() {
            return ranked::resolve(leaves).into_owned();
        }
        flatten(shape, &self.decrypted(parts, inflate(shape, leaves)))
    }
}

fn fields(before: &Leaves, after: &Leaves) -> Vec<FieldEdit> {
    let paths: BTreeSet<String> = leaves::diff(before, after).into_iter().map(|(path, _)| path).collect();
    let field = |path: String| FieldEdit { before: before.get(&path).cloned(), after: after.get(&path).cloned(), path };
    // `managedFields` changes with every edit and is not an edit of its own.
    paths.into_iter().filter(|path| format_path(path) != MANAGED_FIELDS).map(field).collect()
}

/// Reverts the change called `name` in `object_json`, the object as the API serves it. `edits` is the object's history.
/// With `force`, also reverts fields that a later change has modified.
///
/// # Errors
/// [`UndoError`] if the change is unknown or cannot be reverted.
pub fn undo(
    key: &Key,
    list_keys: ListKeys,
    object_json: &Value,
    edits: &[Edit],
    name: &str,
    force: bool,
) -> Result<Value, UndoError> {
    let at = find(edits, name)?;
    let edit = &edits[at];
    if edit.is_creation {
        return Err(UndoError::Birth(edit.name()));
    }
    let shape = Shape { kind: key.kind, list_keys };
    let mut now = flatten(shape, object_json);
    let mut delta = Delta::new();
    for field in &edit.fields {
        let current = now.get(&field.path);
        if current == field.before.as_ref() || field.is_order() && current != field.after.as_ref() {
            // Skip a field that has its old value, and a list order that has changed since. Restored elements then come
            // last.
            continue;
        }
        if current != field.after.as_ref() && !force {
            return Err(UndoError::Touched { field: field.field(), later: later(&edits[at + 1..], &field.path) });
        }
        delta.push((field.path.clone(), field.before.clone()));
    }
    if delta.is_empty() {
        return Err(UndoError::Nothing(edit.name()));
    }
    leaves::apply(&mut now, delta);
    Ok(inflate(shape, &now))
}

fn find(edits: &[Edit], name: &str) -> Result<usize, UndoError> {
    let wanted = name.to_ascii_lowercase();
    let mut found =
        (0..edits.len()).filter(|at| !wanted.is_empty() && hex::encode(edits[*at].hash).starts_with(&wanted));
    match (found.next(), found.next()) {
        (Some(at), None) => Ok(at),
        (Some(_), Some(_)) => Err(UndoError::Ambiguous(name.to_owned())),
        (None, _) => Err(UndoError::Unknown(name.to_owned())),
    }
}

fn later(edits: &[Edit], path: &str) -> String {
    let touches = |edit: &&Edit| edit.fields.iter().any(|field| field.path == path);
    edits.iter().rev().find(touches).map_or_else(|| "-".to_owned(), Edit::name)
}

fn value(leaf: &Leaf) -> Value {
    match leaf {
        Leaf::Null => Value::Null,
        Leaf::Bool(b) => Value::Bool(*b),
        Leaf::Int(n) => Value::from(*n),
        Leaf::Uint(n) => Value::from(*n),
        Leaf::Float(n) => Value::from(*n),
        Leaf::Text(text) => Value::String(text.clone()),
        Leaf::Json(json) => serde_json::from_slice(json).unwrap_or_default(),
    }
}

/// Formats a leaf path as a field path.
fn format_path(path: &str) -> String {
    let Some(segments) = path::parse(path) else { return path.to_owned() };
    let mut field = String::new();
    for segment in segments {
        match segment {
            Segment::Key(key) if key.contains(['.', '/', '[']) => field.push_str(&format!("[{key}]")),
            Segment::Key(key) if field.is_empty() => field.push_str(&key),
            Segment::Key(key) => field.push_str(&format!(".{key}")),
            Segment::Element(id) => field.push_str(&format!("[{}]", id.replace('"', ""))),
        }
    }
    field
}
