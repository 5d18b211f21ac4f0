//! A write that webhooks and policies are asked about, and whom of them it concerns.

use std::sync::Arc;

use serde_json::Value;

use skein_auth::trust::User;
use skein_object::admission::{MatchError, Operation, Reach, forms};
use skein_object::kinds::NAMESPACE;
use skein_object::write::Part;
use skein_object::{Key, Kind, view};

use crate::state::Api;

/// A write that is asked about.
#[derive(Clone, Copy)]
pub struct Proposed<'a> {
    /// What is done.
    pub operation: Operation,
    /// To what; the kind is the form in which the client speaks.
    pub key: &'a Key,
    /// To which part of it.
    pub part: Part,
    /// The subresource, if the request stores no object. It takes the place of `part`.
    pub action: Option<Action>,
    /// By whom.
    pub who: &'a User,
    /// Whether nothing is to come of it.
    pub dry_run: bool,
    /// The options of the request, as `meta.k8s.io/v1` has them.
    pub options: &'a Value,
}

/// An object before and after.
#[derive(Clone, Copy)]
pub struct Objects<'a> {
    /// As it is to be; null if it is deleted.
    pub new: &'a Value,
    /// As it was; null if it is made.
    pub old: &'a Value,
}

/// A subresource whose request is an object of another kind, in version `v1`.
#[derive(Clone, Copy, Debug)]
pub struct Action {
    /// The subresource, as rules name it.
    pub subresource: &'static str,
    /// The API group of the request's object.
    pub group: &'static str,
    /// The kind of the request's object.
    pub kind: &'static str,
}

/// What those who change have made of an object.
#[derive(Debug, Default)]
pub struct Mutated {
    /// The object.
    pub object: Value,
    /// What the client is to be warned of.
    pub warnings: Vec<String>,
}

impl Proposed<'_> {
    /// The part of the object as URLs name it.
    pub(super) fn subresource(&self) -> &'static str {
        self.action.map_or(self.part.subresource(), |action| action.subresource)
    }

    /// The key of the object's namespace.
    pub(super) fn namespace(&self) -> Key {
        Key::cluster(&NAMESPACE, if *self.key.kind == NAMESPACE { &*self.key.name } else { &*self.key.namespace })
    }

    /// Returns an object before and after in a form of its kind.
    pub(super) fn shown(&self, objects: Objects<'_>, form: &'static Kind) -> [Value; 2] {
        [objects.new, objects.old].map(|object| {
            if object.is_null() { Value::Null } else { converted(self.part, object.clone(), self.key.kind, form) }
        })
    }

    /// Configurations of webhooks are nobody's to refuse: else one that is wrong could not be put right.
    pub(super) fn is_exempt(&self) -> bool {
        self.key.kind.group == "admissionregistration.k8s.io"
    }
}

impl Api {
    /// The form in which somebody is to be shown such writes: that of the request, or an equivalent one.
    pub(super) fn form(&self, reach: &Reach, asked: &Proposed<'_>) -> Option<&'static Kind> {
        let (operation, kind, subresource) = (asked.operation, asked.key.kind, asked.subresource());
        if !kind.is_custom() {
            return reach.form(operation, kind, subresource, forms(kind));
        }
        let customs = self.customs();
        let mut same = customs.catalog.definitions().filter(|d| d.group == kind.group && d.plural == kind.plural);
        let versions = same.next().into_iter().flat_map(|definition| &definition.versions);
        reach.form(operation, kind, subresource, versions.map(|version| version.kind))
    }

    /// Tells whether an object, in this form, and its namespace are among those that count.
    pub(super) fn selects(
        &self,
        reach: &Reach,
        asked: &Proposed<'_>,
        objects: Objects<'_>,
        form: &Kind,
    ) -> Result<bool, MatchError> {
        let both = [objects.new, objects.old];
        let labels = || Some(Arc::clone(&self.handle.snapshot().get(&asked.namespace())?.labels));
        reach.selects(asked.operation, form, asked.subresource(), &asked.key.name, both, labels)
    }
}

/// Turns an object of one form of a kind into another. A Scale has but one.
pub(super) fn converted(part: Part, mut object: Value, from: &'static Kind, to: &'static Kind) -> Value {
    if part == Part::Scale || std::ptr::eq(from, to) {
        return object;
    }
    if to.is_custom() {
        object["apiVersion"] = to.api_version().into();
        return object;
    }
    view::show(to, view::store(from, object))
}
