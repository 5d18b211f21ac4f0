//! Client-only validation of containers.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::enumerated;

/// Checks that no mount has the name or path of a device, or the reverse. `own` and `other` each name a list and the
/// path field of its items.
pub(in crate::validation) fn no_overlap(
    container: &Field<'_>,
    own: (&str, &str),
    other: (&str, &str),
    causes: &mut Causes,
) {
    let others = container.child(other.0);
    for (field, other_field, role) in [("name", "name", ""), (own.1, other.1, "as a path ")] {
        let taken: BTreeSet<_> = others.items().map(|item| item.child(other_field).text()).collect();
        for value in container.child(own.0).items().map(|item| item.child(field)) {
            if taken.contains(value.text()) {
                causes.invalid_as(
                    &value,
                    &quoted(value.text()),
                    &format!("must not already exist {role}in {}", other.0),
                );
            }
        }
    }
}

pub(in crate::validation) fn proc_mount(spec: &Field<'_>, mount: &Field<'_>, causes: &mut Causes) {
    if mount.is_set() {
        enumerated(mount, &["Default", "Unmasked"], causes);
    }
    if mount.text() == "Unmasked" && spec.value["hostUsers"] != false {
        causes.invalid(mount, "`hostUsers` must be false to use `Unmasked`");
    }
}
