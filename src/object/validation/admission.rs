//! Dispatch of the validation of `admissionregistration.k8s.io`.

use crate::{Kind, kinds};

use super::field::{Causes, Field};
use super::frozen::admission::create;
use super::{mutating, policies};

/// Runs the checks that apply only to a client's write, which creates the object if `is_new`.
pub(super) fn client(kind: &'static Kind, root: &Field<'_>, _is_new: bool, causes: &mut Causes) {
    match kind {
        k if *k == kinds::MUTATING_ADMISSION_POLICY => mutating::policy(root, causes),
        k if *k == kinds::MUTATING_ADMISSION_POLICY_BINDING => mutating::binding(root, causes),
        k if *k == kinds::VALIDATING_ADMISSION_POLICY => policies::policy(root, causes),
        k if *k == kinds::VALIDATING_ADMISSION_POLICY_BINDING => policies::binding(root, causes),
        _ => {}
    }
}

/// Checks an update of everything but the status.
pub(super) fn update(kind: &'static Kind, new: &Field<'_>, _old: &Field<'_>, causes: &mut Causes) {
    create(kind, new, causes);
}

/// Checks a status update.
pub(super) fn status(kind: &'static Kind, new: &Field<'_>, _old: &Field<'_>, causes: &mut Causes) {
    if *kind == kinds::VALIDATING_ADMISSION_POLICY {
        policies::status(new, causes);
    }
}

/// Returns the warnings for a create, or for an update of `old`. Upstream has none for these kinds.
pub(super) fn warnings(_kind: &'static Kind, _new: &Field<'_>, _old: Option<&Field<'_>>) -> Vec<String> {
    Vec::new()
}
