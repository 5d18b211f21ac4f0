//! Requires the author of a policy or binding to be able to read its parameters, which messages and mutations can
//! reveal.

use serde_json::Value;

use skein_auth::authorization::Attributes;
use skein_object::admission::Operation;
use skein_object::kinds::{
    MUTATING_ADMISSION_POLICY, MUTATING_ADMISSION_POLICY_BINDING, VALIDATING_ADMISSION_POLICY,
    VALIDATING_ADMISSION_POLICY_BINDING,
};
use skein_object::{Key, Kind};

use crate::serving::state::Api;
use crate::serving::status::{Cause, Details, Status};

use super::proposed::{Objects, ProposedWrite};

impl Api {
    /// Checks a write that sets or changes the parameters of a policy or binding.
    ///
    /// # Errors
    /// 422 if the user may not get them.
    pub(super) fn check_param_access(&self, proposed: &ProposedWrite<'_>, objects: Objects<'_>) -> Result<(), Status> {
        let (spec, old) = (&objects.new["spec"], &objects.old["spec"]);
        let is_unchanged = ["paramKind", "paramRef", "policyName"].iter().all(|field| spec[field] == old[field]);
        if is_unchanged || proposed.operation == Operation::Delete {
            return Ok(());
        }
        let (param_kind, param_ref, user) = (&spec["paramKind"], &spec["paramRef"], &proposed.user.name);
        let (field, why) = if param_kind.is_object() && !self.may_get(proposed, param_kind, &Value::Null) {
            let kind = format!("kind={}, apiVersion={}", text(&param_kind["kind"]), text(&param_kind["apiVersion"]));
            (
                "spec.paramKind",
                format!("must have \"get\" permission on all objects of the referenced paramKind ({kind})"),
            )
        } else if param_ref.is_object() && !self.may_get(proposed, &self.bound_param_kind(proposed, spec), param_ref) {
            ("spec.paramRef", "does not have \"get\" permission on the object referenced by paramRef".into())
        } else {
            return Ok(());
        };
        let message = format!("Forbidden: user {user} {why}");
        let causes = vec![Cause { reason: "FieldValueForbidden".into(), message, field: field.into() }];
        Err(Status::invalid(Details { causes, ..Details::of_kind(proposed.key.kind, &proposed.key.name) }))
    }

    /// Returns the `paramKind` of a binding's policy; null if there is none yet.
    fn bound_param_kind(&self, proposed: &ProposedWrite<'_>, spec: &Value) -> Value {
        let is_mutating = *proposed.key.kind == MUTATING_ADMISSION_POLICY_BINDING;
        let kind = if is_mutating { &MUTATING_ADMISSION_POLICY } else { &VALIDATING_ADMISSION_POLICY };
        let policy = self.handle.snapshot().get(&Key::cluster(kind, text(&spec["policyName"]))).map(|e| e.value());
        policy.unwrap_or_default()["spec"]["paramKind"].clone()
    }

    /// Returns whether the user may get the parameters. Whatever is not known needs a wildcard in the user's role.
    fn may_get(&self, proposed: &ProposedWrite<'_>, param_kind: &Value, param_ref: &Value) -> bool {
        let version = text(&param_kind["apiVersion"]);
        let group = if version.is_empty() { "*" } else { version.split_once('/').map_or("", |(group, _)| group) };
        let attributes = Attributes {
            verb: "get",
            group,
            resource: self.param_kind(version, text(&param_kind["kind"])).map_or("*", |kind| kind.plural),
            subresource: "",
            namespace: text(&param_ref["namespace"]),
            name: text(&param_ref["name"]),
            path: None,
        };
        self.decide(proposed.user, &attributes).allowed
    }
}

/// Returns whether objects of `kind` can refer to parameters.
pub(super) fn has_params(kind: &Kind) -> bool {
    let bindings = [&MUTATING_ADMISSION_POLICY_BINDING, &VALIDATING_ADMISSION_POLICY_BINDING];
    [&MUTATING_ADMISSION_POLICY, &VALIDATING_ADMISSION_POLICY].contains(&kind) || bindings.contains(&kind)
}

fn text(json: &Value) -> &str {
    json.as_str().unwrap_or_default()
}
