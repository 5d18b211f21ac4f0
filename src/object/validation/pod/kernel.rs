//! Client-only validation of a pod's kernel settings.

use crate::validation::field::{Causes, Field};

const MAX_PROFILE_NAME_BYTES: usize = 4_095;

pub(in crate::validation) fn app_armor_name(name: &Field<'_>, causes: &mut Causes) {
    if name.text().trim() != name.text() {
        causes.invalid(name, "must not be padded with whitespace");
    }
    if name.text().len() > MAX_PROFILE_NAME_BYTES {
        causes.too_long(name, MAX_PROFILE_NAME_BYTES);
    }
}
