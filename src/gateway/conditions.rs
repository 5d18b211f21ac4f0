//! Status conditions of Gateway API objects.

use serde_json::Value;

use skein_object::cause::Failure;

/// The reason and message of a failed condition.
pub type Rejection = (&'static str, Failure);

/// The reference and conditions for each parent of a route or ancestor of a policy.
pub type ParentStatuses = Vec<(Value, Vec<Condition>)>;

/// A status condition, without its time and generation.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The type.
    pub name: &'static str,
    /// The status.
    pub is_true: bool,
    /// The reason, in CamelCase.
    pub reason: &'static str,
    /// The explanation for users, and its cause. Only the former is stored.
    pub message: Failure,
}

impl Condition {
    /// Builds a condition that is true unless `verdict` rejects it.
    pub fn of(name: &'static str, verdict: Result<(), Rejection>) -> Self {
        let (is_true, (reason, message)) = (verdict.is_ok(), verdict.err().unwrap_or((name, "".into())));
        Self { name, is_true, reason, message }
    }
}
