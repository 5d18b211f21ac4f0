//! Validation of ValidatingAdmissionPolicies and their bindings (`pkg/apis/admissionregistration/validation`).

use std::collections::BTreeSet;

use crate::admission::Scope;
use crate::cel::{Purpose, is_reserved};
use crate::custom::JsonPath;

use super::field::{Causes, Field, quoted};
use super::frozen::selector::label_selector;
use super::frozen::webhooks::rule;
use super::webhooks::{conditions, expression, selectors};
use super::{meta, names};

/// Maximum number of `auditAnnotations`.
const MAX_AUDIT_ANNOTATIONS: usize = 20;
/// Maximum length of the `valueExpression` of an audit annotation.
const MAX_VALUE_EXPRESSION_BYTES: usize = 5 * 1024;

/// Checks a ValidatingAdmissionPolicy.
pub(super) fn policy(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let mut scope = common_policy(&spec, causes);
    let (validations, annotations) = (spec.child("validations"), spec.child("auditAnnotations"));
    if validations.len() == 0 && annotations.len() == 0 {
        for list in [&validations, &annotations] {
            causes.required(list, "validations or auditAnnotations must contain at least one item");
        }
    }
    validations.items().for_each(|each| validation(&each, &mut scope, causes));
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        causes.invalid(&annotations, &format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations"));
    }
    let mut seen = BTreeSet::new();
    for annotation in annotations.items() {
        audit_annotation(root.child("metadata").child("name").text(), &annotation, &scope, causes);
        if !seen.insert(annotation.child("key").text()) {
            causes.duplicate(&annotation.child("key"));
        }
    }
}

/// Checks the fields that validating and mutating policies share. Returns the scope of their other expressions.
pub(super) fn common_policy(spec: &Field<'_>, causes: &mut Causes) -> Scope {
    causes.supported(&spec.child("failurePolicy"), &["Fail", "Ignore"]);
    let has_params = spec.has("paramKind");
    if has_params {
        param_kind(&spec.child("paramKind"), causes);
    }
    let constraints = spec.child("matchConstraints");
    match_resources(&constraints, causes);
    if !constraints.is_set() {
        causes.required(&constraints, "");
    } else if constraints.child("resourceRules").len() == 0 {
        causes.required(&constraints.child("resourceRules"), "");
    }
    conditions(&spec.child("matchConditions"), has_params, causes);
    let mut scope = Scope::new(has_params);
    for each in spec.child("variables").items() {
        variable(&each, &scope, causes);
        scope.variables.insert(each.child("name").text().to_owned());
    }
    scope
}

fn param_kind(param_kind: &Field<'_>, causes: &mut Causes) {
    let (api_version, kind) = (param_kind.child("apiVersion"), param_kind.child("kind"));
    let (group, version) = api_version.text().split_once('/').unwrap_or(("", api_version.text()));
    if api_version.text().is_empty() {
        causes.required(&api_version, "");
    } else if version.contains('/') {
        causes.invalid(&api_version, &format!("unexpected GroupVersion string: {}", api_version.text()));
    } else {
        for (part, errors) in [(group, names::dns_subdomain(group)), (version, names::dns1035_label(version))] {
            if !part.is_empty() && !errors.is_empty() {
                causes.invalid_as(&api_version, &quoted(part), &errors.join(","));
            }
        }
        if version.is_empty() {
            causes.invalid(&api_version, "version must be specified");
        }
    }
    let errors = names::dns1035_label(&kind.text().to_lowercase());
    if kind.text().is_empty() {
        causes.required(&kind, "");
    } else if !errors.is_empty() {
        causes.invalid(&kind, &format!("may have mixed case, but should otherwise match: {}", errors.join(",")));
    }
}

fn match_resources(resources: &Field<'_>, causes: &mut Causes) {
    causes.supported(&resources.child("matchPolicy"), &["Equivalent", "Exact"]);
    selectors(resources, causes);
    for list in ["resourceRules", "excludeResourceRules"] {
        for each in resources.child(list).items() {
            let mut seen = BTreeSet::new();
            for name in each.child("resourceNames").items() {
                causes.each(&name, names::path_segment);
                if !seen.insert(name.text()) {
                    causes.duplicate(&name);
                }
            }
            rule(&each, causes);
        }
    }
}

