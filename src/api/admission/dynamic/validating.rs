//! Evaluates ValidatingAdmissionPolicies against a write, and takes their bindings' actions.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_object::admission::{Binding, Context, Denied, Operation, Policy, Validations};
use skein_object::cause::{Cause, Failure};

use crate::serving::audit;
use crate::serving::clock::now;
use crate::serving::state::Api;
use crate::serving::status::Status;

use super::proposed::{Objects, ProposedWrite};

/// The audit annotation that lists the failures of bindings with the action `Audit`.
const FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Maximum number of failures in that annotation, as upstream.
const MAX_AUDITED_FAILURES: usize = 50;

/// The results of all policies for one write.
#[derive(Default)]
struct Outcome {
    /// The reason and message of the first denial.
    denial: Option<(String, Failure)>,
    warnings: Vec<String>,
    audited: Vec<Value>,
    /// The distinct values of each audit annotation.
    annotations: BTreeMap<String, Vec<String>>,
}

impl Api {
    /// Evaluates `policies` against a write and returns the warnings for the client. All of them run, so that a denied
    /// request is audited completely.
    ///
    /// # Errors
    /// The first denial.
    pub(super) async fn validate_by_policies(
        &self,
        policies: &[(Policy<Validations>, Vec<Binding>)],
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Vec<String>, Status> {
        let mut outcome = Outcome::default();
        for bound @ (policy, _) in policies {
            let invocations = self.invocations(bound, proposed, objects).await?;
            for (binding, why) in &invocations.errors {
                outcome.deny(&policy.name, *binding, "", why);
            }
            if invocations.list.is_empty() {
                continue;
            }
            let [mut request, namespace] = self.policy_inputs(proposed, objects, invocations.form).await?;
            add_system_fields(proposed, &mut request)?;
            for (binding, params) in &invocations.list {
                let authorize = &|check: &_| self.answer_check(proposed.user, check);
                outcome.evaluate(policy, binding, &request, Context { params, namespace: &namespace, authorize });
            }
        }
        outcome.finish(proposed)
    }
}

impl Outcome {
    fn evaluate(&mut self, policy: &Policy<Validations>, binding: &Binding, request: &Value, context: Context<'_>) {
        let verdict = policy.validate(request, context);
        for failure in &verdict.failures {
            self.take_actions(binding, failure);
        }
        if let Some(why) = &verdict.annotation_error {
            self.deny(&policy.name, Some(binding), "", why);
        }
        for (key, value) in verdict.annotations {
            let values = self.annotations.entry(format!("{}/{key}", policy.name)).or_default();
            if !values.contains(&value) {
                values.push(value);
            }
        }
    }

    fn take_actions(&mut self, binding: &Binding, Denied { index, message, reason }: &Denied) {
        for action in &binding.actions {
            match action.as_str() {
                "Deny" => self.deny(&binding.policy, Some(binding), reason, message),
                "Warn" => {
                    let source = source(&binding.policy, Some(binding));
                    self.warnings.push(format!("Validation failed for {source}: {message}"));
                }
                "Audit" if self.audited.len() < MAX_AUDITED_FAILURES => {
                    self.audited.push(json!({"message": message, "policy": binding.policy, "binding": binding.name,
                        "expressionIndex": index, "validationActions": binding.actions}));
                }
                _ => {}
            }
        }
    }

    fn deny(&mut self, policy: &str, binding: Option<&Binding>, reason: &str, why: &str) {
        let message = || format!("{} denied request: {why}", source(policy, binding));
        self.denial.get_or_insert_with(|| (reason.to_owned(), Cause::PolicyDenied(policy.into()).saying(message())));
    }

    fn finish(self, proposed: &ProposedWrite<'_>) -> Result<Vec<String>, Status> {
        for (key, values) in self.annotations {
            audit::annotate(key, audit::shortened(&values.join(", ")));
        }
        if !self.audited.is_empty() {
            audit::annotate(FAILURES.into(), Value::Array(self.audited).to_string());
        }
        match self.denial {
            Some((reason, Failure { message, cause })) => {
                Err(Status { cause, ..Status::denied_by_policy(proposed.key, &reason, &message) })
            }
            None => Ok(self.warnings),
        }
    }
}

/// Gives a new object the metadata that upstream sets before validation, and that the store assigns only afterwards. The
/// values are provisional, so webhooks, which could act on them, do not get them.
fn add_system_fields(proposed: &ProposedWrite<'_>, request: &mut Value) -> Result<(), Status> {
    let metadata = request.pointer_mut("/object/metadata").and_then(Value::as_object_mut);
    let Some(metadata) = metadata.filter(|_| proposed.operation == Operation::Create && proposed.is_object()) else {
        return Ok(());
    };
    metadata.insert("uid".into(), super::uid().map_err(Status::internal)?.into());
    metadata.insert("creationTimestamp".into(), now().to_string().into());
    Ok(())
}

fn source(policy: &str, binding: Option<&Binding>) -> String {
    let through = binding.map(|binding| format!(" with binding '{}'", binding.name)).unwrap_or_default();
    format!("ValidatingAdmissionPolicy '{policy}'{through}")
}
