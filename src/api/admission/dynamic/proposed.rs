//! The attributes of a write under admission, and their matching against webhooks and policies.

use std::sync::Arc;

use serde_json::Value;

use skein_auth::trust::User;
use skein_object::admission::{MatchError, Operation, RequestMatcher, served_versions};
use skein_object::kinds::NAMESPACE;
use skein_object::write::Part;
use skein_object::{Key, Kind, view};

use crate::serving::state::Api;
use crate::serving::status::Status;

/// A write under admission.
#[derive(Clone, Copy)]
pub struct ProposedWrite<'a> {
    /// The admission operation.
    pub operation: Operation,
    /// The target object. Its kind is the version that the client used.
    pub key: &'a Key,
    /// The part of the object being written.
    pub part: Part,
    /// The subresource, if the request stores no object. Overrides `part`.
    pub action: Option<Action>,
    /// The requesting user.
    pub user: &'a User,
    /// Whether this is a dry run.
    pub dry_run: bool,
    /// The request options, in `meta.k8s.io/v1` format.
    pub options: &'a Value,
}

/// The new and old versions of an object.
#[derive(Clone, Copy)]
pub struct Objects<'a> {
    /// The new object; null for a delete.
    pub new: &'a Value,
    /// The old object; null for a create.
    pub old: &'a Value,
}

/// A subresource whose request is an object of another kind, in version `v1`.
#[derive(Clone, Copy, Debug)]
pub struct Action {
    /// The subresource name used in rules.
    pub subresource: &'static str,
    /// The API group of the request's object.
    pub group: &'static str,
    /// The kind of the request's object.
    pub kind: &'static str,
}

/// The result of mutating admission.
#[derive(Debug, Default)]
pub struct Mutated {
    /// The mutated object.
    pub object: Value,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

impl ProposedWrite<'_> {
    /// Returns the subresource name as it appears in URLs.
    pub(super) fn subresource(&self) -> &'static str {
        self.action.map_or(self.part.subresource(), |action| action.subresource)
    }

    /// Returns the key of the object's namespace, or of the object itself if it is a Namespace.
    pub(super) fn namespace(&self) -> Key {
        Key::cluster(&NAMESPACE, if *self.key.kind == NAMESPACE { &*self.key.name } else { &*self.key.namespace })
    }

    /// Returns whether the body is an object of the resource's own kind.
    pub(super) fn is_object(&self) -> bool {
        self.action.is_none() && self.part != Part::Scale
    }

    /// Returns whether the write is exempt from admission. Admission configurations are, or else a broken one could not
    /// be fixed.
    pub(super) fn is_exempt(&self) -> bool {
        self.key.kind.group == "admissionregistration.k8s.io"
    }
}

impl Api {
    /// Returns the version in which a webhook or policy with these rules sees the write: that of the request or an
    /// equivalent one. Returns `None` if no rule matches.
    pub(super) fn matched_version(
        &self,
        matcher: &RequestMatcher,
        proposed: &ProposedWrite<'_>,
    ) -> Option<&'static Kind> {
        let (operation, kind, subresource) = (proposed.operation, proposed.key.kind, proposed.subresource());
        if !kind.is_custom() {
            return matcher.matching_version(operation, kind, subresource, served_versions(kind));
        }
        let crds = self.crds();
        let mut same = crds.catalog.definitions().filter(|d| d.group == kind.group && d.plural == kind.plural);
        let versions = same.next().into_iter().flat_map(|definition| &definition.versions);
        matcher.matching_version(operation, kind, subresource, versions.map(|version| version.kind))
    }

    /// Returns whether the object, in the version `form`, and its namespace match the selectors of `matcher`.
    pub(super) fn selects(
        &self,
        matcher: &RequestMatcher,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
        form: &Kind,
    ) -> Result<bool, MatchError> {
        let both = [objects.new, objects.old];
        let labels = || Some(Arc::clone(&self.handle.snapshot().get(&proposed.namespace())?.labels));
        matcher.selects(proposed.operation, form, proposed.subresource(), &proposed.key.name, both, labels)
    }

    /// Converts the new and old objects to the version `form`.
    pub(super) async fn convert_objects(
        &self,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
        form: &'static Kind,
    ) -> Result<[Value; 2], Status> {
        let new = self.convert(proposed, objects.new.clone(), proposed.key.kind, form).await?;
        Ok([new, self.convert(proposed, objects.old.clone(), proposed.key.kind, form).await?])
    }

    /// Converts an object between versions of its kind. The bodies of other subresources have only one version.
    pub(super) async fn convert(
        &self,
        proposed: &ProposedWrite<'_>,
        object: Value,
        from: &'static Kind,
        to: &'static Kind,
    ) -> Result<Value, Status> {
        if object.is_null() || !proposed.is_object() || std::ptr::eq(from, to) {
            return Ok(object);
        }
        if to.is_custom() {
            // Boxed, because the call of a conversion webhook would enlarge the future of every write.
            return Box::pin(self.convert_to(to, object)).await;
        }
        Ok(view::from_stored(to, view::to_stored(from, object)))
    }
}
