//! The host paths that had data in the backup from which a namespace was restored.
//!
//! A node starts no pod on such a path while it is missing or empty, until it has once found data there.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::annotation;

/// The annotation of a Namespace: a JSON object that maps each path to the time of its restore.
pub const ANNOTATION: &str = "skein.dev/restored-paths";

/// Reads the paths of a Namespace, each with the time of its restore.
pub fn of(namespace: &Value) -> BTreeMap<String, String> {
    annotation::get(namespace, ANNOTATION).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}
