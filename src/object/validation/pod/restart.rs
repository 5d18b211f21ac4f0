//! Client-only validation of a container's own restart policy and rules.

use crate::validation::field::Field;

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
