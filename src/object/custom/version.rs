//! A served version of a custom kind, and what it does to the objects that are read or written through it.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::kinds::{Kind, Subresource};
use crate::validation::{Cause, CauseReason};

use super::cel_rules::validate_rules;
use super::conversion::go_type;
use super::definition::Definition;
use super::intern::{self, KindNames};
use super::json_path::JsonPath;
use super::schema::Schema;
use super::storage::Storage;
use super::{defaulting, embedded, path, validate};

/// A served version of a custom kind.
#[derive(Clone, Debug)]
pub struct Version {
    /// The kind in this version.
    pub kind: &'static Kind,
    /// Kind of a list of these objects.
    pub list_kind: String,
    /// All versions of the CRD.
    pub storage: Arc<Storage>,
    /// The version's `additionalPrinterColumns`.
    pub columns: Vec<Column>,
    /// Paths of the `selectableFields`, which field selectors may use.
    pub selectable: Vec<String>,
    /// Paths of the replica counts, if `/scale` is served.
    pub scale: Option<ScalePaths>,
    /// Whether the CRD is being deleted, which blocks the creation of objects.
    pub terminating: bool,
    /// Deprecation warning for clients of this version.
    pub warning: Option<String>,
    /// The position in `spec.versions`.
    index: usize,
}

/// A column of the table that `kubectl get` prints.
#[derive(Clone, Debug)]
pub struct Column {
    /// The header.
    pub name: String,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub kind: String,
    /// OpenAPI format that refines the type.
    pub format: String,
    /// Human-readable description of the column.
    pub description: String,
    /// Priority 0 is always shown; other priorities only with `-o wide`.
    pub priority: i64,
    /// JSONPath of the value.
    pub path: JsonPath,
}

/// The field paths behind a CRD's `/scale` subresource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    /// Path of the desired replica count (`specReplicasPath`).
    pub spec_replicas: String,
    /// Path of the observed replica count (`statusReplicasPath`).
    pub status_replicas: String,
    /// Path of the label selector string (`labelSelectorPath`).
    pub selector: Option<String>,
}

impl Version {
    /// Parses an entry of `spec.versions`, which is at `index` in `storage`.
    pub(super) fn of(
        definition: &Definition,
        namespaced: bool,
        version: &Value,
        (storage, index): (Arc<Storage>, usize),
    ) -> Option<Self> {
        let name = version["name"].as_str()?;
        let kind = intern::kind(KindNames {
            group: &definition.group,
            version: name,
            plural: &definition.plural,
            kind: &definition.kind,
            namespaced,
            subresources: subresources(&version["subresources"]),
        })?;
        let default_warning = format!("{}/{name} {} is deprecated", definition.group, definition.kind);
        let warning = version["deprecationWarning"].as_str().map_or(default_warning, str::to_owned);
        let selectable = version["selectableFields"].as_array().into_iter().flatten();
        let columns = version["additionalPrinterColumns"].as_array().into_iter().flatten();
        Some(Self {
            kind,
            list_kind: definition.list_kind.clone(),
            storage,
            index,
            // As upstream, a column that does not parse hides those after it.
            columns: columns.map_while(Column::of).collect(),
            selectable: selectable.filter_map(|f| f["jsonPath"].as_str().map(str::to_owned)).collect(),
            scale: ScalePaths::of(&version["subresources"]["scale"]),
            terminating: definition.terminating,
            warning: (version["deprecated"] == true).then_some(warning),
        })
    }

    /// Returns the version's `openAPIV3Schema`.
    pub fn schema(&self) -> &Schema {
        self.storage.schema(self.index)
    }

    /// Presents a stored object in this version: with the defaults of its stored version, and without the fields that
    /// this one lacks. If the CRD has a conversion webhook, the object must have been through it.
    pub fn convert(&self, object: &mut Value) {
        if self.storage.webhook.is_none() {
            self.storage.read(object);
        }
        object["apiVersion"] = self.kind.api_version().into();
        defaulting::prune(object, self.schema());
    }

    /// Prunes a client's object and normalizes its numbers and embedded resources. Returns a message for each unknown
    /// field.
    ///
    /// # Errors
    /// A message if the metadata of an embedded resource has a value of the wrong type.
    pub fn coerce(&self, object: &mut Value) -> Result<Vec<String>, String> {
        let mut field_errors = defaulting::prune(object, self.schema());
        embedded::coerce(self.kind, object, self.schema(), "", &mut field_errors)?;
        defaulting::normalize_integers(object, self.schema());
        Ok(field_errors)
    }

