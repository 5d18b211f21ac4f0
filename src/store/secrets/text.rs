//! What of a Secret is sealed, and how that is written.
//!
//! A sealed value is `sealed:KEY:BASE64`. Its label is its place in the object, and its key is that of the Secret's name, so it
//! opens nowhere else.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use crate::seal::Seal;

const PREFIX: &str = "sealed:";
/// Annotations that repeat the values.
const TELLTALES: [&str; 2] = ["kubectl.kubernetes.io/last-applied-configuration", "skein.dev/displaced-metadata"];
/// The first byte of what is sealed: the value is these bytes in base64, which is sealed without its overhead, or is that text.
const BYTES: u8 = 0;
const TEXT: u8 = 1;

/// Lists the values of a Secret that are to be sealed, with their labels.
pub(super) fn values(secret: &mut Map<String, Value>) -> Vec<(String, &mut String)> {
    let mut found = Vec::new();
    for (part, content) in secret {
        let map = match part.as_str() {
            "data" => content.as_object_mut(),
            "metadata" => content.get_mut("annotations").and_then(Value::as_object_mut),
            _ => None,
        };
        for (name, value) in
            map.into_iter().flatten().filter(|(name, _)| part == "data" || TELLTALES.contains(&name.as_str()))
        {
            if let Value::String(text) = value {
                found.push((format!("{part}/{name}"), text));
            }
        }
    }
    found
}

/// Returns the name of the key that a value is sealed with; `None` if it is not sealed.
pub(super) fn key_of(value: &str) -> Option<&str> {
    Some(value.strip_prefix(PREFIX)?.split_once(':')?.0)
}

pub(super) fn close(id: &str, key: &Seal, label: &str, value: &str) -> String {
    let text = match STANDARD.decode(value) {
        Ok(bytes) => [&[BYTES], &bytes[..]].concat(),
        Err(_) => [&[TEXT], value.as_bytes()].concat(),
    };
    format!("{PREFIX}{id}:{}", STANDARD.encode(key.close(label, &text)))
}

pub(super) fn open(key: &Seal, label: &str, value: &str) -> Option<String> {
    let text = key.open(label, &STANDARD.decode(value.rsplit_once(':')?.1).ok()?)?;
    match text.split_first()? {
        (&BYTES, bytes) => Some(STANDARD.encode(bytes)),
        (_, text) => String::from_utf8(text.to_vec()).ok(),
    }
}
