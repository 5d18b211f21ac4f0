//! The CEL type checker: verifies that variables and functions are declared, that selected fields exist in the schema,
//! and that operands of known types have an overload.
//!
//! Stored expressions are compiled without any variable types. They then skip the checks of operands and literals,
//! which earlier releases did not have, so that they keep their meaning.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;

use crate::custom::{Schema, Type};

use super::eval::type_named;
use super::expr::{
    Bind, Binding, Call, Comprehension, ComprehensionKind, Expr, Initializer, Literal, Name, Op, Select, SelectMode,
    SyntaxError,
};
use super::types::{self, StaticType};
use super::{Purpose, functions, time};

/// The fields of the type `JSONPatch`.
const JSON_PATCH_FIELDS: [&str; 4] = ["op", "path", "from", "value"];

/// Information collected while checking a valid expression.
#[derive(Clone, Debug, Default)]
pub struct CheckOutput {
    /// Variables that the expression reads.
    pub reads: BTreeSet<String>,
    /// Precompiled regular expression literals, by source text.
    pub patterns: BTreeMap<String, Regex>,
}

type Checked<'s> = Result<StaticType<'s>, SyntaxError>;

/// Type-checks `expr` against the variables in `names`, and rewrites calls of namespaced functions to their qualified
/// names. Returns the type of the result.
///
/// # Errors
/// The character offset and message of the first problem found.
pub fn check<'s>(
    expr: &mut Expr,
    names: &[(&str, StaticType<'s>)],
    purpose: Purpose,
) -> Result<(StaticType<'s>, CheckOutput), SyntaxError> {
    let is_typed = names.iter().any(|(_, ty)| !matches!(ty, StaticType::Any));
    let names = names.iter().map(|(name, ty)| ((*name).to_owned(), *ty)).collect::<Vec<_>>();
    let mut checker =
        Checker { outer: names.len(), names, purpose, is_typed, is_in_format: false, output: CheckOutput::default() };
    Ok((checker.type_of(expr)?, checker.output))
}

struct Checker<'s> {
    /// Names in scope with their types, innermost last.
    names: Vec<(String, StaticType<'s>)>,
    /// Number of leading entries in `names` that are top-level variables.
    outer: usize,
    purpose: Purpose,
    /// Whether any variable has a type.
    is_typed: bool,
    /// Whether a call of `format` is being checked, whose list of arguments may mix types.
    is_in_format: bool,
    output: CheckOutput,
}

impl<'s> Checker<'s> {
    fn type_of(&mut self, expr: &mut Expr) -> Checked<'s> {
        match expr {
            Expr::Literal(literal) => Ok(literal_type(literal)),
            Expr::Name(name) => self.named(name),
            Expr::Select(select) => self.select(select),
            Expr::Index(index) => {
                let of = self.type_of(&mut index.of)?;
                self.type_of(&mut index.at)?;
                Ok(if index.optional { StaticType::Any } else { of.element() })
            }
            Expr::List(items) => {
                let items = self.all(items.iter_mut().map(|(_, item)| item))?;
                self.same_types(&items).map(|()| StaticType::Is(Type::Array))
            }
            Expr::Map(entries) => {
                self.all(entries.iter_mut().map(|(_, key, _)| key))?;
                let values = self.all(entries.iter_mut().map(|(_, _, value)| value))?;
                self.same_types(&values).map(|()| StaticType::Is(Type::Object))
            }
            Expr::Initializer(initializer) => self.initializer(initializer),
            Expr::And(parts) | Expr::Or(parts) => {
                parts.iter_mut().try_for_each(|part| self.condition(part))?;
                Ok(StaticType::Is(Type::Boolean))
            }
            Expr::Not(inner) => self.condition(inner).map(|()| StaticType::Is(Type::Boolean)),
            Expr::If(parts) => self.conditional(parts),
            Expr::Minus(inner) => self.type_of(inner).map(|_| StaticType::Any),
            Expr::Binary(op, parts, at) => self.binary(*op, parts, *at),
            Expr::Call(call) => self.call(call),
            Expr::Loop(inner) => self.comprehension(inner),
            Expr::Bind(bind) => self.bind(bind),
        }
    }

    fn all<'e>(&mut self, exprs: impl Iterator<Item = &'e mut Expr>) -> Result<Vec<StaticType<'s>>, SyntaxError> {
        exprs.map(|expr| self.type_of(expr)).collect()
    }

    /// Checks that the elements of a list or map literal have one type.
    fn same_types(&self, elements: &[StaticType<'s>]) -> Result<(), SyntaxError> {
        let mut names = elements.iter().filter_map(|element| element.name());
        let first = names.next();
        match first.zip(names.find(|name| Some(*name) != first)) {
            Some((first, other)) if self.is_typed && !self.is_in_format => {
                Err((0, format!("expected type '{first}' but found '{other}'")))
            }
            _ => Ok(()),
        }
    }

    /// Checks an expression that must be a boolean.
    fn condition(&mut self, expr: &mut Expr) -> Result<(), SyntaxError> {
        match self.type_of(expr)?.name().filter(|name| *name != "bool") {
            None => Ok(()),
            Some(name) => Err((0, format!("expected type 'bool' but found '{name}'"))),
        }
    }

    fn conditional(&mut self, [condition, yes, no]: &mut [Expr; 3]) -> Checked<'s> {
        self.condition(condition)?;
        let (yes, no) = (self.type_of(yes)?, self.type_of(no)?);
        match yes.name().zip(no.name()) {
            Some((yes, no)) if self.is_typed && yes != no => {
                Err((0, format!("found no matching overload for '_?_:_' applied to '(bool, {yes}, {no})'")))
            }
            _ => Ok(common(yes, no)),
        }
    }

    fn binary(&mut self, op: Op, [left, right]: &mut [Expr; 2], at: usize) -> Checked<'s> {
        let (left, right) = (self.type_of(left)?, self.type_of(right)?);
        if let Some(why) = types::operator_error(op, left, right).filter(|_| self.is_typed) {
            return Err((at, why));
        }
        Ok(match op {
            Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulo if self.is_typed => common(left, right),
            Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulo => StaticType::Any,
            _ => StaticType::Is(Type::Boolean),
        })
    }

    fn bind(&mut self, bind: &mut Bind) -> Checked<'s> {
        let is_plain = bind.kind == Binding::Plain;
        let value = self.type_of(&mut bind.value)?;
        self.names.push((bind.name.clone(), if is_plain { value } else { StaticType::Any }));
        let body = self.type_of(&mut bind.body)?;
        self.names.pop();
        Ok(if is_plain { body } else { StaticType::Any })
    }

    fn initializer(&mut self, Initializer { at, name, fields }: &mut Initializer) -> Checked<'s> {
        self.all(fields.iter_mut().map(|(_, _, value)| value))?;
        let unknown = fields.iter().find(|(_, field, _)| !JSON_PATCH_FIELDS.contains(&field.as_str()));
        match (name.as_str(), unknown) {
            _ if self.purpose != Purpose::Mutation => Err(undeclared(*at, name)),
            ("JSONPatch", Some((_, field, _))) => Err((*at, format!("undefined field '{field}'"))),
            ("JSONPatch", None) => Ok(StaticType::Named("JSONPatch")),
            ("Object", _) => Ok(StaticType::Named("Object")),
            _ if name.starts_with("Object.") => Ok(StaticType::Is(Type::Object)),
            _ => Err(undeclared(*at, name)),
        }
    }

    fn named(&mut self, name: &Name) -> Checked<'s> {
        let Some(at) = self.names.iter().rposition(|(known, _)| *known == name.name) else {
            return type_named(&name.name).map(|_| StaticType::Any).ok_or_else(|| undeclared(name.at, &name.name));
        };
        if at < self.outer {
            self.output.reads.insert(name.name.clone());
        }
        Ok(self.names[at].1)
    }

    fn select(&mut self, select: &mut Select) -> Checked<'s> {
        let of = self.type_of(&mut select.of)?;
        let member = member(of, select)?;
        Ok(match select.mode {
            SelectMode::Value => member,
            SelectMode::Has => StaticType::Is(Type::Boolean),
            SelectMode::Optional => StaticType::Any,
        })
    }

    fn call(&mut self, call: &mut Call) -> Checked<'s> {
        let is_variable =
            |name: &Expr| matches!(name, Expr::Name(name) if self.names.iter().any(|(n, _)| *n == name.name));
        if !call.target.as_ref().is_some_and(is_variable)
            && let Some(name) = functions::qualified_name(call)
        {
            (call.name, call.target) = (name, None);
        }
        let was_in_format = self.is_in_format;
        self.is_in_format |= call.name == "format";
        let operands = self.all(call.target.iter_mut().chain(&mut call.args))?;
        self.is_in_format = was_in_format;
        let is_available = self.purpose == Purpose::Mutation || call.name != "jsonpatch.escapeKey";
        if !is_available || !functions::is_declared(&call.name, call.target.is_some(), call.args.len()) {
            return Err(undeclared(call.open, &call.name));
        }
        if self.is_typed && !types::accepts(&call.name, &operands) {
            return Err(no_overload(call, &operands));
        }
        self.literal_argument(call)?;
        Ok(match types::result_of(&call.name) {
            result if self.is_typed || result.kind() == Some(Type::Boolean) => result,
            _ => StaticType::Any,
        })
    }

    /// Checks a literal duration or timestamp, and compiles a literal pattern.
    fn literal_argument(&mut self, call: &Call) -> Result<(), SyntaxError> {
        // A pattern follows the string, which is either the receiver or the first argument.
        let at = usize::from(call.name == "matches" && call.target.is_none());
        let Some(Expr::Literal(Literal::Text(text))) = call.args.get(at) else { return Ok(()) };
        let is_valid = match call.name.as_str() {
            "duration" if self.is_typed => time::parse_duration(text).is_some(),
            "timestamp" if self.is_typed => text.parse::<jiff::Timestamp>().is_ok(),
            "matches" | "find" | "findAll" if self.purpose != Purpose::TypeErrors => {
                let regex = if self.is_typed { crate::go_regex::compile(text) } else { functions::stored_regex(text) };
                regex.map(|regex| self.output.patterns.insert(text.clone(), regex)).is_ok()
            }
            _ => true,
        };
        if is_valid { Ok(()) } else { Err((call.open + 1, format!("invalid {} argument", call.name))) }
    }

    fn comprehension(&mut self, inner: &mut Comprehension) -> Checked<'s> {
        use ComprehensionKind::{All, Exists, ExistsOne, Filter, Map, SortBy, TransformMap, TransformMapEntry};
        let over = self.type_of(&mut inner.over)?;
        if let Some(name) = over.name().filter(|name| self.is_typed && !matches!(*name, "list" | "map")) {
            let why = "cannot be range of a comprehension (must be list, map, or dynamic)";
            return Err((0, format!("expression of type '{name}' {why}")));
        }
        let (depth, is_list) = (self.names.len(), over.kind() == Some(Type::Array));
        let one = if is_list { over.element() } else { StaticType::Any };
        let types = if inner.names.len() == 1 { [one, StaticType::Any] } else { [StaticType::Any, over.element()] };
        self.names.extend(inner.names.iter().cloned().zip(types));
        inner.filter.iter_mut().try_for_each(|filter| self.condition(filter))?;
        if matches!(inner.kind, All | Exists | ExistsOne | Filter) {
            self.condition(&mut inner.body)?;
        } else {
            self.type_of(&mut inner.body)?;
        }
        self.names.truncate(depth);
        Ok(match inner.kind {
            All | Exists | ExistsOne => StaticType::Is(Type::Boolean),
            Filter | SortBy if is_list => over,
            Filter | SortBy | Map => StaticType::Is(Type::Array),
            TransformMap | TransformMapEntry => StaticType::Is(Type::Object),
        })
    }
}

