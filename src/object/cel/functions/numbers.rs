//! CEL arithmetic and numeric conversions.

use jiff::{SignedDuration, Timestamp};

use super::super::budget::{EvalError, EvalResult, no_overload};
use super::super::expr::Op;
use super::super::unordered;
use super::super::value::{Val, double};

/// Applies an arithmetic operator. `+` also concatenates strings, bytes and lists.
pub fn arithmetic<'a>(op: Op, left: &Val<'a>, right: &Val<'a>) -> EvalResult<'a> {
    match (left, right) {
        (Val::Int(a), Val::Int(b)) => int_arithmetic(op, *a, *b),
        (Val::Uint(a), Val::Uint(b)) => uint_arithmetic(op, *a, *b),
        (Val::Double(a), Val::Double(b)) => match op {
            Op::Add => Ok(Val::Double(a + b)),
            Op::Subtract => Ok(Val::Double(a - b)),
            Op::Multiply => Ok(Val::Double(a * b)),
            Op::Divide => Ok(Val::Double(a / b)),
            _ => no_overload(),
        },
        (Val::Text(a), Val::Text(b)) if op == Op::Add => Ok(Val::text(format!("{}{}", &**a, &**b))),
        (Val::Bytes(a), Val::Bytes(b)) if op == Op::Add => Ok(Val::Bytes([&**a, &**b].concat().into())),
        (Val::List(a), Val::List(b)) if op == Op::Add => Ok(match a.list_type() {
            Some(list_type) => Val::List(unordered::union(list_type, a, b)),
            None => Val::list(a.iter().chain(b.iter()).collect()),
        }),
        _ => time_arithmetic(op, left, right),
    }
}

fn int_arithmetic<'a>(op: Op, a: i64, b: i64) -> EvalResult<'a> {
    let found = match op {
        Op::Divide if b == 0 => return Err("division by zero".into()),
        Op::Modulo if b == 0 => return Err("modulus by zero".into()),
        Op::Add => a.checked_add(b),
        Op::Subtract => a.checked_sub(b),
        Op::Multiply => a.checked_mul(b),
        Op::Divide => a.checked_div(b),
        Op::Modulo => a.checked_rem(b),
        _ => return no_overload(),
    };
    found.map(Val::Int).ok_or("integer overflow".into())
}

fn uint_arithmetic<'a>(op: Op, a: u64, b: u64) -> EvalResult<'a> {
    let found = match op {
        Op::Divide if b == 0 => return Err("division by zero".into()),
        Op::Modulo if b == 0 => return Err("modulus by zero".into()),
        Op::Add => a.checked_add(b),
        Op::Subtract => a.checked_sub(b),
        Op::Multiply => a.checked_mul(b),
        Op::Divide => a.checked_div(b),
        Op::Modulo => a.checked_rem(b),
        _ => return no_overload(),
    };
    found.map(Val::Uint).ok_or("unsigned integer overflow".into())
}

fn time_arithmetic<'a>(op: Op, left: &Val<'a>, right: &Val<'a>) -> EvalResult<'a> {
    let moved = |time: &Timestamp, nanos: i64| {
        let moved = time.checked_add(SignedDuration::from_nanos(nanos)).ok();
        moved.map(Val::Time).ok_or("timestamp overflow".into())
    };
    let span = |nanos: Option<i64>| nanos.map(Val::Duration).ok_or("duration overflow".into());
    match (op, left, right) {
        (Op::Add, Val::Time(time), Val::Duration(nanos)) | (Op::Add, Val::Duration(nanos), Val::Time(time)) => {
            moved(time, *nanos)
        }
        (Op::Subtract, Val::Time(time), Val::Duration(nanos)) => moved(time, nanos.saturating_neg()),
        (Op::Subtract, Val::Time(a), Val::Time(b)) => span(i64::try_from(a.duration_since(*b).as_nanos()).ok()),
        (Op::Add, Val::Duration(a), Val::Duration(b)) => span(a.checked_add(*b)),
        (Op::Subtract, Val::Duration(a), Val::Duration(b)) => span(a.checked_sub(*b)),
        _ => no_overload(),
    }
}

/// Converts `value` to the type `name`: `int`, `uint`, `double` or `bool`.
pub fn convert<'a>(name: &str, value: &Val<'a>) -> EvalResult<'a> {
    let range = || EvalError::Error(format!("type conversion error from {:?} to {name:?}", value.type_name()));
    match (name, value) {
        ("bool", Val::Bool(value)) => Ok(Val::Bool(*value)),
        ("bool", Val::Text(text)) => match &**text {
            "true" | "TRUE" | "True" | "t" | "T" | "1" => Ok(Val::Bool(true)),
            "false" | "FALSE" | "False" | "f" | "F" | "0" => Ok(Val::Bool(false)),
            _ => Err(range()),
        },
        ("int", Val::Time(time)) => Ok(Val::Int(time.as_second())),
        ("int", Val::Text(text)) => text.parse().map(Val::Int).map_err(|_| range()),
        ("uint", Val::Text(text)) => text.parse().map(Val::Uint).map_err(|_| range()),
        ("double", Val::Text(text)) => text.parse().map(Val::Double).map_err(|_| range()),
        ("int", Val::Int(number)) => Ok(Val::Int(*number)),
        ("uint", Val::Uint(number)) => Ok(Val::Uint(*number)),
        ("int", Val::Uint(number)) => i64::try_from(*number).map(Val::Int).map_err(|_| range()),
        ("uint", Val::Int(number)) => u64::try_from(*number).map(Val::Uint).map_err(|_| range()),
        #[allow(clippy::cast_possible_truncation, reason = "the match guard checks the range")]
        ("int", Val::Double(number)) if number.abs() < 9.2e18 => Ok(Val::Int(*number as i64)),
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the match guard checks the range")]
        ("uint", Val::Double(number)) if (0.0..1.8e19).contains(number) => Ok(Val::Uint(*number as u64)),
        ("int" | "uint", Val::Double(_)) => Err(range()),
        ("double", _) => double(value).map(Val::Double).map_or_else(no_overload, Ok),
        _ => no_overload(),
    }
}
