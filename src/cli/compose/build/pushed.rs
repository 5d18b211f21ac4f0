//! Compares an image of the caller's Docker with those that were pushed to the cluster under its name.

use serde_json::{Value, json};

use skein_insight::text::{items, string, time};
use skein_runtime::docker::local::escape;

use crate::client::Client;

use super::super::namespace::{is_allowed, list_if_allowed};

/// The API's path of the catalog.
const CATALOG: &str = "/skein.dev/images";

/// The catalog's entries of one name, one for each architecture.
pub struct Pushed(Vec<Value>);

/// Reads the entries of `name`. A user who may not read the catalog sees none.
pub async fn find(client: &Client, name: &str) -> anyhow::Result<Pushed> {
    list_if_allowed(client, &format!("{CATALOG}?name={}", escape(name))).await.map(Pushed)
}

/// Whether the user may push images.
pub async fn may_push(client: &Client) -> anyhow::Result<bool> {
    is_allowed(client, json!({"nonResourceAttributes": {"verb": "post", "path": CATALOG}})).await
}

impl Pushed {
    /// Returns the images' IDs, joined by commas.
    pub fn id(&self) -> Option<String> {
        let ids: Vec<_> = self.0.iter().map(|entry| string(&entry["image"]["config"]["digest"])).collect();
        (!ids.is_empty()).then(|| ids.join(","))
    }

    /// Whether `pod` was created after the last push, and so runs that image. Its status does not tell, since the
    /// containerd store reports another ID.
    pub fn precedes(&self, pod: &Value) -> bool {
        self.0.iter().all(|entry| seconds(&entry["time"]) <= seconds(&pod["metadata"]["creationTimestamp"]))
    }

    /// Whether another image was pushed since the inspected image `local` was built.
    pub fn supersedes(&self, local: &Value) -> bool {
        !self.0.iter().any(|entry| entry["source"] == local["Id"])
            && self.0.iter().any(|entry| seconds(&entry["time"]) >= seconds(&local["Created"]))
    }

    /// Whether the architecture of `local` has another image. Layers are compared, since Docker's stores differ in
    /// their IDs.
    pub fn differs_from(&self, local: &Value) -> bool {
        self.0.iter().any(|entry| {
            let layers = items(&entry["image"]["layers"]).iter().map(|layer| &layer["digest"]);
            string(&entry["platform"]).split('/').any(|part| local["Architecture"] == part)
                && layers.ne(items(&local["RootFS"]["Layers"]))
        })
    }
}

fn seconds(field: &Value) -> Option<i64> {
    time(field).map(|wall| wall.0 / 1_000_000)
}
