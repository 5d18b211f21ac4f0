//! Client-only validation of environment variables and their sources.

use std::collections::BTreeMap;

use skein_base::order::IntoMap as _;

use crate::validation::field::{Causes, Field};
use crate::validation::frozen::pod::all_containers;

/// Checks that each `fileKeyRef` of a pod spec names an `emptyDir` volume.
pub(super) fn file_volumes(spec: &Field<'_>, causes: &mut Causes) {
    let volumes = spec.child("volumes");
    let is_empty_dir: BTreeMap<_, _> = volumes.items().map(|v| (v.child("name").text(), v.has("emptyDir"))).into_map();
    for env in all_containers(spec).iter().map(|container| container.child("env")) {
        for file in env.items().map(|variable| variable.child("valueFrom").child("fileKeyRef")).filter(Field::is_set) {
            let name = file.child("volumeName");
            match is_empty_dir.get(name.text()) {
                None => causes.not_found(&name),
                Some(false) => causes.invalid(&name, "referenced volume must be of type emptyDir"),
                Some(true) => {}
            }
        }
    }
}
