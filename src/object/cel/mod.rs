//! Expressions of the Common Expression Language, by which users say what must hold of an object: read, checked, computed.
//!
//! They are strangers' programs that run where objects are written. So how deep one may be nested is bounded when it is read, and
//! what it may do when it is computed, by a [`Budget`] of steps: the same expression and object come to the same end everywhere.

mod budget;
mod check;
mod each;
mod expr;
mod functions;
mod macros;
mod parse;
mod run;
#[cfg(test)]
mod tests;
pub(crate) mod time;
mod token;
mod url;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use budget::{Budget, Fault};
pub use check::Shape;
pub use value::Val;

use super::custom::{Pattern, Type};
use check::Refused;
use expr::Expr;
use run::Run;

/// The longest expression, in bytes.
const MAX_TEXT: usize = 100_000;

/// An expression that makes sense.
#[derive(Clone, Debug)]
pub struct Program {
    expr: Expr,
    reads: BTreeSet<String>,
    patterns: BTreeMap<String, Pattern>,
}

/// Why an expression is not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bad {
    /// It makes no sense. In upstream's words, with the place.
    Wrong(String),
    /// It uses a function of Kubernetes that is not here.
    Missing(String),
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wrong(why) => f.write_str(why),
            Self::Missing(name) => write!(f, "'{name}' is not supported by this server"),
        }
    }
}

impl Program {
    /// Reads an expression about these variables that comes to a value of type `wanted`, if that matters.
    ///
    /// # Errors
    /// [`Bad`]: why there is none.
    pub fn compile(text: &str, names: &[(&str, Shape<'_>)], wanted: Option<Type>) -> Result<Self, Bad> {
        if text.len() > MAX_TEXT {
            return Err(Bad::Wrong(format!("an expression may not be longer than {MAX_TEXT} bytes")));
        }
        let mut expr = parse::parse(text).map_err(|(at, why)| Bad::Wrong(placed(text, at, &why)))?;
        match check::check(&mut expr, names, wanted) {
            Ok(facts) => Ok(Self { expr, reads: facts.reads, patterns: facts.patterns }),
            Err(Refused::Wrong(at, why)) => Err(Bad::Wrong(placed(text, at, &why))),
            Err(Refused::Missing(name)) => Err(Bad::Missing(name)),
        }
    }

    /// Tells whether it reads a variable.
    pub fn reads(&self, name: &str) -> bool {
        self.reads.contains(name)
    }

    /// Computes it.
    ///
    /// # Errors
    /// [`Fault`]: why there is no value.
    pub fn run<'a>(&'a self, names: &[(&'a str, Val<'a>)], budget: &mut Budget) -> Result<Val<'a>, Fault> {
        Run { names: names.to_vec(), patterns: &self.patterns, budget }.value(&self.expr)
    }

    /// Computes it in `most` steps at most, of those that are left of a budget for several.
    ///
    /// # Errors
    /// [`Fault`]: why there is no value.
    pub fn run_within<'a>(
        &'a self,
        names: &[(&'a str, Val<'a>)],
        budget: &mut Budget,
        most: u64,
    ) -> Result<Val<'a>, Fault> {
        let all = budget.left().min(most);
        let mut own = Budget::new(all);
        let found = self.run(names, &mut own);
        budget.spend(all - own.left())?;
        found
    }
}

/// Says where something is wrong, as upstream does.
fn placed(text: &str, at: usize, why: &str) -> String {
    let before: String = text.chars().take(at).collect();
    let line = before.matches('\n').count();
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count();
    let shown = text.lines().nth(line).unwrap_or_default();
    format!("ERROR: <input>:{}:{}: {why}\n | {shown}\n | {}^", line + 1, column + 1, ".".repeat(column))
}
