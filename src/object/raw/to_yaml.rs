//! YAML output that YAML 1.1 readers, such as upstream's, read back unchanged. A YAML 1.2 emitter leaves the string `no`
//! unquoted, which they take for a boolean.

use std::fmt::Write as _;

use serde_json::Value;

use super::yaml;

/// Returns `value` as a YAML document in block style.
pub fn to_yaml(value: &Value) -> String {
    let mut out = String::new();
    write_node(&mut out, value, 0);
    out
}

/// Writes `value` from the current position, and indents its further lines by `indent`.
fn write_node(out: &mut String, value: &Value, indent: usize) {
    let pad = |out: &mut String, line: usize| out.extend(std::iter::repeat_n(' ', if line == 0 { 0 } else { indent }));
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (line, (name, value)) in members.iter().enumerate() {
                pad(out, line);
                write_member(out, name, value, indent);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (line, item) in items.iter().enumerate() {
                pad(out, line);
                out.push_str("- ");
                write_node(out, item, indent + 2);
            }
        }
        Value::String(text) => drop(writeln!(out, "{}", string(text))),
        other => drop(writeln!(out, "{other}")),
    }
}

fn write_member(out: &mut String, name: &str, value: &Value, indent: usize) {
    // Parsers look ahead 1,024 characters for the colon of an implicit key.
    const MAX_IMPLICIT_KEY_BYTES: usize = 1_000;
    let name = string(name);
    let _ = if name.len() > MAX_IMPLICIT_KEY_BYTES {
        write!(out, "? {name}\n{:indent$}:", "")
    } else {
        write!(out, "{name}:")
    };
    let inner = match value {
        Value::Object(members) if !members.is_empty() => indent + 2,
        Value::Array(items) if !items.is_empty() => indent,
        _ => {
            out.push(' ');
            return write_node(out, value, indent);
        }
    };
    let _ = write!(out, "\n{:inner$}", "");
    write_node(out, value, inner);
}

/// Quotes `text` unless it is a simple word. Quoting all that starts with a digit also covers dates and base 60.
fn string(text: &str) -> String {
    let is_simple = |c: char| c.is_ascii_alphanumeric() || "-_./:".contains(c);
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/');
    if starts_well && text.chars().all(is_simple) && !text.ends_with(':') && yaml::is_string(text) {
        return text.to_owned();
    }
    let mut quoted = String::new();
    // JSON leaves these unescaped, but YAML forbids them or takes them for line breaks.
    for c in Value::from(text).to_string().chars() {
        match c {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::raw::Raw;

    use super::*;

    #[test]
    fn output_reads_back_unchanged() {
        let texts = json!(["no", "on", "0400", "1_0", "", "a: b", "a:", "~", "two\nlines", "\u{85}\u{2028}é", "web:1"]);
        let value =
            json!({"y": texts, "<<": {"a": [[1, 2], {"b": null, "c": [{}]}, []]}, "k".repeat(2_000): {"d": 0.5}});
        assert_eq!(Raw::yaml(to_yaml(&value).as_bytes()).unwrap().into_value(), value);
        assert_eq!(to_yaml(&json!({"a": {"b": ["no", "web"]}})), "a:\n  b:\n  - \"no\"\n  - web\n");
    }
}
