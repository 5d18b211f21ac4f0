//! The table of protobuf field numbers, `numbers.json.gz`. `schema/go_types.py` writes it and documents its format.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use skein_base::order::IntoMap as _;

static PACKED: &[u8] = include_bytes!("numbers.json.gz");

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// The field number.
    pub number: u32,
    /// The JSON name; see [`INLINE`] and [`WRAPPED`].
    pub name: Box<str>,
    /// Whether the field is singular, repeated or a map.
    pub cardinality: Cardinality,
    /// The type of the field's values.
    pub kind: Kind,
    /// Whether a zero value is kept in the JSON.
    pub keep_zero: bool,
}

/// Special name of a field whose own fields are inlined into the enclosing message.
pub const INLINE: &str = "";
/// Special name of the only field of a wrapper message.
pub const WRAPPED: &str = "*";

/// The cardinality of a protobuf field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cardinality {
    /// A singular field.
    Once,
    /// A repeated field.
    List,
    /// A map with string keys.
    Map,
}

/// The value type of a protobuf field.
#[derive(Debug)]
pub enum Kind {
    /// A string.
    Text,
    /// Bytes, base64 in JSON.
    Bytes,
    /// A boolean.
    Bool,
    /// An integer.
    Int,
    /// A floating-point number.
    Double,
    /// A message, by its definition's name.
    Message(Box<str>),
}

/// A table row: field number, name and type.
type Row = (u32, Box<str>, String);
type Table = BTreeMap<Box<str>, Box<[Field]>>;

fn table() -> &'static Table {
    static TABLE: OnceLock<Table> = OnceLock::new();
    TABLE.get_or_init(load)
}

/// Returns the fields of a message; `None` for one that is not in the table.
pub fn fields(definition: &str) -> Option<&'static [Field]> {
    table().get(definition).map(|fields| &**fields)
}

/// Iterates over all messages, for exhaustive tests.
#[cfg(test)]
pub fn all() -> impl Iterator<Item = (&'static str, &'static [Field])> {
    table().iter().map(|(name, fields)| (&**name, &**fields))
}

/// Finds a field by its number.
pub fn field(fields: &'static [Field], number: u32) -> Option<&'static Field> {
    fields.binary_search_by_key(&number, |f| f.number).ok().map(|at| &fields[at])
}

/// Decompresses the table (0.1 MB of text, about 2 ms) when the first protobuf body arrives.
fn load() -> Table {
    let text = crate::schema::decompress(PACKED);
    let rows: BTreeMap<Box<str>, Vec<Row>> =
        serde_json::from_str(&text).expect("the committed table is valid; a test reads it");
    rows.into_iter().map(|(name, rows)| (name, rows.into_iter().map(parse).collect())).into_map()
}

fn parse((number, name, kind): Row) -> Field {
    let (kind, keep_zero) = kind.strip_suffix('!').map_or((kind.as_str(), false), |kind| (kind, true));
    let (cardinality, kind) = match (kind.strip_prefix("[]"), kind.strip_prefix("{}")) {
        (Some(kind), _) => (Cardinality::List, kind),
        (_, Some(kind)) => (Cardinality::Map, kind),
        _ => (Cardinality::Once, kind),
    };
    let kind = match kind {
        "string" => Kind::Text,
        "bytes" => Kind::Bytes,
        "bool" => Kind::Bool,
        "int" => Kind::Int,
        "double" => Kind::Double,
        message => Kind::Message(message.into()),
    };
    Field { number, name, cardinality, kind, keep_zero }
}
