//! Lenient parsing of hand-edited config files: text encodings, quoted numbers and comma-separated lists.

// This module reads the config file, so it needs file I/O.
#![allow(clippy::disallowed_methods)]

use std::io;
use std::path::Path;

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};
use serde_yaml_ng::Value;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark. Invalid bytes, such as a comment in Latin-1, are
/// replaced.
///
/// # Errors
/// Returns any I/O error.
pub fn text(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let wide = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into(),
    };
    Ok(text.trim_start_matches('\u{feff}').into())
}

/// Deserializes a number, quoted or not.
pub(super) fn number<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    struct Number<T>(std::marker::PhantomData<T>);
    impl<T: TryFrom<u64>> serde::de::Visitor<'_> for Number<T> {
        type Value = Option<T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "a number from 0 to {}", (1_u64 << (8 * size_of::<T>())) - 1)
        }

        fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Option<T>, E> {
            if ["", "~", "null"].contains(&text) {
                return Ok(None);
            }
            let number = text.trim().parse::<u64>().ok().and_then(|number| T::try_from(number).ok());
            number.map(Some).ok_or_else(|| E::invalid_value(serde::de::Unexpected::Str(text), &self))
        }
    }
    deserializer.deserialize_str(Number(std::marker::PhantomData))
}

/// Deserializes a YAML list, or a comma-separated string as a flag would accept.
pub(super) fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => {
            Ok(Some(text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(Into::into).collect()))
        }
        other => serde_yaml_ng::from_value(other).map_err(D::Error::custom),
    }
}

#[cfg(test)]
mod tests {
    use crate::{ConfigError, Settings};

    fn read(bytes: &[u8]) -> Result<Settings, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        Settings::read(file.path())
    }

    #[test]
    fn accepts_common_encodings_and_quoting() {
        let text = "\u{feff}api-port: \"6444\"\r\nmesh-port: 7444\r\naudit-log:\r\napi-name: a.example, b\r\nleast-memory: 0\r\n";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            let config = read(&bytes).unwrap().complete("n1").unwrap();
            assert_eq!(
                (config.api_port, config.mesh_port, config.api_names),
                (6444, 7444, vec!["a.example".into(), "b".into()])
            );
        }
        for empty in [&b""[..], b"# f\xfcr sp\xe4ter\n", b"---\n"] {
            assert_eq!(read(empty).unwrap().api_port, None);
        }
    }

    #[test]
    fn a_bad_number_is_named_with_its_setting() {
        let error = read(b"api-port: 70000").unwrap_err().to_string();
        assert!(
            error.contains("api-port: invalid value: string \"70000\", expected a number from 0 to 65535"),
            "{error}"
        );
    }
}
