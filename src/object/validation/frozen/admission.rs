//! Frozen dispatch of the validation of `admissionregistration.k8s.io`.

use crate::validation::field::{Causes, Field};
use crate::{Kind, kinds};

use super::webhooks;

/// Checks a new object.
pub(crate) fn create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind {
        k if *k == kinds::MUTATING_WEBHOOK_CONFIGURATION => webhooks::configuration(root, true, causes),
        k if *k == kinds::VALIDATING_WEBHOOK_CONFIGURATION => webhooks::configuration(root, false, causes),
        _ => {}
    }
}
