//! Events that report the outcome of merges: edits that lost a conflict, and fields that a repair dropped.
//!
//! Every node computes the same merge, but each loss is reported only once: by the node that wrote the losing edit,
//! when it receives the winning one.

use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::{Key, Note, NoteType, kinds};

use crate::store::document::{Actor, Chunk, Document, Leaf, Leaves, Segment, Shape, parse, ranked};
use crate::store::parts::{Parts, is_unseen_by};
use crate::store::record::Record;
use crate::store::state::Store;

use super::repair::Repaired;

/// The reporting component of these Events.
pub(super) const COMPONENT: &str = "skein-merge";
/// Maximum number of characters of a value quoted in a message.
const MAX_VALUE_CHARS: usize = 60;
/// Maximum number of lost fields reported for one merge.
const MAX_LOSSES: usize = 10;
/// The leaf that changes with every edit, and is not an edit of its own.
const MANAGED_FIELDS: &str = "/metadata/managedFields";

/// Merge warnings that have not been reported yet.
#[derive(Debug, Default)]
pub(in crate::store) struct Notices(Vec<Note>);

impl Notices {
    /// Queues a warning about an object, unless an identical one is already queued.
    pub fn add(&mut self, key: &Key, uid: Uid, field_path: String, reason: &'static str, message: String) {
        let (regarding, kind) = (key.clone(), NoteType::Warning);
        let note = Note { regarding, uid, field_path, kind, reason, message, component: COMPONENT, cause: None };
        if !self.0.contains(&note) {
            self.0.push(note);
        }
    }
}

impl Store {
    /// Takes the merge warnings queued since the last call.
    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notices.0)
    }

    /// Queues a warning for each edit by this node that is lost in `after` but was not lost in `before`.
    pub(in crate::store) fn note_losses(
        &mut self,
        key: &Key,
        uid: Uid,
        before: (&Document, &Repaired),
        after: (&Document, &Repaired),
    ) {
        if !after.0.is_forked() {
            return;
        }
        self.note_outranked(key, uid, before.0.leaves(), after.0);
        let ours = self.own_actors(uid);
        let reported = before.0.loaded().conflicts();
        let merged = after.0.loaded();
        let conflicts = merged
            .conflicts()
            .into_iter()
            .filter(|lost_edit| ours.contains(&lost_edit.loser) && !reported.contains(lost_edit));
        let overridden = conflicts
            .map(|it| (it.path.clone(), "MergeConflict", conflict_message(key, &it.path, Some(&it.kept), &it.lost)));
        let shape = self.shape(key);
        let dropped = after.1.dropped.difference(&before.1.dropped);
        let dropped = dropped.filter(|path| {
            merged.author(ranked::name_of(merged.leaves(), path)).is_some_and(|author| ours.contains(&author))
        });
        let dropped = dropped.map(|path| (path.clone(), "MergeRepaired", dropped_message(shape, path, after.0)));
        let mut losses: Vec<_> =
            overridden.filter(|(path, ..)| !is_order_leaf(path)).chain(dropped).take(MAX_LOSSES).collect();
        if after.1.fallback.is_some() && before.1.fallback.is_none() && self.lost_to_fallback(uid, after.1) {
            let message = format!(
                "concurrent changes merge into an invalid {}: the last writer's version is kept, and this node's \
                 changes are dropped",
                key.kind.kind
            );
            losses.push((String::new(), "MergeRefused", message));
        }
        for (path, reason, message) in losses {
            self.notices.add(key, uid, format_path(&path), reason, message);
        }
    }

    /// Queues a warning for each edit by this node that has lost to a decided write since the document had `before`.
    pub(in crate::store) fn note_outranked(&mut self, key: &Key, uid: Uid, before: &Leaves, after: &Document) {
        let (reported, mut lost) = (ranked::hidden(before), ranked::hidden(after.leaves()));
        lost.retain(|path, _| !reported.contains_key(path) && !is_order_leaf(path) && *path != MANAGED_FIELDS);
        if lost.is_empty() {
            return;
        }
        let (ours, merged) = (self.own_actors(uid), after.loaded());
        lost.retain(|path, _| merged.author(path).is_some_and(|author| ours.contains(&author)));
        for (path, (kept, lost)) in lost.into_iter().take(MAX_LOSSES) {
            self.notices.add(key, uid, format_path(path), "MergeConflict", conflict_message(key, path, kept, lost));
        }
    }

    /// Queues a warning for each status field of this node that the concurrent `fields`, written at `time`, replace.
    pub(in crate::store) fn note_lost_status(
        &mut self,
        uid: Uid,
        parts: &Parts,
        time: u64,
        fields: &[(String, Option<Arc<[u8]>>)],
    ) {
        let (key, me) = (&parts.birth.key, self.record_writer.node);
        let leaf = |json: &Arc<[u8]>| Leaf::Json(json.to_vec());
        let losses = fields.iter().filter_map(|(part, kept)| {
            let own = parts.client_status.get(part).filter(|own| own.stamp.author == me && own.value != *kept)?;
            let lost = own.value.as_ref().filter(|_| is_unseen_by(own.stamp.major, time))?;
            let path = match part.split_once('/')? {
                ("condition", name) => format!("/status/conditions#{name}"),
                (_, name) => format!("/status/{name}"),
            };
            Some((format_path(&path), conflict_message(key, &path, kept.as_ref().map(leaf).as_ref(), &leaf(lost))))
        });
        for (path, message) in losses.take(MAX_LOSSES) {
            self.notices.add(key, uid, path, "MergeConflict", message);
        }
    }

    /// Lists the actors that this node has used for an object, in this and earlier runs.
    fn own_actors(&self, uid: Uid) -> Vec<Actor> {
        let mut actors = vec![self.actor()];
        for stored in self.objects.get(&uid).map(|object| &*object.changes).unwrap_or_default() {
            let ours = Record::read(stored.record.shared()).is_ok_and(|r| r.author == self.record_writer.node);
            if let (true, Ok(chunk)) = (ours, Chunk::read(&stored.in_document())) {
                actors.push(chunk.actor());
            }
        }
        actors
    }

    /// Returns whether the merge fell back to a single branch whose head is not this node's last change to the object.
    fn lost_to_fallback(&self, uid: Uid, repaired: &Repaired) -> bool {
        let Some(object) = self.objects.get(&uid) else { return false };
        let last = object.changes.iter().rfind(|stored| {
            Record::read(stored.record.shared()).is_ok_and(|record| record.author == self.record_writer.node)
        });
        last.is_some_and(|stored| Some(stored.hash) != repaired.fallback)
    }
}

