//! Builds `audit.k8s.io/v1` events.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, header};
use serde_json::{Value, json};

use skein_auth::trust::User;
use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_object::time::KubeTime;

use crate::request_info::RequestInfo;
use crate::user_info::user_info;

/// Maximum logged bytes of a path.
const MAX_PATH: usize = 1_024;
/// Maximum logged bytes of any other client-supplied text: slightly more than the longest valid name.
const MAX_TEXT: usize = 256;

/// The facts collected while a request is handled.
#[derive(Debug, Default)]
pub struct Trace {
    /// The request's verb and target.
    pub info: Option<RequestInfo>,
    /// The authenticated user.
    pub user: Option<User>,
    /// The impersonated user, if any.
    pub impersonated: Option<User>,
    /// The authorization reason, which names the binding that allowed the request.
    pub reason: String,
    /// Whether the request was authorized.
    pub allowed: bool,
    /// Whether the response is long-running.
    pub long: bool,
    /// Annotations added during admission.
    pub annotations: AuditAnnotations,
}

/// Audit annotations added while a request is handled. Stored in the request's extensions.
#[derive(Clone, Debug, Default)]
pub struct AuditAnnotations(Arc<Mutex<BTreeMap<String, String>>>);

impl AuditAnnotations {
    /// Adds annotations. The last value for a key wins, since a write may be retried.
    pub fn add(&self, notes: Vec<(&'static str, String)>) {
        for (key, value) in notes {
            self.set(key.to_owned(), value);
        }
    }

    pub(super) fn set(&self, key: String, value: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key, value);
    }

    fn take(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// HTTP-level details of a request.
pub struct HttpInfo {
    /// Time of arrival.
    pub received: Wall,
    /// Path and query.
    pub uri: String,
    /// The `User-Agent` header.
    pub agent: String,
    /// The client's address.
    pub from: Option<SocketAddr>,
}

impl HttpInfo {
    /// Extracts the details, truncating long values.
    pub fn of(uri: &axum::http::Uri, headers: &HeaderMap, from: Option<SocketAddr>, received: Wall) -> Self {
        let agent = headers.get(header::USER_AGENT).map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned());
        let uri = uri.path_and_query().map_or("/", |path| path.as_str());
        Self { received, uri: truncate(uri, MAX_PATH), agent: truncate(&agent.unwrap_or_default(), MAX_TEXT), from }
    }
}

/// Truncates `text` to `max` bytes and appends `...` if it was longer.
fn truncate(text: &str, max: usize) -> String {
    let end = text.floor_char_boundary(max);
    if end == text.len() { text.to_owned() } else { format!("{}...", &text[..end]) }
}

/// Serializes an event as one line. Client text must not control a terminal or break the line, so characters that JSON
/// leaves unescaped are escaped too.
pub fn line(event: &Value) -> String {
    let text = event.to_string();
    let needs_escape = |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !text.contains(needs_escape) {
        return text;
    }
    let written = |c: char| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    text.chars().map(written).collect()
}

/// Builds the audit event of a request.
pub fn event(http: &HttpInfo, trace: &Trace, code: u16, now: Wall) -> Value {
    let info = trace.info.clone().unwrap_or_default();
    let nonce = [http.received.0.to_be_bytes(), rand::random::<u64>().to_be_bytes()].concat();
    let mut event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata",
        "auditID": Uid::derived(&[b"audit", &nonce]).to_string(),
        "stage": if trace.long { "ResponseStarted" } else { "ResponseComplete" },
        "requestURI": http.uri,
        "verb": truncate(&info.verb, MAX_TEXT),
        "user": trace.user.as_ref().map_or_else(|| json!({}), user_info),
        "sourceIPs": http.from.map(|at| vec![at.ip().to_string()]).unwrap_or_default(),
        "userAgent": http.agent,
        "responseStatus": {"metadata": {}, "code": code},
        "requestReceivedTimestamp": http.received.micro_time(),
        "stageTimestamp": now.micro_time(),
    });
    if let Some(other) = &trace.impersonated {
        event["impersonatedUser"] = user_info(other);
    }
    if info.path.is_none() && !info.group_version_resource()[2].is_empty() {
        event["objectRef"] = object(&info);
    }
    if trace.user.is_some() {
        let decision = if trace.allowed { "allow" } else { "forbid" };
        event["annotations"] = json!({
            "authorization.k8s.io/decision": decision,
            "authorization.k8s.io/reason": trace.reason,
        });
    }
    for (name, text) in trace.annotations.take() {
        event["annotations"][name] = text.into();
    }
    event
}

fn object(info: &RequestInfo) -> Value {
    let [group, version, resource] = info.group_version_resource();
    let members = [
        ("resource", resource),
        ("namespace", &info.namespace),
        ("name", &info.name),
        ("apiGroup", group),
        ("apiVersion", version),
        ("subresource", &info.subresource),
    ];
    let given = members.into_iter().filter(|(_, text)| !text.is_empty());
    given
        .map(|(name, text)| (name.to_owned(), truncate(text, MAX_TEXT).into()))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_records_user_request_and_outcome() {
        let mut headers = HeaderMap::new();
        headers.insert(header::USER_AGENT, "kubectl/v1.33".parse().unwrap());
        let uri = "/api/v1/namespaces/shop/pods/web/log?follow=true".parse().unwrap();
        let http = HttpInfo::of(&uri, &headers, Some("192.0.2.7:5".parse().unwrap()), Wall::from_secs(1));
        let jane = User { name: "jane".into(), groups: vec!["ops".into()], ..User::default() };
        let info = RequestInfo {
            verb: "get".into(),
            version: "v1",
            resource: "pods",
            subresource: "log".into(),
            namespace: "shop".into(),
            name: "web".into(),
            ..RequestInfo::default()
        };
        let trace = Trace {
            info: Some(info),
            user: Some(jane.clone()),
            impersonated: Some(jane),
            reason: "RBAC: why".into(),
            allowed: true,
            long: true,
            annotations: AuditAnnotations::default(),
        };
        trace.annotations.add(vec![("example.com/why", "because".into())]);
        let event = event(&http, &trace, 200, Wall::from_secs(2));
        assert_eq!((&event["level"], &event["stage"]), (&json!("Metadata"), &json!("ResponseStarted")));
        assert_eq!(event["user"], json!({"username": "jane", "groups": ["ops"]}));
        assert_eq!(event["impersonatedUser"], event["user"]);
        let object = json!({"resource": "pods", "namespace": "shop", "name": "web", "apiVersion": "v1",
            "subresource": "log"});
        assert_eq!(event["objectRef"], object);
        assert_eq!(event["sourceIPs"], json!(["192.0.2.7"]));
        assert_eq!(event["responseStatus"]["code"], 200);
        assert_eq!(event["annotations"]["authorization.k8s.io/reason"], "RBAC: why");
        assert_eq!(event["annotations"]["example.com/why"], "because");
        assert_eq!(event["requestReceivedTimestamp"], "1970-01-01T00:00:01.000000Z");
    }
}
