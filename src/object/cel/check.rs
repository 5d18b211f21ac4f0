//! The CEL type checker: verifies that variables and functions are declared and that selected fields exist in the
//! schema.

use std::collections::{BTreeMap, BTreeSet};

use crate::custom::{Pattern, Schema, Type};

use super::expr::{Call, Expr, How, Literal, Loop, Name, Op, Select, Sort};
use super::functions::{self, Known};
use super::run::type_named;

/// The static type of a CEL value.
#[derive(Clone, Copy, Debug)]
pub enum Shape<'s> {
    /// Unknown until runtime (`dyn`).
    Any,
    /// A resource with this schema, plus `apiVersion`, `kind` and `metadata`.
    Object(&'s Schema),
    /// A value with this schema.
    Of(&'s Schema),
    /// A value of this type.
    Is(Type),
}

impl Shape<'_> {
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
pub enum Refused {
    /// The expression is invalid. Holds the character offset and the message.
    Wrong(usize, String),
    /// The expression uses a Kubernetes CEL function that is not implemented.
    Missing(String),
}

/// Information collected while checking a valid expression.
#[derive(Debug, Default)]
pub struct Facts {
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
pub fn check<'s>(expr: &mut Expr, names: &[(&str, Shape<'s>)], wanted: Option<Type>) -> Result<Facts, Refused> {
    let names = names.iter().map(|(name, shape)| ((*name).to_owned(), *shape)).collect::<Vec<_>>();
    let mut checker = Checker { outer: names.len(), names, facts: Facts::default() };
    let found = checker.shape(expr)?;
    if let Some(wanted) = wanted.filter(|wanted| found.kind().is_some_and(|kind| kind != *wanted)) {
        let wanted = if wanted == Type::Boolean { "bool" } else { wanted.name() };
        return Err(Refused::Wrong(0, format!("must evaluate to a {wanted}")));
    }
    Ok(checker.facts)
}

struct Checker<'s> {
    /// Names in scope with their types, innermost last.
    names: Vec<(String, Shape<'s>)>,
    /// Number of leading entries in `names` that are top-level variables.
    outer: usize,
    facts: Facts,
}

impl<'s> Checker<'s> {
    fn shape(&mut self, expr: &mut Expr) -> Result<Shape<'s>, Refused> {
        match expr {
            Expr::Literal(literal) => Ok(written(literal)),
            Expr::Name(name) => self.named(name),
            Expr::Select(select) => self.select(select),
            Expr::Index(index) => {
                let of = self.shape(&mut index.of)?;
                self.shape(&mut index.at)?;
                Ok(if index.optional { Shape::Any } else { element(of) })
            }
            Expr::List(items) => {
                items.iter_mut().try_for_each(|(_, item)| self.shape(item).map(drop))?;
                Ok(Shape::Is(Type::Array))
            }
            Expr::Map(entries) => {
                for (_, key, value) in entries {
                    self.shape(key)?;
                    self.shape(value)?;
                }
                Ok(Shape::Is(Type::Object))
            }
            Expr::And(parts) | Expr::Or(parts) => {
                parts.iter_mut().try_for_each(|part| self.condition(part))?;
                Ok(Shape::Is(Type::Boolean))
            }
            Expr::Not(inner) => {
                self.condition(inner)?;
                Ok(Shape::Is(Type::Boolean))
            }
            Expr::If(parts) => {
                let [condition, yes, no] = &mut **parts;
                self.condition(condition)?;
                let (yes, no) = (self.shape(yes)?, self.shape(no)?);
                Ok(yes.kind().filter(|kind| no.kind() == Some(*kind)).map_or(Shape::Any, Shape::Is))
            }
            Expr::Minus(inner) => self.shape(inner).map(|_| Shape::Any),
            Expr::Pair(op, parts) => {
                parts.iter_mut().try_for_each(|part| self.shape(part).map(drop))?;
                let adds = matches!(op, Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulo);
                Ok(if adds { Shape::Any } else { Shape::Is(Type::Boolean) })
            }
            Expr::Call(call) => self.call(call),
            Expr::Loop(inner) => self.each(inner),
            Expr::Bind(bind) => {
                let value = self.shape(&mut bind.value)?;
                let value = if bind.how == super::expr::Binding::Plain { value } else { Shape::Any };
                self.names.push((bind.name.clone(), value));
                let body = self.shape(&mut bind.body)?;
                self.names.pop();
                Ok(if bind.how == super::expr::Binding::Plain { body } else { Shape::Any })
            }
        }
    }

    /// Checks an expression that must be a boolean.
    fn condition(&mut self, expr: &mut Expr) -> Result<(), Refused> {
        let kind = self.shape(expr)?.kind();
        match kind.filter(|kind| *kind != Type::Boolean) {
            None => Ok(()),
            Some(kind) => Err(Refused::Wrong(0, format!("expected type 'bool' but found '{}'", kind.name()))),
        }
    }

    fn named(&mut self, name: &Name) -> Result<Shape<'s>, Refused> {
        if let Some(at) = self.names.iter().rposition(|(known, _)| *known == name.name) {
            if at < self.outer {
                self.facts.reads.insert(name.name.clone());
            }
            return Ok(self.names[at].1);
        }
        if type_named(&name.name).is_some() {
            return Ok(Shape::Any);
        }
        if functions::is_missing_family(&name.name) {
            return Err(Refused::Missing(name.name.clone()));
        }
        Err(undeclared(name.at, &name.name))
    }

    fn select(&mut self, select: &mut Select) -> Result<Shape<'s>, Refused> {
        let of = self.shape(&mut select.of)?;
        let member = member(of, select)?;
        Ok(match select.how {
            How::Value => member,
            How::Has => Shape::Is(Type::Boolean),
            How::Optional => Shape::Any,
        })
    }

    fn call(&mut self, call: &mut Call) -> Result<Shape<'s>, Refused> {
        let is_variable =
            |name: &Expr| matches!(name, Expr::Name(name) if self.names.iter().any(|(n, _)| *n == name.name));
        if !call.target.as_ref().is_some_and(is_variable)
            && let Some(name) = functions::of_family(call)
        {
            (call.name, call.target) = (name, None);
        }
        if let Some(target) = &mut call.target {
            self.shape(target)?;
        }
        call.args.iter_mut().try_for_each(|arg| self.shape(arg).map(drop))?;
        match functions::known(&call.name, call.target.is_some(), call.args.len()) {
            Known::Yes => {}
            Known::Missing => return Err(Refused::Missing(call.name.clone())),
            Known::No => return Err(undeclared(call.at, &call.name)),
        }
        // The pattern follows the string, which is either the receiver or the first argument.
        let form = call.args.get(usize::from(call.target.is_none()));
        if let ("matches" | "find" | "findAll", Some(Expr::Literal(Literal::Text(form)))) = (&*call.name, form) {
            let pattern = Pattern::of(form);
            if pattern.regex().is_none() {
                return Err(Refused::Wrong(call.at, format!("invalid {} argument", call.name)));
            }
            self.facts.patterns.insert(form.clone(), pattern);
        }
        let is_test =
            call.name.starts_with("is") || ["matches", "startsWith", "endsWith", "contains"].contains(&&*call.name);
        Ok(if is_test { Shape::Is(Type::Boolean) } else { Shape::Any })
    }

    fn each(&mut self, inner: &mut Loop) -> Result<Shape<'s>, Refused> {
        let over = self.shape(&mut inner.over)?;
        let depth = self.names.len();
        let one = if over.kind() == Some(Type::Array) { element(over) } else { Shape::Any };
        let shapes = if inner.names.len() == 1 { [one, Shape::Any] } else { [Shape::Any, element(over)] };
        self.names.extend(inner.names.iter().cloned().zip(shapes));
        if let Some(filter) = &mut inner.filter {
            self.condition(filter)?;
        }
        if matches!(inner.sort, Sort::Map | Sort::MapOfKeys) {
            self.shape(&mut inner.body)?;
        } else {
            self.condition(&mut inner.body)?;
        }
        self.names.truncate(depth);
        Ok(match inner.sort {
            Sort::All | Sort::Exists | Sort::ExistsOne => Shape::Is(Type::Boolean),
            Sort::Filter if over.kind() == Some(Type::Array) => over,
            Sort::Filter | Sort::Map => Shape::Is(Type::Array),
            Sort::MapOfKeys => Shape::Is(Type::Object),
        })
    }
}

