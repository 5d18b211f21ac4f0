//! Frozen validation of webhook configurations (`pkg/apis/admissionregistration/validation`).

use std::collections::BTreeSet;

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::names;

/// Maximum `timeoutSeconds` of a webhook.
const MAX_TIMEOUT_SECS: i64 = 30;

/// Checks a MutatingWebhookConfiguration or ValidatingWebhookConfiguration.
pub(super) fn configuration(root: &Field<'_>, mutating: bool, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for hook in root.child("webhooks").items() {
        let name = hook.child("name");
        qualified(&name, causes);
        webhook(&hook, causes);
        if mutating {
            causes.supported(&hook.child("reinvocationPolicy"), &["IfNeeded", "Never"]);
        }
        client(&hook.child("clientConfig"), causes);
        causes.strict(|causes| client::webhooks::conditions(&hook.child("matchConditions"), false, causes));
        review_versions(&hook.child("admissionReviewVersions"), causes);
        if !name.text().is_empty() && !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
    }
}

/// Checks a webhook name, which needs at least three segments, as in `a.example.com`.
fn qualified(name: &Field<'_>, causes: &mut Causes) {
    let errors = names::dns_subdomain(name.text());
    if name.text().is_empty() {
        causes.required(name, "");
    } else if !errors.is_empty() {
        causes.invalid(name, &errors.join(","));
    } else if name.text().split('.').count() < 3 {
        causes.invalid(name, "should be a domain with at least three segments separated by dots");
    }
}

fn webhook(hook: &Field<'_>, causes: &mut Causes) {
    hook.child("rules").items().for_each(|each| rule(&each, causes));
    causes.supported(&hook.child("failurePolicy"), &["Fail", "Ignore"]);
    causes.supported(&hook.child("matchPolicy"), &["Equivalent", "Exact"]);
    if !hook.has("sideEffects") {
        causes.required(&hook.child("sideEffects"), "must specify one of None, NoneOnDryRun");
    }
    causes.supported(&hook.child("sideEffects"), &["None", "NoneOnDryRun"]);
    let timeout = hook.child("timeoutSeconds");
    if timeout.number().is_some_and(|seconds| !(1..=MAX_TIMEOUT_SECS).contains(&seconds)) {
        causes.invalid(&timeout, "the timeout value must be between 1 and 30 seconds");
    }
    causes.strict(|causes| client::webhooks::selectors(hook, causes));
}

fn review_versions(versions: &Field<'_>, causes: &mut Causes) {
    if versions.len() == 0 {
        return causes.required(versions, "must specify one of v1, v1beta1");
    }
    let mut seen = BTreeSet::new();
    for version in versions.items() {
        let is_new = seen.insert(version.text());
        let errors = if is_new { names::dns1035_label(version.text()) } else { vec!["duplicate version".into()] };
        causes.strict(|causes| causes.invalid_each(&version, errors));
    }
    if !seen.contains("v1") && !seen.contains("v1beta1") {
        causes.invalid(versions, "must include at least one of v1, v1beta1");
    }
}

/// Checks a rule's operations, groups, versions, resources and scope.
pub(crate) fn rule(rule: &Field<'_>, causes: &mut Causes) {
    let (operations, versions) = (rule.child("operations"), rule.child("apiVersions"));
    wildcard_list(&operations, "operations", causes);
    for operation in operations.items() {
        causes.supported(&operation, &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"]);
    }
    wildcard_list(&rule.child("apiGroups"), "API groups", causes);
    wildcard_list(&versions, "API versions", causes);
    for version in versions.items().filter(|version| version.text().is_empty()) {
        causes.strict(|causes| causes.required(&version, ""));
    }
    if rule.child("resources").len() == 0 {
        causes.required(&rule.child("resources"), "");
    }
    causes.strict(|causes| client::webhooks::resources(&rule.child("resources"), causes));
    causes.supported(&rule.child("scope"), &["*", "Cluster", "Namespaced"]);
}

fn wildcard_list(list: &Field<'_>, what: &str, causes: &mut Causes) {
    if list.len() == 0 {
        causes.required(list, "");
    }
    if list.len() > 1 && list.items().any(|item| item.text() == "*") {
        causes.invalid(list, &format!("if '*' is present, must not specify other {what}"));
    }
}

fn client(config: &Field<'_>, causes: &mut Causes) {
    match (config.has("url"), config.has("service")) {
        (true, false) => causes.strict(|causes| client::webhooks::url(&config.child("url"), causes)),
        (false, true) => causes.strict(|causes| client::webhooks::service(&config.child("service"), causes)),
        _ => causes.required(config, "exactly one of url or service is required"),
    }
}
