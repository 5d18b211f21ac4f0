//! Converts store events into watch lines and serializes them.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::Revision;
use skein_object::Kind;
use skein_state::store::{Entry, Snapshot, TooOld, WatchEvent};

use crate::serving::present::Renderer;
use crate::serving::status::Status;

use super::options::Scope;

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// One line of a watch response.
#[derive(Clone, Debug)]
pub enum Line {
    /// An event of an object. Only a modified one has a state `before`.
    Object {
        kind: EventType,
        entry: Arc<Entry>,
        revision: Revision,
        before: Option<Arc<Entry>>,
    },
    Bookmark {
        revision: Revision,
        initial_end: bool,
    },
    Error(Status),
}

impl Line {
    /// Returns the approximate size of the line, in bytes.
    pub(super) fn size(&self) -> usize {
        if let Self::Object { entry, .. } = self { entry.json.len() } else { 0 }
    }

    /// Appends the line to `out`. `columns` is whether a table includes its column definitions.
    pub(super) fn write(&self, out: &mut Vec<u8>, renderer: &Renderer, columns: bool) {
        let word = match self {
            Self::Object { kind, .. } => kind.as_str(),
            Self::Bookmark { .. } => "BOOKMARK",
            Self::Error(_) => "ERROR",
        };
        out.extend_from_slice(br#"{"type":""#);
        out.extend_from_slice(word.as_bytes());
        out.extend_from_slice(br#"","object":"#);
        match self {
            Self::Object { entry, revision, .. } if entry.revision == *revision => {
                renderer.write_entry(out, entry, columns);
            }
            Self::Object { entry, revision, .. } => {
                renderer.write_object(out, &at_revision(renderer.value(entry), *revision), columns);
            }
            Self::Bookmark { revision, initial_end } => {
                renderer.write_object(out, &bookmark(renderer.kind(), *revision, *initial_end), columns);
            }
            Self::Error(status) => out.extend(status.json()),
        }
        out.extend_from_slice(b"}\n");
    }
}

/// Returns an ADDED line for each existing object in `scope`.
pub(super) fn initial<'a>(scope: &'a Scope, snapshot: &'a Snapshot) -> impl Iterator<Item = Line> + 'a {
    let existing = scope.filter.select(snapshot, scope.kind, scope.namespace.as_deref());
    existing.map(|e| Line::Object { kind: EventType::Added, entry: Arc::clone(e), revision: e.revision, before: None })
}

/// Returns the lines for the events in `scope` after `cursor`. An object that starts to match is ADDED, and one that
/// stops matching is DELETED.
pub(super) fn lines(scope: &Scope, snapshot: &Snapshot, cursor: Revision) -> Result<Vec<Line>, TooOld> {
    let events = snapshot.events_since(scope.kind, cursor)?;
    Ok(events.filter(|event| is_in_namespace(scope, event)).flat_map(|event| lines_of_event(scope, event)).collect())
}

/// Returns whether an event of the scope's kind produces any line for it.
pub(super) fn concerns(scope: &Scope, event: &WatchEvent) -> bool {
    let matches = |side: &Option<Arc<Entry>>| side.as_ref().is_some_and(|entry| scope.filter.matches(entry));
    is_in_namespace(scope, event) && (matches(&event.new) || matches(&event.old))
}

fn is_in_namespace(scope: &Scope, event: &WatchEvent) -> bool {
    scope.namespace.as_ref().is_none_or(|namespace| *namespace == event.key().namespace)
}

fn lines_of_event(scope: &Scope, event: &WatchEvent) -> Vec<Line> {
    let matching = |side: &Option<Arc<Entry>>| side.clone().filter(|e| scope.filter.matches(e));
    let line = |kind, entry| Line::Object { kind, entry, revision: event.revision, before: None };
    match (matching(&event.old), matching(&event.new)) {
        (None, None) => Vec::new(),
        (None, Some(new)) => vec![line(EventType::Added, new)],
        (Some(old), None) => vec![line(EventType::Deleted, old)],
        // The object was replaced by another of the same name.
        (Some(old), Some(new)) if old.uid != new.uid => {
            vec![line(EventType::Deleted, old), line(EventType::Added, new)]
        }
        (before, Some(entry)) => {
            vec![Line::Object { kind: EventType::Modified, entry, revision: event.revision, before }]
        }
    }
}

/// Sets the `resourceVersion` of a deleted object to the revision of its deletion, from which clients resume.
fn at_revision(mut object: Value, revision: Revision) -> Value {
    object["metadata"]["resourceVersion"] = Value::String(revision.to_string());
    object
}

/// Builds a bookmark: an object with only a revision, up to which everything has been sent.
fn bookmark(kind: &Kind, revision: Revision, initial_end: bool) -> Value {
    let mut metadata = json!({"resourceVersion": revision.to_string()});
    if initial_end {
        metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
    }
    json!({"kind": kind.kind, "apiVersion": kind.api_version(), "metadata": metadata})
}
