//! Converts the parts of OpenAPI v3 documents to OpenAPI v2 (Swagger).

use serde_json::{Map, Value, json};

use crate::{Kind, schema};

use super::{custom, paths};

const PRESERVES_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

/// Returns the paths of `kind`, each with its operations.
pub fn paths(kind: &'static Kind) -> Vec<(String, Value)> {
    let shape = if kind.is_custom() { custom::name(kind) } else { kind.definition.to_owned() };
    let mut paths = paths::of(kind, &shape);
    for (name, member) in paths.iter_mut().filter_map(|(_, item)| item.as_object_mut()).flatten() {
        if name == "parameters" { parameters(member) } else { operation(member) }
    }
    paths
}

/// Calls `each` with the name and schema of every built-in definition.
pub fn for_each_definition(mut each: impl FnMut(&str, &Value)) {
    let text = schema::text();
    for (name, json) in text.definitions() {
        let mut definition: Value = serde_json::from_str(json).expect("the built-in schema is valid JSON");
        if definition.as_object_mut().and_then(|members| members.remove("oneOf")).is_some() {
            definition["type"] = "string".into();
        }
        if name.ends_with(".IntOrString") {
            definition["format"] = "int-or-string".into();
        }
        visit(&mut definition, &mut plain_reference);
        each(name, &definition);
    }
}

/// Returns the definitions of a custom kind and of its list, given the schema in its CRD.
pub fn custom_definitions(kind: &Kind, list_kind: &str, mut schema: Value) -> [(String, Value); 2] {
    let mut object = if schema.is_object() && schema[PRESERVES_UNKNOWN] != true {
        visit(&mut schema, &mut weaken);
        custom::object(kind, schema)
    } else {
        json!({"type": "object", "x-kubernetes-group-version-kind": custom::gvk(kind, kind.kind)})
    };
    let name = custom::name(kind);
    let mut list = custom::list(kind, list_kind, &format!("#/components/schemas/{name}"));
    visit(&mut object, &mut plain_reference);
    visit(&mut list, &mut plain_reference);
    [(custom::list_name(kind), list), (name, object)]
}

/// Calls `edit` on `schema` and then on each schema within it.
fn visit(schema: &mut Value, edit: &mut dyn FnMut(&mut Map<String, Value>)) {
    let Some(members) = schema.as_object_mut() else { return };
    edit(members);
    for (name, member) in members {
        match (name.as_str(), member) {
            ("properties", Value::Object(properties)) => properties.values_mut().for_each(|inner| visit(inner, edit)),
            ("items" | "additionalProperties", inner) => visit(inner, edit),
            _ => {}
        }
    }
}

/// Replaces a v3 reference, with or without its `allOf` wrapper, by a v2 reference.
fn plain_reference(schema: &mut Map<String, Value>) {
    let reference = schema.remove("allOf").map(|all| all[0]["$ref"].clone()).or_else(|| schema.remove("$ref"));
    if let Some(name) = reference.as_ref().and_then(|r| r.as_str()?.strip_prefix("#/components/schemas/")) {
        schema.insert("$ref".into(), format!("#/definitions/{name}").into());
    }
}

/// Removes from a CRD's schema what v2 cannot express, and what would make old kubectl reject valid objects.
fn weaken(schema: &mut Map<String, Value>) {
    for keyword in ["allOf", "anyOf", "oneOf", "not", "default", "example", "externalDocs"] {
        schema.remove(keyword);
    }
    let is_nullable = schema.remove("nullable") == Some(true.into());
    let is_open = schema.get(PRESERVES_UNKNOWN) == Some(&true.into());
    if is_nullable || is_open {
        schema.remove("items");
        schema.remove("properties");
    }
    let is = |name: &str| schema.get("type").is_some_and(|kind| kind == name);
    if is_nullable || is("array") && !schema.contains_key("items") || is_open && is("object") {
        schema.remove("type");
    }
    if let Some(Value::Array(mut required)) = schema.remove("required") {
        let member = |name: &str| schema.get(name).unwrap_or(&Value::Null);
        required.retain(|name| member("properties")[name.as_str().unwrap_or_default()]["nullable"] != true);
        if !required.is_empty() && member("additionalProperties")["nullable"] != true {
            schema.insert("required".into(), required.into());
        }
    }
    if schema.get("x-kubernetes-embedded-resource") == Some(&true.into()) && !is_open && !is_nullable {
        embed(schema);
    }
}

