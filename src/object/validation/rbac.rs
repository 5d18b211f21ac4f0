//! Client-only validation of roles and their bindings.

use super::field::{Causes, Field, quoted, same};

/// Checks that `roleRef` is unchanged. Otherwise permission to bind one role would allow binding another.
pub(super) fn binding_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (now, was) = (new.child("roleRef"), old.child("roleRef"));
    if !same(now.value, was.value) {
        let text = |name: &str| quoted(now.child(name).text());
        let shown = format!(r#"{{"APIGroup":{},"Kind":{},"Name":{}}}"#, text("apiGroup"), text("kind"), text("name"));
        causes.invalid_as(&now, &shown, "cannot change roleRef");
    }
}
