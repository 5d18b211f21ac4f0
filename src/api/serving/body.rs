//! Request bodies: the size limit, media types, and options that may be in the body or the query.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, HttpBody as _};
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Request, Response, Version};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde_json::Value;

use skein_object::decode;
use skein_object::protobuf::{self, Envelope};
use skein_object::raw::Raw;

use crate::serving::status::Status;

/// Maximum size of a request body in bytes, as upstream.
pub const MAX_BODY: usize = 3 * 1024 * 1024;

/// Reads a request body.
///
/// # Errors
/// 413 if it is longer than [`MAX_BODY`], 400 if it is truncated.
pub async fn read(headers: &HeaderMap, body: Body) -> Result<Bytes, Status> {
    let announced = headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
    if announced.is_some_and(|n| n > MAX_BODY) {
        return Err(Status::too_large(MAX_BODY));
    }
    match Limited::new(body, MAX_BODY).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(e) if e.is::<LengthLimitError>() => Err(Status::too_large(MAX_BODY)),
        Err(e) => Err(Status::bad_request(format!("failed to read the request body: {e}"))),
    }
}

/// Returns the lowercase media type of the body without parameters; empty if there is no `Content-Type`.
pub fn media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Parses options of the meta/v1 type `kind` from JSON (the default), YAML or protobuf, with bounded depth and size.
///
/// # Errors
/// 415 for another media type, 400 for a malformed body.
pub fn options(kind: &str, headers: &HeaderMap, bytes: &[u8]) -> Result<Value, Status> {
    let malformed = |e: &dyn std::fmt::Display| {
        Status::bad_request(format!("the object provided is unrecognized (must be of type Object): {e}"))
    };
    match media_type(headers).as_str() {
        "" | "application/json" => Raw::json(bytes).map(Raw::into_value).map_err(|e| malformed(&e)),
        "application/yaml" => Raw::yaml(bytes).map(Raw::into_value).map_err(|e| malformed(&e)),
        protobuf::MEDIA_TYPE => message(kind, bytes).map(Raw::into_value).map_err(|e| malformed(&e)),
        _ => Err(Status::unsupported_media_type(decode::UNKNOWN_FORMAT)),
    }
}

/// Decodes protobuf options. Clients tag them with the version of the target group, so only the kind is checked.
fn message(kind: &str, bytes: &[u8]) -> Result<Raw, String> {
    let envelope = Envelope::open(bytes)?;
    if envelope.kind != kind {
        return Ok(envelope.type_meta());
    }
    envelope.read(&format!("io.k8s.apimachinery.pkg.apis.meta.v1.{kind}"))
}

/// Tracks whether a handler left the body of an HTTP/1.1 request unread. The connection cannot be reused then.
pub struct Unread(Option<Arc<AtomicBool>>);

impl Unread {
    /// Starts tracking the body of `request`.
    pub fn track(request: Request<Body>) -> (Request<Body>, Self) {
        if request.version() != Version::HTTP_11 || request.body().is_end_stream() {
            return (request, Self(None));
        }
        let is_unread = Arc::new(AtomicBool::new(true));
        let flag = Arc::clone(&is_unread);
        let on_frame = move |frame| {
            flag.store(false, Ordering::Relaxed);
            frame
        };
        (request.map(|body| Body::new(body.map_frame(on_frame))), Self(Some(is_unread)))
    }

    /// Adds `Connection: close` to an early error, so that the client does not send its next request into a closed socket.
    pub fn announce_close(self, mut response: Response<Body>) -> Response<Body> {
        if response.status().as_u16() >= 400 && self.0.is_some_and(|is_unread| is_unread.load(Ordering::Relaxed)) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn headers(media: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, media.parse().unwrap());
        headers
    }

    #[tokio::test]
    async fn oversized_body_is_rejected_with_or_without_content_length() {
        let long = || Body::from(vec![b' '; MAX_BODY + 1]);
        let mut announced = HeaderMap::new();
        announced.insert(CONTENT_LENGTH, (MAX_BODY + 1).into());
        for headers in [HeaderMap::new(), announced] {
            let status = read(&headers, long()).await.unwrap_err();
            assert_eq!(status.code, 413);
            assert_eq!(status.message, "Request entity too large: limit is 3145728");
        }
        assert_eq!(read(&HeaderMap::new(), Body::from(vec![b' '; MAX_BODY])).await.unwrap().len(), MAX_BODY);
    }

    #[tokio::test]
    async fn only_an_error_before_the_body_is_read_closes_the_connection() {
        for is_read in [false, true] {
            let (request, unread) = Unread::track(Request::new(Body::from("{}")));
            if is_read {
                read(&HeaderMap::new(), request.into_body()).await.unwrap();
            }
            let response = unread.announce_close(Status::no_such_path().response());
            assert_eq!(response.headers().contains_key(CONNECTION), !is_read);
        }
    }

    #[test]
    fn json_and_yaml_are_read_and_nothing_else() {
        assert_eq!(options("DeleteOptions", &HeaderMap::new(), b"{\"a\":1}").unwrap(), json!({"a": 1}));
        assert_eq!(
            options("DeleteOptions", &headers("Application/JSON; charset=utf-8"), b"{\"a\":1}").unwrap(),
            json!({"a": 1})
        );
        assert_eq!(options("DeleteOptions", &headers("application/yaml"), b"a: 1").unwrap(), json!({"a": 1}));
        assert_eq!(
            options("DeleteOptions", &headers("application/vnd.kubernetes.protobuf"), b"k8s").unwrap_err().code,
            400
        );
        assert_eq!(options("DeleteOptions", &headers("text/plain"), b"{}").unwrap_err().code, 415);
        assert_eq!(options("DeleteOptions", &headers("application/json"), b"{").unwrap_err().code, 400);
    }
}
