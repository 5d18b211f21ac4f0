//! YAML as upstream reads it: with go-yaml's resolution of scalars, aliases and merge keys, converted to JSON.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use granit_parser::{Event, Parser, ScalarStyle, ScanError, Span};
use serde_json::Number;

use super::{MAX_DEPTH, MAX_REPORTED, Raw, text};
use crate::go_base64::STANDARD;

/// Maximum size of a document after alias expansion, as the sum of nodes and string bytes. A larger document may expand
/// to twice its own size.
const MAX_EXPANSION: usize = 4 << 20;

/// The rules by which an unquoted scalar becomes a boolean or a number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// go-yaml v2, which follows YAML 1.1.
    Go,
    /// The core schema of YAML 1.2.
    Core,
}

/// Parses the first document of `body`. Also returns a message for each repeated key.
pub fn parse(body: &[u8], dialect: Dialect) -> Result<(Raw, Vec<String>), String> {
    let text = text::of_yaml(body)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let mut events = Parser::new_from_str_with_options(text, options);
    let left = MAX_EXPANSION.max(2 * body.len());
    let mut reader =
        Reader { events: &mut events, dialect, anchors: BTreeMap::new(), left, line: 0, repeated: Vec::new() };
    loop {
        match reader.next()? {
            Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
            Event::StreamEnd { .. } => return Ok((Raw::Null, Vec::new())),
            first => {
                let root = reader.node(first, 0)?;
                // Reports a syntax error after the root node.
                return reader.next().map(|_| (root, reader.repeated));
            }
        }
    }
}

struct Reader<'a, 'text> {
    events: &'a mut dyn Iterator<Item = Result<(Event<'text>, Span), ScanError>>,
    dialect: Dialect,
    /// Anchored nodes by id.
    anchors: BTreeMap<usize, Raw>,
    /// Remaining budget of nodes and string bytes.
    left: usize,
    /// The line on which the last event starts.
    line: usize,
    repeated: Vec<String>,
}

impl<'text> Reader<'_, 'text> {
    fn next(&mut self) -> Result<Event<'text>, String> {
        let event = self.events.next().ok_or("unexpected end of the document")?;
        let (event, span) = event.map_err(|e| format!("line {}: {}", e.marker().line(), e.info()))?;
        self.line = span.start.line();
        Ok(event)
    }

    fn node(&mut self, first: Event<'text>, depth: usize) -> Result<Raw, String> {
        let (anchor, node) = match first {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let tag = tag.as_ref().map(|tag| tag.core_suffix().unwrap_or_else(|| tag.suffix()));
                (anchor_id, scalar(&value, style, tag, self.dialect)?)
            }
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).ok_or("anchor value contains itself")?;
                charge(node, depth, &mut self.left)?;
                return Ok(node.clone());
            }
            _ if depth == MAX_DEPTH => return Err("exceeded max depth".into()),
            Event::SequenceStart { anchor_id, .. } => (anchor_id, self.list(depth + 1)?),
            Event::MappingStart { anchor_id, .. } => (anchor_id, self.map(depth + 1)?),
            _ => return Err("did not find expected node content".into()),
        };
        if anchor != 0 {
            charge(&node, depth, &mut self.left)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Raw, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } => return Ok(Raw::List(items)),
                first => items.push(self.node(first, depth)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Raw, String> {
        let (mut members, mut merged, mut seen) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        loop {
            let first = self.next()?;
            let is_merge = match &first {
                Event::MappingEnd { .. } => return Ok(Raw::Object(without_overridden(members, &merged))),
                Event::Scalar { value, style, .. } => value == "<<" && matches!(style, ScalarStyle::Plain { .. }),
                _ => false,
            };
            let (key_line, name) = (self.line, self.node(first, depth)?);
            let (is_string, name) = (name.as_str().is_some(), key(name)?);
            let first = self.next()?;
            // go-yaml names the line of the value. For it, an empty or a block scalar starts right after the key.
            let line = match &first {
                Event::Scalar { style: ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. }, .. } => key_line,
                Event::Scalar { value, .. } if matches!(&**value, "" | "~") => key_line,
                _ => self.line,
            };
            let value = self.node(first, depth)?;
            if is_merge {
                let added = merge_sources(value)?;
                merged.extend(added.iter().map(|(name, _)| name.clone()));
                members.extend(added);
            } else {
                if !seen.insert(name.clone()) && !merged.contains(&name) && self.repeated.len() < MAX_REPORTED {
                    let shown = if is_string { format!("{name:?}") } else { name.clone() };
                    self.repeated.push(format!("line {line}: key {shown} already set in map"));
                }
                members.push((name, value));
            }
        }
    }
}

