//! Dynamic admission control: webhooks and policies that may mutate or deny a write.
//!
//! Mutating policies run first, then mutating webhooks in sequence, both ordered by name. The object is then validated
//! as if the client had sent it that way. Finally, validating policies run and validating webhooks are called in
//! parallel. If nothing matches a kind, admission costs one list scan. Writes by built-in controllers pass through here
//! if a webhook or policy matches (`verbs::reviewed`); writes by kubelets do not.

mod action;
mod call;
mod mutating;
mod param_access;
mod patch;
mod policies;
mod proposed;
mod review;
mod validating;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::Value;

use skein_object::Kind;
use skein_object::admission::{Context, Hook, MatchError, WebhookTarget};
use skein_object::cause::Cause;

use crate::serving::state::Api;
use crate::serving::status::Status;

use mutating::PolicyRounds;
use review::Review;

pub use proposed::{Action, Mutated, Objects, ProposedWrite};

impl Api {
    /// Returns whether the rules of any mutating webhook or policy match the request, ignoring the object's content.
    pub(crate) fn has_mutators(&self, proposed: &ProposedWrite<'_>) -> bool {
        let hooks = self.hooks.current(&self.handle);
        let policies = hooks.mutating_policies.iter().map(|(policy, _)| &policy.matcher);
        let mut all = hooks.mutating.iter().map(|hook| &hook.matcher).chain(policies);
        !proposed.is_exempt() && all.any(|matcher| self.matched_version(matcher, proposed).is_some())
    }

    /// Returns whether the rules of any validating webhook or policy match the request, ignoring the object's content.
    pub(crate) fn has_validators(&self, proposed: &ProposedWrite<'_>) -> bool {
        if proposed.is_exempt() {
            return param_access::has_params(proposed.key.kind);
        }
        let hooks = self.hooks.current(&self.handle);
        let policies = hooks.policies.iter().map(|(policy, _)| &policy.matcher);
        let mut all = hooks.validating.iter().map(|hook| &hook.matcher).chain(policies);
        all.any(|matcher| self.matched_version(matcher, proposed).is_some())
    }

    /// Applies the mutating policies and calls the mutating webhooks.
    ///
    /// # Errors
    /// A denial, or 500 if a webhook with `failurePolicy: Fail` cannot be called.
    pub(crate) async fn mutate(&self, proposed: &ProposedWrite<'_>, objects: Objects<'_>) -> Result<Mutated, Status> {
        let hooks = self.hooks.current(&self.handle);
        let mut mutated = Mutated { object: objects.new.clone(), warnings: Vec::new() };
        if proposed.is_exempt() {
            return Ok(mutated);
        }
        // The object after each webhook's call. With `reinvocationPolicy: IfNeeded`, a webhook is called again if
        // others changed it since.
        let mut last_seen: BTreeMap<usize, Value> = BTreeMap::new();
        let mut rounds = PolicyRounds::default();
        for is_reinvocation in [false, true] {
            rounds.is_reinvocation = is_reinvocation;
            let both = (&mut mutated.object, objects.old);
            self.mutate_by_policies(&hooks.mutating_policies, proposed, both, &mut rounds).await?;
            for (at, hook) in hooks.mutating.iter().enumerate() {
                let is_due = !is_reinvocation || last_seen.get(&at).is_some_and(|before| *before != mutated.object);
                if is_due && self.mutate_by_webhook(hook, proposed, objects.old, &mut mutated).await? && hook.reinvoked
                {
                    last_seen.insert(at, mutated.object.clone());
                }
            }
        }
        Ok(mutated)
    }

    /// Calls one mutating webhook and applies its patch. Returns whether its rules and selectors match.
    async fn mutate_by_webhook(
        &self,
        hook: &Hook,
        proposed: &ProposedWrite<'_>,
        old: &Value,
        mutated: &mut Mutated,
    ) -> Result<bool, Status> {
        let objects = Objects { new: &mutated.object, old };
        let Some(form) = self.match_webhook(hook, proposed, objects)? else { return Ok(false) };
        if let Some((answer, sent)) = self.call_webhook(hook, form, proposed, objects).await? {
            mutated.warnings.extend(answer.warnings);
            if !answer.patch.is_empty() && !sent.is_null() {
                let patched = patch::apply(hook, proposed, form, &sent, &answer.patch)?;
                mutated.object = self.convert(proposed, patched, form, proposed.key.kind).await?;
            }
        }
        Ok(true)
    }

