//! Formatting that the sentences and commands of findings share.

use std::time::Duration;

use serde_json::Value;

use skein_base::time::Wall;
use skein_object::Key;

/// Names an object in a sentence: `Deployment shop/web`, `Node n1`.
pub fn name(key: &Key) -> String {
    let slash = if key.namespace.is_empty() { "" } else { "/" };
    format!("{} {}{slash}{}", key.kind.kind, key.namespace, key.name)
}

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

/// Cuts text after `max_chars` characters, and marks the cut.
pub fn shorten(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats a count with its noun: `1 pod`, `2 pods`.
pub fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration in its largest whole unit, once there are two of it: `90 s`, `5 min`, `3 h`, `12 days`.
pub fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Parses a timestamp field.
pub fn time(field: &Value) -> Option<Wall> {
    Some(Wall(field.as_str()?.parse::<jiff::Timestamp>().ok()?.as_microsecond()))
}

/// Returns a string field, or an empty string if it is absent.
pub fn string(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// Returns the items of a list field, or none if it is absent.
pub fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Returns an object's status condition of the given type.
pub fn condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).iter().find(|condition| condition["type"] == name)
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
