//! A parsed CustomResourceDefinition: the names of a custom kind and its served versions.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::kinds::{Kind, Subresource};

use super::defaulting;
use super::intern::{self, KindNames};
use super::path::{self, JsonPath};
use super::schema::Schema;

/// A parsed CustomResourceDefinition.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Name of the CRD, such as `widgets.example.com`.
    pub name: String,
    /// Creation timestamp. The older CRD wins a name conflict.
    pub created: String,
    /// API group.
    pub group: String,
    /// The resource's name in URLs.
    pub plural: String,
    /// Singular name, as kubectl prints it.
    pub singular: String,
    /// Kind, in CamelCase.
    pub kind: String,
    /// Kind of a list of these objects.
    pub list_kind: String,
    /// Short names that kubectl accepts.
    pub short_names: Vec<String>,
    /// Categories, such as `all`.
    pub categories: Vec<String>,
    /// The CRD's uid and generation, which identify this revision of it.
    pub revision: String,
    /// Whether the CRD is being deleted, which blocks the creation of objects.
    pub terminating: bool,
    /// Served versions, the preferred one first.
    pub versions: Vec<Arc<Version>>,
}

/// A served version of a custom kind.
#[derive(Clone, Debug)]
pub struct Version {
    /// The kind in this version.
    pub kind: &'static Kind,
    /// Kind of a list of these objects.
    pub list_kind: String,
    /// The version's `openAPIV3Schema`.
    pub schema: Schema,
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
    /// Whether the schema has any defaults.
    has_defaults: bool,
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

impl Definition {
    /// Parses a CRD. Returns `None` if its name, group, kind or plural is missing.
    pub fn of(crd: &Value) -> Option<Self> {
        let (spec, names) = (&crd["spec"], &crd["spec"]["names"]);
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let texts = |value: &Value| value.as_array().into_iter().flatten().filter_map(text).collect::<Vec<_>>();
        let kind = text(&names["kind"])?;
        let mut definition = Self {
            name: text(&crd["metadata"]["name"])?,
            created: text(&crd["metadata"]["creationTimestamp"]).unwrap_or_default(),
            group: text(&spec["group"])?,
            plural: text(&names["plural"])?,
            singular: text(&names["singular"]).unwrap_or_else(|| kind.to_lowercase()),
            list_kind: text(&names["listKind"]).unwrap_or_else(|| format!("{kind}List")),
            kind,
            short_names: texts(&names["shortNames"]),
            categories: texts(&names["categories"]),
            revision: format!("{} {}", crd["metadata"]["uid"], crd["metadata"]["generation"]),
            terminating: crd["metadata"]["deletionTimestamp"].is_string(),
            versions: Vec::new(),
        };
        let namespaced = spec["scope"] == "Namespaced";
        let served = spec["versions"].as_array().into_iter().flatten().filter(|v| v["served"] == true);
        definition.versions = served.filter_map(|v| Some(Arc::new(Version::of(&definition, namespaced, v)?))).collect();
        definition.versions.sort_by(|a, b| super::order::compare(a.kind.version, b.kind.version));
        Some(definition)
    }

    /// Parses only the metadata, group and names of a CRD from its JSON, as served.
    pub fn names_only(json: &[u8]) -> Option<Self> {
        /// The fields to parse. The rest of a CRD, which may be large, is skipped.
        #[derive(serde::Deserialize)]
        struct Header {
            metadata: Value,
            spec: Spec,
        }
        #[derive(serde::Deserialize)]
        struct Spec {
            group: Value,
            names: Value,
        }
        let Header { metadata, spec: Spec { group, names } } = serde_json::from_slice(json).ok()?;
        Self::of(&json!({"metadata": metadata, "spec": {"group": group, "names": names}}))
    }

    /// Finds a served version.
    pub fn version(&self, name: &str) -> Option<&Arc<Version>> {
        self.versions.iter().find(|v| v.kind.version == name)
    }

    /// Returns the plural, singular and short names, which must be unique in the group.
    pub fn resource_names(&self) -> impl Iterator<Item = &str> {
        [&self.plural, &self.singular].into_iter().chain(&self.short_names).map(String::as_str)
    }
}

impl Version {
    fn of(definition: &Definition, namespaced: bool, version: &Value) -> Option<Self> {
        let subresources = &version["subresources"];
        let served: &'static [Subresource] =
            match (subresources["status"].is_object(), subresources["scale"].is_object()) {
                (false, false) => &[],
                (true, false) => &[Subresource::Status],
                (false, true) => &[Subresource::Scale],
                (true, true) => &[Subresource::Status, Subresource::Scale],
            };
        let name = version["name"].as_str()?;
        let kind = intern::kind(KindNames {
            group: &definition.group,
            version: name,
            plural: &definition.plural,
            kind: &definition.kind,
            namespaced,
            subresources: served,
        })?;
        let schema = Schema::of(&version["schema"]["openAPIV3Schema"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let scale = &subresources["scale"];
        let scale = scale.is_object().then(|| ScalePaths {
            spec_replicas: text(&scale["specReplicasPath"]),
            status_replicas: text(&scale["statusReplicasPath"]),
            selector: scale["labelSelectorPath"].as_str().map(str::to_owned),
        });
        let default_warning = format!("{}/{name} {} is deprecated", definition.group, definition.kind);
        let warning = (version["deprecated"] == true)
            .then(|| version["deprecationWarning"].as_str().map_or(default_warning, str::to_owned));
        let selectable = version["selectableFields"].as_array().into_iter().flatten();
        Some(Self {
            kind,
            list_kind: definition.list_kind.clone(),
            has_defaults: schema.has_defaults(),
            schema,
            columns: version["additionalPrinterColumns"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Column::of)
                .collect(),
            selectable: selectable.filter_map(|f| f["jsonPath"].as_str().map(str::to_owned)).collect(),
            scale,
            terminating: definition.terminating,
            warning,
        })
    }

    /// Converts an object stored in any version to this version. Conversion changes only `apiVersion`; an object that
    /// predates the schema also gets its missing defaults.
    pub fn convert(&self, object: &mut Value) {
        object["apiVersion"] = self.kind.api_version().into();
        if self.has_defaults {
            self.apply_defaults(object);
        }
    }

    /// Returns whether [`Version::convert`] also applies defaults.
    pub fn applies_defaults(&self) -> bool {
        self.has_defaults
    }

    /// Applies the schema's defaults to `object` and removes nulls from non-nullable fields.
    pub fn apply_defaults(&self, object: &mut Value) {
        // The schema does not apply to metadata.
        let metadata = object.as_object_mut().and_then(|members| members.remove("metadata"));
        defaulting::defaults(object, &self.schema);
        if let (Some(metadata), Some(members)) = (metadata, object.as_object_mut()) {
            members.insert("metadata".into(), metadata);
        }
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

impl Column {
    fn of(json: &Value) -> Option<Self> {
        let text = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        Some(Self {
            name: text("name"),
            kind: text("type"),
            format: text("format"),
            description: text("description"),
            priority: json["priority"].as_i64().unwrap_or_default(),
            path: JsonPath::parse(json["jsonPath"].as_str()?).ok()?,
        })
    }
}
