//! Prints a project as `docker compose config` does.

use serde_json::{Map, Value, json};

use skein_base::order::Order as _;

use super::json::{each, remove, set_default, text};
use super::model::schema::PROJECT;
use super::model::shape::{Kind, Shape};
use super::options::{Format, Options};
use crate::project::Project;

/// The order of the sections in YAML. Extensions follow them.
const SECTIONS: [&str; 7] = ["name", "services", "networks", "volumes", "secrets", "configs", "models"];

/// Prints the model, with a final newline. The output is a Compose file with the same meaning, so `$` is doubled.
pub fn print(project: &Project, options: &Options, format: Format) -> String {
    let mut model = project.model.clone();
    for path in ["services.*.extra_hosts", "services.*.build.extra_hosts"] {
        each(&mut model, path, &mut |hosts| {
            hosts.as_array_mut().into_iter().for_each(|hosts| hosts.order_by(|a, b| text(a).cmp(text(b))));
        });
    }
    let printed = match format {
        Format::Json => format!("{:#}\n", as_go_prints_json(model)),
        Format::Yaml => yaml(model),
    };
    if options.no_interpolate { printed } else { printed.replace('$', "$$") }
}

fn yaml(mut model: Value) -> String {
    let mut sections = Vec::new();
    for key in SECTIONS {
        sections
            .extend(Some(remove(&mut model, key)).filter(|value| !value.is_null()).map(|value| json!({key: value})));
    }
    sections.extend(Some(model).filter(|rest| *rest != json!({})));
    // JSON is YAML too.
    sections.iter().map(|section| serde_saphyr::to_string(section).unwrap_or_else(|_| format!("{section}\n"))).collect()
}

/// Adds and removes the keys by which Compose's JSON differs from its YAML.
fn as_go_prints_json(mut model: Value) -> Value {
    for (key, section) in model.as_object_mut().into_iter().flatten() {
        PROJECT.child(key).into_iter().for_each(|shape| drop_extensions(section, shape));
    }
    remove(&mut model, "models");
    for (path, key, value) in [
        ("services.*", "command", Value::Null),
        ("services.*", "entrypoint", Value::Null),
        ("services.*.deploy", "resources", json!({})),
        ("services.*.deploy", "placement", json!({})),
        ("services.*.develop.watch.*", "exec", json!({"command": null})),
        ("networks.*", "ipam", json!({})),
    ] {
        each(&mut model, path, &mut |object| set_default(object, key, value.clone()));
    }
    for path in ["services.*.ulimits", "services.*.build.ulimits"] {
        each(&mut model, path, &mut |limits| {
            for limit in limits.as_object_mut().into_iter().flat_map(Map::values_mut) {
                if *limit == 0 {
                    *limit = json!({});
                }
                limit.as_object_mut().into_iter().for_each(|bounds| bounds.retain(|_, bound| *bound != 0));
            }
        });
    }
    each(&mut model, "services.*.blkio_config.*.*", &mut |device| {
        for (key, printed) in [("path", "Path"), ("rate", "Rate"), ("weight", "Weight")] {
            Some(remove(device, key))
                .filter(|v| !v.is_null())
                .into_iter()
                .for_each(|v| set_default(device, printed, v));
        }
    });
    model
}

fn drop_extensions(value: &mut Value, shape: &Shape) {
    match (value, shape.kind) {
        (Value::Array(items), Kind::List(shape)) => items.iter_mut().for_each(|item| drop_extensions(item, shape)),
        (Value::Object(entries), Kind::Record(_) | Kind::Limit(_) | Kind::Map(_) | Kind::Named(_)) => {
            entries.retain(|key, _| shape.child(key).is_some_and(|shape| !matches!(shape.kind, Kind::Any)));
            for (key, entry) in entries {
                shape.child(key).into_iter().for_each(|shape| drop_extensions(entry, shape));
            }
        }
        _ => {}
    }
}
