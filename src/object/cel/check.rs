//! The CEL type checker: verifies that variables and functions are declared and that selected fields exist in the
//! schema.

use std::collections::{BTreeMap, BTreeSet};

use crate::custom::{Pattern, Schema, Type};

use super::eval::type_named;
use super::expr::{Call, Comprehension, ComprehensionKind, Expr, Literal, Name, Op, Select, SelectMode};
use super::functions::{self, FunctionSupport};

/// The static type of a CEL value.
#[derive(Clone, Copy, Debug)]
pub enum StaticType<'s> {
    /// Unknown until runtime (`dyn`).
    Any,
    /// A resource with this schema, plus `apiVersion`, `kind` and `metadata`.
    Object(&'s Schema),
    /// A value with this schema.
    Of(&'s Schema),
    /// A value of this type.
    Is(Type),
}

impl StaticType<'_> {
    /// Returns the type of the value, if it is known.
    fn kind(self) -> Option<Type> {
        match self {
            Self::Any => None,
            Self::Object(_) => Some(Type::Object),
            Self::Of(schema) if schema.int_or_string => None,
            Self::Of(schema) => schema.kind,
            Self::Is(kind) => Some(kind),
        }
    }
}

/// An error from type-checking an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckError {
    /// The expression is invalid. Holds the character offset and the message.
    Invalid(usize, String),
    /// The expression uses a Kubernetes CEL function that is not implemented.
    Unsupported(String),
}

/// Information collected while checking a valid expression.
#[derive(Debug, Default)]
pub struct CheckOutput {
    /// Variables that the expression reads.
    pub reads: BTreeSet<String>,
    /// Precompiled regular expression literals, by source text.
    pub patterns: BTreeMap<String, Pattern>,
}

