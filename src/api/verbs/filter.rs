//! Label and field selectors for lists and watches.

use std::sync::Arc;

use skein_object::selector::{FieldSelector, Selector};
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Entry, Snapshot};

use crate::serving::params::Params;
use crate::serving::status::Status;

/// A label selector and a field selector.
#[derive(Clone, Debug)]
pub struct Filter {
    labels: Selector,
    fields: FieldSelector,
}

impl Filter {
    /// Returns the filter without its field selector.
    #[must_use]
    pub fn labels_only(&self) -> Self {
        Self { labels: self.labels.clone(), fields: FieldSelector::default() }
    }

    /// Parses `labelSelector` and `fieldSelector`.
    ///
    /// # Errors
    /// 400 if one is malformed or uses a field that the kind does not support.
    pub fn parse(kind: &'static Kind, params: &Params) -> Result<Self, Status> {
        Self::with(kind, &[], params)
    }

    /// Like [`Filter::parse`], with the additional field paths in `selectable`.
    ///
    /// # Errors
    /// As [`Filter::parse`].
    pub fn with(kind: &'static Kind, selectable: &[String], params: &Params) -> Result<Self, Status> {
        let labels = params.text("labelSelector").unwrap_or_default();
        let fields = params.text("fieldSelector").unwrap_or_default();
        Ok(Self {
            labels: labels.parse::<Selector>().map_err(|e| Status::bad_request(e.to_string()))?,
            fields: FieldSelector::with(kind, selectable, fields).map_err(|e| Status::bad_request(e.to_string()))?,
        })
    }

    /// Returns whether the filter matches every object.
    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// Lists the matching objects in key order. Filters by name, node, involved object or label use an index.
    pub fn select<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        kind: &'static Kind,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        let candidates = self.indexed_candidates(snapshot, kind, namespace);
        let all = candidates.is_none().then(|| snapshot.list(kind, namespace));
        candidates.into_iter().flatten().chain(all.into_iter().flatten()).filter(|entry| self.matches(entry))
    }

    /// Returns the candidates from an index, if one applies.
    fn indexed_candidates<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        kind: &'static Kind,
        namespace: Option<&'a str>,
    ) -> Option<Vec<&'a Arc<Entry>>> {
        let field = |label: &str| self.fields.required(label);
        let within = |entry: &&Arc<Entry>| namespace.is_none_or(|n| n == entry.key.namespace);
        let exact_namespace =
            if kind.namespaced { namespace.or_else(|| field("metadata.namespace")) } else { Some("") };
        if let (Some(name), Some(exact_namespace)) = (field("metadata.name"), exact_namespace) {
            return Some(snapshot.get(&Key::new(kind, exact_namespace, name)).into_iter().filter(within).collect());
        }
        if let Some(uid) =
            field("involvedObject.uid").or_else(|| field("regarding.uid")).and_then(|uid| uid.parse().ok())
        {
            return Some(snapshot.events_about(uid).filter(within).collect());
        }
        if let Some(node) = field("spec.nodeName").filter(|node| !node.is_empty() && *kind == kinds::POD) {
            return Some(snapshot.on_node(node).filter(within).collect());
        }
        (!self.labels.is_everything()).then(|| snapshot.selected(kind, namespace, &self.labels))
    }

    /// Returns whether the object matches. Parses it only if the entry's cached fields do not decide.
    pub fn matches(&self, entry: &Entry) -> bool {
        let field_matches = |label: &str, has: &str| self.fields.required(label).is_none_or(|wanted| wanted == has);
        self.labels.matches(&entry.labels)
            && (self.fields.is_everything()
                || field_matches("metadata.name", &entry.key.name)
                    && field_matches("metadata.namespace", &entry.key.namespace)
                    && (*entry.key.kind != kinds::POD
                        || field_matches("spec.nodeName", entry.node.as_deref().unwrap_or_default()))
                    && self.fields.matches(&entry.value()))
    }
}
