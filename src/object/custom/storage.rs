//! The versions in which the objects of a CRD may be stored, and how they are converted.
//!
//! An object is stored in the version that was the storage version at its last write, which its `apiVersion` names.

use std::sync::OnceLock;

use serde::Deserialize;
use serde_json::Value;

use skein_packed::Packed;

use super::conversion::ConversionWebhook;
use super::defaulting;
use super::schema::Schema;

/// All versions of a CRD, served or not.
#[derive(Debug)]
pub struct Storage {
    /// The CRD as JSON, shared with the store. Most CRDs are never used, so a schema is parsed when first needed.
    source: Packed,
    forms: Vec<Form>,
    /// Index of the storage version.
    current: usize,
    /// Index of the oldest stored version.
    oldest: usize,
    /// The conversion webhook. Without one, conversion changes only `apiVersion`.
    pub webhook: Option<ConversionWebhook>,
}

#[derive(Debug)]
struct Form {
    api_version: String,
    schema: OnceLock<Schema>,
}

impl Storage {
    /// Reads the versions of `crd`, which is `source` without its schemas.
    pub(super) fn of(crd: &Value, source: Packed) -> Self {
        let (spec, group) = (&crd["spec"], crd["spec"]["group"].as_str().unwrap_or_default());
        let versions = || spec["versions"].as_array().into_iter().flatten();
        let form = |version: &Value| Form {
            api_version: format!("{group}/{}", version["name"].as_str().unwrap_or_default()),
            schema: OnceLock::new(),
        };
        let current = versions().position(|version| version["storage"] == true).unwrap_or_default();
        let oldest = versions().position(|version| version["name"] == crd["status"]["storedVersions"][0]);
        Self {
            source,
            forms: versions().map(form).collect(),
            current,
            oldest: oldest.unwrap_or(current),
            webhook: ConversionWebhook::of(&spec["conversion"]),
        }
    }

    /// Returns the schema of the version at `index` in `spec.versions`.
    pub(super) fn schema(&self, index: usize) -> &Schema {
        #[derive(Deserialize)]
        struct Crd {
            spec: Spec,
        }
        #[derive(Deserialize)]
        struct Spec {
            versions: Value,
        }
        self.forms[index].schema.get_or_init(|| {
            let versions =
                serde_json::from_slice(&self.source.get()).map(|crd: Crd| crd.spec.versions).unwrap_or_default();
            Schema::of(&versions[index]["schema"]["openAPIV3Schema"])
        })
    }

    /// Returns the `apiVersion` in which objects are written.
    pub fn api_version(&self) -> &str {
        &self.forms[self.current].api_version
    }

    fn index_of(&self, api_version: &Value) -> Option<usize> {
        self.forms.iter().position(|form| *api_version == *form.api_version)
    }

    /// Applies the defaults of the version in which `object` is stored.
    ///
    /// An object from a build that did not record this version names the one through which it was created. If the CRD
    /// has dropped that since, the object counts as stored in the oldest stored version.
    pub fn read(&self, object: &mut Value) {
        let index = self.index_of(&object["apiVersion"]).unwrap_or(self.oldest);
        object["apiVersion"] = self.forms[index].api_version.as_str().into();
        defaulting::root_defaults(object, self.schema(index));
    }

    /// Removes the fields that the version named by `object` does not have.
    pub fn prune(&self, object: &mut Value) {
        if let Some(index) = self.index_of(&object["apiVersion"]) {
            defaulting::prune(object, self.schema(index));
        }
    }
}

/// Adds the storage version of `crd` to its `status.storedVersions`. Returns whether it was missing.
pub fn record_storage_version(crd: &mut Value) -> bool {
    let mut versions = crd["spec"]["versions"].as_array().into_iter().flatten();
    let Some(name) = versions.find(|v| v["storage"] == true).map(|v| v["name"].clone()) else { return false };
    let mut stored = crd["status"]["storedVersions"].as_array().cloned().unwrap_or_default();
    let is_missing = !stored.contains(&name);
    if is_missing {
        stored.push(name);
        crd["status"]["storedVersions"] = stored.into();
    }
    is_missing
}