/// Type-checks `expr` against the variables in `names`, and rewrites calls of namespaced functions to their qualified
/// names.
///
/// # Errors
/// [`CheckError`] for the first problem found.
pub fn check<'s>(
    expr: &mut Expr,
    names: &[(&str, StaticType<'s>)],
    wanted: Option<Type>,
) -> Result<CheckOutput, CheckError> {
    let names = names.iter().map(|(name, ty)| ((*name).to_owned(), *ty)).collect::<Vec<_>>();
    let mut checker = Checker { outer: names.len(), names, output: CheckOutput::default() };
    let found = checker.type_of(expr)?;
    if let Some(wanted) = wanted.filter(|wanted| found.kind().is_some_and(|kind| kind != *wanted)) {
        let wanted = if wanted == Type::Boolean { "bool" } else { wanted.name() };
        return Err(CheckError::Invalid(0, format!("must evaluate to a {wanted}")));
    }
    Ok(checker.output)
}

struct Checker<'s> {
    /// Names in scope with their types, innermost last.
    names: Vec<(String, StaticType<'s>)>,
    /// Number of leading entries in `names` that are top-level variables.
    outer: usize,
    output: CheckOutput,
}

impl<'s> Checker<'s> {
    fn type_of(&mut self, expr: &mut Expr) -> Result<StaticType<'s>, CheckError> {
        match expr {
            Expr::Literal(literal) => Ok(literal_type(literal)),
            Expr::Name(name) => self.named(name),
            Expr::Select(select) => self.select(select),
            Expr::Index(index) => {
                let of = self.type_of(&mut index.of)?;
                self.type_of(&mut index.at)?;
                Ok(if index.optional { StaticType::Any } else { element(of) })
            }
            Expr::List(items) => {
                items.iter_mut().try_for_each(|(_, item)| self.type_of(item).map(drop))?;
                Ok(StaticType::Is(Type::Array))
            }
            Expr::Map(entries) => {
                for (_, key, value) in entries {
                    self.type_of(key)?;
                    self.type_of(value)?;
                }
                Ok(StaticType::Is(Type::Object))
            }
            Expr::And(parts) | Expr::Or(parts) => {
                parts.iter_mut().try_for_each(|part| self.condition(part))?;
                Ok(StaticType::Is(Type::Boolean))
            }
            Expr::Not(inner) => {
                self.condition(inner)?;
                Ok(StaticType::Is(Type::Boolean))
            }
            Expr::If(parts) => {
                let [condition, yes, no] = &mut **parts;
                self.condition(condition)?;
                let (yes, no) = (self.type_of(yes)?, self.type_of(no)?);
                Ok(yes.kind().filter(|kind| no.kind() == Some(*kind)).map_or(StaticType::Any, StaticType::Is))
            }
            Expr::Minus(inner) => self.type_of(inner).map(|_| StaticType::Any),
            Expr::Binary(op, parts) => {
                parts.iter_mut().try_for_each(|part| self.type_of(part).map(drop))?;
                let is_arithmetic = matches!(op, Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulo);
                Ok(if is_arithmetic { StaticType::Any } else { StaticType::Is(Type::Boolean) })
            }
            Expr::Call(call) => self.call(call),
            Expr::Loop(inner) => self.comprehension(inner),
            Expr::Bind(bind) => {
                let value = self.type_of(&mut bind.value)?;
                let value = if bind.kind == super::expr::Binding::Plain { value } else { StaticType::Any };
                self.names.push((bind.name.clone(), value));
                let body = self.type_of(&mut bind.body)?;
                self.names.pop();
                Ok(if bind.kind == super::expr::Binding::Plain { body } else { StaticType::Any })
            }
        }
    }

    /// Checks an expression that must be a boolean.
    fn condition(&mut self, expr: &mut Expr) -> Result<(), CheckError> {
        let kind = self.type_of(expr)?.kind();
        match kind.filter(|kind| *kind != Type::Boolean) {
            None => Ok(()),
            Some(kind) => Err(CheckError::Invalid(0, format!("expected type 'bool' but found '{}'", kind.name()))),
        }
    }

    fn named(&mut self, name: &Name) -> Result<StaticType<'s>, CheckError> {
        if let Some(at) = self.names.iter().rposition(|(known, _)| *known == name.name) {
            if at < self.outer {
                self.output.reads.insert(name.name.clone());
            }
            return Ok(self.names[at].1);
        }
        if type_named(&name.name).is_some() {
            return Ok(StaticType::Any);
        }
        if functions::is_unsupported_namespace(&name.name) {
            return Err(CheckError::Unsupported(name.name.clone()));
        }
        Err(undeclared(name.at, &name.name))
    }

    fn select(&mut self, select: &mut Select) -> Result<StaticType<'s>, CheckError> {
        let of = self.type_of(&mut select.of)?;
        let member = member(of, select)?;
        Ok(match select.mode {
            SelectMode::Value => member,
            SelectMode::Has => StaticType::Is(Type::Boolean),
            SelectMode::Optional => StaticType::Any,
        })
    }

    fn call(&mut self, call: &mut Call) -> Result<StaticType<'s>, CheckError> {
        let is_variable =
            |name: &Expr| matches!(name, Expr::Name(name) if self.names.iter().any(|(n, _)| *n == name.name));
        if !call.target.as_ref().is_some_and(is_variable)
            && let Some(name) = functions::qualified_name(call)
        {
            (call.name, call.target) = (name, None);
        }
        if let Some(target) = &mut call.target {
            self.type_of(target)?;
        }
        call.args.iter_mut().try_for_each(|arg| self.type_of(arg).map(drop))?;
        match functions::lookup(&call.name, call.target.is_some(), call.args.len()) {
            FunctionSupport::Supported => {}
            FunctionSupport::Unsupported => return Err(CheckError::Unsupported(call.name.clone())),
            FunctionSupport::Undeclared => return Err(undeclared(call.at, &call.name)),
        }
        // The pattern follows the string, which is either the receiver or the first argument.
        let source = call.args.get(usize::from(call.target.is_none()));
        if let ("matches" | "find" | "findAll", Some(Expr::Literal(Literal::Text(source)))) = (&*call.name, source) {
            let pattern = Pattern::of(source);
            if pattern.regex().is_none() {
                return Err(CheckError::Invalid(call.at, format!("invalid {} argument", call.name)));
            }
            self.output.patterns.insert(source.clone(), pattern);
        }
        let is_predicate =
            call.name.starts_with("is") || ["matches", "startsWith", "endsWith", "contains"].contains(&&*call.name);
        Ok(if is_predicate { StaticType::Is(Type::Boolean) } else { StaticType::Any })
    }

    fn comprehension(&mut self, inner: &mut Comprehension) -> Result<StaticType<'s>, CheckError> {
        let over = self.type_of(&mut inner.over)?;
        let depth = self.names.len();
        let one = if over.kind() == Some(Type::Array) { element(over) } else { StaticType::Any };
        let types = if inner.names.len() == 1 { [one, StaticType::Any] } else { [StaticType::Any, element(over)] };
        self.names.extend(inner.names.iter().cloned().zip(types));
        if let Some(filter) = &mut inner.filter {
            self.condition(filter)?;
        }
        if matches!(inner.kind, ComprehensionKind::Map | ComprehensionKind::TransformMap) {
            self.type_of(&mut inner.body)?;
        } else {
            self.condition(&mut inner.body)?;
        }
        self.names.truncate(depth);
        Ok(match inner.kind {
            ComprehensionKind::All | ComprehensionKind::Exists | ComprehensionKind::ExistsOne => {
                StaticType::Is(Type::Boolean)
            }
            ComprehensionKind::Filter if over.kind() == Some(Type::Array) => over,
            ComprehensionKind::Filter | ComprehensionKind::Map => StaticType::Is(Type::Array),
            ComprehensionKind::TransformMap => StaticType::Is(Type::Object),
        })
    }
}

