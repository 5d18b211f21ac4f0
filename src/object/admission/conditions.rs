//! `matchConditions`: CEL expressions that decide whether a webhook or policy applies to a request.

use serde_json::Value;

use crate::cel::{Budget, EvalError, Program, StaticType, Val};
use crate::custom::Type;

/// CEL variables available to match conditions.
pub const VARIABLES: [&str; 3] = ["object", "oldObject", "request"];
/// CEL cost budget shared by all conditions of one list.
const COST_BUDGET: u64 = 2_500_000;

/// Compiled `matchConditions`, all of which must be true.
#[derive(Clone, Debug)]
pub struct Conditions(Vec<Result<Program, String>>);

impl Conditions {
    /// Compiles a `matchConditions` list. Compile errors are reported on evaluation.
    pub fn of(json: &Value) -> Self {
        let names = VARIABLES.map(|name| (name, StaticType::Any));
        let texts = json.as_array().into_iter().flatten().map(|c| c["expression"].as_str().unwrap_or_default());
        let compile = |text| Program::compile(text, &names, Some(Type::Boolean)).map_err(|bad| bad.to_string());
        Self(texts.map(compile).collect())
    }

    /// Evaluates the conditions against `request`, an AdmissionRequest. A false condition takes precedence over one
    /// that fails to evaluate.
    ///
    /// # Errors
    /// Returns the evaluation errors, joined by commas, if no condition is false.
    pub fn evaluate(&self, request: &Value) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let variable_json = |name| if name == "request" { request } else { &request[name] };
        let names = VARIABLES.map(|name| (name, Val::of(variable_json(name), None)));
        let (mut budget, mut errors) = (Budget::new(COST_BUDGET), Vec::new());
        for condition in &self.0 {
            match condition.as_ref().map(|program| program.run(&names, &mut budget)) {
                Ok(Ok(Val::Bool(true))) => {}
                Ok(Ok(Val::Bool(false))) => return Ok(false),
                Ok(Ok(_)) => errors.push("match condition must evaluate to a bool".to_owned()),
                Ok(Err(EvalError::Error(why))) => errors.push(why),
                Ok(Err(EvalError::Cost)) => errors.push("match conditions: running out of cost budget".to_owned()),
                Err(why) => errors.push(why.clone()),
            }
        }
        if errors.is_empty() { Ok(true) } else { Err(errors.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn false_condition_takes_precedence_over_error() {
        let conditions = |texts: &[&str]| {
            let all: Vec<_> = texts.iter().map(|text| json!({"name": "x", "expression": text})).collect();
            Conditions::of(&json!(all)).evaluate(&json!({"operation": "CREATE", "object": {"a": 1}, "oldObject": null}))
        };
        assert_eq!(conditions(&[]), Ok(true));
        assert_eq!(conditions(&["object.a == 1 && oldObject == null", "request.operation == 'CREATE'"]), Ok(true));
        assert_eq!(conditions(&["object.b == 1", "object.a == 2"]), Ok(false));
        assert_eq!(conditions(&["object.b == 1", "true"]), Err("no such key: b".into()));
        assert!(conditions(&["object."]).is_err(), "an invalid condition must not skip admission");
    }
}
