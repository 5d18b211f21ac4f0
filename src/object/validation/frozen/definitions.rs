//! Frozen dispatch of the validation of CustomResourceDefinitions.

use crate::Kind;
use crate::validation::field::{Causes, Field};

use super::extensions;

/// Checks a new object.
pub(super) fn create(_kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    extensions::definition_name(root, causes);
    extensions::definition(root, causes);
}
