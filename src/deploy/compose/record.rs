//! The ConfigMap with what a project has to remember while it has no workloads.
//!
//! These are not annotations of the Namespace, because a user whose rights end at the namespace cannot change it.

use serde_json::{Value, json};

use skein_compose::convert::names;
use skein_object::typed::Data;

use super::namespace::Namespace;
use super::objects;

/// The ConfigMap's name. Converted ConfigMaps have no dots in theirs.
pub const NAME: &str = skein_app::project::RECORD;

/// The entry with the project's exact name, as text.
pub const PROJECT: &str = "project";
/// The entry with [`skein_compose::convert::Target::host_paths`].
pub const HOST_PATHS: &str = skein_app::project::HOST_PATHS;
/// The entry that maps the names of images to the IDs of their latest pulls, joined by commas.
pub const PULLED: &str = "pulled";

/// The entry with a [`skein_compose::convert::Protection`].
pub const PROTECTION: &str = "protection";

/// The entry with the folders that claims were filled from.
pub const ORIGINALS: &str = "originals";
/// The entry with the mounts that services had when they were taken down.
pub const LAST_MOUNTS: &str = "last-mounts";

/// Finds the record among the objects of a namespace.
pub fn find(contents: &[Value]) -> Option<&Value> {
    contents.iter().find(|object| objects::kind(object) == "ConfigMap" && objects::name(object) == NAME)
}

/// Returns an entry as a JSON object, which is empty if there is none.
pub fn read(contents: &[Value], entry: &str) -> Value {
    let parsed = find(contents).and_then(|record| serde_json::from_str(Data::of(record).data().get(entry)?).ok());
    parsed.filter(Value::is_object).unwrap_or_else(|| json!({}))
}

/// Returns the record's API path.
pub fn path(namespace: &Namespace<'_>) -> String {
    format!("/api/v1/namespaces/{}/configmaps/{NAME}", namespace.name)
}

/// Writes one entry. Each has its own field manager, so the others stay.
pub async fn write(namespace: &Namespace<'_>, entry: &str, value: &Value) -> anyhow::Result<()> {
    let data = json!({PROJECT: namespace.project, entry: value.to_string()});
    let record = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});
    namespace.client.apply(&path(namespace), &format!("{}-{entry}", names::MANAGER), &record).await.map(drop)
}
