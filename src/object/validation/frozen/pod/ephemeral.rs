//! Frozen validation of ephemeral containers, which have a restricted set of fields.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field};

/// Fields that an ephemeral container may have (upstream's `allowedEphemeralContainerFields`).
const ALLOWED: [&str; 17] = [
    "name",
    "image",
    "command",
    "args",
    "workingDir",
    "env",
    "envFrom",
    "volumeMounts",
    "volumeDevices",
    "terminationMessagePath",
    "terminationMessagePolicy",
    "imagePullPolicy",
    "securityContext",
    "stdin",
    "stdinOnce",
    "tty",
    "targetContainerName",
];

/// Checks the rules specific to an ephemeral container. `targets` are the names of the pod's other containers.
pub(super) fn ephemeral(container: &Field<'_>, targets: &BTreeSet<&str>, causes: &mut Causes) {
    let target = container.child("targetContainerName");
    if !target.text().is_empty() && !targets.contains(target.text()) {
        causes.not_found(&target);
    }
    for name in container.entries().map(|(name, _)| name).filter(|name| !ALLOWED.contains(name)) {
        let field = container.child(name);
        let empty = field.value.as_object().is_some_and(serde_json::Map::is_empty);
        if field.is_set() && !empty {
            causes.forbidden(&field, "cannot be set for an Ephemeral Container");
        }
    }
    for mount in container.child("volumeMounts").items() {
        for name in ["subPath", "subPathExpr"] {
            if !mount.child(name).text().is_empty() {
                causes.forbidden(&mount.child(name), "cannot be set for an Ephemeral Container");
            }
        }
    }
}
