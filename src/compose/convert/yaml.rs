//! Objects as YAML.

use serde_json::Value;

/// The length past which a value is folded over several lines, which hides it from grep.
const MAX_LINE_CHARS: usize = 1 << 20;

/// Returns `objects` as a stream of YAML documents.
pub fn to_yaml(objects: &[Value]) -> String {
    let documents: Vec<String> = objects.iter().map(document).collect();
    documents.join("---\n")
}

/// Falls back to JSON, which is YAML too.
fn document(object: &Value) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: MAX_LINE_CHARS };
    serde_saphyr::to_string_with_options(object, options).unwrap_or_else(|_| format!("{object}\n"))
}
