//! Serde helpers that store bytes in JSON as a base64 string, a quarter of the size of an array of numbers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};

/// Serde helpers for a single byte string.
pub mod one {
    use base64::Engine as _;
    use serde::Serializer;

    use super::{Deserializer, STANDARD};

    /// Serializes bytes as base64.
    ///
    /// # Errors
    /// Returns the serializer's error.
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    /// Deserializes bytes from base64.
    ///
    /// # Errors
    /// Fails if the value is not valid base64.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        super::text(deserializer)
    }
}

/// Serde helpers for a list of byte strings.
pub mod many {
    use base64::Engine as _;
    use serde::{Deserialize, Serializer};

    use super::{Deserializer, STANDARD};

    #[derive(Deserialize)]
    struct One(#[serde(deserialize_with = "super::text")] Vec<u8>);

    /// Serializes each element as base64.
    ///
    /// # Errors
    /// Returns the serializer's error.
    pub fn serialize<S: Serializer>(list: &[Vec<u8>], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().map(|bytes| STANDARD.encode(bytes)))
    }

    /// Deserializes each element from base64.
    ///
    /// # Errors
    /// Fails if an element is not valid base64.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
        Ok(Vec::<One>::deserialize(deserializer)?.into_iter().map(|one| one.0).collect())
    }
}

fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    STANDARD.decode(text).map_err(D::Error::custom)
}
