//! Conversion of a protobuf message to the equivalent JSON object.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Number;

use crate::raw::{MAX_DEPTH, Raw};

use super::numbers::{self, Cardinality, Field, INLINE, Kind, WRAPPED};
use super::values;
use super::wire::{Fields, Wire};

/// Maximum decoded size of a message, as the sum of fields, elements and string bytes. A larger message may decode to
/// its own size.
const MAX_EXPANSION: usize = 4 << 20;

/// An object's fields by name. A later occurrence of a field replaces the earlier one.
type Members = BTreeMap<&'static str, Raw>;

/// A message decoder with size and depth limits.
pub struct Reader {
    /// Remaining budget of fields, elements and bytes.
    left: usize,
    depth: usize,
}

impl Reader {
    /// Creates a decoder for a message of `length` bytes.
    pub fn new(length: usize) -> Self {
        Self { left: MAX_EXPANSION.max(length), depth: 0 }
    }

    /// Decodes a message as an object.
    ///
    /// # Errors
    /// A message if the input is malformed or exceeds a limit.
    pub fn object(&mut self, definition: &str, message: &[u8]) -> Result<Raw, String> {
        let fields = numbers::fields(definition).ok_or_else(|| format!("proto: no message {definition} is known"))?;
        let mut members = Members::new();
        self.members(fields, message, &mut members)?;
        // A wrapper message is represented by its only field.
        if fields.len() == 1 && &*fields[0].name == WRAPPED {
            return Ok(members.remove(WRAPPED).unwrap_or_else(|| Raw::List(Vec::new())));
        }
        Ok(Raw::Object(members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()))
    }

    fn members(&mut self, fields: &'static [Field], message: &[u8], out: &mut Members) -> Result<(), String> {
        if self.depth == MAX_DEPTH {
            return Err("exceeded max depth".into());
        }
        self.depth += 1;
        for read in Fields::of(message) {
            let (number, wire) = read?;
            // As upstream, skip unknown fields from later versions.
            if let Some(field) = numbers::field(fields, number) {
                self.member(field, wire, out)?;
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn member(&mut self, field: &'static Field, wire: Wire<'_>, out: &mut Members) -> Result<(), String> {
        let name = &*field.name;
        self.spend(1 + name.len())?;
        match (field.cardinality, &field.kind) {
            (Cardinality::Once, Kind::Message(inner)) if name == INLINE => {
                let fields = numbers::fields(inner).ok_or_else(|| format!("proto: no message {inner} is known"))?;
                return self.members(fields, wire.bytes()?, out);
            }
            (Cardinality::Once, kind) => {
                let value = self.value(kind, wire)?;
                // A message may stand for a scalar, such as `additionalProperties: false`.
                let is_present = matches!(kind, Kind::Message(_)) && value != Raw::Null;
                if field.keep_zero || is_present || !is_zero(&value) {
                    out.insert(name, value);
                } else {
                    out.remove(name);
                }
            }
            (Cardinality::List, kind) => {
                let items = self.items(kind, wire)?;
                if let Raw::List(list) = out.entry(name).or_insert_with(|| Raw::List(Vec::new())) {
                    list.extend(items);
                }
            }
            (Cardinality::Map, kind) => {
                let (key, value) = self.entry(kind, wire.bytes()?)?;
                if let Raw::Object(map) = out.entry(name).or_insert_with(|| Raw::Object(Vec::new())) {
                    map.push((key, value));
                }
            }
        }
        Ok(())
    }

    /// Decodes the items of a repeated field. Integers and booleans may be packed.
    fn items(&mut self, kind: &Kind, wire: Wire<'_>) -> Result<Vec<Raw>, String> {
        match (kind, wire) {
            (Kind::Int | Kind::Bool, Wire::Bytes(mut packed)) => {
                let mut items = Vec::new();
                while !packed.is_empty() {
                    let number = prost::encoding::decode_varint(&mut packed).map_err(|e| format!("proto: {e}"))?;
                    items.push(self.value(kind, Wire::Varint(number))?);
                }
                Ok(items)
            }
            _ => Ok(vec![self.value(kind, wire)?]),
        }
    }

    /// Decodes a map entry, which is a message with a key and a value. Missing parts get their zero value.
    fn entry(&mut self, kind: &Kind, entry: &[u8]) -> Result<(String, Raw), String> {
        let (mut key, mut value) = ("", None);
        for field in Fields::of(entry) {
            match field? {
                (1, wire) => key = wire.text()?,
                (2, wire) => value = Some(self.value(kind, wire)?),
                _ => {}
            }
        }
        let value = match (value, kind) {
            (Some(value), _) => value,
            (None, Kind::Text | Kind::Bytes) => Raw::String(String::new()),
            (None, Kind::Message(_)) => self.value(kind, Wire::Bytes(&[]))?,
            (None, Kind::Bool | Kind::Int | Kind::Double) => self.value(kind, Wire::Varint(0))?,
        };
        self.spend(key.len())?;
        Ok((key.to_owned(), value))
    }

    fn value(&mut self, kind: &Kind, wire: Wire<'_>) -> Result<Raw, String> {
        self.spend(1)?;
        Ok(match kind {
            Kind::Text => {
                let text = wire.text()?;
                self.spend(text.len())?;
                Raw::String(text.to_owned())
            }
            Kind::Bytes => {
                let bytes = wire.bytes()?;
                self.spend(bytes.len())?;
                Raw::String(STANDARD.encode(bytes))
            }
            Kind::Bool => Raw::Bool(wire.int()? != 0),
            Kind::Int => Raw::Number(wire.int()?.into()),
            Kind::Double => Raw::Number(Number::from_f64(wire.double()?).ok_or("proto: a number is not finite")?),
            Kind::Message(definition) => {
                let message = wire.bytes()?;
                match values::read(self, definition, message) {
                    Some(value) => value?,
                    None => self.object(definition, message)?,
                }
            }
        })
    }

    /// Charges `cost` to the size budget.
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn spend(&mut self, cost: usize) -> Result<(), String> {
        self.left = self.left.checked_sub(cost).ok_or("the message decodes to an object that is too large")?;
        Ok(())
    }
}

/// Returns whether Go omits `value` from its JSON output (`omitempty`).
fn is_zero(value: &Raw) -> bool {
    match value {
        Raw::Null | Raw::Bool(false) => true,
        Raw::String(text) => text.is_empty(),
        Raw::Number(number) => number.as_f64() == Some(0.0),
        _ => false,
    }
}
