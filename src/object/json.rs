//! JSON serialization in Kubernetes' field order: compact, with `kind`, `apiVersion` and `metadata` first and the other
//! fields sorted by name.
//!
//! Clients compare whole documents as text, so the order matters. Objects are kept in this form, so that serving one is
//! a copy and serving a list is a concatenation.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Kind;

/// The fields that come first, in this order.
const FIRST: [&str; 3] = ["kind", "apiVersion", "metadata"];

/// Serializes a document.
pub fn write(document: &Value) -> Vec<u8> {
    let mut out = Vec::with_capacity(2_048);
    match document {
        Value::Object(members) => write_members(&mut out, members),
        other => append(&mut out, other),
    }
    out
}

/// Converts a value to a k8s-openapi type. `None` if its shape does not fit.
///
/// It goes through text, because each other kind of deserializer adds 400 KB to the binary for Pod alone.
pub fn typed<T: DeserializeOwned>(value: &Value) -> Option<T> {
    serde_json::from_slice(&write(value)).ok()
}

fn write_members(out: &mut Vec<u8>, members: &Map<String, Value>) {
    let first = FIRST.iter().filter_map(|name| members.get_key_value(*name));
    let rest = members.iter().filter(|(name, _)| !FIRST.contains(&name.as_str()));
    for (at, (name, value)) in first.chain(rest).enumerate() {
        out.push(if at == 0 { b'{' } else { b',' });
        append(out, name);
        out.push(b':');
        append(out, value);
    }
    out.extend_from_slice(if members.is_empty() { b"{}" } else { b"}" });
}

fn append<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value).expect("a JSON value serialises");
}

/// Returns the `kind` and `apiVersion` prefix of every serialized object of `kind`.
pub fn head(kind: &Kind) -> String {
    format!(r#"{{"kind":"{}","apiVersion":"{}","#, kind.kind, kind.api_version())
}

/// Appends a serialized object as a list item, which omits `kind` and `apiVersion`. `head` is the prefix that [`head`]
/// returns for its kind.
pub fn write_item(out: &mut Vec<u8>, head: &str, json: &[u8]) {
    out.push(b'{');
    out.extend_from_slice(json.strip_prefix(head.as_bytes()).unwrap_or(json.get(1..).unwrap_or_default()));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;

    use super::*;

    fn text(value: &Value) -> String {
        String::from_utf8(write(value)).unwrap()
    }

    #[test]
    fn kind_api_version_and_metadata_come_first() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "aaa": [1, {"x": "y"}]});
        assert_eq!(text(&pod), r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a"},"aaa":[1,{"x":"y"}]}"#);
        assert_eq!((text(&json!({})), text(&json!([1]))), ("{}".into(), "[1]".into()));
        assert_eq!(text(&json!({"b\"": 1, "kind": "é"})), r#"{"kind":"é","b\"":1}"#);
    }

    #[test]
    fn list_items_omit_kind_and_api_version() {
        let pod = json!({"apiVersion": "v1", "data": {"kind": "x"}, "kind": "Pod", "metadata": {}});
        let mut out = Vec::new();
        write_item(&mut out, &head(&kinds::POD), &write(&pod));
        assert_eq!(String::from_utf8(out).unwrap(), r#"{"metadata":{},"data":{"kind":"x"}}"#);
    }
}
