//! The CEL expressions of webhooks and policies, and the variables that they run with.

use serde_json::Value;

use crate::cel::{AccessCheck, Authorize, Authorizer, Budget, EvalError, Program, Purpose, StaticType, Val};

/// Cost limit of one expression.
const PER_CALL_LIMIT: u64 = 1_000_000;
/// Cost limit of all validations of a policy on one request, or of one mutation.
pub(super) const POLICY_COST_BUDGET: u64 = 10 * PER_CALL_LIMIT;
const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The variables that a stored expression may use. Validation is stricter: see [`super::Scope`].
const NAMES: [&str; 7] = ["object", "oldObject", "request", "params", "namespaceObject", "authorizer", "variables"];

/// The values of CEL variables in scope.
pub(super) type Names<'a> = Vec<(&'a str, Val<'a>)>;

/// The inputs of an expression besides the request.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The parameter object, or null.
    pub params: &'a Value,
    /// The object's Namespace, or null.
    pub namespace: &'a Value,
    /// Answers the checks of `authorizer`.
    pub authorize: Authorize<'a>,
}

impl<'a> Context<'a> {
    /// Binds all variables but `variables`. `request` is an AdmissionRequest.
    pub(super) fn names(self, request: &'a Value) -> Names<'a> {
        let text = |value: &Value| value.as_str().unwrap_or_default().into();
        let resource = AccessCheck {
            group: text(&request["requestResource"]["group"]),
            resource: text(&request["requestResource"]["resource"]),
            subresource: text(&request["subResource"]),
            namespace: text(&request["namespace"]),
            name: text(&request["name"]),
            ..AccessCheck::default()
        };
        let inputs = [&request["object"], &request["oldObject"], request, self.params, self.namespace];
        let values = inputs.into_iter().map(|json| Val::of(json, None));
        NAMES.into_iter().zip(values.chain([Authorizer::variable(self.authorize, resource)])).collect()
    }
}

/// A stored expression. A compile error is reported when it runs.
#[derive(Clone, Debug)]
pub(super) struct Expression {
    pub(super) text: String,
    program: Result<Program, String>,
}

impl Expression {
    pub(super) fn of(json: &Value, purpose: Purpose) -> Self {
        let text = trimmed(json);
        let program = Program::compile_for(purpose, &text, &NAMES.map(|name| (name, StaticType::Any)));
        Self { program: program.map_err(|bad| bad.to_string()), text }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.program.is_ok()
    }

    /// Evaluates the expression. An error is worded for the client.
    pub(super) fn run<'a>(&'a self, names: &Names<'a>, budget: &mut Budget) -> Result<Val<'a>, String> {
        let found = self.evaluate(names, budget);
        found.map_err(|error| self.describe(error, budget))
    }

    /// Evaluates a condition.
    pub(super) fn holds<'a>(&'a self, names: &Names<'a>, budget: &mut Budget) -> Result<bool, String> {
        match self.run(names, budget)? {
            Val::Bool(holds) => Ok(holds),
            _ => Err(self.describe("must evaluate to a bool".into(), budget)),
        }
    }

    pub(super) fn describe(&self, error: EvalError, budget: &Budget) -> String {
        match error {
            EvalError::Cost if budget.left() == 0 => OUT_OF_BUDGET.into(),
            error => format!("expression '{}' resulted in error: {}", self.text, reason(error)),
        }
    }

    fn evaluate<'a>(&'a self, names: &Names<'a>, budget: &mut Budget) -> Result<Val<'a>, EvalError> {
        let program = self.program.as_ref().map_err(|why| EvalError::Error(why.clone()))?;
        program.run_within(names, budget, PER_CALL_LIMIT)
    }
}

fn reason(error: EvalError) -> String {
    match error {
        EvalError::Error(why) => why,
        EvalError::Cost => "operation cancelled: actual cost limit exceeded".into(),
    }
}

/// A policy's `variables`. Each may use those before it.
#[derive(Clone, Debug)]
pub(super) struct Variables(Vec<(String, Expression)>);

impl Variables {
    pub(super) fn of(json: &Value) -> Self {
        let variable = |json: &Value| (trimmed(&json["name"]), Expression::of(&json["expression"], Purpose::Mutation));
        Self(items(json).map(variable).collect())
    }

    /// Adds `variables` to `names`. A variable that fails to evaluate causes an error only where it is used.
    pub(super) fn bind<'a>(&'a self, mut names: Names<'a>, budget: &mut Budget) -> Names<'a> {
        let mut values = Vec::new();
        for (name, expression) in &self.0 {
            if budget.spend(values.len() as u64).is_err() {
                break;
            }
            names.push(("variables", Val::map(values.clone())));
            let value = expression.evaluate(&names, budget).and_then(|value| value.check_depth(budget).map(|()| value));
            names.pop();
            let failed = |error| format!("composited variable {name:?} fails to evaluate: {}", reason(error));
            values.push((Val::text(name.as_str()), value.unwrap_or_else(|error| Val::Failed(failed(error).into()))));
        }
        names.push(("variables", Val::map(values)));
        names
    }
}

/// Returns a string without surrounding space; empty if `json` is not one.
pub(super) fn trimmed(json: &Value) -> String {
    json.as_str().unwrap_or_default().trim().to_owned()
}

/// Iterates over a list; empty if `json` is not one.
pub(super) fn items(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten()
}
