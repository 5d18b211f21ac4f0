//! Discovery of custom resources, plain and aggregated.

use serde_json::{Value, json};

use skein_object::custom::{Catalog, Definition};

use super::builtin::{aggregated_resource, resource};

/// Adds the custom groups to the document for `/apis`.
pub fn add_to_groups(document: &mut Value, catalog: &Catalog) {
    let groups = catalog.groups();
    append(document, "groups", groups.iter().map(|(group, versions)| members(group, versions)));
}

/// Returns the document for `/apis/GROUP`.
pub fn group(catalog: &Catalog, group: &str) -> Option<Value> {
    let groups = catalog.groups();
    let mut document = members(group, groups.get(group)?);
    document["kind"] = json!("APIGroup");
    document["apiVersion"] = json!("v1");
    Some(document)
}

fn members(group: &str, versions: &[&str]) -> Value {
    let versions: Vec<_> =
        versions.iter().map(|v| json!({"groupVersion": format!("{group}/{v}"), "version": v})).collect();
    json!({"name": group, "versions": versions, "preferredVersion": versions.first()})
}

/// Adds the custom paths to the document for `/`.
pub fn add_to_root(document: &mut Value, catalog: &Catalog) {
    for (group, versions) in catalog.groups() {
        append(document, "paths", [json!(format!("/apis/{group}"))]);
        append(document, "paths", versions.iter().map(|version| json!(format!("/apis/{group}/{version}"))));
    }
}

/// Returns the document for `/apis/GROUP/VERSION`, or `None` if it has no custom kinds.
pub fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let mut all = Vec::new();
    for (definition, version) in catalog.in_version(group, version) {
        let mut entries = resource(version.kind);
        set_names(&mut entries[0], "singularName", definition);
        all.extend(entries);
    }
    let group_version = format!("{group}/{version}");
    (!all.is_empty()).then(
        || json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": all}),
    )
}

/// Adds the custom groups to the aggregated document for `/apis`.
pub fn add_to_aggregated(document: &mut Value, catalog: &Catalog) {
    for (group, versions) in catalog.groups() {
        let versions: Vec<Value> = versions
            .iter()
            .map(|version| {
                let kinds = catalog.in_version(group, version);
                let resources: Vec<Value> = kinds
                    .map(|(definition, version)| {
                        let mut resource = aggregated_resource(version.kind);
                        set_names(&mut resource, "singularResource", definition);
                        resource
                    })
                    .collect();
                json!({"version": version, "resources": resources, "freshness": "Current"})
            })
            .collect();
        let metadata = json!({"name": group, "creationTimestamp": null});
        append(document, "items", [json!({"metadata": metadata, "versions": versions})]);
    }
}

/// Sets the singular name, short names and categories from the CRD.
fn set_names(resource: &mut Value, singular: &str, definition: &Definition) {
    resource[singular] = json!(definition.singular);
    if !definition.short_names.is_empty() {
        resource["shortNames"] = json!(definition.short_names);
    }
    if !definition.categories.is_empty() {
        resource["categories"] = json!(definition.categories);
    }
}

/// Appends items to the array `member` of `document`.
fn append(document: &mut Value, member: &str, more: impl IntoIterator<Item = Value>) {
    if let Some(items) = document[member].as_array_mut() {
        items.extend(more);
    }
}
