//! Limits on a record's contents. They apply to every author and depend only on the record itself.

use crate::store::change::MAX_OBJECT_BYTES;
use crate::store::document::{MAX_DEPTH, MAX_PARENTS};
use crate::store::epoch::MAX_RUNS;
use crate::store::parts::Birth;
use crate::store::tombstones::MAX_BATCH_TOMBSTONES;

use super::envelope::{Body, Record};

/// Maximum length of an object's name in bytes, as upstream.
pub const MAX_NAME_BYTES: usize = 253;
/// Maximum length of a namespace's name in bytes, as upstream.
pub const MAX_NAMESPACE_BYTES: usize = 63;
/// Maximum number of status fields and conditions in one record.
pub const MAX_FIELDS: usize = 4_096;
/// Maximum number of finalizers on an object.
pub const MAX_FINALIZERS: usize = 1_024;

/// Checks a record against the limits. An Event's object and a change's chunk are checked elsewhere.
///
/// # Errors
/// A description of the exceeded limit, or of why the record cannot be parsed.
pub fn within(record: &Record) -> Result<(), String> {
    check(&record.body, &record.raw).map_err(|reason| record.body.reason().unwrap_or(reason).to_owned())
}

fn check(body: &Body, raw: &[u8]) -> Result<(), &'static str> {
    match body {
        Body::Change { parents: Some(parents), .. } if parents.len() > MAX_PARENTS => Err("too many parents"),
        Body::Change { birth: Some(birth), .. } | Body::Tombstone { birth, .. } => check_birth(birth),
        Body::Epoch { birth, decision, .. } => {
            let clock = &decision.clock;
            if clock.runs.len() > MAX_RUNS || clock.ended.len() > MAX_RUNS || decision.heads.len() > 1 {
                return Err("an epoch decision with too many runs or heads");
            }
            check_birth(birth)
        }
        Body::Register { value, .. } => check_value(&raw[value.clone()]),
        Body::ClientStatus { fields, .. } => {
            if fields.len() > MAX_FIELDS {
                return Err("too many fields");
            }
            fields.iter().filter_map(|(_, value)| value.as_ref()).try_for_each(|value| check_value(value))
        }
        Body::Mark { mark, .. } if mark.finalizers.len() > MAX_FINALIZERS => Err("too many finalizers"),
        Body::Event { key, .. } => check_key(&key.namespace, &key.name, true),
        Body::Unreadable { .. } => Err("it cannot be read"),
        Body::Sealed { uids, .. } if uids.len() > MAX_BATCH_TOMBSTONES => Err("too many tombstones"),
        Body::Change { birth: None, .. }
        | Body::Mark { .. }
        | Body::Ceiling { .. }
        | Body::Sealed { .. }
        | Body::Manifest { .. }
        | Body::Acked { .. }
        | Body::Forgotten { .. } => Ok(()),
    }
}

fn check_birth(birth: &Birth) -> Result<(), &'static str> {
    check_key(&birth.key.namespace, &birth.key.name, birth.key.kind.namespaced)
}

/// Checks only that a name is a valid URL path segment. Further naming rules differ by kind.
pub fn check_key(namespace: &str, name: &str, namespaced: bool) -> Result<(), &'static str> {
    let segment =
        |text: &str| !text.contains(|c: char| c == '/' || c == '%' || c.is_control()) && text != "." && text != "..";
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !segment(name) {
        return Err("invalid object name");
    }
    let label = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if namespaced == namespace.is_empty() || namespace.len() > MAX_NAMESPACE_BYTES || !label(namespace) {
        return Err("invalid namespace");
    }
    Ok(())
}

fn check_value(json: &[u8]) -> Result<(), &'static str> {
    if json.len() > MAX_OBJECT_BYTES {
        return Err("value is too large");
    }
    if depth(json) > MAX_DEPTH {
        return Err("value is nested too deeply");
    }
    Ok(())
}

/// Returns the nesting depth of JSON text without parsing it. The result is arbitrary for invalid JSON.
pub fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest, mut quoted, mut escaped) = (0_usize, 0, false, false);
    for byte in json {
        if quoted {
            quoted = escaped || *byte != b'"';
            escaped = !escaped && *byte == b'\\';
            continue;
        }
        match byte {
            b'"' => quoted = true,
            b'{' | b'[' => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_ignores_brackets_in_strings() {
        assert_eq!(depth(br#"{"a":[1,{"b":"[[[\"[["}]}"#), 3);
        assert_eq!((depth(b"7"), depth(b""), depth(b"]]]["), depth(b"\"[")), (0, 0, 1, 0));
        assert_eq!(depth("[".repeat(100_000).as_bytes()), 100_000);
    }

    #[test]
    fn names_that_cannot_be_in_a_path_are_refused() {
        for (namespace, name, namespaced) in [
            ("a", "", true),
            ("", "x", true),
            ("a", "x", false),
            ("a", "x/y", true),
            ("a", "..", true),
            ("A", "x", true),
        ] {
            assert!(check_key(namespace, name, namespaced).is_err(), "{namespace}/{name}");
        }
        assert!(check_key("", "system:node", false).is_ok());
        assert!(check_key("a", &"x".repeat(254), true).is_err());
    }
}
