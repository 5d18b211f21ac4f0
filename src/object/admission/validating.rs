//! The validations and audit annotations of a ValidatingAdmissionPolicy.

use serde_json::Value;

use crate::cel::{Budget, Purpose, Val};

use super::Policy;
use super::expression::{Context, Expression, Names, POLICY_COST_BUDGET, items, trimmed};

/// Maximum length of the result of a `messageExpression`.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;

/// The part of a policy that only a ValidatingAdmissionPolicy has.
#[derive(Clone, Debug)]
pub struct Validations {
    list: Vec<Validation>,
    annotations: Vec<(String, Expression)>,
}

#[derive(Clone, Debug)]
struct Validation {
    rule: Expression,
    message: String,
    message_expression: Expression,
    reason: String,
}

/// A failed policy validation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Denied {
    /// Index of the validation.
    pub index: usize,
    /// Human-readable description of the failure.
    pub message: String,
    /// The `reason` for the Status; empty if the policy sets none.
    pub reason: String,
}

/// The result of a policy for one request and parameter object.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The failures, which the binding's actions apply to.
    pub failures: Vec<Denied>,
    /// The keys and values of the audit annotations.
    pub annotations: Vec<(String, String)>,
    /// An error in an audit annotation. It denies the request whatever the binding's actions are.
    pub annotation_error: Option<String>,
}

impl Validations {
    /// Compiles the validations and audit annotations of a policy's `spec`.
    pub fn of(spec: &Value) -> Self {
        let validation = |json: &Value| Validation {
            rule: Expression::of(&json["expression"], Purpose::Rule),
            message: trimmed(&json["message"]),
            message_expression: Expression::of(&json["messageExpression"], Purpose::Rule),
            reason: trimmed(&json["reason"]),
        };
        let annotation =
            |json: &Value| (trimmed(&json["key"]), Expression::of(&json["valueExpression"], Purpose::Rule));
        // Earlier releases stored annotations unchecked. One that does not compile must not start to deny requests.
        let annotations = items(&spec["auditAnnotations"]).map(annotation).filter(|(_, value)| value.is_valid());
        Self { list: items(&spec["validations"]).map(validation).collect(), annotations: annotations.collect() }
    }
}

impl Policy<Validations> {
    /// Runs the policy against `request`, an AdmissionRequest, and applies its `failurePolicy` to errors.
    pub fn validate(&self, request: &Value, context: Context<'_>) -> Verdict {
        let mut verdict = Verdict::default();
        let failure = |index, message| (!self.ignores_failure).then(|| Denied { index, message, ..Denied::default() });
        match self.conditions.evaluate(request, context) {
            Ok(true) => {}
            Ok(false) => return verdict,
            Err(why) => return Verdict { failures: Vec::from_iter(failure(0, why)), ..verdict },
        }
        let mut budget = Budget::new(POLICY_COST_BUDGET);
        let names = self.variables.bind(context.names(request), &mut budget);
        for (index, validation) in self.rules.list.iter().enumerate() {
            verdict.failures.extend(match validation.rule.holds(&names, &mut budget) {
                Ok(true) => None,
                Ok(false) => Some(validation.denial(index, &names, &mut budget)),
                Err(why) => failure(index, why),
            });
        }
        self.annotate(&names, &mut verdict);
        verdict
    }

    fn annotate<'a>(&'a self, names: &Names<'a>, verdict: &mut Verdict) {
        let mut budget = Budget::new(POLICY_COST_BUDGET);
        for (key, expression) in &self.rules.annotations {
            let error = match expression.run(names, &mut budget) {
                Ok(Val::Text(value)) if !value.trim().is_empty() => {
                    verdict.annotations.push((key.clone(), value.trim().to_owned()));
                    continue;
                }
                Ok(Val::Text(_) | Val::Null) => continue,
                Ok(other) => format!(
                    "valueExpression '{}' resulted in unsupported return type: {}. Return type must be either string or \
                     null.",
                    expression.text,
                    other.type_name()
                ),
                Err(why) => why,
            };
            if !self.ignores_failure {
                verdict.annotation_error.get_or_insert(error);
            }
        }
    }
}

