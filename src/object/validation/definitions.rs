//! Dispatch of the validation of CustomResourceDefinitions.

use crate::Kind;

use super::field::{Causes, Field};
use super::{extensions, frozen};

/// Runs the checks that apply only to a client's write, which creates the object if `is_new`.
pub(super) fn client(_kind: &'static Kind, root: &Field<'_>, is_new: bool, causes: &mut Causes) {
    if is_new {
        extensions::new_definition(root, causes);
    }
}

/// Checks an update of everything but the status.
pub(super) fn update(_kind: &'static Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    extensions::definition_update(new, old, causes);
    frozen::extensions::definition(new, causes);
}

/// Checks a status update.
pub(super) fn status(_kind: &'static Kind, new: &Field<'_>, _old: &Field<'_>, causes: &mut Causes) {
    extensions::definition_status(new, causes);
}

/// Returns the warnings for a create, or for an update of `old`.
pub(super) fn warnings(_kind: &'static Kind, new: &Field<'_>, old: Option<&Field<'_>>) -> Vec<String> {
    extensions::warnings(new.value, old.map(|old| old.value))
}
