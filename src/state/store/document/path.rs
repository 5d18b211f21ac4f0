//! Leaf paths: the location of a scalar in an object, encoded as one string.
//!
//! A path is a sequence of segments. A segment is either `/` followed by a map key, or `#` followed by the id of a
//! keyed list element. That id is the JSON values of the element's key fields, joined by commas. A bare `#` denotes the
//! list's order. Within a segment, `~`, `/` and `#` are escaped as `~0`, `~1` and `~2`.

use std::borrow::Cow;

/// Maximum nesting depth of an object. Stays below the JSON parser's limit of 128.
pub const MAX_DEPTH: usize = 100;

/// One segment of a leaf path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Segment<'a> {
    /// A map's key.
    Key(Cow<'a, str>),
    /// A keyed list's element; empty for the list's order.
    Element(Cow<'a, str>),
}

/// Appends a map's key.
pub fn push_key(path: &mut String, key: &str) {
    path.push('/');
    push_escaped(path, key);
}

/// Appends a keyed list's element.
pub fn push_element(path: &mut String, id: &str) {
    path.push('#');
    push_escaped(path, id);
}

fn push_escaped(path: &mut String, text: &str) {
    if !text.bytes().any(|byte| matches!(byte, b'~' | b'/' | b'#')) {
        return path.push_str(text);
    }
    for c in text.chars() {
        match c {
            '~' => path.push_str("~0"),
            '/' => path.push_str("~1"),
            '#' => path.push_str("~2"),
            c => path.push(c),
        }
    }
}

/// Parses a path. Returns `None` if it is malformed or exceeds the maximum depth, which only a peer's path can.
pub fn parse(path: &str) -> Option<Vec<Segment<'_>>> {
    let mut segments = Vec::with_capacity(8);
    let mut rest = path;
    while !rest.is_empty() {
        if segments.len() == MAX_DEPTH {
            return None;
        }
        let (sigil, after) = (rest.as_bytes()[0], rest.get(1..)?);
        let end = after.bytes().position(|byte| matches!(byte, b'/' | b'#')).unwrap_or(after.len());
        let text = unescape(&after[..end])?;
        segments.push(match sigil {
            b'/' => Segment::Key(text),
            b'#' => Segment::Element(text),
            _ => return None,
        });
        rest = &after[end..];
    }
    Some(segments)
}

fn unescape(text: &str) -> Option<Cow<'_, str>> {
    if !text.as_bytes().contains(&b'~') {
        return Some(text.into());
    }
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        out.push(match c {
            '~' => match chars.next()? {
                '0' => '~',
                '1' => '/',
                '2' => '#',
                _ => return None,
            },
            c => c,
        });
    }
    Some(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_round_trips() {
        for key in ["", "a", "~", "a/b#c~d", "~1", "äöü/💧", "#", "x\u{0}y"] {
            let mut path = String::new();
            push_key(&mut path, "spec");
            push_element(&mut path, key);
            push_key(&mut path, key);
            let want = [Segment::Key("spec".into()), Segment::Element(key.into()), Segment::Key(key.into())];
            assert_eq!(parse(&path).as_deref(), Some(&want[..]), "{path:?}");
        }
    }

    #[test]
    fn invalid_paths_are_rejected() {
        for path in ["x", "é/a", "/a~", "/a~3"] {
            assert_eq!(parse(path), None, "{path:?}");
        }
        assert_eq!(parse(&"/a".repeat(MAX_DEPTH + 1)), None);
        assert!(parse(&"/a".repeat(MAX_DEPTH)).is_some());
    }
}
