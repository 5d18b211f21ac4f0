//! ValidatingAdmissionPolicies and their bindings, which validate writes with CEL expressions.

use serde_json::Value;

use crate::cel::{Budget, EvalError, Program, StaticType, Val};
use crate::custom::Type;
use crate::selector::{BadSelector, Selector};

use super::{Conditions, RequestMatcher, VARIABLES};

/// CEL variables available to policy expressions.
const POLICY_VARIABLES: [&str; 6] =
    [VARIABLES[0], VARIABLES[1], VARIABLES[2], "params", "namespaceObject", "variables"];
/// CEL cost limits: per expression, and for all expressions of a policy on one request.
const PER_CALL_LIMIT: u64 = 1_000_000;
const POLICY_COST_BUDGET: u64 = 10 * PER_CALL_LIMIT;

/// A compiled ValidatingAdmissionPolicy.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Name of the policy.
    pub name: String,
    /// The policy's `matchConstraints`.
    pub matcher: RequestMatcher,
    /// The policy's `matchConditions`.
    pub conditions: Conditions,
    /// Whether evaluation errors are ignored (`failurePolicy: Ignore`).
    pub ignores_failure: bool,
    /// The `apiVersion` and `kind` from `paramKind`, if the policy takes parameters.
    pub params: Option<(String, String)>,
    variables: Vec<(String, Compiled)>,
    validations: Vec<Validation>,
}

/// A compiled expression, or its compile error.
type Compiled = Result<Program, String>;

#[derive(Clone, Debug)]
struct Validation {
    text: String,
    rule: Compiled,
    message: String,
    message_expression: Option<Program>,
    reason: String,
}

/// A failed policy validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// Human-readable description of the failure.
    pub message: String,
    /// The `reason` for the Status; empty if the policy sets none.
    pub reason: String,
}

/// A ValidatingAdmissionPolicyBinding, which puts a policy into effect.
#[derive(Clone, Debug)]
pub struct Binding {
    /// Name of the binding.
    pub name: String,
    /// Name of the bound policy.
    pub policy: String,
    /// The binding's `paramRef`.
    pub params: Option<ParamRef>,
    /// The binding's `matchResources`, which narrow the requests that the policy matches.
    pub matcher: Option<RequestMatcher>,
    /// Whether `validationActions` includes `Deny`.
    pub denies: bool,
    /// Whether `validationActions` includes `Warn`.
    pub warns: bool,
}

/// A binding's `paramRef`, which selects the parameter objects.
#[derive(Clone, Debug)]
pub struct ParamRef {
    /// Name of a single parameter object.
    pub name: Option<String>,
    /// Namespace of the parameter objects; defaults to that of the request.
    pub namespace: Option<String>,
    /// Label selector for the parameter objects.
    pub selector: Option<Result<Selector, BadSelector>>,
    /// Action to take if no parameter object is found.
    pub not_found_action: ParamNotFoundAction,
}

/// A binding's `parameterNotFoundAction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParamNotFoundAction {
    /// The binding is skipped.
    Allow,
    /// Missing parameters count as a failure.
    Deny,
}

fn text(json: &Value) -> String {
    json.as_str().unwrap_or_default().trim().to_owned()
}

fn compile(json: &Value, wanted: Option<Type>) -> Compiled {
    Program::compile(&text(json), &POLICY_VARIABLES.map(|name| (name, StaticType::Any)), wanted)
        .map_err(|bad| bad.to_string())
}

/// Returns the compile errors in a policy's `spec` as `(list, index, field, message)`.
pub fn compile_errors(spec: &Value) -> Vec<(&'static str, usize, &'static str, String)> {
    const EXPRESSION_FIELDS: [(&str, &str, Option<Type>); 3] = [
        ("variables", "expression", None),
        ("validations", "expression", Some(Type::Boolean)),
        ("validations", "messageExpression", Some(Type::String)),
    ];
    let mut found = Vec::new();
    for (list, field, wanted) in EXPRESSION_FIELDS {
        for (at, item) in spec[list].as_array().into_iter().flatten().enumerate() {
            let json = &item[field];
            if let Some(why) = compile(json, wanted).err().filter(|_| !json.is_null()) {
                found.push((list, at, field, why));
            }
        }
    }
    found
}

impl Policy {
    /// Compiles a policy. Returns `None` if it has no name, which validation prevents.
    pub fn of(json: &Value) -> Option<Self> {
        let spec = &json["spec"];
        let all = |name: &str| spec[name].as_array().into_iter().flatten();
        let validation = |json: &Value| Validation {
            text: text(&json["expression"]),
            rule: compile(&json["expression"], Some(Type::Boolean)),
            message: text(&json["message"]),
            message_expression: compile(&json["messageExpression"], Some(Type::String)).ok(),
            reason: text(&json["reason"]),
        };
        let params = &spec["paramKind"];
        Some(Self {
            name: json["metadata"]["name"].as_str()?.to_owned(),
            matcher: RequestMatcher::of(&spec["matchConstraints"]),
            conditions: Conditions::of(&spec["matchConditions"]),
            ignores_failure: spec["failurePolicy"] == "Ignore",
            params: params.is_object().then(|| (text(&params["apiVersion"]), text(&params["kind"]))),
            variables: all("variables").map(|v| (text(&v["name"]), compile(&v["expression"], None))).collect(),
            validations: all("validations").map(validation).collect(),
        })
    }

