//! The CEL `math` library.

use std::cmp::Ordering;

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::value::{Val, compare, double};

/// Calls the function `math.NAME`.
pub fn call<'a>(name: &str, args: &[Val<'a>]) -> EvalResult<'a> {
    match (name, args) {
        ("greatest" | "least", [Val::List(list)]) => extreme(name, list.iter().collect()),
        ("greatest" | "least", _) => extreme(name, args.to_vec()),
        ("sqrt", [number]) => double(number).map_or_else(no_overload, |number| Ok(Val::Double(number.sqrt()))),
        (_, [Val::Double(number)]) => of_double(name, *number),
        ("abs", [Val::Int(number)]) => number.checked_abs().map(Val::Int).ok_or("integer overflow".into()),
        ("abs", [Val::Uint(number)]) => Ok(Val::Uint(*number)),
        ("sign", [Val::Int(number)]) => Ok(Val::Int(number.signum())),
        ("sign", [Val::Uint(number)]) => Ok(Val::Uint((*number).min(1))),
        (_, [Val::Int(bits), rest @ ..]) => {
            bitwise(name, bits.cast_unsigned(), rest).map(|bits| Val::Int(bits.cast_signed()))
        }
        (_, [Val::Uint(bits), rest @ ..]) => bitwise(name, *bits, rest).map(Val::Uint),
        _ => no_overload(),
    }
}

fn extreme<'a>(name: &str, numbers: Vec<Val<'a>>) -> EvalResult<'a> {
    if numbers.iter().any(|number| double(number).is_none()) {
        return no_overload();
    }
    let wanted = Some(if name == "least" { Ordering::Less } else { Ordering::Greater });
    let best = numbers.into_iter().reduce(|best, next| if compare(&next, &best) == wanted { next } else { best });
    best.ok_or_else(|| EvalError::Error(format!("math.{name}(list) argument must not be empty")))
}

fn of_double<'a>(name: &str, number: f64) -> EvalResult<'a> {
    Ok(match name {
        "abs" => Val::Double(number.abs()),
        "ceil" => Val::Double(number.ceil()),
        "floor" => Val::Double(number.floor()),
        "round" => Val::Double(number.round()),
        "trunc" => Val::Double(number.trunc()),
        "sign" => Val::Double(if number == 0.0 { 0.0 } else { number.signum() }),
        "isInf" => Val::Bool(number.is_infinite()),
        "isNaN" => Val::Bool(number.is_nan()),
        "isFinite" => Val::Bool(number.is_finite()),
        _ => return no_overload(),
    })
}

fn bitwise(name: &str, bits: u64, args: &[Val<'_>]) -> Result<u64, EvalError> {
    let other = match args {
        [] if name == "bitNot" => return Ok(!bits),
        [Val::Int(offset)] if *offset < 0 && name.starts_with("bitShift") => {
            return Err(EvalError::Error(format!("math.{name}() negative offset: {offset}")));
        }
        [Val::Int(other)] => other.cast_unsigned(),
        [Val::Uint(other)] => *other,
        _ => return no_overload(),
    };
    let offset = u32::try_from(other).unwrap_or(u32::MAX);
    Ok(match name {
        "bitAnd" => bits & other,
        "bitOr" => bits | other,
        "bitXor" => bits ^ other,
        "bitShiftLeft" => bits.unbounded_shl(offset),
        "bitShiftRight" => bits.unbounded_shr(offset),
        _ => return no_overload(),
    })
}
