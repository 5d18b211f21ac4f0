//! Checks the keys and types of one document, and brings it into long syntax.
//!
//! Empty values and missing keys pass, since another file may fill them in.

use std::path::Path;

use super::merge;
use super::shape::{Kind, Merge, Shape, Short};
use crate::diagnostic::Error;
use crate::load::node::{Data, Node, Tag, child_path, quoted};
use crate::load::session::Session;
use crate::load::{paths, units};

/// Expands the value at `path`.
pub fn expand(session: &mut Session<'_>, node: &mut Node, shape: &Shape, path: &str) -> Result<(), Error> {
    if node.is_null() || matches!(shape.kind, Kind::Any) {
        return Ok(());
    }
    let is_template = session.options.no_interpolate && node.as_str().is_some_and(|text| text.contains('$'));
    if is_template && !matches!(shape.short, Short::Item | Short::Field(_)) {
        return Ok(());
    }
    lengthen(session, node, shape, path)?;
    match (&mut node.data, shape.kind) {
        (Data::List(items), Kind::List(item_shape)) => {
            items.iter_mut().try_for_each(|item| expand(session, item, item_shape, path))?;
            if let Merge::Unique(identity) = shape.merge {
                items.iter_mut().for_each(clean_mount_target);
                merge::deduplicate(items, identity);
            }
        }
        (Data::Map(entries), Kind::Map(_) | Kind::Named(_) | Kind::Record(_) | Kind::Limit(_)) => {
            for (key, value) in entries.iter_mut().filter(|(_, value)| value.tag != Tag::Reset) {
                let value_shape = shape_of(shape, key, path).map_err(|message| value.error(message))?;
                session.spend(&value.at, 0, path.len() / 8)?;
                expand(session, value, value_shape, &child_path(path, key))?;
            }
        }
        _ => node.data = typed(node, shape.kind).ok_or_else(|| mismatch(node, shape, path))?,
    }
    Ok(())
}

/// Reports a value of the wrong type.
pub fn mismatch(node: &Node, shape: &Shape, path: &str) -> Error {
    let needs_quotes = matches!(shape.kind, Kind::Text) && node.scalar_text().is_some();
    let hint = if needs_quotes { "; put it in quotes" } else { "" };
    // A string in the place of `environment` may be a password.
    let is_private = matches!(shape.kind, Kind::Map(_)) && node.as_str().is_some();
    let found = if is_private { "a string".to_owned() } else { node.describe() };
    node.error(format!("{path} must be {}, but is {found}{hint}", shape.describe()))
}

fn lengthen(session: &mut Session<'_>, node: &mut Node, shape: &Shape, path: &str) -> Result<(), Error> {
    match shape.short {
        Short::Item if node.scalar_text().is_some() => node.data = Data::List(vec![node.clone()]),
        Short::Field(key) if node.as_str().is_some() => {
            let value = node.with(node.data.clone());
            node.data = node.with_fields(&[]).data;
            node.set(key, value);
        }
        Short::Custom(rewrite) => rewrite(session, node, path)?,
        _ => {}
    }
    Ok(())
}

/// Makes `/data/` and `/data` the same mount.
fn clean_mount_target(item: &mut Node) {
    if item.get("type").is_some() && !item.field("target").is_empty() {
        let target = paths::join(Path::new(""), Path::new(item.field("target")));
        item.each(&["target"], &mut |node| node.data = Data::Text(target.to_string_lossy().into_owned()));
    }
}

fn shape_of(parent: &Shape, key: &str, path: &str) -> Result<&'static Shape, String> {
    let is_name = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if matches!(parent.kind, Kind::Named(_)) && !is_name {
        return Err(format!(
            "{path} has the name {}, but a name has only letters, digits, `.`, `_` and `-`",
            quoted(key)
        ));
    }
    let owner = if path.is_empty() { "the top level" } else { path };
    parent.child(key).ok_or_else(|| format!("{owner} has the unknown key {}", quoted(key)))
}

/// Converts a scalar. A variable always gives a string, so every type can be written as one.
fn typed(node: &Node, kind: Kind) -> Option<Data> {
    let text = node.scalar_text()?;
    let integer = || if let Data::Float(_) = node.data { node.to_json().as_i64() } else { text.parse().ok() };
    Some(match kind {
        Kind::Text => Data::Text(node.as_str()?.to_owned()),
        Kind::Scalar => Data::Text(text),
        Kind::Choice(words) => words.split(' ').any(|word| word == text).then_some(Data::Text(text))?,
        Kind::Bool => Data::Bool(boolean(&text)?),
        Kind::Int(low, high) => Data::Int(integer().filter(|value| (low..=high).contains(value))?),
        Kind::Limit(_) => Data::Int(integer()?),
        // Compose keeps these in 32 bits.
        Kind::Float => Data::Float(text.parse::<f32>().ok().filter(|v| v.is_finite())?.to_string().parse().ok()?),
        Kind::Bytes => Data::Text(integer().or_else(|| units::bytes(&text))?.to_string()),
        Kind::Duration => Data::Text(units::duration_text(units::duration(&text)?)),
        Kind::Mode => {
            let radix = if node.as_str().is_some() { 8 } else { 10 };
            Data::Text(format!("0{:o}", u32::from_str_radix(&text, radix).ok()?))
        }
        Kind::List(_) | Kind::Map(_) | Kind::Named(_) | Kind::Record(_) | Kind::Any => return None,
    })
}

fn boolean(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}
