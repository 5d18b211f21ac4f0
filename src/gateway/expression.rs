//! Compiles PCRE path expressions. Those that the `regex` crate rejects are split in two if possible, and otherwise
//! left to a backtracking engine.

use super::encoding::canonical_expression;
use super::matching::{Matcher, Pattern};
use super::path::normalize;

/// Maximum number of negative look-aheads in one expression. Each is compiled once more to count its groups.
const MAX_LOOKAHEADS: usize = 16;

/// Compiles the path of an Ingress with `use-regex`: anchored at the start and case-insensitive, as in ingress-nginx.
pub(super) fn compile(path: &str) -> Result<Matcher, String> {
    ranked(path, path.len() - 1)
}

/// Compiles what `A|B` matches besides in ingress-nginx, whose `^` anchors only the first branch.
pub(super) fn with_free_branches(path: &str) -> Option<Matcher> {
    let at = first_branch_end(path)?;
    ranked(&format!("{}|(?s:.)*?(?:{})", &path[..at], &path[at + 1..]), path.len() - 1).ok()
}

fn first_branch_end(path: &str) -> Option<usize> {
    operators(path).find(|operator| operator.sign == b'|' && operator.depth <= 0).map(|operator| operator.at)
}

fn ranked(path: &str, rank: usize) -> Result<Matcher, String> {
    let text = canonical_expression(path);
    let linear = with_pcre_ends(&text);
    if let Ok(pattern) = anchored(&linear) {
        return Ok(Matcher::Pattern(pattern, rank));
    }
    match split_lookaheads(&linear) {
        Some((wanted, excluded)) => Ok(Matcher::Except(wanted, excluded, rank)),
        None => Ok(Matcher::Backtracking(literal_prefix(path), text.try_into()?, rank)),
    }
}

/// Lets `$` match before a final line feed, as in PCRE and in many backends. Otherwise `/admin%0A` would pass a guard on
/// `/admin$`.
fn with_pcre_ends(text: &str) -> String {
    let (mut new, mut from) = (String::new(), 0);
    for Operator { at, .. } in operators(text).filter(|operator| operator.sign == b'$') {
        new.extend([&text[from..at], "(?:\\n?$)"]);
        from = at + 1;
    }
    new + &text[from..]
}

/// Estimates the number of linear expressions that `path` compiles to.
pub(super) fn parts(path: &str) -> usize {
    let arounds: usize = ["(?=", "(?!", "(?<=", "(?<!", "(?>"].iter().map(|start| path.matches(start).count()).sum();
    (1 + arounds) * (1 + usize::from(first_branch_end(path).is_some()))
}

/// Iterates over the capture groups of `path`, by name. An unnamed group has the empty name.
pub(super) fn group_names(path: &str) -> impl Iterator<Item = &str> {
    operators(path).filter(|operator| operator.sign == b'(').filter_map(|Operator { at, .. }| {
        let Some(rest) = path[at + 1..].strip_prefix('?') else { return Some("") };
        let rest = ["<", "P<", "'"].into_iter().find_map(|start| rest.strip_prefix(start))?;
        rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().filter(|name| !name.is_empty())
    })
}

fn anchored(path: &str) -> Result<Pattern, String> {
    format!("(?i)^(?:{path})").try_into()
}

/// Returns a prefix shared by every path that `path` could match, whether it is read as an expression or as a literal.
pub(super) fn literal_prefix(path: &str) -> String {
    let Some(path) = normalize(path).filter(|_| first_branch_end(path).is_none()) else { return String::new() };
    let path = path.trim_start_matches('^');
    let end = path.find(|c| !is_literal(c)).unwrap_or(path.len());
    let is_last_optional = path[end..].starts_with(['?', '*', '{']);
    path[..end.saturating_sub(is_last_optional.into())].to_owned()
}

/// Returns whether `path` was probably meant as a regular expression or a glob.
pub(super) fn looks_like_regex(path: &str) -> bool {
    path.contains(['*', '(', '|', '[', '{', '?', '^', '\\']) || path.ends_with('$') || path.contains(".+")
}

fn is_literal(c: char) -> bool {
    c.is_ascii_alphanumeric() || "/_-".contains(c)
}

