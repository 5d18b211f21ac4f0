//! Common Expression Language (CEL): parser, type checker and interpreter for user-supplied validation rules.
//!
//! Expressions are untrusted code that runs on the write path. Their nesting depth is therefore limited at parse time,
//! and their runtime cost by a [`Budget`] of steps. The same expression and object give the same result on every node.

mod budget;
mod check;
mod comprehension;
mod eval;
mod expr;
mod functions;
mod macros;
mod parse;
#[cfg(test)]
mod tests;
pub(crate) mod time;
mod token;
mod url;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use budget::{Budget, EvalError};
pub use check::StaticType;
pub use value::Val;

use super::custom::{Pattern, Type};
use check::CheckError;
use eval::Evaluator;
use expr::Expr;

/// Maximum length of an expression, in bytes.
const MAX_EXPRESSION_BYTES: usize = 100_000;

/// A parsed and type-checked CEL expression.
#[derive(Clone, Debug)]
pub struct Program {
    expr: Expr,
    reads: BTreeSet<String>,
    patterns: BTreeMap<String, Pattern>,
}

/// An error from compiling a CEL expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompileError {
    /// The expression is invalid. The message uses upstream's wording and includes the position.
    Invalid(String),
    /// The expression uses a Kubernetes CEL function that is not implemented.
    Unsupported(String),
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(why) => f.write_str(why),
            Self::Unsupported(name) => write!(f, "'{name}' is not supported by this server"),
        }
    }
}

impl Program {
    /// Compiles an expression over the variables in `names`. If `wanted` is set, the result must have that type.
    ///
    /// # Errors
    /// [`CompileError`] if the expression is invalid or uses an unsupported function.
    pub fn compile(text: &str, names: &[(&str, StaticType<'_>)], wanted: Option<Type>) -> Result<Self, CompileError> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(CompileError::Invalid(format!(
                "an expression may not be longer than {MAX_EXPRESSION_BYTES} bytes"
            )));
        }
        let mut expr = parse::parse(text).map_err(|(at, why)| CompileError::Invalid(format_error(text, at, &why)))?;
        match check::check(&mut expr, names, wanted) {
            Ok(output) => Ok(Self { expr, reads: output.reads, patterns: output.patterns }),
            Err(CheckError::Invalid(at, why)) => Err(CompileError::Invalid(format_error(text, at, &why))),
            Err(CheckError::Unsupported(name)) => Err(CompileError::Unsupported(name)),
        }
    }

    /// Returns whether the expression reads the variable `name`.
    pub fn reads(&self, name: &str) -> bool {
        self.reads.contains(name)
    }

    /// Evaluates the expression with the variables in `names`.
    ///
    /// # Errors
    /// [`EvalError`] if evaluation fails or `budget` runs out.
    pub fn run<'a>(&'a self, names: &[(&'a str, Val<'a>)], budget: &mut Budget) -> Result<Val<'a>, EvalError> {
        Evaluator { names: names.to_vec(), patterns: &self.patterns, budget }.eval(&self.expr)
    }

    /// Evaluates the expression in at most `limit` steps, which are charged to the shared `budget`.
    ///
    /// # Errors
    /// [`EvalError`] if evaluation fails or exceeds `limit` or `budget`.
    pub fn run_within<'a>(
        &'a self,
        names: &[(&'a str, Val<'a>)],
        budget: &mut Budget,
        limit: u64,
    ) -> Result<Val<'a>, EvalError> {
        let all = budget.left().min(limit);
        let mut own = Budget::new(all);
        let found = self.run(names, &mut own);
        budget.spend(all - own.left())?;
        found
    }
}

/// Formats an error with its line, column and a caret, as upstream does.
fn format_error(text: &str, at: usize, why: &str) -> String {
    let before: String = text.chars().take(at).collect();
    let line = before.matches('\n').count();
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count();
    let source_line = text.lines().nth(line).unwrap_or_default();
    format!("ERROR: <input>:{}:{}: {why}\n | {source_line}\n | {}^", line + 1, column + 1, ".".repeat(column))
}
