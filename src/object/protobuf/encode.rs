//! Conversion of a JSON object to the equivalent protobuf message, for clients that accept nothing else.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::Value;

use super::MAGIC;
use super::numbers::{self, Cardinality, INLINE, Kind, WRAPPED};
use super::values::JSON_SCHEMA_PROPS;

/// Encodes `object` as a response body. Returns `None` if `definition` has no protobuf form.
pub fn body(definition: &str, object: &Value) -> Option<Vec<u8>> {
    numbers::fields(definition)?;
    let mut type_meta = Vec::new();
    put(&mut type_meta, 1, &Kind::Text, &object["apiVersion"]);
    put(&mut type_meta, 2, &Kind::Text, &object["kind"]);
    let mut body = MAGIC.to_vec();
    put_bytes(&mut body, 1, &type_meta);
    put_bytes(&mut body, 2, &message(definition, object));
    Some(body)
}

/// Frames a watch event around an encoded [`body`].
pub fn watch_event(event_type: &str, body: &[u8]) -> Vec<u8> {
    let (mut extension, mut event) = (Vec::new(), Vec::new());
    put_bytes(&mut extension, 1, body);
    put_bytes(&mut event, 1, event_type.as_bytes());
    put_bytes(&mut event, 2, &extension);
    [&u32::try_from(event.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &event].concat()
}

fn message(definition: &str, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    let Some(fields) = numbers::fields(definition) else {
        put_special(&mut out, definition.rsplit('.').next().unwrap_or_default(), value);
        return out;
    };
    for field in fields {
        let value = if matches!(&*field.name, INLINE | WRAPPED) { value } else { &value[&*field.name] };
        match field.cardinality {
            Cardinality::Once => put(&mut out, field.number, &field.kind, value),
            Cardinality::List => items(value).for_each(|item| put(&mut out, field.number, &field.kind, item)),
            Cardinality::Map => {
                for (key, value) in value.as_object().into_iter().flatten() {
                    let mut entry = Vec::new();
                    put_bytes(&mut entry, 1, key.as_bytes());
                    put(&mut entry, 2, &field.kind, value);
                    put_bytes(&mut out, field.number, &entry);
                }
            }
        }
    }
    out
}

/// Writes the fields of a message with a special JSON form; the inverse of [`super::values::read`].
fn put_special(out: &mut Vec<u8>, name: &str, value: &Value) {
    let schema = || Kind::Message(JSON_SCHEMA_PROPS.into());
    match (name, value) {
        ("Time" | "MicroTime", Value::String(text)) => {
            let time: Timestamp = text.parse().unwrap_or_default();
            put_int(out, 1, time.as_second());
            put_int(out, 2, time.subsec_nanosecond().into());
        }
        ("Quantity", Value::String(_)) => put(out, 1, &Kind::Text, value),
        ("IntOrString", Value::String(_)) => {
            put_int(out, 1, 1);
            put(out, 3, &Kind::Text, value);
        }
        ("IntOrString", _) => put(out, 2, &Kind::Int, value),
        ("JSONSchemaPropsOrBool", _) => {
            put_int(out, 1, (*value != false).into());
            value.is_object().then(|| put(out, 2, &schema(), value));
        }
        ("JSONSchemaPropsOrArray" | "JSONSchemaPropsOrStringArray", Value::Object(_)) => put(out, 1, &schema(), value),
        ("JSONSchemaPropsOrArray", _) => items(value).for_each(|item| put(out, 2, &schema(), item)),
        ("JSONSchemaPropsOrStringArray", _) => items(value).for_each(|item| put(out, 2, &Kind::Text, item)),
        _ => put_bytes(out, 1, value.to_string().as_bytes()),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn put(out: &mut Vec<u8>, number: u32, kind: &Kind, value: &Value) {
    let text = value.as_str().unwrap_or_default();
    match kind {
        _ if value.is_null() => {}
        Kind::Text => put_bytes(out, number, text.as_bytes()),
        Kind::Bytes => put_bytes(out, number, &STANDARD.decode(text).unwrap_or_default()),
        Kind::Bool => put_int(out, number, (*value == true).into()),
        Kind::Int => put_int(out, number, value.as_i64().unwrap_or_default()),
        Kind::Double => prost::encoding::double::encode(number, &value.as_f64().unwrap_or_default(), out),
        Kind::Message(definition) => put_bytes(out, number, &message(definition, value)),
    }
}

fn put_int(out: &mut Vec<u8>, number: u32, value: i64) {
    encode_key(number, WireType::Varint, out);
    encode_varint(value.cast_unsigned(), out);
}

fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::protobuf::Envelope;

    use super::*;

    #[test]
    fn encoded_objects_decode_unchanged() {
        let container = json!({"name": "a", "resources": {"limits": {"cpu": "1500m"}},
            "livenessProbe": {"httpGet": {"port": "http"}}, "readinessProbe": {"tcpSocket": {"port": 80}}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"creationTimestamp": "2026-01-02T03:04:05Z", "managedFields": [{"fieldsV1": {"f:spec": {}}}]},
            "spec": {"containers": [container], "hostUsers": false, "priority": -5,
                "volumes": [{"name": "v", "emptyDir": {}}]}});
        let schema = json!({"items": {"maximum": 1.5, "default": [1]}, "additionalProperties": false});
        let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
            "spec": {"request": "AAE=", "extra": {"a": ["b", "c"]}}});
        for (kind, object) in [
            (&kinds::POD, pod),
            (&kinds::CUSTOM_RESOURCE_DEFINITION, definition),
            (&kinds::CERTIFICATE_SIGNING_REQUEST, request),
        ] {
            let encoded = body(kind.definition, &object).unwrap();
            assert_eq!(Envelope::open(&encoded).unwrap().read(kind.definition).unwrap().into_value(), object);
        }
    }
}
