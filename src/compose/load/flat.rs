//! Reads another program's YAML or TOML file as a list of dotted keys, within the limits of a Compose file.

use std::collections::BTreeMap;

use toml::de::{DeTable, DeValue};

use super::node::{Data, Node, child_path};
use super::options::Options;
use super::session::{Session, check_depth, printable};
use super::syntax;
use crate::diagnostic::{Error, Position};

/// Ends each item of a list in [`Setting::value`]. A comma would not do, since items may contain one.
pub const ITEM_END: char = '\u{1f}';

/// One leaf of a file.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The keys that lead to it, joined by dots.
    pub key: String,
    /// A scalar or a list of scalars. `None` for null, and for an empty mapping or list.
    pub value: Option<String>,
    /// Its line.
    pub at: Position,
}

/// Returns the leaves of `text`, which is the file at `file`.
///
/// # Errors
/// Fails if the text is invalid, or expands beyond the limits.
pub fn parse(file: &Position, text: &str, is_toml: bool) -> Result<Vec<Setting>, Error> {
    let (options, files, mut settings) = (Options::default(), BTreeMap::new(), Vec::new());
    let mut session = Session::new(&options, &files);
    let documents =
        if is_toml { parse_toml(file, text) } else { syntax::yaml::parse(&mut session, file, text.as_bytes()) };
    let documents = documents.map_err(|error| Error::new(error.at, printable(&error.message)))?;
    if let Some(first) = documents.first() {
        flatten(&mut session, first, String::new(), &mut settings)?;
    }
    Ok(settings)
}

fn flatten(session: &mut Session<'_>, node: &Node, key: String, out: &mut Vec<Setting>) -> Result<(), Error> {
    session.spend(&node.at, 1, key.len())?;
    let value = match &node.data {
        Data::Map(entries) if !entries.is_empty() => {
            return entries.iter().try_for_each(|(name, it)| flatten(session, it, child_path(&key, name), out));
        }
        Data::List(items) if items.iter().any(|item| item.scalar_text().is_none()) => {
            let mut items = items.iter().enumerate();
            return items.try_for_each(|(index, item)| flatten(session, item, format!("{key}[{index}]"), out));
        }
        Data::List(items) if !items.is_empty() => {
            items.iter().map(|item| Some(format!("{}{ITEM_END}", item.scalar_text()?))).collect()
        }
        _ => node.scalar_text(),
    };
    out.push(Setting { key, value, at: node.at.clone() });
    Ok(())
}

fn parse_toml(file: &Position, text: &str) -> Result<Vec<Node>, Error> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let place = |offset| Position { line: line_ends.partition_point(|end| *end < offset) as u32 + 1, ..file.clone() };
    let table = DeTable::parse(text).map_err(|error| {
        Error::new(place(error.span().map_or(0, |span| span.start)), format!("invalid TOML: {}", error.message()))
    })?;
    Ok(vec![toml_node(&DeValue::Table(table.into_inner()), file.clone(), &place, 0)?])
}

fn toml_node(
    value: &DeValue<'_>,
    at: Position,
    place: &dyn Fn(usize) -> Position,
    depth: usize,
) -> Result<Node, Error> {
    check_depth(&at, depth, "values")?;
    let child = |it: &toml::Spanned<DeValue<'_>>| toml_node(it.get_ref(), place(it.span().start), place, depth + 1);
    let data = match value {
        DeValue::String(text) => Data::Text(text.to_string()),
        DeValue::Integer(number) => Data::Text(number.to_string()),
        DeValue::Float(number) => Data::Text(number.to_string()),
        DeValue::Datetime(time) => Data::Text(time.to_string()),
        DeValue::Boolean(is_set) => Data::Bool(*is_set),
        DeValue::Array(items) => Data::List(items.iter().map(child).collect::<Result<_, _>>()?),
        DeValue::Table(table) => {
            let mut entries = BTreeMap::new();
            for (key, value) in table {
                entries.insert(key.get_ref().to_string(), child(value)?);
            }
            Data::Map(entries)
        }
    };
    Ok(Node::new(at, data))
}
