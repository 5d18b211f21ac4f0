//! Paths: the one spelling by which they are matched, and how they are rewritten.

use std::borrow::Cow;

use super::matching::{Choice, Pattern, Test};
use super::rule::NewPath;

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
        let (letter, length) = match escaped.map(char::from) {
            Some(letter) if letter.is_ascii_alphanumeric() || "-._~/!$&'()*+,=:@".contains(letter) => (letter, 3),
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
    Ok(if exact { Test::Exact(plain.into()) } else { Test::Prefix(plain.trim_end_matches('/').into()) })
}

impl Choice {
    /// Returns what becomes of a path that it has taken, given as the client has spelt it.
    pub fn rewritten(&self, path: &str, new: &NewPath) -> String {
        let is_url = new.is_url();
        let new = match (new, &self.path) {
            // What follows the prefix keeps its escapes: to many servers `a%2Fb` is one name, and `a/b` two.
            (NewPath::Prefix(new), Test::Prefix(old)) => match letters(path).nth(old.chars().count()) {
                Some((_, rest)) => [new.trim_end_matches('/'), "/", rest].concat(),
                None => new.trim_end_matches('/').to_owned(),
            },
            (NewPath::Groups(template), Test::Pattern(pattern, _) | Test::Except(pattern, ..)) => {
                filled(template, Some(pattern), &plain(path).unwrap_or_default())
            }
            (NewPath::Groups(template), _) => filled(template, None, path),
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

/// Puts what the groups of an expression have matched in the place of `$1` to `$9`.
fn filled(template: &str, pattern: Option<&Pattern>, path: &str) -> String {
    let groups = pattern.and_then(|pattern| pattern.0.captures(path.as_bytes()));
    let mut pieces = template.strip_suffix('?').unwrap_or(template).split('$');
    let group = |n: usize| groups.as_ref().and_then(|all| path.get(all.get(n)?.range())).unwrap_or_default();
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
