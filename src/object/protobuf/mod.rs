//! Decoding of protobuf bodies (`application/vnd.kubernetes.protobuf`), which typed clients such as kubectl's
//! generators and Helm's Secret storage send.
//!
//! The result is a [`Raw`] document, as if the client had sent JSON, so all later processing is shared. The decoder has
//! no per-kind code: field numbers come from a table that `schema/go_types.py` builds from upstream's messages. Nesting depth
//! and output size are limited.

pub mod encode;
mod message;
mod numbers;
#[cfg(test)]
mod tests;
mod values;
mod wire;

use super::raw::{MAX_DEPTH, Raw};

use message::Reader;
use wire::Fields;

/// The media type.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// Magic prefix of a protobuf body.
const MAGIC: &[u8] = b"k8s\0";

/// The `runtime.Unknown` envelope of a body: an encoded object and its declared type.
#[derive(Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// `group/version`, or the version alone for core; may be empty.
    pub api_version: &'a str,
    /// The kind; may be empty.
    pub kind: &'a str,
    /// The encoded object.
    message: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Parses a body: the four-byte magic prefix followed by upstream's `runtime.Unknown`.
    ///
    /// # Errors
    /// A message if the body is malformed.
    pub fn open(body: &'a [u8]) -> Result<Self, String> {
        let rest = body.strip_prefix(MAGIC).ok_or("provided data does not appear to be a protobuf message")?;
        let mut envelope = Envelope { api_version: "", kind: "", message: &[] };
        for field in Fields::of(rest) {
            match field? {
                (1, value) => envelope.read_type_meta(value.bytes()?)?,
                (2, value) => envelope.message = value.bytes()?,
                // Upstream supports no content encoding, and no client sends one.
                (3, value) if !value.bytes()?.is_empty() => return Err("unknown content encoding".into()),
                _ => {}
            }
        }
        Ok(envelope)
    }

    fn read_type_meta(&mut self, type_meta: &'a [u8]) -> Result<(), String> {
        for field in Fields::of(type_meta) {
            match field? {
                (1, value) => self.api_version = value.text()?,
                (2, value) => self.kind = value.text()?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Decodes the message as `definition`, such as `io.k8s.api.core.v1.Pod`. `apiVersion` and `kind` come from the
    /// envelope.
    ///
    /// # Errors
    /// A message if the body is malformed, nested too deeply, or expands to too large an object.
    pub fn read(&self, definition: &str) -> Result<Raw, String> {
        let mut members = vec![("kind".to_owned(), Raw::String(self.kind.to_owned()))];
        members.push(("apiVersion".to_owned(), Raw::String(self.api_version.to_owned())));
        if let Raw::Object(read) = Reader::new(self.message.len()).object(definition, self.message)? {
            members.extend(read);
        }
        let object = Raw::Object(members);
        // Lists and embedded JSON also count toward the depth.
        if nesting(&object) > MAX_DEPTH { Err("exceeded max depth".into()) } else { Ok(object) }
    }

    /// Returns an object with only the envelope's `apiVersion` and `kind`.
    pub fn type_meta(&self) -> Raw {
        let text = |text: &str| Raw::String(text.to_owned());
        Raw::Object(vec![("kind".into(), text(self.kind)), ("apiVersion".into(), text(self.api_version))])
    }
}

fn nesting(raw: &Raw) -> usize {
    match raw {
        Raw::List(items) => 1 + items.iter().map(nesting).max().unwrap_or_default(),
        Raw::Object(members) => 1 + members.iter().map(|(_, value)| nesting(value)).max().unwrap_or_default(),
        _ => 0,
    }
}