    /// Runs the policy's validations against `request`, an AdmissionRequest. `params` and `namespace` are objects or
    /// null.
    pub fn validate(&self, request: &Value, params: &Value, namespace: &Value) -> Vec<Denied> {
        let inputs = [&request["object"], &request["oldObject"], request, params, namespace];
        let mut names: Vec<(&str, Val<'_>)> =
            POLICY_VARIABLES.iter().copied().zip(inputs.map(|json| Val::of(json, None))).collect();
        let mut budget = Budget::new(POLICY_COST_BUDGET);
        let mut variables = Vec::new();
        for (name, compiled) in &self.variables {
            names.push(("variables", Val::map(variables.clone())));
            // A variable that fails to evaluate causes an error only where it is used.
            if let Ok(Ok(value)) =
                compiled.as_ref().map(|program| program.run_within(&names, &mut budget, PER_CALL_LIMIT))
            {
                variables.push((Val::text(name.as_str()), value));
            }
            names.pop();
        }
        names.push(("variables", Val::map(variables)));
        self.validations.iter().filter_map(|validation| self.run_validation(validation, &names, &mut budget)).collect()
    }

    fn run_validation<'a>(
        &self,
        rule: &'a Validation,
        names: &[(&'a str, Val<'a>)],
        budget: &mut Budget,
    ) -> Option<Denied> {
        let failed = |why: &str| {
            let message = format!("expression '{}' resulted in error: {why}", rule.text);
            (!self.ignores_failure).then(|| Denied { message, reason: String::new() })
        };
        let program = match &rule.rule {
            Ok(program) => program,
            Err(why) => return failed(why),
        };
        match program.run_within(names, budget, PER_CALL_LIMIT) {
            Ok(Val::Bool(true)) => None,
            Ok(_) => {
                let computed =
                    rule.message_expression.as_ref().and_then(|m| m.run_within(names, budget, PER_CALL_LIMIT).ok());
                let computed = match &computed {
                    Some(Val::Text(text)) if !text.trim().is_empty() && !text.contains('\n') => Some(text.trim()),
                    _ => None,
                };
                let given = Some(&*rule.message).filter(|message| !message.is_empty());
                let message =
                    computed.or(given).map_or_else(|| format!("failed expression: {}", rule.text), str::to_owned);
                Some(Denied { message, reason: rule.reason.clone() })
            }
            Err(EvalError::Error(why)) => failed(&why),
            Err(EvalError::Cost) => failed("operation cancelled: actual cost limit exceeded"),
        }
    }
}

impl Binding {
    /// Parses a binding. Returns `None` if it has no name, which validation prevents.
    pub fn of(json: &Value) -> Option<Self> {
        let spec = &json["spec"];
        let has_action =
            |action: &str| spec["validationActions"].as_array().is_some_and(|all| all.iter().any(|a| a == action));
        let (params, match_resources) = (&spec["paramRef"], &spec["matchResources"]);
        let selector = &params["selector"];
        let named = |json: &Value| Some(text(json)).filter(|name| !name.is_empty());
        Some(Self {
            name: json["metadata"]["name"].as_str()?.to_owned(),
            policy: text(&spec["policyName"]),
            params: if params.is_object() {
                Some(ParamRef {
                    name: named(&params["name"]),
                    namespace: named(&params["namespace"]),
                    selector: (!selector.is_null()).then(|| Selector::of_object(selector)),
                    not_found_action: if params["parameterNotFoundAction"] == "Allow" {
                        ParamNotFoundAction::Allow
                    } else {
                        ParamNotFoundAction::Deny
                    },
                })
            } else {
                None
            },
            matcher: match_resources.is_object().then(|| RequestMatcher::of(match_resources)),
            denies: has_action("Deny"),
            warns: has_action("Warn"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn denied(spec: Value, params: &Value) -> Vec<String> {
        let mut spec = spec;
        spec["matchConstraints"] = json!({});
        let policy = Policy::of(&json!({"metadata": {"name": "p"}, "spec": spec})).unwrap();
        let request =
            json!({"operation": "UPDATE", "object": {"spec": {"replicas": 7}}, "oldObject": {"spec": {"replicas": 2}}});
        let namespace = json!({"metadata": {"labels": {"env": "test"}}});
        policy.validate(&request, params, &namespace).into_iter().map(|denied| denied.message).collect()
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
    fn invalid_expressions_are_reported() {
        let spec = json!({"variables": [{"name": "a", "expression": "1 +"}], "validations": [
            {"expression": "self.a"}, {"expression": "true", "messageExpression": "true"}]});
        let found: Vec<_> = compile_errors(&spec).into_iter().map(|(list, at, field, _)| (list, at, field)).collect();
        assert_eq!(
            found,
            [("variables", 0, "expression"), ("validations", 0, "expression"), ("validations", 1, "messageExpression")]
        );
    }
}