fn variable(variable: &Field<'_>, scope: &Scope, causes: &mut Causes) {
    let name = variable.child("name");
    let is_identifier = name.text().chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.text().starts_with(|c: char| c.is_ascii_digit())
        && !is_reserved(name.text());
    if is_specified(variable, "name", causes) && !is_identifier {
        causes.invalid(&name, "must be a valid CEL identifier");
    }
    if is_specified(variable, "expression", causes) {
        expression(&variable.child("expression"), scope, Purpose::Rule, &[], causes);
    }
}

/// Checks that the field `name` is not blank, and returns whether that is so.
fn is_specified(parent: &Field<'_>, name: &str, causes: &mut Causes) -> bool {
    let is_blank = parent.child(name).text().trim().is_empty();
    if is_blank {
        causes.required(&parent.child(name), &format!("{name} is not specified"));
    }
    !is_blank
}

fn validation(validation: &Field<'_>, scope: &mut Scope, causes: &mut Causes) {
    if is_specified(validation, "expression", causes) {
        expression(&validation.child("expression"), scope, Purpose::Rule, &["bool"], causes);
    }
    let (computed, message) = (validation.child("messageExpression"), validation.child("message"));
    if !computed.text().trim().is_empty() {
        scope.has_authorizer = false;
        expression(&computed, scope, Purpose::Rule, &["string"], causes);
        scope.has_authorizer = true;
    } else if !computed.text().is_empty() {
        causes.invalid(&computed, "must be non-empty if specified");
    }
    if !message.text().is_empty() && message.text().trim().is_empty() {
        causes.invalid(&message, "message must be non-empty if specified");
    } else if message.text().trim().contains(['\n', '\r']) {
        causes.invalid(&message, "message must not contain line breaks");
    }
    causes.supported(&validation.child("reason"), &["Forbidden", "Invalid", "RequestEntityTooLarge"]);
}

fn audit_annotation(policy: &str, annotation: &Field<'_>, scope: &Scope, causes: &mut Causes) {
    let (key, value) = (annotation.child("key"), annotation.child("valueExpression"));
    if policy.is_empty() {
        causes.invalid(&key, "requires metadata.name be non-empty");
    } else {
        let qualified = format!("{policy}/{}", key.text());
        names::qualified_name(&qualified).iter().for_each(|why| causes.invalid_as(&key, &quoted(&qualified), why));
    }
    if value.text().trim().len() > MAX_VALUE_EXPRESSION_BYTES {
        causes.required(&value, &format!("must not exceed {MAX_VALUE_EXPRESSION_BYTES} bytes in length"));
    } else if is_specified(annotation, "valueExpression", causes) {
        expression(&value, scope, Purpose::Rule, &["string", "null_type"], causes);
    }
}

