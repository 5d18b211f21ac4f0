//! Client-only validation of a Job's failure policy.

use super::field::{Causes, Field};
use super::frozen::job_policies::{MAX_RULES, one_of};
use super::names;

pub(super) fn pod_conditions(patterns: &Field<'_>, causes: &mut Causes) {
    causes.max_items(patterns, MAX_RULES);
    for pattern in patterns.items() {
        causes.each(&pattern.child("type"), names::qualified_name);
        one_of(&pattern.child("status"), &["False", "True", "Unknown"], causes);
    }
}
