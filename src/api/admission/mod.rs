//! Dynamic admission control: webhooks and policies that may mutate or deny a write.
//!
//! Mutating webhooks are called in sequence, ordered by configuration name. The object is then validated as if the
//! client had sent it that way. Finally, validating webhooks are called in parallel. If nothing matches a kind,
//! admission costs one list scan. Writes by built-in controllers pass through here if a webhook or policy matches
//! (`verbs::reviewed`); writes by kubelets do not.

mod action;
mod call;
mod patch;
mod policies;
mod proposed;
mod review;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::Value;

use skein_object::Kind;
use skein_object::admission::{Hook, MatchError};

use super::state::Api;
use super::status::Status;

use review::Review;

pub use proposed::{Action, Mutated, Objects, ProposedWrite};

impl Api {
    /// Returns whether the rules of any mutating webhook match the request, ignoring the object's content.
    pub(super) fn has_mutators(&self, proposed: &ProposedWrite<'_>) -> bool {
        let hooks = self.hooks.current(&self.handle);
        !proposed.is_exempt()
            && hooks.mutating.iter().any(|hook| self.matched_version(&hook.matcher, proposed).is_some())
    }

    /// Returns whether the rules of any validating webhook or policy match the request, ignoring the object's content.
    pub(super) fn has_validators(&self, proposed: &ProposedWrite<'_>) -> bool {
        let hooks = self.hooks.current(&self.handle);
        let policies = hooks.policies.iter().map(|(policy, _)| &policy.matcher);
        let mut all = hooks.validating.iter().map(|hook| &hook.matcher).chain(policies);
        !proposed.is_exempt() && all.any(|matcher| self.matched_version(matcher, proposed).is_some())
    }

    /// Calls the mutating webhooks.
    ///
    /// # Errors
    /// A webhook's denial, or 500 if a webhook with `failurePolicy: Fail` cannot be called.
    pub(super) async fn mutate(&self, proposed: &ProposedWrite<'_>, objects: Objects<'_>) -> Result<Mutated, Status> {
        let hooks = self.hooks.current(&self.handle);
        let mut mutated = Mutated { object: objects.new.clone(), warnings: Vec::new() };
        // The object after each webhook's call. With `reinvocationPolicy: IfNeeded`, a webhook is called again if
        // others changed it since.
        let mut last_seen: BTreeMap<usize, Value> = BTreeMap::new();
        for is_reinvocation in [false, true] {
            for (at, hook) in hooks.mutating.iter().enumerate() {
                if is_reinvocation
                    && !(hook.reinvoked && last_seen.get(&at).is_some_and(|before| *before != mutated.object))
                {
                    continue;
                }
                let now = Objects { new: &mutated.object, ..objects };
                let Some(form) = self.match_webhook(hook, proposed, now)? else { continue };
                if let Some(answer) = self.call_webhook(hook, form, proposed, now).await? {
                    mutated.warnings.extend(answer.warnings);
                    if !answer.patch.is_empty() && !mutated.object.is_null() {
                        mutated.object = patch::apply(hook, proposed, form, mutated.object.take(), &answer.patch)?;
                    }
                }
                last_seen.insert(at, mutated.object.clone());
            }
        }
        Ok(mutated)
    }

    /// Evaluates the validating policies, then calls the validating webhooks in parallel. Returns the warnings for the
    /// client.
    ///
    /// # Errors
    /// The first denial, or 500 if a webhook with `failurePolicy: Fail` cannot be called.
    pub(super) async fn validate(
        &self,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Vec<String>, Status> {
        let hooks = self.hooks.current(&self.handle);
        let mut warnings = self.validate_by_policies(&hooks.policies, proposed, objects)?;
        let mut calls = Vec::new();
        for hook in &hooks.validating {
            if let Some(form) = self.match_webhook(hook, proposed, objects)? {
                calls.push(self.call_webhook(hook, form, proposed, objects));
            }
        }
        for answer in join_all(calls).await {
            warnings.extend(answer?.into_iter().flat_map(|answer| answer.warnings));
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

    /// Calls one webhook. Returns `None` if its `matchConditions` are false, or if it fails and has
    /// `failurePolicy: Ignore`.
    async fn call_webhook(
        &self,
        hook: &Hook,
        form: &'static Kind,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Option<review::Allowed>, Status> {
        let [new, old] = proposed.convert_objects(objects, form);
        let uid = uid().map_err(Status::internal)?;
        let review = Review { proposed, form, new: &new, old: &old, uid: &uid };
        let review_request = review.request();
        match hook.conditions.evaluate(&review_request["request"]) {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(why) if hook.ignores_failure => {
                tracing::warn!(
                    webhook = hook.name,
                    why,
                    "failed to evaluate the matchConditions of an admission webhook; skipping it"
                );
                return Ok(None);
            }
            Err(why) => return Err(Status::forbidden(proposed.key, &why)),
        }
        if proposed.dry_run && !hook.supports_dry_run {
            let why = format!("admission webhook {:?} does not support dry run", hook.name);
            return Err(Status::bad_request(why));
        }
        let called = call::call(self, hook, &review_request).await;
        match called.and_then(|answer| review.read(hook, &answer)) {
            Ok(answer) => answer.map(Some),
            Err(why) if hook.ignores_failure => {
                tracing::warn!(webhook = hook.name, why, "failed to call an admission webhook; ignoring it");
                Ok(None)
            }
            Err(why) => {
                let text = format!("Internal error occurred: failed calling webhook {:?}: {why}", hook.name);
                Err(Status::internal_error(text))
            }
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
