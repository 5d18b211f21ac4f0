//! Tables for custom resources: the CRD's printer columns, or name and age by default.

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::custom::{Column, Version};

use super::format;
use super::printer::NAME_DESCRIPTION;

/// Returns the column definitions.
pub fn columns(version: &Version) -> Value {
    let name =
        json!({"name": "Name", "type": "string", "format": "name", "description": NAME_DESCRIPTION, "priority": 0});
    let own = version.columns.iter().map(|c| {
        json!({"name": c.name, "type": c.kind, "format": c.format, "description": c.description, "priority": c.priority})
    });
    let age = version.columns.is_empty().then(|| {
        json!({"name": "Age", "type": "date", "format": "", "priority": 0,
            "description": "Custom resource definition column (in JSONPath format): .metadata.creationTimestamp"})
    });
    std::iter::once(name).chain(own).chain(age).collect()
}

/// Returns the cells of an object.
pub fn row(version: &Version, object: &Value, now: Wall) -> Vec<Value> {
    let mut cells = vec![object["metadata"]["name"].clone()];
    if version.columns.is_empty() {
        cells.push(format::since(&object["metadata"]["creationTimestamp"], now).into());
    }
    cells.extend(version.columns.iter().map(|column| cell(column, object, now)));
    cells
}

/// Returns the column definitions and the cells of a Scale.
pub fn scale(scale: &Value, now: Wall) -> (Value, Vec<Value>) {
    let column =
        |name, kind, format| json!({"name": name, "type": kind, "format": format, "description": "", "priority": 0});
    let columns = [
        column("Name", "string", "name"),
        column("Desired", "integer", ""),
        column("Available", "integer", ""),
        column("Age", "string", ""),
    ];
    let (meta, count) = (&scale["metadata"], |part: &str| scale[part]["replicas"].as_i64().unwrap_or_default().into());
    let age = format::since(&meta["creationTimestamp"], now).into();
    (json!(columns), vec![meta["name"].clone(), count("spec"), count("status"), age])
}

fn cell(column: &Column, object: &Value, now: Wall) -> Value {
    let Some(value) = column.path.first(object) else { return Value::Null };
    match (column.kind.as_str(), value) {
        ("integer", Value::Number(n)) => n.as_i64().map_or_else(|| whole(n), Value::from),
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) | ("string", Value::String(_)) => value.clone(),
        ("date", Value::String(text)) => {
            if format::time(value).is_some() {
                format::since(value, now).into()
            } else {
                Value::from(if text.is_empty() { "<unknown>" } else { "<invalid>" })
            }
        }
        // A string column can show any value.
        ("string", Value::Null) => "<no value>".into(),
        ("string", other) => other.to_string().into(),
        _ => Value::Null,
    }
}

fn whole(number: &serde_json::Number) -> Value {
    #[allow(clippy::cast_possible_truncation, reason = "an integer cell shows the integer part")]
    number.as_f64().map_or(Value::Null, |n| (n as i64).into())
}

#[cfg(test)]
mod tests {
    use skein_object::custom::Definition;

    use super::*;

    fn version(columns: &Value) -> std::sync::Arc<Version> {
        let crd = json!({"metadata": {"name": "widgets.table.example.com"}, "spec": {"group": "table.example.com", "scope": "Cluster",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "additionalPrinterColumns": columns}]}});
        Definition::of(&crd).unwrap().versions[0].clone()
    }

    #[test]
    fn cells_follow_column_type() {
        let column = |kind: &str, path: &str| json!({"name": path, "type": kind, "jsonPath": path});
        let version = version(&json!([
            column("integer", ".spec.n"),
            column("number", ".spec.f"),
            column("string", ".spec.n"),
            column("string", ".spec.list"),
            column("boolean", ".spec.b"),
            column("date", ".spec.t"),
            column("integer", ".spec.s"),
            column("string", ".spec.none"),
            column("date", ".spec.s")
        ]));
        let object = json!({"metadata": {"name": "a"}, "spec": {"n": 3, "f": 1.5, "list": ["x"], "b": true, "s": "text",
            "t": "1970-01-01T00:00:00Z"}});
        let cells = row(&version, &object, Wall::from_secs(7));
        assert_eq!(json!(cells), json!(["a", 3, 1.5, "3", "[\"x\"]", true, "7s", null, null, "<invalid>"]));
        assert_eq!(columns(&version).as_array().unwrap().len(), cells.len());
    }

    #[test]
    fn without_columns_there_are_name_and_age() {
        let version = version(&Value::Null);
        let object = json!({"metadata": {"name": "a", "creationTimestamp": "1970-01-01T00:00:00Z"}});
        assert_eq!(json!(row(&version, &object, Wall::from_secs(60))), json!(["a", "60s"]));
        assert_eq!(columns(&version)[1]["name"], "Age");
    }
}
