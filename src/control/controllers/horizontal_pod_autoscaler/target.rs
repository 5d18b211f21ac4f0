//! The scale target of an autoscaler: any object with a `/scale` subresource.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use serde_json::Value;

use skein_object::custom::{self, Definition};
use skein_object::kinds::{CUSTOM_RESOURCE_DEFINITION, JOB, POD, Subresource};
use skein_object::{Key, Kind, Selector, write};
use skein_state::store::{Change, Entry, Precondition, Snapshot};

/// A scalable object.
pub(super) struct ScaleTarget {
    entry: Arc<Entry>,
    /// JSON path of the desired replica count.
    path: String,
    /// `spec.replicas` and `status.replicas` of the Scale.
    pub spec_replicas: i32,
    pub status_replicas: i32,
    /// The pod selector. Selects nothing if the Scale has none.
    pub selector: Selector,
}

impl ScaleTarget {
    /// Resolves `reference`, or returns an error message.
    pub fn of(view: &Snapshot, namespace: &str, reference: &CrossVersionObjectReference) -> Result<Self, String> {
        let kind = kind_of(view, reference)?;
        let entry = view.get(&Key::new(kind, namespace, reference.name.as_str()));
        let entry = entry.ok_or_else(|| format!("{kind} {:?} not found", reference.name))?;
        let (scale, path) =
            scale_of(view, entry).ok_or_else(|| format!("{kind} {:?} has no scale subresource", reference.name))?;
        let count =
            |part: &str| i32::try_from(scale[part]["replicas"].as_i64().unwrap_or_default()).unwrap_or(i32::MAX);
        let selector =
            scale["status"]["selector"].as_str().filter(|text| !text.is_empty()).and_then(|text| text.parse().ok());
        let selector = selector.unwrap_or_else(Selector::nothing);
        Ok(Self {
            entry: Arc::clone(entry),
            path,
            spec_replicas: count("spec"),
            status_replicas: count("status"),
            selector,
        })
    }

    pub fn namespace(&self) -> &str {
        &self.entry.key.namespace
    }

    /// Lists the target's pods. Charts often give a migration Job the same labels, and its pods are no replicas.
    pub fn pods<'a>(&'a self, view: &'a Snapshot) -> Vec<&'a Arc<Entry>> {
        let is_foreign_job = |owner: &Arc<Entry>| *owner.key.kind == JOB && !self.entry.key.kind.is_custom();
        let mut pods = view.selected(&POD, Some(self.namespace()), &self.selector);
        pods.retain(|pod| !pod.controller.and_then(|owner| view.by_uid(owner)).is_some_and(is_foreign_job));
        pods
    }

    /// Returns the change that sets the desired replica count.
    pub fn scaled(&self, replicas: i32) -> Change {
        let mut object = self.entry.value();
        custom::put(&mut object, &self.path, replicas.into());
        write::to_store(self.entry.key.kind, &mut object);
        Change::Update { key: self.entry.key.clone(), object, when: Precondition::unchanged(&self.entry) }
    }
}

/// Finds the kind that a reference names.
pub(super) fn kind_of(view: &Snapshot, reference: &CrossVersionObjectReference) -> Result<&'static Kind, String> {
    let version = reference.api_version.as_deref().unwrap_or("v1");
    let (group, _) = version.split_once('/').unwrap_or(("", version));
    view.kind_of(version, &reference.kind)
        .ok_or_else(|| format!("no matches for kind {:?} in group {group:?}", reference.kind))
}

/// Returns an object's Scale and the JSON path of its desired replica count.
fn scale_of(view: &Snapshot, entry: &Entry) -> Option<(Value, String)> {
    let kind = entry.key.kind;
    if !kind.is_custom() {
        return kind.has(Subresource::Scale).then(|| (write::scale(&entry.value()), ".spec.replicas".into()));
    }
    let definition = view.get(&Key::cluster(&CUSTOM_RESOURCE_DEFINITION, kind.to_string()))?;
    let definition = Definition::of(&definition.value())?;
    definition
        .versions
        .iter()
        .find_map(|version| Some((version.scale(&entry.value()), version.scale.as_ref()?.spec_replicas.clone())))
}
