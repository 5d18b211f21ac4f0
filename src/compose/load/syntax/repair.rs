//! Rewrites what Compose's YAML parser accepts although YAML does not. No line changes its number.

use granit_parser::{ErrorKind, Parser};

/// Corrects the first syntax error of `text` if Compose would not see one, and tells whether it did.
pub fn first_error(text: &mut String) -> bool {
    let Some(error) = Parser::new_from_str(text).find_map(Result::err) else { return false };
    let Some((start, _)) = text.char_indices().nth(error.marker().index()) else { return false };
    let rest = &text[start..];
    let (len, replacement) = match error.kind() {
        // `"80:80"#web`
        ErrorKind::CommentNotSeparated if rest.starts_with('#') => (0, " ".to_owned()),
        // `"it\'s"`
        ErrorKind::UnknownQuotedScalarEscape => without_escaped_apostrophes(rest),
        // `*name: value`
        _ if rest.starts_with('*') => match rest.split_whitespace().next().and_then(|word| word.strip_suffix(':')) {
            Some(alias) => (alias.len(), format!("{alias} ")),
            None => return false,
        },
        _ => return false,
    };
    let is_changed = replacement.len() != len;
    text.replace_range(start..start + len, &replacement);
    is_changed
}

/// Returns the length of the double-quoted scalar that `text` starts with, and that scalar with `'` for `\'`.
fn without_escaped_apostrophes(text: &str) -> (usize, String) {
    let (mut out, mut is_escaped) = (String::new(), false);
    for (index, c) in text.char_indices() {
        match (c, is_escaped) {
            ('"', false) if index > 0 => return (index, out),
            ('\'', true) => out.truncate(out.len() - 1),
            _ => {}
        }
        out.push(c);
        is_escaped = c == '\\' && !is_escaped;
    }
    (text.len(), out)
}
