//! Responses in protobuf. Handlers produce JSON, which is converted for clients that accept only protobuf. Those that
//! also accept JSON get that, since the conversion costs the server more than it saves.

use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, Response};
use futures_util::StreamExt as _;
use serde_json::Value;

use skein_object::protobuf::{MEDIA_TYPE, encode};
use skein_object::{Kind, kinds};

use crate::serving::negotiate::{self, OBJECTS};
use crate::serving::status::Status;

const WATCH_MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// Returns whether the response about `kind` must be protobuf. If so, makes the request ask its handler for JSON.
pub fn intercept(kind: Option<&Kind>, headers: &mut HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let is_wanted =
        accepted.flat_map(|value| value.split(',')).any(|range| [MEDIA_TYPE, WATCH_MEDIA_TYPE].contains(&range.trim()))
            && kind.is_some_and(|kind| kinds::SERVED.contains(&kind))
            && negotiate::negotiate(headers, OBJECTS).is_err();
    if is_wanted {
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    }
    is_wanted
}

/// Converts a JSON response or a watch's stream of events.
pub async fn convert(response: Response<Body>, is_watch: bool) -> Result<Response<Body>, Status> {
    let (mut head, body) = response.into_parts();
    let (media, body) = if is_watch && head.status.is_success() {
        let mut pending = Vec::new();
        let frames = body.into_data_stream().map(move |chunk| chunk.map(|chunk| frames(&mut pending, &chunk)));
        (WATCH_MEDIA_TYPE, Body::from_stream(frames))
    } else {
        let json = axum::body::to_bytes(body, usize::MAX).await.map_err(|e| Status::unavailable(e.to_string()))?;
        let encoded = serde_json::from_slice(&json).ok().and_then(|object| encode_object(&object));
        (MEDIA_TYPE, encoded.ok_or_else(Status::not_acceptable)?.into())
    };
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    Ok(Response::from_parts(head, body))
}

/// Converts the lines that `chunk` completes, and leaves the rest in `pending`.
fn frames(pending: &mut Vec<u8>, chunk: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    for part in chunk.split_inclusive(|byte| *byte == b'\n') {
        pending.extend_from_slice(part);
        if part.ends_with(b"\n")
            && let Ok(event) = serde_json::from_slice::<Value>(&std::mem::take(pending))
            && let Some(body) = encode_object(&event["object"])
        {
            frames.extend(encode::watch_event(event["type"].as_str().unwrap_or_default(), &body));
        }
    }
    frames
}

fn encode_object(object: &Value) -> Option<Vec<u8>> {
    let (api_version, name) = (object["apiVersion"].as_str()?, object["kind"].as_str()?);
    let item = name.strip_suffix("List").unwrap_or(name);
    let definition = match name {
        "Status" => "io.k8s.apimachinery.pkg.apis.meta.v1.Status".to_owned(),
        "Scale" => "io.k8s.api.autoscaling.v1.Scale".to_owned(),
        "TokenRequest" => "io.k8s.api.authentication.v1.TokenRequest".to_owned(),
        _ => [kinds::by_api_version(api_version, item)?.definition, &name[item.len()..]].concat(),
    };
    encode::body(&definition, object)
}

#[cfg(test)]
mod tests {
    use skein_object::protobuf::Envelope;

    use super::*;

    fn intercepted(kind: &Kind, accept: &'static str) -> bool {
        intercept(Some(kind), &mut HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]))
    }

    #[test]
    fn only_clients_that_refuse_json_get_protobuf() {
        assert!(intercepted(&kinds::POD, MEDIA_TYPE));
        assert!(!intercepted(&kinds::POD, "application/vnd.kubernetes.protobuf, */*"));
        assert!(!intercepted(&kinds::POD, "text/html"));
    }

    #[test]
    fn events_split_across_chunks_become_whole_frames() {
        let line = br#"{"type":"ADDED","object":{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}}}"#;
        let mut pending = Vec::new();
        assert!(frames(&mut pending, &line[..20]).is_empty());
        let frame = frames(&mut pending, &[&line[20..], b"\n"].concat());
        assert_eq!(frame[..4], u32::try_from(frame.len() - 4).unwrap().to_be_bytes());
        assert_eq!(&frame[4..11], b"\x0a\x05ADDED");
        let pod = Envelope::open(&frame[15..]).unwrap().read(kinds::POD.definition).unwrap().into_value();
        assert_eq!(pod["metadata"]["name"], "a");
    }
}
