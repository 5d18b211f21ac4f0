//! Frozen validation of a container's resize policies.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};

pub(crate) const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Checks the `resizePolicy` of a container of the pod with `spec`.
pub(super) fn policies(spec: &Field<'_>, container: &Field<'_>, causes: &mut Causes) {
    let (list, mut seen) = (container.child("resizePolicy"), BTreeSet::new());
    for policy in list.items() {
        let [resource, restart] = ["resourceName", "restartPolicy"].map(|name| policy.child(name).named(&list.path));
        if !seen.insert(resource.text()) {
            causes.strict(|causes| causes.duplicate_as(&policy, &quoted(resource.text()), ""));
        }
        causes.one_of(&resource, &RESIZABLE);
        causes.one_of(&restart, &["NotRequired", "RestartContainer"]);
        if spec.child("restartPolicy").text() == "Never" && restart.text() != "NotRequired" {
            let why = "must be 'NotRequired' when `restartPolicy` is 'Never'";
            causes.invalid_as(&restart, &quoted(restart.text()), why);
        }
    }
}