/// Charges a copy of `node` at `depth` to the budget `left`.
fn charge(node: &Raw, depth: usize, left: &mut usize) -> Result<(), String> {
    let spend = |left: &mut usize, cost| {
        left.checked_sub(cost).map(|rest| *left = rest).ok_or_else(|| "document contains excessive aliasing".to_owned())
    };
    spend(left, 1 + node.as_str().map_or(0, str::len))?;
    match node {
        Raw::List(_) | Raw::Object(_) if depth == MAX_DEPTH => Err("exceeded max depth".into()),
        Raw::List(items) => items.iter().try_for_each(|item| charge(item, depth + 1, left)),
        Raw::Object(members) => members.iter().try_for_each(|(name, value)| {
            spend(left, name.len())?;
            charge(value, depth + 1, left)
        }),
        _ => Ok(()),
    }
}

/// Returns the members that `<<` merges in. The last occurrence of a name wins, so a list of maps is reversed.
fn merge_sources(value: Raw) -> Result<Vec<(String, Raw)>, String> {
    let maps = if let Raw::List(maps) = value { maps } else { vec![value] };
    let mut members = Vec::new();
    for map in maps.into_iter().rev() {
        let Raw::Object(more) = map else {
            return Err("map merge requires map or sequence of maps as the value".into());
        };
        members.extend(more);
    }
    Ok(members)
}

/// Keeps only the last occurrence of each `merged` name: overriding a merged key does not make it a duplicate.
fn without_overridden(members: Vec<(String, Raw)>, merged: &BTreeSet<String>) -> Vec<(String, Raw)> {
    let mut seen = BTreeSet::new();
    let mut kept: Vec<_> =
        members.into_iter().rev().filter(|(name, _)| merged.get(name).is_none_or(|name| seen.insert(name))).collect();
    kept.reverse();
    kept
}

fn key(node: Raw) -> Result<String, String> {
    match node {
        Raw::String(text) => Ok(text),
        Raw::Bool(flag) => Ok(flag.to_string()),
        Raw::Number(number) => Ok(number.to_string()),
        Raw::Null | Raw::List(_) | Raw::Object(_) => Err("invalid map key: not a string, number or boolean".into()),
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&str>, dialect: Dialect) -> Result<Raw, String> {
    match tag {
        Some("binary") => {
            let bytes = STANDARD.decode(text.split_whitespace().collect::<String>());
            let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
            Ok(Raw::String(String::from_utf8_lossy(&bytes).into_owned()))
        }
        Some("null" | "bool" | "int" | "float") => resolve(text, dialect),
        None if matches!(style, ScalarStyle::Plain { .. }) => resolve(text, dialect),
        _ => Ok(Raw::String(text.to_owned())),
    }
}

/// Gives an unquoted scalar its type.
fn resolve(text: &str, dialect: Dialect) -> Result<Raw, String> {
    let is_go = dialect == Dialect::Go;
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Raw::Null,
        "true" | "True" | "TRUE" => Raw::Bool(true),
        "false" | "False" | "FALSE" => Raw::Bool(false),
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" if is_go => Raw::Bool(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" if is_go => Raw::Bool(false),
        _ if matches!(text.trim_start_matches(['+', '-']), ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") => {
            return Err(format!("{text} is not a JSON number"));
        }
        _ => number(text, dialect).map_or_else(|| Raw::String(text.to_owned()), Raw::Number),
    })
}

