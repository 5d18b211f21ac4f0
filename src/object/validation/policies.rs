//! Validation of ValidatingAdmissionPolicies and their bindings (`pkg/apis/admissionregistration/validation`).

use crate::admission::policy_compile_errors;

use super::field::{Causes, Field};
use super::selector::label_selector;
use super::webhooks::{condition_expressions, conditions, rule, selectors};

/// Checks a ValidatingAdmissionPolicy.
pub(super) fn policy(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    conditions(&spec.child("matchConditions"), causes);
    let rules = spec.child("matchConstraints").child("resourceRules");
    if rules.len() == 0 {
        causes.required(&rules, "");
    }
    match_resources(&spec.child("matchConstraints"), causes);
    if spec.child("validations").len() == 0 && spec.child("auditAnnotations").len() == 0 {
        causes.required(&spec.child("validations"), "validations or auditAnnotations must contain at least one item");
    }
    condition_expressions(&spec.child("matchConditions"), causes);
    for (list, at, field, why) in policy_compile_errors(spec.value) {
        if let Some(item) = spec.child(list).items().nth(at) {
            causes.invalid(&item.child(field), &format!("compilation failed: {why}"));
        }
    }
}

/// Checks a ValidatingAdmissionPolicyBinding.
pub(super) fn binding(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    if spec.child("policyName").text().is_empty() {
        causes.required(&spec.child("policyName"), "");
    }
    let actions = spec.child("validationActions");
    if actions.len() == 0 {
        causes.required(&actions, "");
    }
    actions.items().for_each(|action| causes.one_of(&action, &["Audit", "Deny", "Warn"]));
    let params = spec.child("paramRef");
    if params.is_set() && params.has("name") == params.has("selector") {
        causes.invalid(&params, "exactly one of name or selector must be specified");
    }
    label_selector(&params.child("selector"), causes);
    match_resources(&spec.child("matchResources"), causes);
}

fn match_resources(resources: &Field<'_>, causes: &mut Causes) {
    for list in ["resourceRules", "excludeResourceRules"] {
        resources.child(list).items().for_each(|each| rule(&each, causes));
    }
    selectors(resources, causes);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{kinds, validation};

    fn errors(edit: fn(&mut Value)) -> Vec<String> {
        let rule = json!({"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "scope": "*"});
        let mut spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "object.spec.replicas <= 5"}]});
        edit(&mut spec);
        let causes = validation::on_client_create(&kinds::VALIDATING_ADMISSION_POLICY, &json!({"spec": spec}));
        causes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_policy_is_rejected() {
        assert_eq!(errors(|_| {}), Vec::<String>::new());
        assert_eq!(
            errors(|spec| spec["matchConstraints"] = json!({})),
            ["spec.matchConstraints.resourceRules: Required value"]
        );
        let wrong = errors(|spec| spec["validations"][0]["expression"] = json!("self.x"));
        let begin = "spec.validations[0].expression: Invalid value: \"self.x\": compilation failed: ERROR: <input>:1:1: undeclared";
        assert!(wrong[0].starts_with(begin), "{wrong:?}");
        let authorizer =
            errors(|spec| spec["variables"] = json!([{"name": "a", "expression": "authorizer.path('/')"}]));
        assert!(authorizer[0].ends_with("'authorizer' is not supported by this server"), "{authorizer:?}");
    }

    #[test]
    fn binding_requires_validation_actions() {
        let causes = validation::on_client_create(
            &kinds::VALIDATING_ADMISSION_POLICY_BINDING,
            &json!({"spec": {"policyName": "a"}}),
        );
        assert_eq!(causes[0].to_string(), "spec.validationActions: Required value");
    }
}
