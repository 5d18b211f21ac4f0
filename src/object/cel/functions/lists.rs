//! CEL list and set functions.

use std::cmp::Ordering;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::eval::Evaluator;
use super::super::expr::Op;
use super::super::value::{List, Val, compare, values_equal};
use super::{arithmetic, count};

/// Calls a function whose receiver or first argument is a list.
pub fn call<'a>(evaluator: &mut Evaluator<'a, '_>, name: &str, values: &[Val<'a>]) -> EvalResult<'a> {
    let Some(Val::List(list)) = values.first() else { return no_overload() };
    if name == "size" {
        return Ok(count(list.len()));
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
