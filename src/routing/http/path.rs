//! Paths: how they are normalized before matching, and how they are rewritten.

use std::borrow::Cow;

use super::matching::{Choice, Pattern, Test};
use super::rule::NewPath;
use super::spelling::{canonical, decode, encode, is_unescaped};

/// Returns a path as a server behind the gateway may understand it: without needless escapes or doubled slashes, by which a
/// request would pass the guard of `/admin`. `None` if it has `.` or `..` as a segment, about which servers disagree.
pub fn plain(path: &str) -> Option<Cow<'_, str>> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return Some(Cow::Borrowed(path));
    }
    let plain: String = letters(path).map(|(letter, _)| letter).collect();
    let climbs = plain.split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")));
    (!climbs).then_some(Cow::Owned(plain))
}

/// Lists the letters of a path's [`plain`] spelling, each with what follows it as it came.
fn letters(mut rest: &str) -> impl Iterator<Item = (char, &str)> {
    let all = std::iter::from_fn(move || {
        let next = rest.chars().next()?;
        let escaped = rest.strip_prefix('%').and_then(|after| u8::from_str_radix(after.get(..2)?, 16).ok());
        let (letter, length) = match escaped {
            Some(byte) if is_unescaped(byte) => (char::from(byte), 3),
            _ => (next, next.len_utf8()),
        };
        rest = &rest[length..];
        Some((letter, rest))
    });
    let mut last = None;
    all.filter(move |(letter, _)| last.replace(*letter) != Some('/') || *letter != '/')
}

/// Makes the test for a path in a manifest.
pub(super) fn test(path: &str, exact: bool) -> Result<Test, String> {
    let plain = plain(path).filter(|path| path.starts_with('/'));
    let plain = plain.ok_or_else(|| format!("the path {path:?} must begin with / and have no . or .. in it"))?;
    let path = canonical(&plain);
    Ok(if exact { Test::Exact(path.into()) } else { Test::Prefix(path.trim_end_matches('/').into()) })
}

impl Choice {
    /// Returns what becomes of a path that it has taken, given as the client has spelt it.
    pub fn rewritten(&self, path: &str, new: &NewPath) -> String {
        let is_url = new.is_url();
        let new = match (new, &self.path) {
            // What follows the prefix keeps its escapes: to many servers `a%2Fb` is one name, and `a/b` two.
            (NewPath::Prefix(new), Test::Prefix(old)) => {
                match letters(path).filter(|(letter, _)| *letter == '/').nth(old.matches('/').count()) {
                    Some((_, rest)) => [new.trim_end_matches('/'), "/", rest].concat(),
                    None => new.trim_end_matches('/').to_owned(),
                }
            }
            (NewPath::Groups(template), Test::Pattern(pattern, _) | Test::Except(pattern, ..)) => {
                filled(template, &groups(pattern, &plain(path).unwrap_or_default()))
            }
            (NewPath::Groups(template), _) => filled(template, &[]),
            (NewPath::Whole(new) | NewPath::Prefix(new), _) => new.clone(),
        };
        if new.starts_with('/') || is_url { new } else { format!("/{new}") }
    }
}

impl NewPath {
    /// Tells whether it is a `rewrite-target` with a scheme, which nginx answers with a redirect.
    pub fn is_url(&self) -> bool {
        matches!(self, Self::Groups(target) if target.starts_with("http://") || target.starts_with("https://"))
    }

    /// Tells whether it is a `rewrite-target` that ends in `?`, by which nginx drops the client's query.
    pub fn drops_query(&self) -> bool {
        matches!(self, Self::Groups(target) if target.ends_with('?'))
    }
}

/// Returns what the groups of an expression match, in the client's spelling if the expression matches that.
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

/// Puts what the groups of an expression have matched in the place of `$1` to `$9`.
fn filled(template: &str, groups: &[String]) -> String {
    let mut pieces = template.strip_suffix('?').unwrap_or(template).split('$');
    let group = |n: usize| groups.get(n).map_or("", String::as_str);
    let mut new = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.get(..1).and_then(|digit| digit.parse().ok()) {
            // Unescaped, a path could add parameters to the query.
            Some(n) if new.contains('?') => {
                new.extend([&group(n).replace('&', "%26").replace('+', "%2B"), &piece[1..]]);
            }
            Some(n) => new.extend([group(n), &piece[1..]]),
            None => new.extend(["$", piece]),
        }
    }
    new
}