fn undeclared(at: usize, name: &str) -> Refused {
    Refused::Wrong(at, format!("undeclared reference to '{name}' (in container '')"))
}

fn written<'s>(literal: &Literal) -> Shape<'s> {
    match literal {
        Literal::Bool(_) => Shape::Is(Type::Boolean),
        Literal::Text(_) => Shape::Is(Type::String),
        Literal::Int(_) => Shape::Is(Type::Integer),
        Literal::Double(_) => Shape::Is(Type::Number),
        Literal::Null | Literal::Uint(_) | Literal::Bytes(_) => Shape::Any,
    }
}

/// Returns the element type of a list or the value type of a map.
fn element(of: Shape<'_>) -> Shape<'_> {
    match of {
        Shape::Of(schema) => schema.items.as_deref().or(schema.values.as_deref()).map_or(Shape::Any, Shape::Of),
        _ => Shape::Any,
    }
}

/// Returns the type of the selected field, or an error if the schema does not define it.
fn member<'s>(of: Shape<'s>, select: &Select) -> Result<Shape<'s>, Refused> {
    let schema = match of {
        Shape::Object(schema) | Shape::Of(schema) => schema,
        Shape::Any => return Ok(Shape::Any),
        Shape::Is(Type::Object) => return Ok(Shape::Any),
        Shape::Is(kind) => return Err(unselectable(select, kind)),
    };
    match of.kind() {
        Some(Type::Object) => {}
        Some(kind) => return Err(unselectable(select, kind)),
        None => return Ok(Shape::Any),
    }
    let name = select.unescaped.as_ref().unwrap_or(&select.field);
    let is_common = ["apiVersion", "kind", "metadata"].contains(&name.as_str());
    if is_common && (schema.embedded || matches!(of, Shape::Object(_))) {
        return Ok(Shape::Any);
    }
    let found = schema.member(name).or_else(|| schema.member(&select.field));
    match found {
        Some(found) => Ok(Shape::Of(found)),
        None if schema.preserves => Ok(Shape::Any),
        None => Err(Refused::Wrong(select.at, format!("undefined field '{}'", select.field))),
    }
}

fn unselectable(select: &Select, kind: Type) -> Refused {
    Refused::Wrong(select.at, format!("type '{}' does not support field selection", kind.name()))
}