fn undeclared(at: usize, name: &str) -> CheckError {
    CheckError::Invalid(at, format!("undeclared reference to '{name}' (in container '')"))
}

fn literal_type<'s>(literal: &Literal) -> StaticType<'s> {
    match literal {
        Literal::Bool(_) => StaticType::Is(Type::Boolean),
        Literal::Text(_) => StaticType::Is(Type::String),
        Literal::Int(_) => StaticType::Is(Type::Integer),
        Literal::Double(_) => StaticType::Is(Type::Number),
        Literal::Null | Literal::Uint(_) | Literal::Bytes(_) => StaticType::Any,
    }
}

/// Returns the element type of a list or the value type of a map.
fn element(of: StaticType<'_>) -> StaticType<'_> {
    match of {
        StaticType::Of(schema) => {
            schema.items.as_deref().or(schema.values.as_deref()).map_or(StaticType::Any, StaticType::Of)
        }
        _ => StaticType::Any,
    }
}

/// Returns the type of the selected field, or an error if the schema does not define it.
fn member<'s>(of: StaticType<'s>, select: &Select) -> Result<StaticType<'s>, CheckError> {
    let schema = match of {
        StaticType::Object(schema) | StaticType::Of(schema) => schema,
        StaticType::Any => return Ok(StaticType::Any),
        StaticType::Is(Type::Object) => return Ok(StaticType::Any),
        StaticType::Is(kind) => return Err(unselectable(select, kind)),
    };
    match of.kind() {
        Some(Type::Object) => {}
        Some(kind) => return Err(unselectable(select, kind)),
        None => return Ok(StaticType::Any),
    }
    let name = select.unescaped.as_ref().unwrap_or(&select.field);
    let is_common = ["apiVersion", "kind", "metadata"].contains(&name.as_str());
    if is_common && (schema.embedded || matches!(of, StaticType::Object(_))) {
        return Ok(StaticType::Any);
    }
    let found = schema.member(name).or_else(|| schema.member(&select.field));
    match found {
        Some(found) => Ok(StaticType::Of(found)),
        None if schema.preserves_unknown => Ok(StaticType::Any),
        None => Err(CheckError::Invalid(select.at, format!("undefined field '{}'", select.field))),
    }
}

fn unselectable(select: &Select, kind: Type) -> CheckError {
    CheckError::Invalid(select.at, format!("type '{}' does not support field selection", kind.name()))
}
