//! A parsed CustomResourceDefinition: the names of a custom kind and its served versions.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_base::order::Order as _;
use skein_packed::Packed;

use super::storage::Storage;
use super::version::Version;

/// A CRD without its schemas, which are most of it.
#[derive(Deserialize, Serialize)]
struct Outline {
    metadata: Value,
    spec: SpecOutline,
    #[serde(default)]
    status: Value,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct SpecOutline {
    group: Value,
    names: Value,
    scope: Value,
    conversion: Value,
    versions: Option<Vec<VersionOutline>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct VersionOutline {
    name: Value,
    served: Value,
    storage: Value,
    deprecated: Value,
    deprecation_warning: Value,
    subresources: Value,
    additional_printer_columns: Value,
    selectable_fields: Value,
}

fn outline(json: &[u8]) -> Option<Value> {
    serde_json::to_value(serde_json::from_slice::<Outline>(json).ok()?).ok()
}

/// A parsed CustomResourceDefinition.
#[derive(Clone, Debug)]
pub struct Definition {
    /// Name of the CRD, such as `widgets.example.com`.
    pub name: String,
    /// Creation timestamp. The older CRD wins a name conflict.
    pub created: String,
    /// The microseconds that `created` leaves out, which only the store knows.
    pub created_micros: u32,
    /// Whether the status reports a name conflict.
    pub is_refused: bool,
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

impl Definition {
    /// Parses a CRD. Returns `None` if its name, group, kind or plural is missing.
    pub fn of(crd: &Value) -> Option<Self> {
        Self::parse(crd.to_string().into_bytes().into())
    }

    /// Like [`Definition::of`], for a CRD as JSON. The definition keeps `json`, to parse each schema on first use.
    pub fn parse(json: Packed) -> Option<Self> {
        let crd = outline(&json.get())?;
        let mut definition = Self::without_versions(&crd)?;
        let (namespaced, storage) = (crd["spec"]["scope"] == "Namespaced", Arc::new(Storage::of(&crd, json)));
        let all = crd["spec"]["versions"].as_array().into_iter().flatten().enumerate();
        let version = |(index, json)| Version::of(&definition, namespaced, json, (Arc::clone(&storage), index));
        definition.versions = all.filter(|(_, v)| v["served"] == true).filter_map(version).map(Arc::new).collect();
        definition.versions.order_by(|a, b| super::order::compare(a.kind.version, b.kind.version));
        Some(definition)
    }

    fn without_versions(crd: &Value) -> Option<Self> {
        let (spec, names) = (&crd["spec"], &crd["spec"]["names"]);
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let texts = |value: &Value| value.as_array().into_iter().flatten().filter_map(text).collect::<Vec<_>>();
        let kind = text(&names["kind"])?;
        let mut conditions = crd["status"]["conditions"].as_array().into_iter().flatten();
        Some(Self {
            name: text(&crd["metadata"]["name"])?,
            created: text(&crd["metadata"]["creationTimestamp"]).unwrap_or_default(),
            created_micros: 0,
            is_refused: conditions.any(|c| c["type"] == "NamesAccepted" && c["status"] == "False"),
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
        })
    }

    /// Parses only the metadata, group and names of a CRD from its JSON, as served.
    pub fn names_only(json: &[u8]) -> Option<Self> {
        Self::without_versions(&outline(json)?)
    }

    /// Returns the sort key in a name conflict, in which the first wins.
    ///
    /// Released builds order the CRDs of one second by name. A conflict that they have reported stays as it is.
    pub(super) fn seniority(&self) -> (&str, bool, u32, &str) {
        (&self.created, self.is_refused, self.created_micros, &self.name)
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