/// Checks a ValidatingAdmissionPolicyBinding.
pub(super) fn binding(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    common_binding(&spec, causes);
    let (actions, mut seen) = (spec.child("validationActions"), BTreeSet::new());
    for action in actions.items() {
        causes.supported(&action, &["Audit", "Deny", "Warn"]);
        if !seen.insert(action.text()) {
            causes.duplicate(&action);
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        let why = "repeating the same validation failure information in the API response and headers serves no purpose";
        causes.invalid(&actions, &format!("must not contain both Deny and Warn ({why})"));
    }
    if seen.is_empty() {
        causes.required(&actions, "at least one validation action is required");
    }
}

/// Checks the fields that the bindings of validating and mutating policies share.
pub(super) fn common_binding(spec: &Field<'_>, causes: &mut Causes) {
    causes.named(&spec.child("policyName"), names::dns_subdomain);
    if spec.has("paramRef") {
        param_ref(&spec.child("paramRef"), causes);
    }
    match_resources(&spec.child("matchResources"), causes);
}

fn param_ref(params: &Field<'_>, causes: &mut Causes) {
    let (name, selector) = (params.child("name"), params.child("selector"));
    causes.optional(&name, names::path_segment);
    label_selector(&selector, causes);
    if name.text().is_empty() && !selector.is_set() {
        causes.required(params, "one of name or selector must be specified");
    } else if !name.text().is_empty() && selector.is_set() {
        for field in [&name, &selector] {
            causes.forbidden(field, "name and selector are mutually exclusive");
        }
    }
    causes.one_of(&params.child("parameterNotFoundAction"), &["Deny", "Allow"]);
}

/// Checks the status of a ValidatingAdmissionPolicy.
pub(super) fn status(root: &Field<'_>, causes: &mut Causes) {
    let status = root.child("status");
    for warning in status.child("typeChecking").child("expressionWarnings").items() {
        causes.present(&warning.child("warning"));
        let field = warning.child("fieldRef");
        match field.text().trim() {
            "" => causes.required(&field, ""),
            path if JsonPath::parse(&format!("{{{path}}}")).is_err() => {
                causes.invalid_as(&field, &quoted(path), "invalid JSONPath");
            }
            _ => {}
        }
    }
    meta::conditions(&status.child("conditions"), causes);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::kinds::{
        MUTATING_ADMISSION_POLICY as MUTATING, VALIDATING_ADMISSION_POLICY as VALIDATING,
        VALIDATING_ADMISSION_POLICY_BINDING as BINDING,
    };
    use crate::{Kind, validation};

    /// Returns the errors of a valid spec in which `field` is set to `value`.
    fn errors(kind: &'static Kind, field: &str, value: &Value) -> Vec<String> {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let mut spec = json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never",
            "variables": [{"name": "a", "expression": "authorizer.path('/').check('get').allowed()"}],
            "validations": [{"expression": "variables.a"}], "policyName": "p", "validationActions": ["Deny"],
            "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}}]});
        spec[field] = value.clone();
        let causes = validation::on_client_create(kind, &json!({"metadata": {"name": "p"}, "spec": spec}));
        causes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_policy_or_binding_is_rejected() {
        let patch = |text: &str| json!([{"patchType": "JSONPatch", "jsonPatch": {"expression": text}}]);
        let deletes = json!({"operations": ["DELETE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
        for (kind, field, value, why) in [
            (&VALIDATING, "matchConstraints", json!({}), "spec.matchConstraints.resourceRules: Required value"),
            (&VALIDATING, "validations", json!([{"expression": "variables.b"}]), "1:10: undefined field 'b'"),
            (
                &VALIDATING,
                "validations",
                json!([{"expression": "Object{} == null"}]),
                "undeclared reference to 'Object'",
            ),
            (&VALIDATING, "paramKind", json!({"apiVersion": "a/", "kind": "A"}), "version must be specified"),
            (&VALIDATING, "auditAnnotations", json!([{"key": "k", "valueExpression": "1"}]), "null_type] but got int"),
            (&MUTATING, "mutations", patch("Object{}"), "must evaluate to list(JSONPatch) but got Object"),
            (&MUTATING, "mutations", patch("[JSONPatch{to: ''}]"), "undefined field 'to'"),
            (
                &MUTATING,
                "matchConstraints",
                json!({"resourceRules": [deletes]}),
                "resourceRules.operations: Unsupported",
            ),
            (&MUTATING, "reinvocationPolicy", Value::Null, "spec.reinvocationPolicy: Required value"),
            (&BINDING, "validationActions", json!([]), "at least one validation action is required"),
            (&BINDING, "validationActions", json!(["Deny", "Warn"]), "must not contain both Deny and Warn"),
            (&BINDING, "paramRef", json!({"name": "a"}), "spec.paramRef.parameterNotFoundAction: Required value"),
        ] {
            let found = errors(kind, field, &value);
            assert!(found.len() == 1 && found[0].contains(why), "{value}: {found:?}");
        }
    }
}
