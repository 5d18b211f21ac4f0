//! Discovery of custom resources.

use serde_json::{Value, json};

use skein_object::custom::Catalog;

use super::builtin::resource;

/// Returns the plain discovery entries of a group version, or `None` if it has no custom kinds.
pub fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Vec<Value>> {
    let mut all = Vec::new();
    for (definition, version) in catalog.in_version(group, version) {
        let mut entries = resource(version.kind);
        entries[0]["singularName"] = json!(definition.singular);
        for (list, names) in [("shortNames", &definition.short_names), ("categories", &definition.categories)] {
            if !names.is_empty() {
                entries[0][list] = json!(names);
            }
        }
        all.extend(entries);
    }
    (!all.is_empty()).then_some(all)
}
