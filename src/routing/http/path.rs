//! Path normalization and rewriting.

use std::borrow::Cow;

use super::encoding::{canonical, decode, encode, is_unescaped};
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
    /// Rewrites a matched `path`, given as the client sent it.
    pub fn rewritten(&self, path: &str, new: &PathRewrite) -> String {
        let is_url = new.is_url();
        let new = match (new, &self.path) {
            // The suffix keeps its escapes: many servers treat `a%2Fb` as one segment and `a/b` as two.
            (PathRewrite::Prefix(new), Matcher::Prefix(old)) => {
                match normalized_chars(path).filter(|(ch, _)| *ch == '/').nth(old.matches('/').count()) {
                    Some((_, rest)) => [new.trim_end_matches('/'), "/", rest].concat(),
                    None => new.trim_end_matches('/').to_owned(),
                }
            }
            (PathRewrite::Groups(template), Matcher::Pattern(pattern, _) | Matcher::Except(pattern, ..)) => {
                expand_groups(template, &groups(pattern, &normalize(path).unwrap_or_default()))
            }
            (PathRewrite::Groups(template), _) => expand_groups(template, &[]),
            (PathRewrite::Whole(new) | PathRewrite::Prefix(new), _) => new.clone(),
        };
        if new.starts_with('/') || is_url { new } else { format!("/{new}") }
    }
}

impl PathRewrite {
    /// Returns whether this is a `rewrite-target` with a scheme, which nginx turns into a redirect.
    pub fn is_url(&self) -> bool {
        matches!(self, Self::Groups(target) if target.starts_with("http://") || target.starts_with("https://"))
    }

    /// Returns whether this is a `rewrite-target` ending in `?`, which makes nginx drop the client's query.
    pub fn drops_query(&self) -> bool {
        matches!(self, Self::Groups(target) if target.ends_with('?'))
    }
}

/// Returns the capture groups, in the client's encoding if the expression matches that.
fn groups(pattern: &Pattern, path: &str) -> Vec<String> {
    let capture = |text: &[u8], spell: fn(&[u8]) -> String| -> Option<Vec<String>> {
        let all = pattern.0.captures(text)?;
        Some(all.iter().map(|group| group.map(|group| spell(group.as_bytes())).unwrap_or_default()).collect())
    };
    let verbatim = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    capture(path.as_bytes(), verbatim)
        .or_else(|| capture(canonical(path).as_bytes(), verbatim))
        .or_else(|| capture(&decode(path), encode))
        .unwrap_or_default()
}

/// Replaces `$1` to `$9` in `template` with the capture groups.
fn expand_groups(template: &str, groups: &[String]) -> String {
    let mut parts = template.strip_suffix('?').unwrap_or(template).split('$');
    let group = |n: usize| groups.get(n).map_or("", String::as_str);
    let mut new = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.get(..1).and_then(|digit| digit.parse().ok()) {
            // Escape the capture, or a path could inject query parameters.
            Some(n) if new.contains('?') => {
                new.extend([&group(n).replace('&', "%26").replace('+', "%2B"), &part[1..]]);
            }
            Some(n) => new.extend([group(n), &part[1..]]),
            None => new.extend(["$", part]),
        }
    }
    new
}
