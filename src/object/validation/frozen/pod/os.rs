//! Frozen validation of `spec.os`.

use crate::validation as client;
use crate::validation::field::{Causes, Field};

/// Checks `spec.os` and the fields that it rules out.
pub(super) fn os(spec: &Field<'_>, causes: &mut Causes) {
    let (os, name) = (spec.child("os"), spec.child("os").child("name"));
    match name.text() {
        _ if !os.is_set() => {}
        "" => causes.required(&name, ""),
        "linux" => causes.strict(|causes| {
            for options in
                client::pod::os::contexts(spec).map(|context| context.child("windowsOptions")).filter(Field::is_set)
            {
                causes.forbidden(&options, "windows options cannot be set for a linux pod");
            }
        }),
        "windows" => causes.strict(|causes| client::pod::os::windows(spec, causes)),
        _ => causes.not_supported(&name.named(os.path), &["linux", "windows"]),
    }
}