/// Splits `P(?!X)S` into `PS`, which a path must match, and `PX`, which it must not. This is exact if `P` has a fixed
/// length and is matched exactly once, and it keeps matching linear in the path length.
fn split_lookaheads(path: &str) -> Option<(Pattern, Pattern)> {
    let (head, _) = path.split_once("(?!")?;
    let literal = head.replace("(?:", "").replace('(', "");
    let is_fixed = literal.replace("\\.", ".").replace("\\/", "/").chars().all(|c| is_literal(c) || c == '.');
    if !is_fixed || head.contains("\\(") {
        return None;
    }
    let (mut rest, mut excluded, mut groups) = (&path[head.len()..], Vec::new(), 0);
    while rest.starts_with("(?!") && excluded.len() < MAX_LOOKAHEADS {
        let end = operators(rest).find(|operator| operator.sign == b')' && operator.depth == 0)?.at;
        let body = format!("(?:{})", &rest[3..end]);
        groups += anchored(&body).ok()?.0.captures_len() - 1;
        excluded.push(body);
        rest = &rest[end + 1..];
    }
    // The groups that are open at the look-ahead must be neither repeated, nor optional, nor one of several branches.
    let (is_quantified, mut lowest) = (|text: &str| text.starts_with(['?', '*', '+', '{']), 0);
    for Operator { at, sign, depth } in operators(rest) {
        let leaves_group = sign == b')' && depth < lowest;
        lowest = lowest.min(depth);
        if sign == b'|' && depth == lowest || leaves_group && is_quantified(&rest[at + 1..]) {
            return None;
        }
    }
    if is_quantified(rest) {
        return None;
    }
    // Groups inside a negative look-ahead capture nothing, but count for `$2`.
    let wanted = anchored(&format!("{head}{}{rest}", "()".repeat(groups))).ok()?;
    Some((wanted, anchored(&format!("{literal}(?:{})", excluded.join("|"))).ok()?))
}

/// A parenthesis, `|` or `$` that is neither escaped nor in a class.
struct Operator {
    at: usize,
    sign: u8,
    /// The number of groups that are open after it.
    depth: isize,
}

fn operators(text: &str) -> impl Iterator<Item = Operator> {
    let (mut bytes, mut depth, mut class) = (text.bytes().enumerate(), 0, None);
    std::iter::from_fn(move || {
        loop {
            let (at, sign) = bytes.next()?;
            match (sign, class) {
                (b'\\', _) => drop(bytes.next()),
                (b'[', None) => class = Some(at),
                // `]` is a literal at the start of a class, and in `[[:alpha:]]` the first one only ends the name.
                (b']', Some(start)) => {
                    let inside = &text[start + 1..at];
                    let ends_name = inside.ends_with(':') && inside.rfind("[:") > inside.rfind(":]");
                    class = class.filter(|_| matches!(inside, "" | "^") || ends_name);
                }
                (b'(' | b')' | b'|' | b'$', None) => {
                    depth += isize::from(sign == b'(') - isize::from(sign == b')');
                    return Some(Operator { at, sign, depth });
                }
                _ => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lookahead_at_fixed_offset_is_split() {
        for exact in ["/a(?!b)", "/a/((?!b|c).*)", "/a\\.b(?!x)(?!y)(c|d)*", "/(?:a(?![)|])[|]x)y"] {
            assert!(split_lookaheads(exact).is_some(), "{exact}");
        }
        for inexact in
            ["/a*(?!b)", "/((?!b).)*", "/((?!b)c|d)", "/(?!b)c|d", "/(a)(?!b)", "/(?!b)?", "/(?!b)c(?!d)", "/(?!b"]
        {
            assert!(split_lookaheads(inexact).is_none(), "{inexact}");
        }
    }

    #[test]
    fn a_literal_prefix_ends_before_anything_optional() {
        for (path, expected) in [
            ("/admin/*", "/admin"),
            ("//a%64min(", "/admin"),
            ("/a(b|c)", "/a"),
            ("/a[(]|/b", ""),
            ("/a[[:alpha:](]|/b", ""),
            ("/a\\(|/b", ""),
            ("/~/kong", "/"),
            ("/é", "/"),
        ] {
            assert_eq!(literal_prefix(path), expected, "{path}");
        }
    }
}
