//! Paths: the one spelling by which they are matched, and how they are rewritten.

use std::borrow::Cow;

use super::matching::{Choice, Test};
use super::rule::NewPath;

/// Returns a path as a server behind the gateway may understand it: without needless escapes or doubled slashes, by which a
/// request would pass the guard of `/admin`. `None` if it has `.` or `..` as a segment, about which servers disagree.
pub fn plain(path: &str) -> Option<Cow<'_, str>> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'%', _] | [b'/', b'/' | b'.'])) {
        return Some(Cow::Borrowed(path));
    }
    let (mut plain, mut rest) = (String::with_capacity(path.len()), path);
    while let Some(next) = rest.chars().next() {
        let escaped = rest.strip_prefix('%').and_then(|after| u8::from_str_radix(after.get(..2)?, 16).ok());
        let (letter, length) = match escaped.map(char::from) {
            Some(letter) if letter.is_ascii_alphanumeric() || "-._~/!$&'()*+,=:@".contains(letter) => (letter, 3),
            _ => (next, next.len_utf8()),
        };
        if letter != '/' || !plain.ends_with('/') {
            plain.push(letter);
        }
        rest = &rest[length..];
    }
    let climbs = plain.split('/').any(|segment| matches!(segment.split(';').next(), Some("." | "..")));
    (!climbs).then_some(Cow::Owned(plain))
}

/// Makes the test for a path in a manifest.
pub(super) fn test(path: &str, exact: bool) -> Result<Test, String> {
    let plain = plain(path).filter(|path| path.starts_with('/'));
    let plain = plain.ok_or_else(|| format!("the path {path:?} must begin with / and have no . or .. in it"))?;
    Ok(if exact { Test::Exact(plain.into()) } else { Test::Prefix(plain.trim_end_matches('/').into()) })
}

impl Choice {
    /// Returns what becomes of a [`plain`] path that it has taken.
    pub fn rewritten(&self, path: &str, new: &NewPath) -> String {
        let new = match (new, &self.path) {
            (NewPath::Prefix(new), Test::Prefix(old)) => [new.trim_end_matches('/'), &path[old.len()..]].concat(),
            (NewPath::Groups(template), Test::Pattern(pattern, _)) => {
                let (groups, mut pieces) = (pattern.0.captures(path), template.split('$'));
                let mut new = pieces.next().unwrap_or_default().to_owned();
                for piece in pieces {
                    match piece.get(..1).and_then(|digit| digit.parse().ok()) {
                        Some(n) => new.extend([
                            groups.as_ref().and_then(|all| all.get(n)).map_or("", |g| g.as_str()),
                            &piece[1..],
                        ]),
                        None => new.extend(["$", piece]),
                    }
                }
                new
            }
            (NewPath::Whole(new) | NewPath::Prefix(new) | NewPath::Groups(new), _) => new.clone(),
        };
        if new.starts_with('/') { new } else { format!("/{new}") }
    }
}
