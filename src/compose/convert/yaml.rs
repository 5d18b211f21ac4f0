//! Objects as YAML.

use serde_json::Value;

/// Returns `objects` as a stream of YAML documents.
pub fn to_yaml(objects: &[Value]) -> String {
    let documents: Vec<String> = objects.iter().map(document).collect();
    documents.join("---\n")
}

/// Falls back to JSON, which is YAML too.
fn document(object: &Value) -> String {
    serde_saphyr::to_string(object).unwrap_or_else(|_| format!("{object}\n"))
}
