//! The runtime cost budget that bounds CEL evaluation, and evaluation errors.

use super::value::Val;

/// An error from evaluating a CEL expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvalError {
    /// A runtime error, such as a missing key or an overflow.
    Error(String),
    /// The cost budget is exhausted.
    Cost,
}

impl From<&str> for EvalError {
    fn from(text: &str) -> Self {
        Self::Error(text.to_owned())
    }
}

/// The result of evaluating an expression.
pub type EvalResult<'a> = Result<Val<'a>, EvalError>;

/// Returns the error for an operator or function that is not defined for its argument types.
pub fn no_overload<T>() -> Result<T, EvalError> {
    Err("no such overload".into())
}

/// The remaining CEL cost budget, in steps.
#[derive(Debug)]
pub struct Budget(u64);

impl Budget {
    /// Creates a budget of `steps` steps.
    pub fn new(steps: u64) -> Self {
        Self(steps)
    }

    /// Returns the number of steps remaining.
    pub fn left(&self) -> u64 {
        self.0
    }

    /// Charges `steps` to the budget.
    ///
    /// # Errors
    /// [`EvalError::Cost`] if fewer steps remain. The budget is then empty.
    pub fn spend(&mut self, steps: u64) -> Result<(), EvalError> {
        let left = self.0.checked_sub(steps);
        self.0 = left.unwrap_or_default();
        left.map(|_| ()).ok_or(EvalError::Cost)
    }
}
