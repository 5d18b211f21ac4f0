//! Finds the bindings and parameters with which a policy applies to a write, and supplies its other inputs.

use serde_json::Value;

use skein_auth::authorization::Attributes;
use skein_auth::trust::User;
use skein_object::admission::{Binding, MatchError, ParamNotFoundAction, ParamRef, Policy};
use skein_object::cel::AccessCheck;
use skein_object::kinds::SERVED;
use skein_object::{Key, Kind, view};

use crate::serving::state::Api;
use crate::serving::status::Status;

use super::proposed::{Objects, ProposedWrite};
use super::review::Review;

/// The uses of one policy on one write.
pub(super) struct Invocations<'a> {
    /// The version in which the policy sees the object.
    pub form: &'static Kind,
    /// Each binding that selects the write, once for each of its parameter objects.
    pub list: Vec<(&'a Binding, Value)>,
    /// Errors in the configuration of the policy or of a binding. Empty with `failurePolicy: Ignore`.
    pub errors: Vec<(Option<&'a Binding>, String)>,
}

impl Api {
    /// Returns the uses of a policy on a write.
    ///
    /// # Errors
    /// 404 if a selector needs the labels of a namespace that does not exist.
    pub(super) async fn invocations<'a, T: Sync>(
        &self,
        (policy, bindings): &'a (Policy<T>, Vec<Binding>),
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Invocations<'a>, Status> {
        let mut found = Invocations { form: proposed.key.kind, list: Vec::new(), errors: Vec::new() };
        let Some(form) = self.matched_version(&policy.matcher, proposed) else { return Ok(found) };
        found.form = form;
        let selected = selection(self.selects(&policy.matcher, proposed, objects, form), proposed)?;
        let param_kind = || policy.params.as_ref().map(|(version, kind)| self.param_kind(version, kind)).transpose();
        match selected.and_then(|is_selected| is_selected.then(param_kind).transpose()) {
            Ok(None) => {}
            Ok(Some(kind)) => self.add_bindings(&mut found, bindings, kind, proposed, objects).await?,
            Err(why) => found.errors.push((None, format!("failed to configure policy: {why}"))),
        }
        if policy.ignores_failure {
            found.errors.clear();
        }
        Ok(found)
    }

    async fn add_bindings<'a>(
        &self,
        found: &mut Invocations<'a>,
        bindings: &'a [Binding],
        param_kind: Option<&'static Kind>,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<(), Status> {
        for binding in bindings {
            let selected = selection(self.binding_selects(binding, proposed, objects, found.form), proposed)?;
            let params = match (selected, param_kind.zip(binding.params.as_ref())) {
                (Ok(false), _) => continue,
                (Ok(true), None) => Ok(vec![Value::Null]),
                (Ok(true), Some((kind, param_ref))) => self.params(kind, param_ref, &proposed.key.namespace).await,
                (Err(why), _) => Err(why),
            };
            match params {
                Ok(params) => found.list.extend(params.into_iter().map(|params| (binding, params))),
                Err(why) => found.errors.push((Some(binding), format!("failed to configure binding: {why}"))),
            }
        }
        Ok(())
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

    /// Looks up a built-in or custom kind by `apiVersion` and `kind`.
    pub(super) fn param_kind(&self, version: &str, name: &str) -> Result<&'static Kind, String> {
        let fits = |kind: &&'static Kind| kind.kind == name && kind.api_version() == version;
        let crds = self.crds();
        let versions = crds.catalog.definitions().flat_map(|definition| &definition.versions);
        let found = SERVED.iter().copied().find(fits).or_else(|| versions.map(|version| version.kind).find(fits));
        let slash = if version.contains('/') { "" } else { "/" };
        found.ok_or_else(|| format!("failed to find resource referenced by paramKind: '{slash}{version}, Kind={name}'"))
    }

    async fn params(&self, kind: &'static Kind, param_ref: &ParamRef, namespace: &str) -> Result<Vec<Value>, String> {
        let mut params = Vec::new();
        for stored in self.stored_params(kind, param_ref, namespace)? {
            params.push(if kind.is_custom() {
                self.convert_to(kind, stored).await.map_err(|status| status.message)?
            } else {
                view::from_stored(kind, stored)
            });
        }
        if params.is_empty() && param_ref.not_found_action == ParamNotFoundAction::Deny {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }
        Ok(params)
    }

    fn stored_params(&self, kind: &'static Kind, param_ref: &ParamRef, namespace: &str) -> Result<Vec<Value>, String> {
        let view = self.handle.snapshot();
        let namespace = if kind.namespaced { param_ref.namespace.as_deref().unwrap_or(namespace) } else { "" };
        if kind.namespaced && namespace.is_empty() {
            return Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".into());
        }
        if let Some(name) = &param_ref.name {
            return Ok(Vec::from_iter(
                view.get(&Key::new(kind.stored(), namespace, &**name)).map(|entry| entry.value()),
            ));
        }
        let Some(selector) = &param_ref.selector else { return Ok(Vec::new()) };
        let selector = selector.as_ref().map_err(ToString::to_string)?;
        let within = kind.namespaced.then_some(namespace);
        Ok(view.selected(kind.stored(), within, selector).into_iter().map(|entry| entry.value()).collect())
    }

    /// Returns the AdmissionRequest that a policy sees in the version `form`, and the object's Namespace or null.
    pub(super) async fn policy_inputs(
        &self,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
        form: &'static Kind,
    ) -> Result<[Value; 2], Status> {
        let [new, old] = self.convert_objects(proposed, objects, form).await?;
        let mut request = Review { proposed, form, new: &new, old: &old, uid: "" }.request();
        request.as_object_mut().map(|members| members.remove("uid"));
        let namespace = self.handle.snapshot().get(&proposed.namespace()).map(|entry| entry.value());
        Ok([request, namespace.unwrap_or_default()])
    }

    /// Answers a check of the CEL `authorizer` in a request of `user`.
    pub(super) fn answer_check(&self, user: &User, check: &AccessCheck) -> (bool, String) {
        let account = check.service_account.as_ref().map(|(namespace, name)| User {
            name: format!("system:serviceaccount:{namespace}:{name}"),
            groups: vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")],
            ..User::default()
        });
        let attributes = Attributes {
            verb: &check.verb,
            group: &check.group,
            resource: &check.resource,
            subresource: &check.subresource,
            namespace: &check.namespace,
            name: &check.name,
            path: check.path.as_deref(),
        };
        let decision = self.decide(account.as_ref().unwrap_or(user), &attributes);
        (decision.allowed, decision.reason)
    }
}

/// Separates a missing namespace, which fails the request, from a malformed selector, which `failurePolicy` covers.
fn selection(selected: Result<bool, MatchError>, proposed: &ProposedWrite<'_>) -> Result<Result<bool, String>, Status> {
    match selected {
        Ok(is_selected) => Ok(Ok(is_selected)),
        Err(MatchError::Selector(why)) => Ok(Err(why.to_string())),
        Err(MatchError::NoNamespace) => Err(Status::not_found(&proposed.namespace())),
    }
}