fn number(text: &str, dialect: Dialect) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let has_leading_zero =
        unsigned.len() > 1 && unsigned.starts_with('0') && unsigned.bytes().all(|b| b.is_ascii_digit());
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        || (dialect == Dialect::Core && (has_leading_zero || text.contains('_')))
    {
        return None;
    }
    let digits = unsigned.replace('_', "").to_ascii_lowercase();
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let (rest, radix) = prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)))?;
    if let Some(integer) = u64::from_str_radix(rest, radix).ok().filter(|_| !rest.starts_with('+')) {
        return Number::from_i128(i128::from(sign) * i128::from(integer));
    }
    let float = f64::from(sign) * digits.parse::<f64>().ok()?;
    // Go writes a whole float without a fraction, so that it also fits an integer field.
    float.to_string().parse::<i64>().map_or_else(|_| Number::from_f64(float), |whole| Some(whole.into()))
}

/// Returns whether upstream reads the unquoted `text` as a string.
pub fn is_string(text: &str) -> bool {
    matches!(resolve(text, Dialect::Go), Ok(Raw::String(_)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(text: &str) -> Value {
        Raw::yaml(text.as_bytes()).unwrap().into_value()
    }

    #[test]
    fn scalars_resolve_as_in_go() {
        let text =
            "[no, On, 'no', !!str yes, 0400, 0o17, 0x1F, 1_000, 08, 1e3, -.5, 1.2.3, 12:30, 2025-01-02, ~, 500m]";
        let expected = json!([
            false,
            true,
            "no",
            "yes",
            256,
            15,
            31,
            1000,
            8,
            1000,
            -0.5,
            "1.2.3",
            "12:30",
            "2025-01-02",
            null,
            "500m"
        ]);
        assert_eq!(read(text), expected);
        assert_eq!(Raw::yaml_1_2(b"[yes, 0400, 1_0, 7]").unwrap().into_value(), json!(["yes", "0400", "1_0", 7]));
    }

    #[test]
    fn merge_keys_are_expanded_without_duplicates() {
        let raw = Raw::yaml(b"a: &a {p: 1, q: 1}\nb: &b {q: 2, r: 2}\nc:\n  <<: [*a, *b]\n  p: 3\n").unwrap();
        assert_eq!(raw.duplicates(), [""; 0]);
        assert_eq!(raw.into_value()["c"], json!({"p": 3, "q": 1, "r": 2}));
    }

    #[test]
    fn a_repeated_key_is_reported_at_the_line_of_its_value() {
        let (raw, repeated) = Raw::yaml_checked(b"a: 1\na:\n  7: x\n  7:\n\na: |\n  text\n").unwrap();
        let expected = ["4: key 7", "3: key \"a\"", "6: key \"a\""].map(|it| format!("line {it} already set in map"));
        assert_eq!(repeated, expected);
        assert_eq!(raw, Raw::from(json!({"a": "text\n"})));
        assert_eq!(Raw::yaml_checked(b"a: 1\na:\n  2").unwrap().1, ["line 3: key \"a\" already set in map"]);
    }

    #[test]
    fn files_as_people_write_them_are_read() {
        assert_eq!(read("\u{feff}a: |\r\n  one\r\n  two\r\n---\r\n"), json!({"a": "one\ntwo\n"}));
        assert_eq!(read("a:\n  b: [\n  1,\n  ]\n  c: |\n    end"), json!({"a": {"b": [1], "c": "end"}}));
        assert_eq!(read("a:\nb: 1\n---\nc: 2\n"), json!({"a": null, "b": 1}));
    }

    #[test]
    fn aliases_cannot_recurse_or_exceed_the_depth() {
        assert_eq!(Raw::yaml(b"&a [*a]").unwrap_err(), "anchor value contains itself");
        let (open, close) = ("[".repeat(60), "]".repeat(60));
        let deep = format!("a: &a {open}{close}\nb: {open}*a{close}");
        assert_eq!(Raw::yaml(deep.as_bytes()).unwrap_err(), "exceeded max depth");
    }
}
