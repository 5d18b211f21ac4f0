//! Parses only the parts of a Deployment that a reconcile reads. `managedFields` alone is as large as all of them.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{DeploymentSpec, DeploymentStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_state::store::Entry;

/// A Deployment without most of its metadata.
#[derive(Deserialize)]
pub struct StoredDeployment {
    pub metadata: Metadata,
    pub spec: DeploymentSpec,
    pub status: Option<DeploymentStatus>,
}

/// The metadata that is not in an [`Entry`].
#[derive(Deserialize, Serialize)]
pub struct Metadata {
    pub annotations: Option<BTreeMap<String, String>>,
    generation: Option<i64>,
}

/// Returns `metadata` and the spec of `entry` as raw JSON, which keeps unknown fields of the template.
pub fn raw(entry: &Entry, metadata: &Metadata) -> Value {
    #[derive(Deserialize)]
    struct Raw {
        spec: Value,
    }
    let mut object = json!({ "metadata": metadata });
    object["spec"] = entry.typed().map_or(Value::Null, |raw: Raw| raw.spec);
    object
}
