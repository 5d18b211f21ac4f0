//! OpenAPI v2: a stub document without schemas.
//!
//! kubectl requests it when the v3 documents do not describe the kind being sent: a `v1` `List`, or a kind that is not
//! served. It skips client-side validation for anything that the document does not define. The items of a list are then
//! validated by the server like any object, and an unknown kind gets kubectl's "no matches" error. Without this
//! document, kubectl would fail before either.

use axum::body::Body;
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Response, StatusCode};
use serde_json::json;

use skein_object::json;

use crate::negotiate::{FULL_ONLY, negotiate};
use crate::status::Status;
use crate::{respond, version};

/// The media type that client-go requests.
const REQUEST_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type of the response. With `@` it would be invalid, and client-go would reject it.
const RESPONSE_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const TITLE: &str = "Kubernetes";

/// Serves the document.
///
/// # Errors
/// 406 if the client accepts neither JSON nor gnostic's protobuf.
pub fn document(headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let version = version::document();
    let version = version["gitVersion"].as_str().unwrap_or_default();
    let mut accepts = headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok());
    if accepts.any(|a| a.contains(REQUEST_MEDIA_TYPE) || a.contains(RESPONSE_MEDIA_TYPE)) {
        return Ok(respond::with_type(StatusCode::OK, RESPONSE_MEDIA_TYPE, protobuf(version)));
    }
    negotiate(headers, FULL_ONLY)?;
    let text = json!({"swagger": "2.0", "info": {"title": TITLE, "version": version}, "paths": {}});
    Ok(respond::with_type(StatusCode::OK, "application/json", json::write(&text)))
}

/// `openapi.v2.Document` of gnostic: swagger = 1, info = 2 (title = 1, version = 2), paths = 8.
fn protobuf(version: &str) -> Vec<u8> {
    let info = [field(1, TITLE.as_bytes()), field(2, version.as_bytes())].concat();
    [field(1, b"2.0"), field(2, &info), field(8, b"")].concat()
}

/// Encodes a length-delimited protobuf field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let length = u8::try_from(content.len()).ok().filter(|l| *l < 0x80).expect("title and version are short");
    [&[number << 3 | 2, length], content].concat()
}

#[cfg(test)]
mod tests {
    use axum::http::header::CONTENT_TYPE;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn answer(accept: &str) -> (String, Vec<u8>) {
        let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
        let response = document(&headers).unwrap();
        let form = response.headers()[CONTENT_TYPE].to_str().unwrap().to_owned();
        (form, response.into_body().collect().await.unwrap().to_bytes().to_vec())
    }

    #[tokio::test]
    async fn client_go_gets_protobuf_and_others_json() {
        let (form, bytes) = answer(REQUEST_MEDIA_TYPE).await;
        assert_eq!((form.as_str(), &bytes[..5]), (RESPONSE_MEDIA_TYPE, &b"\x0a\x032.0"[..]));
        assert_eq!(&bytes[bytes.len() - 2..], b"\x42\0", "an empty `paths`");
        assert_eq!(usize::from(bytes[6]), bytes.len() - 9, "`info` fills the rest");
        let (form, bytes) = answer("application/json").await;
        assert_eq!(form, "application/json");
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()["swagger"], "2.0");
        let headers = HeaderMap::from_iter([(ACCEPT, "text/html".parse().unwrap())]);
        assert_eq!(document(&headers).unwrap_err().code, 406);
    }
}
