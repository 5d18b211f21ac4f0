//! Path normalization and rewriting.

use std::borrow::Cow;

use super::encoding::{canonical, decode, encode_for_backend, is_unescaped};
use super::matching::{Matcher, Pattern, RouteMatch};
use super::rule::PathRewrite;

/// Normalizes a path the way a backend might: decodes unnecessary escapes and collapses repeated slashes, which could
/// otherwise bypass a guard on `/admin`. Returns `None` for `.` or `..` segments, on which servers disagree.
pub fn normalize(path: &str) -> Option<Cow<'_, str>> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return Some(Cow::Borrowed(path));
    }
    let plain: String = normalized_chars(path).map(|(ch, _)| ch).collect();
    let has_dot_segment = plain.split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")));
    (!has_dot_segment).then_some(Cow::Owned(plain))
}

/// Iterates over the characters of the [`normalize`]d path, each with the unmodified remainder that follows it.
fn normalized_chars(mut rest: &str) -> impl Iterator<Item = (char, &str)> {
    let all = std::iter::from_fn(move || {
        let next = rest.chars().next()?;
        let escaped = rest.strip_prefix('%').and_then(|after| u8::from_str_radix(after.get(..2)?, 16).ok());
        let (ch, length) = match escaped {
            Some(byte) if is_unescaped(byte) => (char::from(byte), 3),
            _ => (next, next.len_utf8()),
        };
        rest = &rest[length..];
        Some((ch, rest))
    });
    let mut last = None;
    all.filter(move |(ch, _)| last.replace(*ch) != Some('/') || *ch != '/')
}

/// Builds the matcher for a path from a manifest.
pub(super) fn matcher(path: &str, exact: bool) -> Result<Matcher, String> {
    let plain = normalize(path).filter(|path| path.starts_with('/'));
    let plain = plain.ok_or_else(|| format!("the path {path:?} must start with / and contain no . or .. segments"))?;
    let path = canonical(&plain);
    Ok(if exact { Matcher::Exact(path.into()) } else { Matcher::Prefix(path.trim_end_matches('/').into()) })
}

impl RouteMatch {
    /// Returns the capture groups of a matched `path`, given as the client sent it.
    pub fn groups(&self, path: &str) -> Vec<String> {
        match &self.path {
            Matcher::Pattern(pattern, _) | Matcher::Except(pattern, ..) => {
                groups(pattern, &normalize(path).unwrap_or_default())
            }
            _ => Vec::new(),
        }
    }

    /// Rewrites a matched `path`, given as the client sent it.
    pub fn rewritten(&self, path: &str, new: &PathRewrite) -> String {
        let new = match (new, &self.path) {
            // The suffix keeps its escapes: many servers treat `a%2Fb` as one segment and `a/b` as two.
            (PathRewrite::Prefix(new), Matcher::Prefix(old)) => {
                match normalized_chars(path).filter(|(ch, _)| *ch == '/').nth(old.matches('/').count()) {
                    Some((_, rest)) => [new.trim_end_matches('/'), "/", rest].concat(),
                    None => new.trim_end_matches('/').to_owned(),
                }
            }
            (PathRewrite::Groups(target), _) => return target.expand(&self.groups(path), "", &|_| String::new()),
            (PathRewrite::Whole(new) | PathRewrite::Prefix(new), _) => new.clone(),
        };
        if new.starts_with('/') { new } else { format!("/{new}") }
    }
}

/// Returns the capture groups, of the decoded path as in nginx, unless the expression matches only an encoded form.
fn groups(pattern: &Pattern, path: &str) -> Vec<String> {
    let capture = |text: &[u8], spell: fn(&[u8]) -> String| -> Option<Vec<String>> {
        let all = pattern.0.captures(text)?;
        Some(all.iter().map(|group| group.map(|group| spell(group.as_bytes())).unwrap_or_default()).collect())
    };
    let verbatim = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    capture(&decode(path), encode_for_backend)
        .or_else(|| capture(path.as_bytes(), verbatim))
        .or_else(|| capture(canonical(path).as_bytes(), verbatim))
        .unwrap_or_default()
}
