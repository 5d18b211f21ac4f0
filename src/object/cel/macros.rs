//! CEL macro expansion: comprehensions, variable bindings and `has()`.

use super::expr::{Bind, Binding, Call, Comprehension, ComprehensionKind, Expr, SelectMode, SyntaxError};

/// Expands `call` if it is a macro, and otherwise returns it as a plain call.
pub fn expand(mut call: Call) -> Result<Expr, SyntaxError> {
    let count = call.args.len();
    let Some(target) = call.target.take() else {
        return if call.name == "has" && count == 1 { has(call) } else { Ok(Expr::Call(Box::new(call))) };
    };
    let is_cel_namespace = matches!(&target, Expr::Name(name) if name.name == "cel");
    // The number of iteration variables, and whether a filter precedes the body.
    let (kind, names, filtered) = match (call.name.as_str(), count) {
        ("bind", 3) if is_cel_namespace => return bind(call, None, Binding::Plain),
        ("optMap", 2) => return bind(call, Some(target), Binding::Optional),
        ("optFlatMap", 2) => return bind(call, Some(target), Binding::Flat),
        ("all", 2 | 3) => (ComprehensionKind::All, count - 1, false),
        ("exists", 2 | 3) => (ComprehensionKind::Exists, count - 1, false),
        ("exists_one" | "existsOne", 2 | 3) => (ComprehensionKind::ExistsOne, count - 1, false),
        ("map", 2 | 3) => (ComprehensionKind::Map, 1, count == 3),
        ("filter", 2) => (ComprehensionKind::Filter, 1, false),
        ("transformList", 3 | 4) => (ComprehensionKind::Map, 2, count == 4),
        ("transformMap", 3 | 4) => (ComprehensionKind::TransformMap, 2, count == 4),
        ("transformMapEntry", 3 | 4) => (ComprehensionKind::TransformMapEntry, 2, count == 4),
        ("sortBy", 2) => (ComprehensionKind::SortBy, 1, false),
        _ => {
            call.target = Some(target);
            return Ok(Expr::Call(Box::new(call)));
        }
    };
    let mut rest = call.args.split_off(names).into_iter();
    let names = call.args.into_iter().map(|arg| variable_name(call.at, arg)).collect::<Result<Vec<_>, _>>()?;
    let filter = if filtered { rest.next() } else { None };
    let body = rest.next().ok_or((call.at, "a body is missing".to_owned()))?;
    Ok(Expr::Loop(Box::new(Comprehension { kind, over: target, names, filter, body })))
}

fn has(mut call: Call) -> Result<Expr, SyntaxError> {
    match call.args.pop() {
        Some(Expr::Select(mut select)) if select.mode == SelectMode::Value => {
            (select.mode, select.at) = (SelectMode::Has, call.open);
            Ok(Expr::Select(select))
        }
        _ => Err((call.at, "invalid argument to has() macro".into())),
    }
}

/// Expands a binding macro. Its arguments are a name, the value (unless that is `target`) and a body.
fn bind(call: Call, target: Option<Expr>, kind: Binding) -> Result<Expr, SyntaxError> {
    let (at, mut args) = (call.at, call.args.into_iter());
    let missing = || (at, "an argument is missing".to_owned());
    let name = variable_name(at, args.next().ok_or_else(missing)?)?;
    let value = target.or_else(|| args.next()).ok_or_else(missing)?;
    let body = args.next().ok_or_else(missing)?;
    Ok(Expr::Bind(Box::new(Bind { name, value, body, kind })))
}

fn variable_name(at: usize, arg: Expr) -> Result<String, SyntaxError> {
    match arg {
        Expr::Name(name) => Ok(name.name),
        _ => Err((at, "argument must be a simple name".into())),
    }
}
