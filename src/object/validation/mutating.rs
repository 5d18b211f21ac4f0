//! Validation of MutatingAdmissionPolicies and their bindings (`pkg/apis/admissionregistration/validation`).

use crate::cel::Purpose;

use super::field::{Causes, Field};
use super::policies::{common_binding, common_policy};
use super::webhooks::expression;

/// The operations that have an object to mutate.
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

/// Checks a MutatingAdmissionPolicy.
pub(super) fn policy(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let scope = common_policy(&spec, causes);
    operations(&spec.child("matchConstraints"), causes);
    let mutations = spec.child("mutations");
    if mutations.len() == 0 {
        causes.required(&mutations, "mutations must contain at least one item");
    }
    for mutation in mutations.items() {
        let Some((text, wanted)) = patch(&mutation, causes) else { continue };
        if text.text().trim().is_empty() {
            causes.required(&text, "");
        } else {
            expression(&text, &scope, Purpose::Mutation, &[wanted], causes);
        }
    }
    causes.one_of(&spec.child("reinvocationPolicy"), &["IfNeeded", "Never"]);
}

/// Checks a MutatingAdmissionPolicyBinding.
pub(super) fn binding(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    common_binding(&spec, causes);
    operations(&spec.child("matchResources"), causes);
}

/// Checks that a mutation has the member that its `patchType` names. Returns its expression and the type of that.
fn patch<'a>(mutation: &Field<'a>, causes: &mut Causes) -> Option<(Field<'a>, &'static str)> {
    let patch_type = mutation.child("patchType");
    causes.one_of(&patch_type, &["ApplyConfiguration", "JSONPatch"]);
    let (own, other, wanted) = match patch_type.text() {
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", "Object"),
        "JSONPatch" => ("jsonPatch", "applyConfiguration", "list"),
        _ => return None,
    };
    let when = format!("be specified when patchType is {}", patch_type.text());
    if !mutation.has(own) {
        causes.required(&mutation.child(own), &format!("must {when}"));
    }
    if mutation.has(other) {
        causes.invalid_as(&mutation.child(other), &format!("\"{{{other}}}\""), &format!("must not {when}"));
    }
    mutation.has(own).then(|| (mutation.child(own).child("expression"), wanted))
}

fn operations(resources: &Field<'_>, causes: &mut Causes) {
    let rules = resources.child("resourceRules");
    for rule in rules.items() {
        for operation in rule.child("operations").items() {
            causes.supported(&operation.named(format!("{}.operations", rules.path)), OPERATIONS);
        }
    }
}
