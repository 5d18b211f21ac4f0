//! The policy of the volume trash: how long a deleted volume is kept, and what is needed to recreate its claim.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_object::typed::{self, Workload};
use skein_object::{Kind, keys, kinds};
use skein_state::storage::class::Class;
use skein_state::storage::{Claim, Volume, bytes};
use skein_update_policy::views::{Verbatim, claim_ref};
use skein_update_policy::{Invalid, annotation, parse_duration};

/// The retention without a valid annotation.
const DEFAULT_RETENTION: Duration = Duration::from_hours(24);
/// The prefixes of upstream's annotations that concern one volume, and so do not pass to a new claim.
const TRANSIENT: [&str; 3] = ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];

/// Checks [`keys::TRASH`] on a claim, a StorageClass or the claim templates of a StatefulSet.
pub fn validate(kind: &Kind, object: &Value) -> Result<(), Invalid> {
    let own = (*kind == kinds::PERSISTENT_VOLUME_CLAIM || *kind == kinds::STORAGE_CLASS).then_some(object);
    let mut all = Workload::of(object).spec().volume_claim_templates().map(typed::Claim::json).chain(own);
    all.try_for_each(|object| annotation::duration(object, keys::TRASH).map(drop))
}

/// A claim as a node records it beside the data, because the claim is gone by the time that its volume is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimRecord {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name; empty if the node never saw it.
    pub name: String,
    /// The name of its StorageClass.
    pub class: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    access_modes: Option<Value>,
    size: Option<Value>,
    /// The value of [`keys::TRASH`] on the class.
    class_retention: Option<String>,
    /// Whether it belongs to a [drill](crate::drill), whose volumes neither enter the trash nor make it give way.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_scratch: bool,
}

impl ClaimRecord {
    /// Returns the record updated from a claim. The retention of a class that is gone stays as it was.
    pub fn updated(&self, claim: &Claim, class: Option<&Class>) -> Self {
        let object = typed::Claim::of(&claim.object);
        let mut record = Self {
            namespace: claim.entry.key.namespace.clone(),
            name: claim.entry.key.name.clone(),
            class: claim.class_name().to_owned(),
            labels: BTreeMap::clone(&claim.entry.labels),
            annotations: BTreeMap::new(),
            access_modes: Verbatim::of(&claim.object).spec().access_modes().cloned(),
            size: object.requested_size().map(Value::from),
            class_retention: class
                .map_or(self.class_retention.as_deref(), |class| annotation::get(&class.0, keys::TRASH))
                .map(str::to_owned),
            is_scratch: self.is_scratch,
        };
        let lasting = object.metadata().annotations().iter().filter(|(name, _)| passes(name, false));
        record.annotations.extend(lasting.map(|(name, value)| (name.to_owned(), value.to_owned())));
        record
    }

    /// Returns the record of data that has a namespace but no claim.
    pub fn of_namespace(namespace: String) -> Self {
        Self { namespace, ..Self::default() }
    }

    /// Returns whether the claim only keeps the volume that another has had.
    pub fn is_replaced(&self) -> bool {
        self.labels.contains_key(keys::REPLACED)
    }

    /// Returns the id of the restore or undelete that has made such a claim.
    pub fn replaced_by(&self) -> Option<&str> {
        self.labels.get(keys::REPLACED_BY).map(String::as_str)
    }

    /// Returns whether the claim stands for a path of a Compose project.
    pub fn is_path(&self) -> bool {
        self.annotations.contains_key(keys::COMPOSE_PATH)
    }

    /// Returns the claim's size; 0 if it is unknown.
    pub fn bytes(&self) -> u64 {
        self.size.as_ref().map_or(0, bytes).unsigned_abs()
    }

    /// Returns what a PersistentVolume says about a claim that was never recorded.
    pub fn of_volume(volume: &Volume) -> Self {
        let (spec, claim) = (typed::Volume::of(&volume.object).spec(), claim_ref(&volume.object));
        Self {
            namespace: claim.namespace().to_owned(),
            name: claim.name().to_owned(),
            class: spec.storage_class_name().unwrap_or_default().to_owned(),
            access_modes: Verbatim::of(&volume.object).spec().access_modes().cloned(),
            size: spec.capacity().get("storage").map(Value::from),
            ..Self::default()
        }
    }

    /// Returns how long the volume is kept after its deletion. A value that is not understood counts as absent.
    pub fn retention(&self) -> Duration {
        if self.is_scratch {
            return Duration::ZERO;
        }
        let text = self.annotations.get(keys::TRASH).or(self.class_retention.as_ref());
        text.and_then(|text| parse_duration(text)).unwrap_or(DEFAULT_RETENTION)
    }

    /// Returns the manifest of a new claim. Under another name it keeps only its settings: with its labels, Helm or
    /// Compose would take it for the original and might delete it.
    pub fn manifest(&self, namespace: &str, name: &str) -> Value {
        let Self { mut labels, mut annotations, access_modes, size, class, .. } = self.clone();
        let is_original = self.namespace == namespace && self.name == name;
        annotations.retain(|name, _| passes(name, !is_original));
        if !is_original {
            labels.clear();
        }
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"namespace": namespace, "name": name, "labels": labels, "annotations": annotations},
            "spec": {
                "accessModes": access_modes.unwrap_or_else(|| json!(["ReadWriteOnce"])), "storageClassName": class,
                "resources": {"requests": {"storage": size.unwrap_or_else(|| "1Gi".into())}},
            },
        })
    }
}

/// Returns whether an annotation passes to the claim of an undeleted volume.
fn passes(annotation: &str, is_renamed: bool) -> bool {
    let is_transient = TRANSIENT.iter().any(|prefix| annotation.starts_with(prefix));
    !is_transient && keys::fates(annotation).undelete.passes(is_renamed)
}
