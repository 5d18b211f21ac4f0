//! The CEL interpreter. Every step is charged to a cost budget, as is the data that it reads and allocates, so
//! evaluation is bounded however large the input is.

use std::collections::BTreeMap;
use std::rc::Rc;

use regex::Regex;

use super::budget::{Budget, EvalError, EvalResult, no_overload};
use super::expr::{Bind, Binding, Expr, Index, Initializer, Literal, Op, Select, SelectMode};
use super::functions;
use super::value::{Map, Text, Val, compare, values_equal};

/// The state of one CEL evaluation.
pub struct Evaluator<'a, 'b> {
    /// Names in scope with their values, innermost last.
    pub names: Vec<(&'a str, Val<'a>)>,
    /// Precompiled regular expression literals, by source text.
    pub patterns: &'a BTreeMap<String, Regex>,
    pub budget: &'b mut Budget,
}

impl<'a> Evaluator<'a, '_> {
    /// Evaluates an expression.
    pub fn eval(&mut self, expr: &'a Expr) -> EvalResult<'a> {
        self.budget.spend(1)?;
        match expr {
            Expr::Literal(literal) => Ok(literal_value(literal)),
            Expr::Name(name) => self.named(&name.name),
            Expr::Select(select) => self.select(select),
            Expr::Index(index) => self.index(index),
            Expr::List(items) => self.list(items),
            Expr::Map(entries) => self.map(entries),
            Expr::Initializer(initializer) => self.initializer(initializer),
            Expr::And(parts) => self.logical(parts, false),
            Expr::Or(parts) => self.logical(parts, true),
            Expr::If(parts) => {
                let [condition, yes, no] = &**parts;
                if self.eval_bool(condition)? { self.eval(yes) } else { self.eval(no) }
            }
            Expr::Not(inner) => self.eval_bool(inner).map(|holds| Val::Bool(!holds)),
            Expr::Minus(inner) => minus(&self.eval(inner)?),
            Expr::Binary(op, parts, _) => self.binary(*op, parts),
            Expr::Call(call) => functions::call(self, call),
            Expr::Loop(inner) => self.comprehension(inner),
            Expr::Bind(bind) => self.bind(bind),
        }
    }

    pub(super) fn eval_bool(&mut self, expr: &'a Expr) -> Result<bool, EvalError> {
        match self.eval(expr)? {
            Val::Bool(holds) => Ok(holds),
            _ => no_overload(),
        }
    }

    fn named(&self, name: &str) -> EvalResult<'a> {
        let found = self.names.iter().rev().find(|(known, _)| *known == name).map(|(_, value)| value.clone());
        found.or_else(|| type_named(name)).ok_or_else(|| EvalError::Error(format!("no such attribute(s): {name}")))
    }

    fn select(&mut self, select: &'a Select) -> EvalResult<'a> {
        let of = self.eval(&select.of)?;
        let (of, chained) = match of {
            Val::Optional(None) if select.mode == SelectMode::Has => return Ok(Val::Bool(false)),
            Val::Optional(None) => return Ok(Val::Optional(None)),
            Val::Optional(Some(inner)) => ((*inner).clone(), true),
            other => (other, false),
        };
        let found = match of {
            Val::Map(map) => {
                select.unescaped.as_deref().and_then(|name| map.member(name)).or_else(|| map.member(&select.field))
            }
            Val::Authorizer(authorizer) if select.field == "requestResource" => Some(authorizer.request_resource()),
            // Other values have no fields, so `has(oldObject.spec)` is false on creation.
            _ => None,
        };
        if let Some(Val::Failed(error)) = &found {
            return Err(EvalError::Error(error.to_string()));
        }
        self.charge_read(found.as_ref())?;
        match select.mode {
            SelectMode::Has => Ok(Val::Bool(found.is_some())),
            SelectMode::Optional => Ok(Val::optional(found)),
            SelectMode::Value if chained => Ok(Val::optional(found)),
            SelectMode::Value => found.ok_or_else(|| EvalError::Error(format!("no such key: {}", select.field))),
        }
    }

    /// Charges for reading a value. Only bytes cost anything, because they are decoded on every access.
    pub(super) fn charge_read(&mut self, found: Option<&Val<'a>>) -> Result<(), EvalError> {
        if let Some(Val::Bytes(bytes)) = found { self.budget.spend(bytes.len() as u64 / 10) } else { Ok(()) }
    }

    fn index(&mut self, index: &'a Index) -> EvalResult<'a> {
        let (of, at) = (self.eval(&index.of)?, self.eval(&index.at)?);
        let (of, optional) = match of {
            Val::Optional(None) => return Ok(Val::Optional(None)),
            Val::Optional(Some(inner)) => ((*inner).clone(), true),
            other => (other, index.optional),
        };
        let found = match (&of, &at) {
            (Val::List(list), Val::Int(_) | Val::Uint(_) | Val::Double(_)) => list_index(&at)
                .and_then(|index| list.at(index))
                .ok_or_else(|| format!("index out of bounds: {}", functions::display(&at))),
            // The error for a missing key would print a collection, however large it is.
            (Val::List(_), _) | (_, Val::List(_) | Val::Map(_) | Val::Optional(_)) => return no_overload(),
            (Val::Map(map), key) => {
                self.budget.spend(lookup_cost(map))?;
                map.at(key).ok_or_else(|| format!("no such key: {}", functions::display(key)))
            }
            (_, key) => Err(format!("no such key: {}", functions::display(key))),
        };
        self.charge_read(found.as_ref().ok())?;
        if optional { Ok(Val::optional(found.ok())) } else { found.map_err(EvalError::Error) }
    }

    /// Evaluates an element of a list or map literal. Returns `None` if it is marked with `?` and is an empty optional.
    fn element(&mut self, marked: bool, expr: &'a Expr) -> Result<Option<Val<'a>>, EvalError> {
        match (marked, self.eval(expr)?) {
            (true, Val::Optional(value)) => Ok(value.map(|value| (*value).clone())),
            (true, _) => no_overload(),
            (false, value) => Ok(Some(value)),
        }
    }

    fn list(&mut self, items: &'a [(bool, Expr)]) -> EvalResult<'a> {
        let mut found = Vec::with_capacity(items.len());
        for (marked, item) in items {
            found.extend(self.element(*marked, item)?);
        }
        Ok(Val::list(found))
    }

    fn map(&mut self, entries: &'a [(bool, Expr, Expr)]) -> EvalResult<'a> {
        let mut found = Vec::with_capacity(entries.len());
        for (marked, key, value) in entries {
            let key = self.eval(key)?;
            if let Some(value) = self.element(*marked, value)? {
                self.insert(&mut found, key, value)?;
            }
        }
        Ok(Val::map(found))
    }

    fn initializer(&mut self, initializer: &'a Initializer) -> EvalResult<'a> {
        let mut found = Vec::with_capacity(initializer.fields.len());
        for (marked, name, value) in &initializer.fields {
            if let Some(value) = self.element(*marked, value)? {
                self.insert(&mut found, Val::Text(Text::Borrowed(name)), value)?;
            }
        }
        Ok(Val::Map(Map::Initialized(Rc::new(found), &initializer.name)))
    }

    /// Evaluates an `&&` or `||` chain. An operand equal to `decisive` determines the result, even if other operands
    /// fail.
    fn logical(&mut self, parts: &'a [Expr], decisive: bool) -> EvalResult<'a> {
        let mut first_error = None;
        for part in parts {
            match self.eval_bool(part) {
                Ok(holds) if holds == decisive => return Ok(Val::Bool(decisive)),
                Ok(_) => {}
                Err(EvalError::Cost) => return Err(EvalError::Cost),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(Val::Bool(!decisive)), Err)
    }

    fn binary(&mut self, op: Op, parts: &'a [Expr; 2]) -> EvalResult<'a> {
        let (left, right) = (self.eval(&parts[0])?, self.eval(&parts[1])?);
        self.budget.spend(operator_cost(op, &left, &right))?;
        let ordered = |fits: fn(std::cmp::Ordering) -> bool| match compare(&left, &right) {
            Some(order) => Ok(Val::Bool(fits(order))),
            // NaN is unordered.
            None if matches!((&left, &right), (Val::Double(_), _) | (_, Val::Double(_))) => Ok(Val::Bool(false)),
            None => no_overload(),
        };
        match op {
            Op::Equal => Ok(Val::Bool(values_equal(&left, &right))),
            Op::NotEqual => Ok(Val::Bool(!values_equal(&left, &right))),
            Op::Less => ordered(std::cmp::Ordering::is_lt),
            Op::LessOrEqual => ordered(std::cmp::Ordering::is_le),
            Op::Greater => ordered(std::cmp::Ordering::is_gt),
            Op::GreaterOrEqual => ordered(std::cmp::Ordering::is_ge),
            Op::In => self.eval_in(&left, &right),
            _ => functions::arithmetic(op, &left, &right),
        }
    }

    fn eval_in(&mut self, item: &Val<'a>, of: &Val<'a>) -> EvalResult<'a> {
        match of {
            Val::List(list) => {
                self.budget.spend((1 + item.weight()).saturating_mul(list.len() as u64))?;
                Ok(Val::Bool(list.iter().any(|other| values_equal(item, &other))))
            }
            Val::Map(map) => {
                self.budget.spend(lookup_cost(map))?;
                Ok(Val::Bool(map.at(item).is_some()))
            }
            _ => no_overload(),
        }
    }

    fn bind(&mut self, bind: &'a Bind) -> EvalResult<'a> {
        let value = match (bind.kind, self.eval(&bind.value)?) {
            (Binding::Plain, value) => value,
            (_, Val::Optional(None)) => return Ok(Val::Optional(None)),
            (_, Val::Optional(Some(value))) => (*value).clone(),
            _ => return no_overload(),
        };
        self.names.push((&bind.name, value));
        let found = self.eval(&bind.body);
        self.names.pop();
        let found = found?;
        Ok(if bind.kind == Binding::Optional { Val::optional(Some(found)) } else { found })
    }
}

/// Converts a whole number of any type to a list index.
fn list_index(number: &Val<'_>) -> Option<usize> {
    match number {
        Val::Int(number) => usize::try_from(*number).ok(),
        Val::Uint(number) => usize::try_from(*number).ok(),
        Val::Double(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

/// Returns the cost of applying `op` to these operands.
fn operator_cost(op: Op, left: &Val<'_>, right: &Val<'_>) -> u64 {
    match (left, right) {
        (Val::Text(a), Val::Text(b)) if op == Op::Add => (a.len() + b.len()) as u64 / 10,
        (Val::Bytes(a), Val::Bytes(b)) if op == Op::Add => (a.len() + b.len()) as u64 / 10,
        (Val::List(a), Val::List(b)) if a.list_type().is_some() && (op == Op::Add || a.len() == b.len()) => {
            left.weight() + right.weight()
        }
        (Val::List(a), Val::List(b)) if op == Op::Add => (a.len() + b.len()) as u64,
        (Val::Text(a), Val::Text(b)) => a.len().min(b.len()) as u64 / 10,
        (Val::Bytes(a), Val::Bytes(b)) => a.len().min(b.len()) as u64 / 10,
        // Collections of different lengths compare unequal in constant time.
        (Val::List(a), Val::List(b)) if a.len() == b.len() => left.weight(),
        (Val::Map(a), Val::Map(b)) if a.len() == b.len() => left.weight() + right.weight(),
        (Val::Optional(_), Val::Optional(_)) => left.weight(),
        _ => 0,
    }
}

/// Returns the cost of a key lookup in `map`.
fn lookup_cost(map: &Map<'_>) -> u64 {
    if matches!(map, Map::Borrowed(..)) { 1 } else { map.len() as u64 }
}

fn literal_value(literal: &Literal) -> Val<'_> {
    match literal {
        Literal::Null => Val::Null,
        Literal::Bool(value) => Val::Bool(*value),
        Literal::Int(number) => Val::Int(*number),
        Literal::Uint(number) => Val::Uint(*number),
        Literal::Double(number) => Val::Double(*number),
        Literal::Text(text) => Val::Text(Text::Borrowed(text)),
        Literal::Bytes(bytes) => Val::Bytes(bytes.as_slice().into()),
    }
}

fn minus<'a>(value: &Val<'a>) -> EvalResult<'a> {
    match value {
        Val::Int(number) => number.checked_neg().map(Val::Int).ok_or("integer overflow".into()),
        Val::Duration(nanos) => nanos.checked_neg().map(Val::Duration).ok_or("integer overflow".into()),
        Val::Double(number) => Ok(Val::Double(-number)),
        _ => no_overload(),
    }
}

/// Returns the type value for a type name such as `int`.
pub fn type_named<'a>(name: &str) -> Option<Val<'a>> {
    const TYPES: &[&str] = &[
        "bool",
        "bytes",
        "double",
        "int",
        "list",
        "map",
        "null_type",
        "string",
        "type",
        "uint",
        "optional_type",
        "google.protobuf.Duration",
        "google.protobuf.Timestamp",
        "net.CIDR",
        "net.IP",
    ];
    TYPES.iter().find(|known| **known == name).map(|known| Val::Type(known))
}
