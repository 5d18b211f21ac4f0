//! CEL list and set functions.

use std::cmp::Ordering;

use skein_base::order::Order as _;

use super::super::budget::{Budget, EvalError, EvalResult, no_overload};
use super::super::eval::Evaluator;
use super::super::expr::Op;
use super::super::unordered;
use super::super::value::{List, Val, compare, values_equal};
use super::{arithmetic, count};

/// Calls a function whose receiver or first argument is a list.
pub fn call<'a>(evaluator: &mut Evaluator<'a, '_>, name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
    let Some(Val::List(list)) = values.first() else { return no_overload() };
    match name {
        "size" => return Ok(count(list.len())),
        "first" => return Ok(Val::optional(list.at(0))),
        "last" => return Ok(Val::optional(list.len().checked_sub(1).and_then(|last| list.at(last)))),
        _ => {}
    }
    evaluator.budget.spend(list.len() as u64 + values[0].weight())?;
    match (name, &values[1..]) {
        ("isSorted", []) => is_sorted(list),
        ("sum", []) => sum(list),
        ("min", []) => extreme(list, Ordering::Less),
        ("max", []) => extreme(list, Ordering::Greater),
        ("indexOf", [wanted]) => Ok(index_value(list.iter().position(|item| values_equal(&item, wanted)))),
        ("lastIndexOf", [wanted]) => {
            let items: Vec<_> = list.iter().collect();
            Ok(index_value(items.iter().rposition(|item| values_equal(item, wanted))))
        }
        ("includes", [wanted]) => Ok(Val::Bool(list.iter().any(|item| values_equal(&item, wanted)))),
        ("distinct", []) => Ok(Val::list(unordered::distinct(list))),
        ("reverse", []) => Ok(Val::list((0..list.len()).rev().filter_map(|at| list.at(at)).collect())),
        ("sort", []) => sorted(evaluator.budget, list.iter().map(|item| (item.clone(), item)).collect()),
        ("slice", [Val::Int(from), Val::Int(to)]) => slice(list, *from, *to),
        ("flatten", [Val::Int(..0)]) => Err("level must be non-negative".into()),
        ("flatten", [Val::Int(depth)]) => Ok(Val::list(flattened(list, *depth))),
        ("flatten", []) => Ok(Val::list(flattened(list, 1))),
        ("optional.unwrap" | "unwrapOpt", []) => unwrapped(list),
        ("join", []) => join(evaluator, list, ""),
        ("join", [Val::Text(separator)]) => join(evaluator, list, separator),
        ("sets.contains", [Val::List(other)]) => contains_all(evaluator, list, other),
        ("sets.equivalent", [Val::List(other)]) => match contains_all(evaluator, list, other)? {
            Val::Bool(true) => contains_all(evaluator, other, list),
            no => Ok(no),
        },
        ("sets.intersects", [Val::List(other)]) => {
            evaluator.budget.spend((list.len() as u64).saturating_mul(other.len() as u64))?;
            Ok(Val::Bool(list.iter().any(|item| other.iter().any(|o| values_equal(&item, &o)))))
        }
        _ => no_overload(),
    }
}

/// Returns the integers from zero up to `end`.
pub fn range<'a>(budget: &mut Budget, end: i64) -> EvalResult<'a> {
    budget.spend(u64::try_from(end).unwrap_or_default())?;
    Ok(Val::list((0..end).map(Val::Int).collect()))
}

/// Returns the second element of each pair, in the order of the first.
pub fn sorted<'a>(budget: &mut Budget, mut pairs: Vec<(Val<'a>, Val<'a>)>) -> EvalResult<'a> {
    let rounds = u64::from(pairs.len().max(1).ilog2());
    pairs.iter().try_for_each(|(key, _)| budget.spend(rounds * (1 + key.weight())))?;
    // The sort needs a total order, which mixed types and NaN lack.
    for (key, _) in &pairs {
        if compare(key, key).is_none() {
            return Err("list elements must be comparable".into());
        }
        if key.type_name() != pairs[0].0.type_name() {
            return Err("list elements must have the same type".into());
        }
    }
    pairs.order_by(|(a, _), (b, _)| compare(a, b).unwrap_or(Ordering::Equal));
    Ok(Val::list(pairs.into_iter().map(|(_, item)| item).collect()))
}