fn conflict_message(key: &Key, path: &str, kept: Option<&Leaf>, lost: &Leaf) -> String {
    let path = format_path(path);
    if *key.kind == kinds::SECRET {
        // Never quote any value from a Secret.
        return format!("concurrent changes to {path}: the other node's value is kept, this node's is dropped");
    }
    let (winner, lost) = (kept.map_or_else(|| "its removal".to_owned(), format_value), format_value(lost));
    format!("concurrent changes to {path}: {winner} is kept, {lost} is dropped")
}

fn dropped_message(shape: Shape, path: &str, document: &Document) -> String {
    let field_path = format_path(path);
    match document.leaves().get(ranked::name_of(document.leaves(), path)).filter(|_| *shape.kind != kinds::SECRET) {
        Some(leaf) => format!("{field_path} is invalid after a merge: {} is dropped", format_value(leaf)),
        None => format!("{field_path} is invalid after a merge and is dropped"),
    }
}

fn is_order_leaf(path: &str) -> bool {
    path.ends_with('#')
}

/// Formats a value for a message, truncating it if necessary.
fn format_value(leaf: &Leaf) -> String {
    let text = match leaf {
        Leaf::Null => "null".to_owned(),
        Leaf::Bool(b) => b.to_string(),
        Leaf::Int(n) => n.to_string(),
        Leaf::Uint(n) => n.to_string(),
        Leaf::Float(n) => n.to_string(),
        Leaf::Text(text) => format!("{text:?}"),
        Leaf::Json(json) => String::from_utf8_lossy(json).into_owned(),
    };
    if text.chars().count() <= MAX_VALUE_CHARS {
        return text;
    }
    let start: String = text.chars().take(MAX_VALUE_CHARS).collect();
    format!("{start}...")
}

/// Formats a leaf path as a field path, such as `spec.template.spec.containers[web].image`.
fn format_path(path: &str) -> String {
    let mut formatted = String::new();
    for segment in parse(path).into_iter().flatten() {
        match segment {
            Segment::Key(key) if key.contains(['.', '/']) => formatted.push_str(&format!("[{key}]")),
            Segment::Key(key) if formatted.is_empty() => formatted.push_str(&key),
            Segment::Key(key) => {
                formatted.push('.');
                formatted.push_str(&key);
            }
            Segment::Element(id) => formatted.push_str(&format!("[{}]", id.replace('"', ""))),
        }
    }
    formatted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_values_are_formatted_for_users() {
        assert_eq!(
            format_path("/spec/template/spec/containers#\"web\"/ports#80,\"TCP\"/hostPort"),
            "spec.template.spec.containers[web].ports[80,TCP].hostPort"
        );
        assert_eq!(format_path("/metadata/annotations/skein.dev~1slot"), "metadata.annotations[skein.dev/slot]");
        assert_eq!(format_value(&Leaf::Text("x".repeat(200))).len(), MAX_VALUE_CHARS + 3);
    }
}
