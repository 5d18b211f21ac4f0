//! Field ownership across the API versions of a kind that has views.
//!
//! A manager's fields are named in the version that it used, and a view may name them differently:
//! `.spec.targetCPUUtilizationPercentage` in one version is part of `.spec.metrics` in another.

use std::borrow::Cow;

use serde_json::Value;

use crate::custom::Schema;
use crate::kinds::SERVED;
use crate::{Kind, view};

use super::entries::ManagedEntry;
use super::merge::remove;
use super::set::FieldSet;
use super::topology::Topology;
use super::walk::Comparison;

/// A change of an object, compared in every version that names its fields differently.
pub struct Change<'a> {
    /// The comparison in the version of the request.
    pub own: Comparison,
    others: Vec<(&'a Kind, Comparison)>,
}

impl Change<'_> {
    /// Compares `old` and `new`, which are in the version of `kind`.
    pub fn of(kind: &'static Kind, schema: Option<&Schema>, old: &Value, new: &Value) -> Self {
        let compare = |other: &'static Kind| {
            let (old, new) = (convert(kind, other, old), convert(kind, other, new));
            (other, Comparison::of(Topology::root(other, None), &old, &new))
        };
        let own = Comparison::of(Topology::root(kind, schema), old, new);
        Self { own, others: other_versions(kind).map(compare).collect() }
    }

    /// Returns the comparison for a manager that uses `api_version`.
    pub fn in_version(&self, api_version: &str) -> &Comparison {
        let other = self.others.iter().find(|(kind, _)| kind.api_version() == api_version);
        other.map_or(&self.own, |(_, comparison)| comparison)
    }
}

/// Returns the paths of `object`, which is in the version of `kind`, that hold the fields of `owned`.
pub fn translate<'a>(kind: &'static Kind, object: &Value, owned: &'a ManagedEntry) -> Cow<'a, FieldSet> {
    let Some(other) = other_versions(kind).find(|other| other.api_version() == owned.api_version) else {
        return Cow::Borrowed(&owned.fields);
    };
    let without = remove(Topology::root(other, None), &convert(kind, other, object), &owned.fields);
    let changes = Comparison::of(Topology::root(kind, None), object, &convert(other, kind, &without));
    Cow::Owned(changes.removed.union(&changes.modified))
}

fn other_versions(kind: &'static Kind) -> impl Iterator<Item = &'static Kind> {
    let is_other =
        move |other: &&'static Kind| !std::ptr::eq(*other, kind) && std::ptr::eq(other.stored(), kind.stored());
    SERVED.iter().copied().filter(is_other)
}

fn convert(from: &'static Kind, to: &'static Kind, object: &Value) -> Value {
    view::from_stored(to, view::to_stored(from, object.clone()))
}
