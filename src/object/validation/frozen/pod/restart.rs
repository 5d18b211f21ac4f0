//! Frozen validation of a container's own restart policy and rules.

use crate::validation::field::{Causes, Field};

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

/// Checks a container's `restartPolicy` and `restartPolicyRules`.
pub(super) fn policy(container: &Field<'_>, causes: &mut Causes) {
    let (policy, rules) = (container.child("restartPolicy"), container.child("restartPolicyRules"));
    causes.supported(&policy, &["Always", "Never", "OnFailure"]);
    if !policy.is_set() && rules.len() > 0 {
        causes.required(&policy, "must specify restartPolicy when restart rules are used");
    }
    causes.max_items(&rules, MAX_RULES);
    for rule in rules.items() {
        super::enumerated(&rule.child("action"), &["Restart", "RestartAllContainers"], causes);
        let codes = rule.child("exitCodes");
        if codes.is_set() {
            super::enumerated(&codes.child("operator"), &["In", "NotIn"], causes);
            causes.max_items(&codes.child("values"), MAX_EXIT_CODES);
        } else {
            causes.required(&codes, "must be specified");
        }
    }
}