/// Adds the standard fields to the schema of an embedded object.
fn embed(schema: &mut Map<String, Value>) {
    if let Some(properties) = schema.entry("properties").or_insert_with(|| json!({})).as_object_mut() {
        properties.extend(custom::type_meta());
        properties.insert("metadata".into(), json!({"$ref": format!("#/components/schemas/{META}.ObjectMeta")}));
    }
    if let Some(required) = schema.entry("required").or_insert_with(|| json!([])).as_array_mut() {
        required.retain(|name| name != "kind" && name != "apiVersion");
        required.extend(["kind".into(), "apiVersion".into()]);
    }
}

/// Moves the `schema` of each parameter into the parameter itself.
fn parameters(list: &mut Value) {
    for parameter in list.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        if let Some(Value::Object(schema)) = parameter.remove("schema") {
            parameter.extend(schema);
        }
    }
}

fn operation(operation: &mut Value) {
    let Some(members) = operation.as_object_mut() else { return };
    let mut all = members.remove("parameters").unwrap_or_else(|| json!([]));
    parameters(&mut all);
    let mut consumes = vec!["*/*".to_owned()];
    if let (Some(mut body), Some(all)) = (members.remove("requestBody"), all.as_array_mut()) {
        consumes = flatten_content(&mut body);
        (body["name"], body["in"]) = ("body".into(), "body".into());
        all.insert(0, body);
    }
    let responses = members.get_mut("responses").and_then(Value::as_object_mut).into_iter().flatten();
    let produces = responses.map(|(_, response)| flatten_content(response)).max_by_key(Vec::len);
    (operation["consumes"], operation["produces"]) = (consumes.into(), produces.unwrap_or_default().into());
    operation["schemes"] = json!(["https"]);
    if all[0].is_object() {
        operation["parameters"] = all;
    }
}

/// Replaces the `content` of a body or response by its schema. Returns its media types.
fn flatten_content(holder: &mut Value) -> Vec<String> {
    let Some(Value::Object(content)) = holder.as_object_mut().and_then(|members| members.remove("content")) else {
        return Vec::new();
    };
    if let Some(first) = content.values().next() {
        holder["schema"] = first["schema"].clone();
        visit(&mut holder["schema"], &mut plain_reference);
    }
    content.into_iter().map(|(media_type, _)| media_type).collect()
}

#[cfg(test)]
mod tests {
    use crate::kinds::CONFIG_MAP;

    use super::*;

    #[test]
    fn custom_schemas_lose_what_v2_cannot_express() {
        let spec = json!({"type": "object", "required": ["maybe", "port"], "properties": {
            "maybe": {"type": "array", "nullable": true, "items": {"type": "string"}},
            "port": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}], "default": 1},
            "open": {"type": "object", PRESERVES_UNKNOWN: true, "properties": {"a": {"type": "string"}}},
            "not": {"type": "string"},
        }});
        let [_, (_, object)] =
            custom_definitions(&CONFIG_MAP, "List", json!({"type": "object", "properties": {"spec": spec}}));
        let expected = json!({"type": "object", "required": ["port"], "properties": {"maybe": {},
            "port": {"x-kubernetes-int-or-string": true}, "open": {PRESERVES_UNKNOWN: true}, "not": {"type": "string"}}});
        assert_eq!(object["properties"]["spec"], expected);
        assert_eq!(object["properties"]["metadata"]["$ref"], format!("#/definitions/{META}.ObjectMeta"));
        let [_, (_, open)] =
            custom_definitions(&CONFIG_MAP, "List", json!({"type": "object", PRESERVES_UNKNOWN: true}));
        assert_eq!((&open["type"], &open["properties"]), (&json!("object"), &Value::Null));
    }
}