    /// Evaluates the validating policies, then calls the validating webhooks in parallel. Returns the warnings for the
    /// client.
    ///
    /// # Errors
    /// The first denial, or 500 if a webhook with `failurePolicy: Fail` cannot be called.
    pub(crate) async fn validate(
        &self,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Vec<String>, Status> {
        if proposed.is_exempt() {
            return self.check_param_access(proposed, objects).map(|()| Vec::new());
        }
        let hooks = self.hooks.current(&self.handle);
        let mut warnings = self.validate_by_policies(&hooks.policies, proposed, objects).await?;
        let mut calls = Vec::new();
        for hook in &hooks.validating {
            if let Some(form) = self.match_webhook(hook, proposed, objects)? {
                calls.push(self.call_webhook(hook, form, proposed, objects));
            }
        }
        for answer in join_all(calls).await {
            warnings.extend(answer?.into_iter().flat_map(|(answer, _)| answer.warnings));
        }
        Ok(warnings)
    }

    /// Returns the kind and version in which a webhook receives the request, or `None` if its rules or selectors do not
    /// match.
    fn match_webhook(
        &self,
        hook: &Hook,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Option<&'static Kind>, Status> {
        let Some(form) = self.matched_version(&hook.matcher, proposed) else { return Ok(None) };
        match self.selects(&hook.matcher, proposed, objects, form) {
            Ok(is_selected) => Ok(is_selected.then_some(form)),
            Err(MatchError::NoNamespace) => Err(Status::not_found(&proposed.namespace())),
            Err(MatchError::Selector(_)) if hook.ignores_failure => Ok(None),
            Err(MatchError::Selector(why)) => {
                Err(Status::internal(format!("failed to parse a selector of webhook {:?}: {why}", hook.name)))
            }
        }
    }

    /// Calls one webhook. Returns its answer and the object that it was sent; `None` if its `matchConditions` are
    /// false, or if it fails and has `failurePolicy: Ignore`.
    async fn call_webhook(
        &self,
        hook: &Hook,
        form: &'static Kind,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Option<(review::Allowed, Value)>, Status> {
        let [new, old] = self.convert_objects(proposed, objects, form).await?;
        let uid = uid().map_err(Status::internal)?;
        let review = Review { proposed, form, new: &new, old: &old, uid: &uid };
        let request = review.request();
        if !self.meets_conditions(hook, proposed, &request)? {
            return Ok(None);
        }
        if let Some(skipped) = &self.skipped_webhooks {
            skipped.lock().unwrap_or_else(std::sync::PoisonError::into_inner).insert(hook.name.clone());
            return Ok(None);
        }
        if proposed.dry_run && !hook.supports_dry_run {
            let why = format!("admission webhook {:?} does not support dry run", hook.name);
            return Err(Status::bad_request(why).because(Cause::WebhookDenied(hook.name.clone())));
        }
        let called = call::call(self, hook, &review::envelope(hook, request)).await;
        // The message about a malformed answer does not name the Service, so its cause must not either.
        let has_answered = called.is_ok();
        match called.and_then(|answer| review.read(hook, &answer)) {
            Ok(answer) => answer.map(|answer| Some((answer, new))),
            Err(why) if hook.ignores_failure => {
                tracing::warn!(webhook = hook.name, why, "failed to call an admission webhook; ignoring it");
                Ok(None)
            }
            Err(why) => {
                let text = format!("Internal error occurred: failed calling webhook {:?}: {why}", hook.name);
                let service = match &hook.target {
                    WebhookTarget::Service { namespace, name, .. } if !has_answered => {
                        Some((namespace.clone(), name.clone()))
                    }
                    _ => None,
                };
                Err(Status::internal_error(text)
                    .because(Cause::WebhookUnreachable { hook: hook.name.clone(), service }))
            }
        }
    }

    fn meets_conditions(&self, hook: &Hook, proposed: &ProposedWrite<'_>, request: &Value) -> Result<bool, Status> {
        let authorize = &|check: &_| self.answer_check(proposed.user, check);
        match hook.conditions.evaluate(request, Context { params: &Value::Null, namespace: &Value::Null, authorize }) {
            Err(why) if hook.ignores_failure => {
                tracing::warn!(
                    webhook = hook.name,
                    why,
                    "failed to evaluate the matchConditions of an admission webhook; skipping it"
                );
                Ok(false)
            }
            met => met.map_err(|why| Status::forbidden(proposed.key, &why)),
        }
    }
}

/// Generates a random version 4 UUID.
fn uid() -> Result<String, String> {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).map_err(|e| e.to_string())?;
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let text = hex::encode(bytes);
    Ok(format!("{}-{}-{}-{}-{}", &text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]))
}
