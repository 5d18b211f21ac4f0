//! Common Expression Language (CEL): parser, type checker and interpreter for user-supplied validation rules.
//!
//! Expressions are untrusted code that runs on the write path. Their nesting depth is therefore limited at parse time,
//! and their runtime cost by a [`Budget`] of steps. The same expression and object give the same result on every node.

mod authorizer;
mod budget;
mod check;
mod comprehension;
mod eval;
mod expr;
mod functions;
mod json;
mod macros;
mod parse;
#[cfg(test)]
mod tests;
pub(crate) mod time;
mod token;
mod types;
mod unordered;
pub(crate) mod url;
mod value;

use std::fmt;

pub use authorizer::{AccessCheck, Authorize, Authorizer};
pub use budget::{Budget, EvalError};
pub use types::StaticType;
pub use value::Val;

use super::custom::Type;
use check::CheckOutput;
use eval::Evaluator;
use expr::Expr;
pub(crate) use expr::is_reserved;

/// Maximum length of an expression, in bytes.
const MAX_EXPRESSION_BYTES: usize = 100_000;

/// A parsed and type-checked CEL expression.
#[derive(Clone, Debug)]
pub struct Program {
    expr: Expr,
    checked: CheckOutput,
    result: Option<&'static str>,
}

/// The use of an expression, which decides what it may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A rule, condition, message or variable.
    Rule,
    /// A mutation, which also has the types `Object` and `JSONPatch` and the function `jsonpatch.escapeKey`.
    Mutation,
    /// A rule that is compiled only for its type errors. Its patterns are left alone, since they are slow to compile.
    TypeErrors,
}

/// An error from compiling a CEL expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompileError {
    /// The expression is invalid. The message uses upstream's wording and includes the position.
    Invalid(String),
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Invalid(why) = self;
        f.write_str(why)
    }
}

impl Program {
    /// Compiles a rule over the variables in `names`. If `wanted` is set, the result must have that type.
    ///
    /// # Errors
    /// [`CompileError`] if the expression is invalid.
    pub fn compile(text: &str, names: &[(&str, StaticType<'_>)], wanted: Option<Type>) -> Result<Self, CompileError> {
        let program = Self::compile_for(Purpose::Rule, text, names)?;
        let found = program.result.filter(|found| *found != "dyn");
        match wanted.and_then(|wanted| StaticType::Is(wanted).name()) {
            Some(wanted) if found.is_some_and(|found| found != wanted) => {
                Err(CompileError::Invalid(format_error(text, 0, &format!("must evaluate to a {wanted}"))))
            }
            _ => Ok(program),
        }
    }

    /// Compiles an expression of any result type.
    ///
    /// # Errors
    /// [`CompileError`] if the expression is invalid.
    pub fn compile_for(purpose: Purpose, text: &str, names: &[(&str, StaticType<'_>)]) -> Result<Self, CompileError> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(CompileError::Invalid(format!(
                "an expression may not be longer than {MAX_EXPRESSION_BYTES} bytes"
            )));
        }
        let invalid = |(at, why): (usize, String)| CompileError::Invalid(format_error(text, at, &why));
        let mut expr = parse::parse(text).map_err(invalid)?;
        let (result, checked) = check::check(&mut expr, names, purpose).map_err(invalid)?;
        let result = match result {
            StaticType::Dyn => Some("dyn"),
            StaticType::Named(name) => Some(name),
            other => other.name(),
        };
        Ok(Self { expr, checked, result })
    }

    /// Returns the name of the result's type without its parameters, if it was inferred.
    pub fn result_type(&self) -> Option<&'static str> {
        self.result
    }

    /// Returns whether the expression reads the variable `name`.
    pub fn reads(&self, name: &str) -> bool {
        self.checked.reads.contains(name)
    }

    /// Evaluates the expression with the variables in `names`.
    ///
    /// # Errors
    /// [`EvalError`] if evaluation fails or `budget` runs out.
    pub fn run<'a>(&'a self, names: &[(&'a str, Val<'a>)], budget: &mut Budget) -> Result<Val<'a>, EvalError> {
        Evaluator { names: names.to_vec(), patterns: &self.checked.patterns, budget }.eval(&self.expr)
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
