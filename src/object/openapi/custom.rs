//! OpenAPI documents for custom resources.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::{Kind, schema};

use super::{paths, write_schemas};

const META: &str = "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1";

/// Builds the document for the custom kinds of one group version. Each kind comes with its list kind and its CRD's
/// schema. A parsed schema takes ten times the memory of its text, so only one is held at a time.
pub fn custom_document(kinds: &mut dyn Iterator<Item = (&'static Kind, &str, Value)>) -> String {
    let (mut paths, mut schemas) = (Map::new(), BTreeMap::new());
    for (kind, list_kind, schema) in kinds {
        let name = name(kind);
        paths.extend(paths::of(kind, &name));
        let item = format!("#/components/schemas/{name}");
        schemas.insert(list_name(kind), list(kind, list_kind, &item).to_string());
        schemas.insert(name, object(kind, schema).to_string());
    }
    let paths = Value::Object(paths).to_string();
    let members = schemas.into_iter().map(|(name, schema)| format!("{}:{schema}", Value::String(name)));
    let schemas = members.collect::<Vec<_>>().join(",");
    let info = json!({"title": "Kubernetes", "version": schema::VERSION});
    let mut document = format!(r#"{{"openapi":"3.0.0","info":{info},"paths":{paths},"components":{{"schemas":{{"#);
    let before = document.len();
    write_schemas(&mut document, &[&*paths, &*schemas].concat());
    if document.len() > before {
        document.push(',');
    }
    document.push_str(&schemas);
    document.push_str("}}}");
    document
}

/// Returns the schema name of a kind, such as `com.example.stable.v1.CronTab`.
pub(super) fn name(kind: &Kind) -> String {
    let domain: Vec<&str> = kind.group.rsplit('.').collect();
    format!("{}.{}.{}", domain.join("."), kind.version, kind.kind)
}

/// Returns the schema name of a kind's list. Paths refer to it by this name, whatever the CRD's `listKind`.
pub(super) fn list_name(kind: &Kind) -> String {
    format!("{}List", name(kind))
}

pub(super) fn gvk(kind: &Kind, name: &str) -> Value {
    json!([{"group": kind.group, "version": kind.version, "kind": name}])
}

pub(super) fn type_meta() -> Map<String, Value> {
    let text = |description: &str| json!({"type": "string", "description": description});
    let mut members = Map::new();
    members.insert(
        "apiVersion".into(),
        text(
            "APIVersion defines the versioned schema of this representation of an object. Servers should convert recognized \
             schemas to the latest internal value, and may reject unrecognized values. More info: \
             https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources",
        ),
    );
    members.insert(
        "kind".into(),
        text(
            "Kind is a string value representing the REST resource this object represents. Servers may infer this from the \
             endpoint the client submits requests to. Cannot be updated. In CamelCase. More info: \
             https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds",
        ),
    );
    members
}

pub(super) fn object(kind: &Kind, schema: Value) -> Value {
    let mut object = if schema.is_object() { schema } else { json!({"type": "object"}) };
    let mut properties = object["properties"].as_object_mut().map(std::mem::take).unwrap_or_default();
    properties.extend(type_meta());
    let description = "Standard object's metadata. More info: \
                 https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";
    let meta = json!({"allOf": [{"$ref": format!("{META}.ObjectMeta")}], "description": description});
    properties.insert("metadata".into(), meta);
    object["properties"] = properties.into();
    object["x-kubernetes-group-version-kind"] = gvk(kind, kind.kind);
    object
}

pub(super) fn list(kind: &Kind, list_kind: &str, item: &str) -> Value {
    let mut properties = type_meta();
    let items = json!({"type": "array", "items": {"allOf": [{"$ref": item}]},
        "description": format!("List of {}. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md", kind.plural)});
    properties.insert("items".into(), items);
    let description = "Standard list metadata. More info: \
                 https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
    properties.insert(
        "metadata".into(),
        json!({"allOf": [{"$ref": format!("{META}.ListMeta")}], "description": description}),
    );
    json!({"type": "object", "description": format!("{list_kind} is a list of {}", kind.kind), "required": ["items"],
        "properties": properties, "x-kubernetes-group-version-kind": gvk(kind, list_kind)})
}
