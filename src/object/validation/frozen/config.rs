//! Frozen validation of ConfigMaps and Secrets.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value};

use crate::validation::field::{Causes, Field, quoted};

use super::names;

/// Maximum total size of an object's values, in bytes.
const MAX_DATA_BYTES: usize = 1 << 20;

/// Checks a ConfigMap.
pub(super) fn config_map(root: &Field<'_>, causes: &mut Causes) {
    let (data, binary) = (root.child("data"), root.child("binaryData"));
    let mut size = 0;
    for (key, value) in data.entries() {
        check_key(key, &value, causes);
        if binary.has(key) {
            causes.invalid_as(&value, &quoted(key), "duplicate of key present in binaryData");
        }
        size += value.text().len();
    }
    for (key, value) in binary.entries() {
        check_key(key, &value, causes);
        size += decoded_len(&value);
    }
    if size > MAX_DATA_BYTES {
        causes.too_long(&root.key(""), MAX_DATA_BYTES);
    }
}

/// Checks a Secret.
pub(super) fn secret(root: &Field<'_>, causes: &mut Causes) {
    let data = root.child("data");
    let mut size = 0;
    for (key, value) in data.entries() {
        check_key(key, &value, causes);
        size += decoded_len(&value);
    }
    if size > MAX_DATA_BYTES {
        causes.too_long(&data, MAX_DATA_BYTES);
    }
    secret_type(root, &data, causes);
}

fn secret_type(root: &Field<'_>, data: &Field<'_>, causes: &mut Causes) {
    let needs = |keys: &[&str], causes: &mut Causes| {
        for key in keys.iter().filter(|key| !data.has(key)) {
            causes.required(&data.key(key), "");
        }
    };
    match root.child("type").text() {
        "kubernetes.io/service-account-token" => {
            let name = root.child("metadata").child("annotations").key("kubernetes.io/service-account.name");
            if name.text().is_empty() {
                causes.required(&name, "");
            }
        }
        "kubernetes.io/dockercfg" => json_text(&data.key(".dockercfg"), causes),
        "kubernetes.io/dockerconfigjson" => json_text(&data.key(".dockerconfigjson"), causes),
        "kubernetes.io/basic-auth" if !data.has("username") && !data.has("password") => {
            needs(&["username", "password"], causes);
        }
        "kubernetes.io/ssh-auth" if data.key("ssh-privatekey").text().is_empty() => {
            causes.required(&data.key("ssh-privatekey"), "");
        }
        "kubernetes.io/tls" => needs(&["tls.crt", "tls.key"], causes),
        _ => {}
    }
}

fn json_text(value: &Field<'_>, causes: &mut Causes) {
    if !value.is_set() {
        return causes.required(value, "");
    }
    let bytes = BASE64.decode(value.text()).unwrap_or_default();
    if let Err(why) = serde_json::from_slice::<Option<Map<String, Value>>>(&bytes) {
        causes.invalid_as(value, &quoted("<secret contents redacted>"), &why.to_string());
    }
}

fn check_key(key: &str, value: &Field<'_>, causes: &mut Causes) {
    for error in names::config_key(key) {
        causes.invalid_as(value, &quoted(key), &error);
    }
}

/// Returns the decoded length of a base64 string.
fn decoded_len(value: &Field<'_>) -> usize {
    let text = value.text().trim_end_matches('=');
    text.len() / 4 * 3 + text.len() % 4 * 3 / 4
}
