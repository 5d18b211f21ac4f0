//! Validation of a container's own restart policy and rules.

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

/// Returns whether `container`, of a pod with the restart policy `of_pod`, restarts after it exits with `code`.
pub(super) fn restarts(container: &Field<'_>, of_pod: &str, code: i64) -> bool {
    let matches = |rule: Field<'_>| {
        let codes = rule.child("exitCodes");
        let is_listed = codes.child("values").items().any(|value| value.number() == Some(code));
        is_listed == (codes.child("operator").text() == "In")
    };
    let policy = container.value["restartPolicy"].as_str().unwrap_or(of_pod);
    container.child("restartPolicyRules").items().any(matches)
        || policy == "Always"
        || (policy == "OnFailure" && code != 0)
}

/// Returns whether a rule of `container` can restart all containers of its pod.
pub(super) fn restarts_all(container: &Field<'_>) -> bool {
    container.child("restartPolicyRules").items().any(|rule| rule.value["action"] == "RestartAllContainers")
}
