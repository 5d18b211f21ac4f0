//! Makes a rule match a path however the client and the manifest have percent-encoded it.
//!
//! Backends decode `/caf%c3%a9`, `/caf%C3%A9` and `/café` alike, so a guard on one of them must cover all three.

use std::borrow::Cow;

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Tells whether a byte is written without an escape in the canonical spelling.
pub(super) fn is_unescaped(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~/!$&'()*+,=:@".contains(&byte)
}

/// Returns the ASCII spelling in which literal paths are compared: all other bytes are escaped, in upper case.
pub(super) fn canonical(path: &str) -> Cow<'_, str> {
    if path.bytes().all(is_unescaped) { Cow::Borrowed(path) } else { Cow::Owned(encode(&decode(path))) }
}

/// Lists the spellings beside the canonical one that an expression is tried on: the client's, and the decoded one that
/// nginx matches.
pub(super) fn alternatives(path: &str) -> Vec<Vec<u8>> {
    if path.bytes().all(is_unescaped) { Vec::new() } else { vec![path.into(), decode(path)] }
}

/// Replaces all escapes by their bytes.
pub(super) fn decode(path: &str) -> Vec<u8> {
    percent_decode_str(path).collect()
}

/// Spells decoded bytes canonically.
pub(super) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if is_unescaped(byte) {
            text.push(byte.into());
        } else {
            text.push_str(percent_encode_byte(byte));
        }
    }
    text
}

/// Spells the percent escapes in a regular expression canonically.
pub(super) fn canonical_expression(expression: &str) -> String {
    let mut pieces = expression.split('%');
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_at_checked(2).filter(|(digits, _)| digits.bytes().all(|digit| digit.is_ascii_hexdigit())) {
            Some((digits, rest)) => {
                // A backslash that quoted the percent sign must not quote what replaces it.
                if result.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
                    result.pop();
                }
                result.extend([regex::escape(&canonical(&format!("%{digits}"))).as_str(), rest]);
            }
            None => result.extend(["%", piece]),
        }
    }
    result
}
