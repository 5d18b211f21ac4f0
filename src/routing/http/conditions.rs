//! Status conditions of Gateway API objects.

use serde_json::Value;

/// The reason and message of a failed condition.
pub type Rejection = (&'static str, String);

/// The reference and conditions for each parent of a route or ancestor of a policy.
pub type ParentStatuses = Vec<(Value, Vec<Condition>)>;

#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub name: &'static str,
    pub is_true: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Condition {
    pub fn of(name: &'static str, verdict: Result<(), Rejection>) -> Self {
        let (is_true, (reason, message)) = (verdict.is_ok(), verdict.err().unwrap_or((name, String::new())));
        Self { name, is_true, reason, message }
    }
}
