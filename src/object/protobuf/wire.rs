//! The protobuf wire format, in which a message is a sequence of numbered values.

use prost::encoding::{WireType, decode_key, decode_varint};

/// An iterator over the fields of a message, in wire order.
pub struct Fields<'a> {
    rest: &'a [u8],
}

/// A field value by wire type, not yet interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire<'a> {
    /// A variable-length integer.
    Varint(u64),
    /// Eight bytes.
    Fixed64([u8; 8]),
    /// Four bytes.
    Fixed32([u8; 4]),
    /// A length-delimited value: a string, bytes, a message or a packed list of numbers.
    Bytes(&'a [u8]),
}

impl<'a> Fields<'a> {
    /// Creates an iterator over `message`. It ends after the first error.
    pub fn of(message: &'a [u8]) -> Self {
        Self { rest: message }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or("unexpected EOF")?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        Ok(self.take(N)?.try_into().expect("take returns exactly N bytes"))
    }

    fn field(&mut self) -> Result<(u32, Wire<'a>), String> {
        let decode_error = |e: prost::DecodeError| format!("proto: {e}");
        let (number, kind) = decode_key(&mut self.rest).map_err(decode_error)?;
        let value = match kind {
            WireType::Varint => Wire::Varint(decode_varint(&mut self.rest).map_err(decode_error)?),
            WireType::SixtyFourBit => Wire::Fixed64(self.array()?),
            WireType::ThirtyTwoBit => Wire::Fixed32(self.array()?),
            WireType::LengthDelimited => {
                let length = decode_varint(&mut self.rest).map_err(decode_error)?;
                Wire::Bytes(self.take(usize::try_from(length).map_err(|e| e.to_string())?)?)
            }
            WireType::StartGroup | WireType::EndGroup => return Err("proto: groups are not supported".into()),
        };
        Ok((number, value))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, Wire<'a>), String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.rest = &[];
        }
        Some(field)
    }
}

impl<'a> Wire<'a> {
    /// Returns the contents of a length-delimited value.
    ///
    /// # Errors
    /// If the value has another wire type.
    pub fn bytes(self) -> Result<&'a [u8], String> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            other => Err(format!("proto: wrong wire type: {other:?} is not length-delimited")),
        }
    }

    /// Returns the value as a string.
    ///
    /// # Errors
    /// If the value is not length-delimited or not valid UTF-8.
    pub fn text(self) -> Result<&'a str, String> {
        std::str::from_utf8(self.bytes()?).map_err(|e| format!("proto: string is not valid UTF-8: {e}"))
    }

    /// Returns a varint as a signed integer. Protobuf encodes negative numbers in two's complement.
    ///
    /// # Errors
    /// If the value has another wire type.
    pub fn int(self) -> Result<i64, String> {
        match self {
            Self::Varint(n) => Ok(n.cast_signed()),
            other => Err(format!("proto: wrong wire type: {other:?} is not an integer")),
        }
    }

    /// Returns the value as a floating-point number.
    ///
    /// # Errors
    /// If the value has another wire type.
    pub fn double(self) -> Result<f64, String> {
        match self {
            Self::Fixed64(bytes) => Ok(f64::from_le_bytes(bytes)),
            Self::Fixed32(bytes) => Ok(f32::from_le_bytes(bytes).into()),
            other => Err(format!("proto: wrong wire type: {other:?} is not a floating-point number")),
        }
    }
}