fn slice<'a>(list: &List<'a>, from: i64, to: i64) -> EvalResult<'a> {
    let why = match (usize::try_from(from), usize::try_from(to)) {
        (Ok(from), Ok(to)) if from > to => "start index must be less than or equal to end index".to_owned(),
        (Ok(_), Ok(to)) if to > list.len() => format!("list is length {}", list.len()),
        (Ok(from), Ok(to)) => return Ok(Val::list((from..to).filter_map(|at| list.at(at)).collect())),
        _ => "negative indexes not supported".to_owned(),
    };
    Err(EvalError::Error(format!("cannot slice({from}, {to}), {why}")))
}

fn flattened<'a>(list: &List<'a>, depth: i64) -> Vec<Val<'a>> {
    let mut found = Vec::new();
    for item in list.iter() {
        match item {
            Val::List(inner) if depth > 0 => found.extend(flattened(&inner, depth - 1)),
            other => found.push(other),
        }
    }
    found
}

/// Returns the values of the optionals that have one.
fn unwrapped<'a>(list: &List<'a>) -> EvalResult<'a> {
    let values = list.iter().filter_map(|item| match item {
        Val::Optional(value) => value.map(|value| Ok((*value).clone())),
        _ => Some(no_overload()),
    });
    values.collect::<Result<_, _>>().map(Val::list)
}

fn index_value<'a>(at: Option<usize>) -> Val<'a> {
    at.map_or(Val::Int(-1), count)
}

/// Returns whether `list` contains every element of `part`.
fn contains_all<'a>(evaluator: &mut Evaluator<'a, '_>, list: &List<'a>, part: &List<'a>) -> EvalResult<'a> {
    evaluator.budget.spend((list.len() as u64).saturating_mul(part.len() as u64))?;
    Ok(Val::Bool(part.iter().all(|wanted| list.iter().any(|item| values_equal(&item, &wanted)))))
}

fn is_sorted<'a>(list: &List<'a>) -> EvalResult<'a> {
    let items: Vec<_> = list.iter().collect();
    for pair in items.windows(2) {
        match compare(&pair[0], &pair[1]) {
            Some(Ordering::Greater) => return Ok(Val::Bool(false)),
            Some(_) => {}
            None => return no_overload(),
        }
    }
    Ok(Val::Bool(true))
}

fn sum<'a>(list: &List<'a>) -> EvalResult<'a> {
    let mut items = list.iter();
    let Some(first) = items.next() else { return Ok(Val::Int(0)) };
    items.try_fold(first, |total, item| match (&total, &item) {
        (Val::Int(_) | Val::Uint(_) | Val::Double(_) | Val::Duration(_), _) => arithmetic(Op::Add, &total, &item),
        _ => no_overload(),
    })
}

fn extreme<'a>(list: &List<'a>, wanted: Ordering) -> EvalResult<'a> {
    let mut items = list.iter();
    let word = if wanted == Ordering::Less { "min" } else { "max" };
    let first = items.next().ok_or_else(|| EvalError::Error(format!("{word} called on empty list")))?;
    items.try_fold(first, |best, item| match compare(&item, &best) {
        Some(order) if order == wanted => Ok(item),
        Some(_) => Ok(best),
        None => no_overload(),
    })
}

fn join<'a>(evaluator: &mut Evaluator<'a, '_>, list: &List<'a>, separator: &str) -> EvalResult<'a> {
    evaluator.budget.spend((list.len() as u64).saturating_mul(separator.len() as u64) / 10)?;
    let mut found = String::new();
    for (at, item) in list.iter().enumerate() {
        let Val::Text(text) = item else { return no_overload() };
        if at > 0 {
            found.push_str(separator);
        }
        found.push_str(&text);
    }
    Ok(Val::text(found))
}