impl Validation {
    fn denial<'a>(&'a self, index: usize, names: &Names<'a>, budget: &mut Budget) -> Denied {
        let is_usable = |text: &str| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
        let message = match self.message_expression.run(names, budget) {
            Ok(Val::Text(text)) if is_usable(text.trim()) => text.trim().to_owned(),
            _ if self.message.is_empty() => format!("failed expression: {}", self.rule.text),
            _ => self.message.clone(),
        };
        Denied { index, message, reason: self.reason.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn denied(spec: Value, params: &Value) -> Vec<String> {
        let mut spec = spec;
        spec["matchConstraints"] = json!({});
        let policy = Policy::of(&json!({"metadata": {"name": "p"}, "spec": spec}), Validations::of).unwrap();
        let request =
            json!({"operation": "UPDATE", "object": {"spec": {"replicas": 7}}, "oldObject": {"spec": {"replicas": 2}}});
        let namespace = json!({"metadata": {"labels": {"env": "test"}}});
        let context = Context { params, namespace: &namespace, authorize: &|_| (false, String::new()) };
        policy.validate(&request, context).failures.into_iter().map(|denied| denied.message).collect()
    }

    #[test]
    fn validations_are_enforced() {
        let limits = json!({"most": 5});
        let variables = json!([{"name": "n", "expression": "object.spec.replicas"}, {"name": "twice", "expression": "variables.n * 2"}]);
        for (validation, expected) in [
            (json!({"expression": "object.spec.replicas > oldObject.spec.replicas"}), None),
            (
                json!({"expression": "variables.n <= params.most"}),
                Some("failed expression: variables.n <= params.most"),
            ),
            (json!({"expression": "variables.twice < 9", "message": "no"}), Some("no")),
            (
                json!({"expression": "false", "message": "no", "messageExpression": "'has ' + string(variables.n)"}),
                Some("has 7"),
            ),
            (
                json!({"expression": "namespaceObject.metadata.labels.env == 'test' && request.operation == 'UPDATE'"}),
                None,
            ),
            (
                json!({"expression": "params.least < 1"}),
                Some("expression 'params.least < 1' resulted in error: no such key: least"),
            ),
        ] {
            let spec = json!({"variables": variables, "validations": [validation]});
            assert_eq!(denied(spec, &limits), expected.into_iter().collect::<Vec<_>>(), "{validation}");
        }
    }

    #[test]
    fn failure_policy_ignore_skips_evaluation_errors() {
        let spec = json!({"failurePolicy": "Ignore", "validations": [{"expression": "object.none == 1"}, {"expression": "false"}]});
        assert_eq!(denied(spec, &Value::Null), ["failed expression: false"]);
    }

    #[test]
    fn failed_variable_is_an_error_only_where_it_is_used() {
        let spec = json!({"variables": [{"name": "a", "expression": "object.none"}],
            "validations": [{"expression": "true"}, {"expression": "variables.?a.orValue(true)"}]});
        let why = "composited variable \"a\" fails to evaluate: no such key: none";
        assert_eq!(
            denied(spec, &Value::Null),
            [format!("expression 'variables.?a.orValue(true)' resulted in error: {why}")]
        );
    }

    #[test]
    fn variables_cannot_nest_without_bound() {
        let nested = |at: usize| format!("{}variables.v{at}{}", "[".repeat(40), "]".repeat(40));
        let mut variables = vec![json!({"name": "v0", "expression": "1"})];
        variables.extend((0..500).map(|at| json!({"name": format!("v{}", at + 1), "expression": nested(at)})));
        let spec = json!({"variables": variables, "validations": [{"expression": "variables.v500 == variables.v500"}]});
        assert!(denied(spec, &Value::Null)[0].ends_with("value is nested too deeply"));
    }
}
