//! Applies MutatingAdmissionPolicies to a write.

use std::collections::BTreeSet;

use serde_json::Value;

use skein_object::Kind;
use skein_object::admission::{Binding, Context, MutationError, Mutations, ObjectType, Policy};
use skein_object::cause::{self, Failure};

use crate::serving::state::Api;
use crate::serving::status::{Cause, Details, Status};

use super::policies::Invocations;
use super::proposed::{Objects, ProposedWrite};

/// The state of the policies across the two rounds of mutating admission.
#[derive(Default)]
pub(super) struct PolicyRounds {
    /// Whether this is the second round.
    pub is_reinvocation: bool,
    /// The bindings and parameter objects, by name, with which a policy ran in the first round.
    invoked: BTreeSet<(String, String)>,
    /// The reasons and messages of the failures that deny the request.
    failures: Vec<(&'static str, Failure)>,
}

impl Api {
    /// Runs one round of `policies` on `object`.
    ///
    /// # Errors
    /// The failures of policies with `failurePolicy: Fail`.
    pub(super) async fn mutate_by_policies(
        &self,
        policies: &[(Policy<Mutations>, Vec<Binding>)],
        proposed: &ProposedWrite<'_>,
        (object, old): (&mut Value, &Value),
        rounds: &mut PolicyRounds,
    ) -> Result<(), Status> {
        // As upstream, the selectors of all policies see the object as it is before the round.
        let mut selected = Vec::new();
        for bound in policies.iter().filter(|(policy, _)| policy.rules.reinvoked || !rounds.is_reinvocation) {
            selected.push((&bound.0, self.invocations(bound, proposed, Objects { new: object, old }).await?));
        }
        for (policy, invocations) in selected {
            for (binding, why) in &invocations.errors {
                rounds.failures.push(("Forbidden", denial(policy, *binding, why)));
            }
            if !invocations.list.is_empty() {
                let form = invocations.form;
                let [mut request, namespace] = self.policy_inputs(proposed, Objects { new: object, old }, form).await?;
                self.run_mutations(policy, &invocations, proposed, (&mut request, &namespace), rounds)?;
                *object = self.convert(proposed, request["object"].take(), form, proposed.key.kind).await?;
            }
        }
        rounds.status(proposed).map_or(Ok(()), Err)
    }

    fn run_mutations(
        &self,
        policy: &Policy<Mutations>,
        invocations: &Invocations<'_>,
        proposed: &ProposedWrite<'_>,
        (request, namespace): (&mut Value, &Value),
        rounds: &mut PolicyRounds,
    ) -> Result<(), Status> {
        let crds = self.crds();
        let version = crds.catalog.version(invocations.form).filter(|_| proposed.is_object());
        let of =
            version.map_or_else(|| builtin_type(proposed, invocations.form), |version| ObjectType::Custom(version));
        for (binding, params) in &invocations.list {
            let context = Context { params, namespace, authorize: &|check| self.answer_check(proposed.user, check) };
            let errors = match policy.conditions.evaluate(request, context) {
                Ok(true) if rounds.enter(binding, params) => policy.mutate(request, context, of),
                Ok(_) => continue,
                Err(why) => vec![MutationError::Failed(why)],
            };
            for error in errors {
                match error {
                    MutationError::Undecodable(why) => return Err(Status::internal(why)),
                    MutationError::Failed(_) if policy.ignores_failure => {}
                    MutationError::Failed(why) => {
                        rounds.failures.push(("Invalid", denial(policy, Some(binding), &why)));
                    }
                }
            }
        }
        Ok(())
    }
}

impl PolicyRounds {
    /// Returns whether a matching binding runs in this round: in the second, only if it ran in the first.
    fn enter(&mut self, binding: &Binding, params: &Value) -> bool {
        let key = (binding.name.clone(), params["metadata"]["name"].as_str().unwrap_or_default().to_owned());
        if self.is_reinvocation { self.invoked.contains(&key) } else { self.invoked.insert(key) }
    }

    fn status(&self, proposed: &ProposedWrite<'_>) -> Option<Status> {
        let (reason, first) = self.failures.first()?.clone();
        let cause =
            |(_, why): &(_, Failure)| Cause { reason: String::new(), message: why.to_string(), field: String::new() };
        let details = Details { causes: self.failures.iter().map(cause).collect(), ..Details::of(proposed.key) };
        Some(Status { reason, cause: first.cause, ..Status::access_denied(first.message, details) })
    }
}

fn builtin_type(proposed: &ProposedWrite<'_>, form: &'static Kind) -> ObjectType<'static> {
    if proposed.is_object() && !form.is_custom() { ObjectType::Builtin(form) } else { ObjectType::Other }
}

fn denial(policy: &Policy<Mutations>, binding: Option<&Binding>, why: &str) -> Failure {
    cause::Cause::PolicyDenied(policy.name.clone()).saying(match binding {
        Some(binding) => format!("policy '{}' with binding '{}' denied request: {why}", policy.name, binding.name),
        None => format!("policy {:?} denied request: {why}", policy.name),
    })
}
