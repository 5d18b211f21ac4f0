//! Builds HTTP responses: encoded documents and `Warning` headers.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, WARNING};
use axum::http::{HeaderValue, Response, StatusCode};
use serde_json::Value;

use skein_object::json;

use crate::serving::negotiate::Form;

/// Maximum total characters of the warnings in one response. Clients reject a response with too many header bytes.
/// Above this limit, as for a large collection, each warning is truncated and the last ones are dropped. The limits are
/// upstream's.
const MAX_TOTAL_WARNING_CHARS: usize = 4096;
/// Maximum characters per warning once truncation applies.
const TRUNCATED_WARNING_CHARS: usize = 256;

/// Builds a response from a JSON document, converting it to YAML if `form` asks for that.
pub fn document(form: Form, code: StatusCode, mut json: Vec<u8>) -> Response<Body> {
    let (media, body) = match form {
        Form::Json => {
            json.push(b'\n');
            ("application/json", json)
        }
        Form::Yaml => ("application/yaml", yaml(&json)),
    };
    with_type(code, media, body)
}

/// Builds a 200 response with `value` as JSON.
pub fn value(value: &Value) -> Response<Body> {
    document(Form::Json, StatusCode::OK, json::write(value))
}

/// Builds a response with the given media type. Intermediate caches may not store it.
pub fn with_type(code: StatusCode, media: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

fn yaml(json: &[u8]) -> Vec<u8> {
    let value: Value = serde_json::from_slice(json).expect("our own documents are valid JSON");
    skein_object::raw::to_yaml(&value).into_bytes()
}

/// Adds deduplicated `Warning` headers. Clients silently drop any that is not a well-formed quoted string.
pub fn warn(mut response: Response<Body>, warnings: &[String]) -> Response<Body> {
    let mut seen = BTreeSet::new();
    let warnings: Vec<&String> = warnings.iter().filter(|warning| seen.insert(*warning)).collect();
    let length: usize = warnings.iter().map(|warning| warning.chars().count()).sum();
    let max_chars = if length > MAX_TOTAL_WARNING_CHARS { TRUNCATED_WARNING_CHARS } else { MAX_TOTAL_WARNING_CHARS };
    let mut written = 0;
    for warning in warnings {
        if written >= MAX_TOTAL_WARNING_CHARS {
            break;
        }
        let mut text = String::from("299 - \"");
        for c in warning.chars().take(max_chars) {
            written += 1;
            match c {
                '"' | '\\' => drop(write!(text, "\\{c}")),
                c if c.is_control() => text.push(' '),
                c => text.push(c),
            }
        }
        text.push('"');
        if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_quoted() {
        let response = warn(Response::new(Body::empty()), &["unknown field \"spec.x\"".into(), "a\nb\\".into()]);
        let all: Vec<_> = response.headers().get_all(WARNING).iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(all, [r#"299 - "unknown field \"spec.x\"""#, r#"299 - "a b\\""#]);
    }

    #[test]
    fn warnings_are_deduplicated_and_truncated() {
        let header_lengths = |warnings: &[String]| {
            let response = warn(Response::new(Body::empty()), warnings);
            response.headers().get_all(WARNING).iter().map(HeaderValue::len).collect::<Vec<_>>()
        };
        let around = r#"299 - """#.len();
        assert_eq!(header_lengths(&["a".repeat(4000), "b".into(), "b".into()]), [4000 + around, 1 + around]);
        let many: Vec<String> = (0..1000).map(|n| format!("{n:0>1000}")).collect();
        assert_eq!(header_lengths(&many), [256 + around; 16]);
    }
}
