//! Quoting for the shell commands that messages suggest.

use super::Key;

/// Names an object as the arguments of kubectl or `agent why`: `deployment/web -n shop`.
pub fn arguments(key: &Key) -> String {
    // Custom kinds of different groups may share a name.
    let group = if key.kind.is_custom() { format!(".{}", key.kind.group) } else { String::new() };
    let object = quote(&format!("{}{group}/{}", key.kind.singular, key.name));
    if key.namespace.is_empty() { object } else { format!("{object} -n {}", quote(&key.namespace)) }
}

/// Quotes text as one word of a shell command.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", printable(word).replace('\'', r"'\''"))
}

/// Escapes the characters that would break a line, control a terminal or reorder text.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_word_is_inert_in_a_shell_and_a_terminal() {
        assert_eq!(quote("nginx:1.27"), "nginx:1.27");
        assert_eq!(quote("a'; rm $(x)\n\u{1b}[2J"), r"'a'\''; rm $(x)\n\u{1b}[2J'");
        assert_eq!(quote(""), "''");
    }
}
