//! Completes the merged model: refuses what is still missing, adds defaults and drops what says nothing.

use super::expand::mismatch;
use super::shape::{Fields, Kind, Missing, Null, Shape};
use crate::diagnostic::Error;
use crate::load::node::{Data, Entries, Node, child_path};

/// Completes the value at `path`.
pub fn finish(node: &mut Node, shape: &Shape, path: &str) -> Result<(), Error> {
    match (&mut node.data, shape.kind) {
        (_, Kind::Any) => {}
        (Data::Null, _) if shape.null == Null::Refused => return Err(mismatch(node, shape, path)),
        (Data::Null, Kind::Record(_)) if shape.null == Null::Empty => node.data = Data::Map(Entries::new()),
        (Data::Null, _) if shape.null == Null::Empty => node.data = Data::Text(String::new()),
        (Data::List(items), Kind::List(shape)) => items.iter_mut().try_for_each(|item| finish(item, shape, path))?,
        (Data::Map(entries), kind) => {
            for (key, value) in entries {
                shape.child(key).map_or(Ok(()), |shape| finish(value, shape, &child_path(path, key)))?;
            }
            if let Kind::Record(fields) | Kind::Limit(fields) = kind {
                complete(node, fields, path)?;
                if let Data::Map(entries) = &mut node.data {
                    entries.retain(|key, value| shape.child(key).is_some_and(|shape| is_significant(value, shape)));
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn complete(record: &mut Node, fields: Fields, path: &str) -> Result<(), Error> {
    for (keys, shape) in fields.iter().filter(|(_, shape)| shape.missing != Missing::Allowed) {
        for key in keys.split(' ') {
            match shape.missing {
                _ if record.get(key).is_some() => {}
                Missing::Refused => return Err(record.error(format!("{path} lacks the key `{key}`"))),
                Missing::Text(text) => record.set(key, record.with_text(text)),
                Missing::True => record.set(key, record.with(Data::Bool(true))),
                Missing::Allowed | Missing::Implied => {}
            }
        }
    }
    Ok(())
}

/// Tells whether a value differs from a missing key.
fn is_significant(node: &Node, shape: &Shape) -> bool {
    match &node.data {
        Data::Null => shape.null == Null::Kept,
        _ if shape.keeps_zero => true,
        Data::Bool(value) => *value != (shape.missing == Missing::Implied),
        Data::Int(value) => *value != 0,
        Data::Float(value) => *value != 0.0,
        Data::Text(text) | Data::Time(text) => {
            !matches!((shape.kind, text.as_str()), (_, "") | (Kind::Bytes, "0") | (Kind::Duration, "0s"))
        }
        Data::List(items) => !items.is_empty(),
        Data::Map(entries) => !entries.is_empty(),
    }
}
