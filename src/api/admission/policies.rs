//! Evaluates ValidatingAdmissionPolicies against a write.

use std::fmt::Display;
use std::sync::Arc;

use serde_json::Value;

use skein_object::admission::{Binding, Denied, MatchError, ParamNotFoundAction, ParamRef, Policy};
use skein_object::kinds::SERVED;
use skein_object::{Key, Kind, view};
use skein_state::store::Entry;

use crate::state::Api;
use crate::status::Status;

use super::proposed::{Objects, ProposedWrite};
use super::review::Review;

impl Api {
    /// Evaluates `policies` against a write and returns the warnings for the client.
    ///
    /// # Errors
    /// The first denial.
    pub(super) fn validate_by_policies(
        &self,
        policies: &[(Policy, Vec<Binding>)],
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Vec<String>, Status> {
        let mut warnings = Vec::new();
        for (policy, bindings) in policies {
            let Some(form) = self.matched_version(&policy.matcher, proposed) else { continue };
            let by_policy = self.selects(&policy.matcher, proposed, objects, form);
            if by_policy == Ok(false) {
                continue;
            }
            let [new, old] = proposed.convert_objects(objects, form);
            let mut request = Review { proposed, form, new: &new, old: &old, uid: "" }.request()["request"].take();
            request.as_object_mut().map(|members| members.remove("uid"));
            let conditions = policy.conditions.evaluate(&request);
            if conditions == Ok(false) {
                continue;
            }
            let namespace = self.handle.snapshot().get(&proposed.namespace()).map(|entry| entry.value());
            let namespace = namespace.unwrap_or_default();
            for binding in bindings {
                let denials = match (&by_policy, &self.binding_selects(binding, proposed, objects, form), &conditions) {
                    (_, Ok(false), _) => continue,
                    (Err(MatchError::NoNamespace), ..) | (_, Err(MatchError::NoNamespace), _) => {
                        return Err(Status::not_found(&proposed.namespace()));
                    }
                    (Err(MatchError::Selector(why)), ..) => {
                        failed(policy, format!("failed to configure policy: {why}"))
                    }
                    (_, Err(MatchError::Selector(why)), _) => misconfigured(policy, why),
                    (.., Err(why)) => failed(policy, why.clone()),
                    _ => self.evaluate_binding(policy, binding, proposed, &request, &namespace),
                };
                for denied in denials {
                    let (by, through) = (&policy.name, &binding.name);
                    let source = format!("ValidatingAdmissionPolicy '{by}' with binding '{through}'");
                    if binding.warns {
                        warnings.push(format!("Validation failed for {source}: {}", denied.message));
                    }
                    if binding.denies {
                        let text = format!("{source} denied request: {}", denied.message);
                        return Err(Status::denied_by_policy(proposed.key, &denied.reason, &text));
                    }
                }
            }
        }
        Ok(warnings)
    }

    /// Evaluates a binding's `matchResources`. A binding without rules of its own uses the `form` that its policy
    /// matched.
    fn binding_selects(
        &self,
        binding: &Binding,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
        form: &'static Kind,
    ) -> Result<bool, MatchError> {
        let Some(matcher) = &binding.matcher else { return Ok(true) };
        let form = if matcher.has_no_rules() { Some(form) } else { self.matched_version(matcher, proposed) };
        form.map_or(Ok(false), |form| self.selects(matcher, proposed, objects, form))
    }

    fn evaluate_binding(
        &self,
        policy: &Policy,
        binding: &Binding,
        proposed: &ProposedWrite<'_>,
        request: &Value,
        namespace: &Value,
    ) -> Vec<Denied> {
        let (Some((version, kind)), Some(param_ref)) = (&policy.params, &binding.params) else {
            return policy.validate(request, &Value::Null, namespace);
        };
        let failure = |message: String| misconfigured(policy, &message);
        let Some(kind) = self.kind(version, kind) else {
            return failure(format!("failed to find resource referenced by paramKind: '{version}, Kind={kind}'"));
        };
        let found = match self.params(kind, param_ref, &proposed.key.namespace) {
            Ok(found) => found,
            Err(why) => return failure(why),
        };
        if found.is_empty() {
            return match param_ref.not_found_action {
                ParamNotFoundAction::Allow => Vec::new(),
                ParamNotFoundAction::Deny => {
                    failure("no params found for policy binding with `Deny` parameterNotFoundAction".into())
                }
            };
        }
        let to_value =
            |entry: &Arc<Entry>| if kind.is_custom() { entry.value() } else { view::from_stored(kind, entry.value()) };
        found.iter().flat_map(|entry| policy.validate(request, &to_value(entry), namespace)).collect()
    }

    /// Looks up a built-in or custom kind by `apiVersion` and `kind`.
    fn kind(&self, version: &str, name: &str) -> Option<&'static Kind> {
        let fits = |kind: &&'static Kind| kind.kind == name && kind.api_version() == version;
        let crds = self.crds();
        let versions = crds.catalog.definitions().flat_map(|definition| &definition.versions);
        SERVED.iter().copied().find(fits).or_else(|| versions.map(|version| version.kind).find(fits))
    }

    fn params(&self, kind: &'static Kind, param_ref: &ParamRef, namespace: &str) -> Result<Vec<Arc<Entry>>, String> {
        let view = self.handle.snapshot();
        let namespace = if kind.namespaced { param_ref.namespace.as_deref().unwrap_or(namespace) } else { "" };
        if kind.namespaced && namespace.is_empty() {
            return Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".into());
        }
        if let Some(name) = &param_ref.name {
            return Ok(view.get(&Key::new(kind.stored(), namespace, &**name)).cloned().into_iter().collect());
        }
        let Some(selector) = &param_ref.selector else { return Ok(Vec::new()) };
        let selector = selector.as_ref().map_err(ToString::to_string)?;
        let within = kind.namespaced.then_some(namespace);
        Ok(view.selected(kind.stored(), within, selector).into_iter().cloned().collect())
    }
}

/// Applies a policy's `failurePolicy` to an error.
fn failed(policy: &Policy, message: String) -> Vec<Denied> {
    Vec::from_iter((!policy.ignores_failure).then_some(Denied { message, reason: String::new() }))
}

fn misconfigured(policy: &Policy, why: &impl Display) -> Vec<Denied> {
    failed(policy, format!("failed to configure binding: {why}"))
}
