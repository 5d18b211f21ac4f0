//! OpenAPI v3 documents, one per group version. kubectl needs them before it sends anything (to see that
//! `fieldValidation` is supported) and for `explain`.
//!
//! The schemas are copied verbatim from upstream, and the paths are generated from the table of kinds. Documents are
//! built on demand and not kept here: the largest is 0.5 MB and takes about 10 ms. The API server caches them
//! compressed.

mod custom;
mod parameters;
mod paths;
#[cfg(test)]
mod tests;
pub mod unstored;
pub mod v2;

use std::collections::BTreeSet;
use std::fmt::Write;

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use skein_base::order::IntoMap as _;

use super::kinds::SERVED;
use super::{Kind, schema};

pub use custom::custom_document;

/// Returns every served group version, the core group's first.
pub fn group_versions() -> BTreeSet<(&'static str, &'static str)> {
    kinds().map(|kind| (kind.group, kind.version)).collect()
}

/// Returns the built-in kinds that the documents describe.
pub fn kinds() -> impl Iterator<Item = &'static Kind> {
    SERVED.iter().copied().chain(unstored::CREATE_ONLY.iter()).chain([&unstored::COMPONENT_STATUS])
}

/// Builds the `/openapi/v3` index, which lists the URL of each group version's document. Each URL includes a hash of
/// the document, so clients may cache it indefinitely.
///
/// `document` returns the text of a document and is called once per group version.
pub fn index<T: AsRef<[u8]>>(mut document: impl FnMut(&'static str, &'static str) -> T) -> Value {
    let mut paths = Map::new();
    for (group, version) in group_versions() {
        let hash = hex::encode_upper(Sha256::digest(document(group, version)));
        let root = root(group, version);
        paths.insert(root.clone(), json!({"serverRelativeURL": format!("/openapi/v3/{root}?hash={hash}")}));
    }
    json!({"paths": paths})
}

/// Builds the document of a group version as compact JSON. Returns `None` if the group version is not served.
pub fn document(group: &str, version: &str) -> Option<String> {
    if !group_versions().contains(&(group, version)) {
        return None;
    }
    let kinds = self::kinds().filter(|kind| (kind.group, kind.version) == (group, version));
    let paths: Map<String, Value> = kinds.flat_map(|kind| paths::of(kind, kind.definition)).into_map();
    let paths = Value::Object(paths).to_string();
    let info = json!({"title": "Kubernetes", "version": schema::VERSION});
    let mut document = format!(r#"{{"openapi":"3.0.0","info":{info},"paths":{paths},"components":{{"schemas":{{"#);
    write_schemas(&mut document, &paths);
    document.push_str("}}}");
    Some(document)
}

/// Returns the URL prefix of a group version: `api/v1`, `apis/apps/v1`.
fn root(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

/// Writes all schemas that `paths` references, directly or transitively, as the members of a JSON object.
fn write_schemas(document: &mut String, paths: &str) {
    let text = schema::text();
    let definitions = text.definitions();
    let mut found = BTreeSet::new();
    let mut open: Vec<&str> = schema::references(paths).collect();
    while let Some(name) = open.pop() {
        if let Some(json) = definitions.get(name)
            && found.insert(name)
        {
            open.extend(schema::references(json));
        }
    }
    for (i, name) in found.iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        write!(document, "{comma}\"{name}\":{}", definitions[name]).expect("writing to a String cannot fail");
    }
}