    /// Applies the schema's defaults to `object` and removes nulls from non-nullable fields.
    pub fn apply_defaults(&self, object: &mut Value) {
        defaulting::root_defaults(object, self.schema());
    }

    /// Validates a new object, or an update of `old`, in which unchanged values may stay invalid.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<Cause> {
        let mut causes = validate::validate_update(new, old, self.schema());
        causes.extend(self.scale.iter().flat_map(|scale| scale.validate(new, old)));
        causes.extend(validate_rules(new, old, self.schema(), &causes));
        causes
    }

    /// Validates a write to `/status`, which changes nothing else that the schema covers.
    pub fn validate_status(&self, new: &Value, old: &Value) -> Vec<Cause> {
        let mut causes = validate::validate_status(new, old, self.schema());
        causes.extend(self.scale.iter().flat_map(|scale| scale.validate(new, Some(old))));
        causes.extend(validate_rules(new, Some(old), self.schema(), &causes));
        causes
    }

    /// Returns an object's replica count as an autoscaling/v1 Scale; an empty one if `/scale` is not served.
    pub fn scale(&self, object: &Value) -> Value {
        let mut meta = Map::new();
        for name in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
            if let Some(value) = object["metadata"].get(name) {
                meta.insert(name.into(), value.clone());
            }
        }
        let count = |path: &str| path::at(object, path).as_i64().unwrap_or_default();
        let (spec_replicas, status_replicas) =
            self.scale.as_ref().map_or((0, 0), |s| (count(&s.spec_replicas), count(&s.status_replicas)));
        let mut status = json!({"replicas": status_replicas});
        if let Some(selector) = self.scale.as_ref().and_then(|s| path::at(object, s.selector.as_ref()?).as_str()) {
            status["selector"] = selector.into();
        }
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": meta, "spec": {"replicas": spec_replicas}, "status": status})
    }
}

fn subresources(json: &Value) -> &'static [Subresource] {
    match (json["status"].is_object(), json["scale"].is_object()) {
        (false, false) => &[],
        (true, false) => &[Subresource::Status],
        (false, true) => &[Subresource::Scale],
        (true, true) => &[Subresource::Status, Subresource::Scale],
    }
}

impl ScalePaths {
    fn of(scale: &Value) -> Option<Self> {
        let text = |name: &str| scale[name].as_str().filter(|path| !path.is_empty()).map(str::to_owned);
        scale.is_object().then(|| Self {
            spec_replicas: text("specReplicasPath").unwrap_or_default(),
            status_replicas: text("statusReplicasPath").unwrap_or_default(),
            selector: text("labelSelectorPath"),
        })
    }

    /// Checks the replica counts and the selector, unless they are unchanged.
    fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<Cause> {
        let check = |path: &str, is_count: bool| {
            let value =
                Some(path::at(new, path)).filter(|v| !v.is_null() && old.is_none_or(|o| path::at(o, path) != *v))?;
            let mismatch = |zero: &str, expected: &str| {
                let shown = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                format!("{zero}: {path} accessor error: {shown} is of the type {}, expected {expected}", go_type(value))
            };
            let why = match value.as_i64() {
                _ if !is_count => (!value.is_string()).then(|| mismatch("\"\"", "string"))?,
                None => mismatch("0", "int64"),
                Some(..0) => format!("{value}: should be a non-negative integer"),
                Some(n) => {
                    (n > i32::MAX.into()).then(|| format!("{n}: should be less than or equal to {}", i32::MAX))?
                }
            };
            let message = format!("Invalid value: {why}");
            Some(Cause { reason: CauseReason::FieldValueInvalid, field: path.to_owned(), message })
        };
        let selector = self.selector.as_ref().and_then(|path| check(path, false));
        [check(&self.spec_replicas, true), check(&self.status_replicas, true), selector].into_iter().flatten().collect()
    }
}

impl Column {
    fn of(json: &Value) -> Option<Self> {
        let text = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        let default = || format!("Custom resource definition column (in JSONPath format): {}", text("jsonPath"));
        Some(Self {
            name: text("name"),
            kind: text("type"),
            format: text("format"),
            description: Some(text("description")).filter(|given| !given.is_empty()).unwrap_or_else(default),
            priority: json["priority"].as_i64().unwrap_or_default(),
            path: JsonPath::parse(json["jsonPath"].as_str()?).ok()?,
        })
    }
}
