//! `matchConditions`: CEL expressions that decide whether a webhook or policy applies to a request.

use serde_json::Value;

use crate::cel::{Budget, Purpose};

use super::expression::{Context, Expression, items};

/// CEL cost budget shared by all conditions of one list.
const COST_BUDGET: u64 = 2_500_000;

/// Compiled `matchConditions`, all of which must be true.
#[derive(Clone, Debug)]
pub struct Conditions(Vec<Expression>);

impl Conditions {
    /// Compiles a `matchConditions` list. Compile errors are reported on evaluation.
    pub fn of(json: &Value) -> Self {
        Self(items(json).map(|condition| Expression::of(&condition["expression"], Purpose::Rule)).collect())
    }

    /// Evaluates the conditions against `request`, an AdmissionRequest. A false condition takes precedence over one
    /// that fails to evaluate.
    ///
    /// # Errors
    /// Returns the evaluation errors if no condition is false.
    pub fn evaluate(&self, request: &Value, context: Context<'_>) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let names = Context { namespace: &Value::Null, ..context }.names(request);
        let (mut budget, mut errors) = (Budget::new(COST_BUDGET), Vec::new());
        for condition in &self.0 {
            match condition.holds(&names, &mut budget) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(why) => errors.push(why),
            }
        }
        errors.dedup();
        match &*errors {
            [] => Ok(true),
            [only] => Err(only.clone()),
            _ => Err(format!("[{}]", errors.join(", "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn false_condition_takes_precedence_over_error() {
        let context = Context { params: &json!(1), namespace: &Value::Null, authorize: &|_| (false, String::new()) };
        let conditions = |texts: &[&str]| {
            let all: Vec<_> = texts.iter().map(|text| json!({"name": "x", "expression": text})).collect();
            let request = json!({"operation": "CREATE", "object": {"a": 1}, "oldObject": null});
            Conditions::of(&json!(all)).evaluate(&request, context)
        };
        assert_eq!(conditions(&[]), Ok(true));
        assert_eq!(conditions(&["object.a == params && oldObject == null", "request.operation == 'CREATE'"]), Ok(true));
        assert_eq!(conditions(&["object.b == 1", "object.a == 2"]), Ok(false));
        let error = "expression 'object.b == 1' resulted in error: no such key: b";
        assert_eq!(conditions(&["object.b == 1", "true"]), Err(error.into()));
        assert!(conditions(&["object."]).is_err(), "an invalid condition must not skip admission");
    }
}