/// Returns the type that two values share, without its schema.
fn common<'s>(a: StaticType<'_>, b: StaticType<'_>) -> StaticType<'s> {
    let plain = a.kind().map_or(StaticType::Any, StaticType::Is);
    if plain.name() == a.name() && plain.name() == b.name() { plain } else { StaticType::Any }
}

fn undeclared(at: usize, name: &str) -> SyntaxError {
    (at, format!("undeclared reference to '{name}' (in container '')"))
}

fn no_overload(call: &Call, operands: &[StaticType<'_>]) -> SyntaxError {
    let mut names: Vec<_> = operands.iter().map(|operand| operand.name().unwrap_or("dyn")).collect();
    let receiver = if call.target.is_some() { format!("{}.", names.remove(0)) } else { String::new() };
    let applied = format!("{receiver}({})", names.join(", "));
    (call.open, format!("found no matching overload for '{}' applied to '{applied}'", call.name))
}

fn literal_type<'s>(literal: &Literal) -> StaticType<'s> {
    match literal {
        Literal::Bool(_) => StaticType::Is(Type::Boolean),
        Literal::Text(_) => StaticType::Is(Type::String),
        Literal::Int(_) => StaticType::Is(Type::Integer),
        Literal::Double(_) => StaticType::Is(Type::Number),
        Literal::Null => StaticType::Named("null_type"),
        Literal::Uint(_) | Literal::Bytes(_) => StaticType::Any,
    }
}

/// Returns the type of the selected field, or an error if the schema does not define it.
fn member<'s>(of: StaticType<'s>, select: &Select) -> Checked<'s> {
    if let Some(name) = of.name().filter(|name| *name != "map") {
        return Err((select.at, format!("type '{name}' does not support field selection")));
    }
    let name = select.unescaped.as_ref().unwrap_or(&select.field);
    let is_common = ["apiVersion", "kind", "metadata"].contains(&name.as_str());
    let found = match of {
        StaticType::Dyn => Some(StaticType::Dyn),
        StaticType::Object(_) if is_common => Some(StaticType::Any),
        StaticType::Of(schema) if is_common && schema.embedded => Some(StaticType::Any),
        StaticType::Object(schema) | StaticType::Of(schema) if of.kind().is_some() => property(schema, name, select),
        StaticType::Struct(fields) => fields.field(name).map(|field| StaticType::of_shape(&field.shape)),
        StaticType::Record(fields) => fields.contains(&select.field).then_some(StaticType::Any),
        _ => Some(of.element()),
    };
    found.ok_or_else(|| (select.at, format!("undefined field '{}'", select.field)))
}

fn property<'s>(schema: &'s Schema, name: &str, select: &Select) -> Option<StaticType<'s>> {
    let found = schema.member(name).or_else(|| schema.member(&select.field));
    found.map(StaticType::Of).or(schema.preserves_unknown.then_some(StaticType::Any))
}
