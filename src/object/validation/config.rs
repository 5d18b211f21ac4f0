//! Client-only validation of ConfigMaps and Secrets.

use super::field::{Causes, Field, same, same_keys};

/// Checks a ConfigMap or Secret update. The type never changes, and the data is frozen once `immutable` is set.
pub(super) fn on_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    causes.immutable(&new.child("type"), &old.child("type"));
    if !old.child("immutable").is_true() {
        return;
    }
    if !new.child("immutable").is_true() {
        causes.forbidden(&new.child("immutable"), "field is immutable when `immutable` is set");
    }
    for name in ["data", "binaryData"] {
        if !same(&new.value[name], &old.value[name]) || !same_keys(&new.value[name], &old.value[name]) {
            causes.forbidden(&new.child(name), "field is immutable when `immutable` is set");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_create, on_update};
    use crate::{Kind, kinds};

    fn errors(kind: &'static Kind, mut object: Value) -> Vec<String> {
        object["metadata"] = json!({"name": "x", "namespace": "shop"});
        on_create(kind, &object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn keys_sizes_and_types_are_checked() {
        let big = "x".repeat((1 << 20) + 1);
        let key = "must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or \
                   'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
        let table = [
            (&kinds::CONFIG_MAP, json!({"data": {"a.b": "1"}, "binaryData": {"c": "eA=="}}), vec![]),
            (&kinds::CONFIG_MAP, json!({}), vec![]),
            (
                &kinds::CONFIG_MAP,
                json!({"data": {"a/b": "1"}}),
                vec![format!("data[a/b]: Invalid value: \"a/b\": a valid config key {key}")],
            ),
            (
                &kinds::CONFIG_MAP,
                json!({"data": {"a": "1"}, "binaryData": {"a": ""}}),
                vec!["data[a]: Invalid value: \"a\": duplicate of key present in binaryData".into()],
            ),
            (
                &kinds::CONFIG_MAP,
                json!({"data": {"a": big}}),
                vec!["[]: Too long: may not be more than 1048576 bytes".into()],
            ),
            (&kinds::SECRET, json!({"type": "Opaque", "data": {"a": "eA=="}}), vec![]),
            (
                &kinds::SECRET,
                json!({"type": "kubernetes.io/tls", "data": {"tls.crt": "eA=="}}),
                vec!["data[tls.key]: Required value".into()],
            ),
            (
                &kinds::SECRET,
                json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "e30="}}),
                vec![],
            ),
        ];
        for (kind, object, messages) in table {
            assert_eq!(errors(kind, object), messages);
        }
    }

    #[test]
    fn immutable_data_and_type_cannot_change() {
        let old = json!({"metadata": {"name": "x", "namespace": "shop"}, "data": {"a": "1"}, "immutable": true});
        let mut new = old.clone();
        assert_eq!(on_update(&kinds::CONFIG_MAP, &new, &old), []);
        new["metadata"]["labels"] = json!({"a": "b"});
        assert_eq!(on_update(&kinds::CONFIG_MAP, &new, &old), []);
        new["data"]["a"] = json!("2");
        new["immutable"] = json!(false);
        let messages: Vec<_> = on_update(&kinds::CONFIG_MAP, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "immutable: Forbidden: field is immutable when `immutable` is set",
                "data: Forbidden: field is immutable when `immutable` is set"
            ]
        );
        let (a, b) = (json!({"type": "Opaque"}), json!({"type": "x"}));
        let messages: Vec<_> = on_update(&kinds::SECRET, &b, &a).iter().map(ToString::to_string).collect();
        assert_eq!(messages, ["type: Invalid value: \"x\": field is immutable"]);
    }
}
