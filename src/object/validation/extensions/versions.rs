//! Validation of a CRD's versions: their names, subresources, printer columns and selectable fields.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::custom;
use crate::validation::field::{Causes, Field};
use crate::validation::frozen::extensions::label;

use super::schema;

const COLUMN_TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: &[&str] = &["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
/// Maximum number of selectable fields of one version.
const MAX_SELECTABLE_FIELDS: usize = 8;
/// Maximum length of a deprecation warning, in bytes.
const MAX_WARNING_BYTES: usize = 256;
/// Maximum number of versions. Each takes memory for as long as the process runs.
const MAX_VERSIONS: usize = 256;

/// Checks `spec.versions`.
pub(in crate::validation) fn check(spec: &Field<'_>, causes: &mut Causes) {
    let list = spec.child("versions");
    if list.len() > MAX_VERSIONS {
        return causes.too_many(&list, MAX_VERSIONS);
    }
    let versions: Vec<Field<'_>> = list.items().collect();
    identities(&list, &versions, causes);
    for (at, field) in folded(&versions, "schema", "spec.validation") {
        let has_status = |version: &Field<'_>| version.child("subresources").has("status");
        let has_status =
            if field.path == "spec.validation" { versions.iter().any(has_status) } else { has_status(&versions[at]) };
        schema::check(&field.child("openAPIV3Schema"), has_status, causes);
    }
    for (_, subresources) in folded(&versions, "subresources", "spec.subresources") {
        scale(&subresources.child("scale"), causes);
    }
    for (_, columns) in folded(&versions, "additionalPrinterColumns", "spec.additionalPrinterColumns") {
        columns.items().for_each(|field| column(&field, causes));
    }
    let fields = folded(&versions, "selectableFields", "spec.selectableFields");
    for (at, fields) in fields {
        selectable(&fields, &versions[at].value["schema"]["openAPIV3Schema"], causes);
    }
}

/// Returns the field `name` of each version with its index. As upstream, a value that all versions share is folded into
/// one at `shared_path`.
fn folded<'a>(versions: &[Field<'a>], name: &str, shared_path: &str) -> Vec<(usize, Field<'a>)> {
    let all: Vec<_> = versions.iter().map(|version| version.child(name)).collect();
    match all.split_first() {
        Some((first, others)) if others.iter().all(|other| other.value == first.value) => {
            vec![(0, first.named(shared_path))]
        }
        _ => all.into_iter().enumerate().collect(),
    }
}

fn identities(list: &Field<'_>, versions: &[Field<'_>], causes: &mut Causes) {
    let names: Vec<&str> = versions.iter().map(|version| version.child("name").text()).collect();
    for (version, name) in versions.iter().zip(&names) {
        label(&version.child("name"), name, "", causes);
        if !version.child("schema").has("openAPIV3Schema") {
            causes.required(&version.child("schema").child("openAPIV3Schema"), "");
        }
        deprecation(version, causes);
    }
    if let Some(first) = versions.first().map(|version| version.child("name")).filter(|name| !name.text().is_empty()) {
        label(&first.named("spec.version"), first.text(), "", causes);
    }
    let shown = Value::from(names.clone()).to_string();
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        causes.invalid_as(list, &shown, "must contain unique version names");
    }
    if versions.iter().filter(|version| version.child("storage").is_true()).count() != 1 {
        causes.invalid_as(list, &shown, "must have exactly one version marked as storage version");
    }
}

fn deprecation(version: &Field<'_>, causes: &mut Causes) {
    let warning = version.child("deprecationWarning");
    let Some(text) = warning.value.as_str() else { return };
    if !version.child("deprecated").is_true() {
        return causes.invalid(&warning, "can only be set for deprecated versions");
    }
    if text.len() > MAX_WARNING_BYTES {
        causes.invalid(&warning, &format!("must be <= {MAX_WARNING_BYTES} characters long"));
    } else if text.is_empty() {
        causes.invalid(&warning, "must not be an empty string");
    }
    if let Some(at) = text.find(|c: char| c.is_control() || c.is_whitespace() && c != ' ') {
        let why = format!("must only contain printable UTF-8 characters; non-printable character found at index {at}");
        causes.invalid(&warning, &why);
    }
}

fn column(column: &Field<'_>, causes: &mut Causes) {
    if column.child("name").text().is_empty() {
        causes.required(&column.child("name"), "");
    }
    let (kind, format) = (column.child("type"), column.child("format"));
    if kind.text().is_empty() {
        causes.required(&kind, &format!("must be one of {}", COLUMN_TYPES.join(",")));
    }
    for (field, known) in [(kind, COLUMN_TYPES), (format, COLUMN_FORMATS)] {
        if !field.text().is_empty() && !known.contains(&field.text()) {
            causes.invalid(&field, &format!("must be one of {}", known.join(",")));
        }
    }
    simple_path(&column.child("jsonPath").named(format!("{}.JSONPath", column.path)), causes);
}

/// Checks only that a path starts with a dot, as upstream does. Returns whether it does.
fn simple_path(path: &Field<'_>, causes: &mut Causes) -> bool {
    let is_simple = path.text().starts_with('.');
    if path.text().is_empty() {
        causes.required(path, "");
    } else if !is_simple {
        causes.invalid(path, "must be a simple json path starting with .");
    }
    is_simple
}

fn scale(scale: &Field<'_>, causes: &mut Causes) {
    if !scale.is_set() {
        return;
    }
    for (name, root) in [("specReplicasPath", ".spec."), ("statusReplicasPath", ".status.")] {
        let path = scale.child(name);
        if simple_path(&path, causes) && !path.text().starts_with(root) {
            causes.invalid(&path, &format!("should be a json path under {}", root.trim_end_matches('.')));
        }
    }
    let selector = scale.child("labelSelectorPath");
    let is_placed = selector.text().starts_with(".spec.") || selector.text().starts_with(".status.");
    if !selector.text().is_empty() && simple_path(&selector, causes) && !is_placed {
        causes.invalid(&selector, "should be a json path under either .spec or .status");
    }
}

fn selectable(fields: &Field<'_>, schema: &Value, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for path in fields.items().map(|field| field.child("jsonPath")) {
        let found = custom::field_path(path.text(), false).and_then(|names| schema::resolve(schema, &names));
        match found {
            _ if path.text().is_empty() => causes.required(&path, ""),
            Err(why) => causes.invalid(&path, &format!("is an invalid path: {why}")),
            Ok(found) => {
                selected(&path, found, causes);
                if !seen.insert(path.text()) {
                    causes.duplicate(&path);
                }
            }
        }
    }
    if seen.len() > MAX_SELECTABLE_FIELDS {
        causes.too_many(fields, MAX_SELECTABLE_FIELDS);
    }
}

fn selected(path: &Field<'_>, schema: &Value, causes: &mut Causes) {
    if path.text().split('.').nth(1) == Some("metadata") {
        causes.invalid(path, "must not point to fields in metadata");
    }
    if !matches!(schema["type"].as_str(), Some("string" | "boolean" | "integer")) {
        let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
        causes.invalid(path, why);
    }
}
