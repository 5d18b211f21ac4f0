//! List options and pagination. Every page of a list is served from the snapshot of its first page.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Response, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_base::ids::Revision;
use skein_object::{Key, Kind};
use skein_state::store::Snapshot;

use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::status::{Cause, Details, Status};

/// Maximum time from the first to the last page of a list. Matches upstream's compaction interval.
pub const SNAPSHOT_TTL: Duration = Duration::from_secs(5 * 60);

/// Maximum number of snapshots kept for paginated lists. They share unchanged data.
pub const MAX_SNAPSHOTS: usize = 32;

/// The snapshots of paginated lists in progress, oldest first, each with the revision that the list shows.
#[derive(Debug, Default)]
pub struct Lists(Mutex<VecDeque<(Instant, Revision, Snapshot)>>);

impl Lists {
    /// Keeps `snapshot` for the later pages of a list at `revision`, whose first page it served.
    pub fn keep(&self, revision: Revision, snapshot: &Snapshot, now: Instant) {
        let mut snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = |other: Revision, kept: &Snapshot| (other, kept.revision()) == (revision, snapshot.revision());
        snapshots.retain(|(at, other, kept)| now.duration_since(*at) < SNAPSHOT_TTL && !is_same(*other, kept));
        if snapshots.len() == MAX_SNAPSHOTS {
            snapshots.pop_front();
        }
        snapshots.push_back((now, revision, snapshot.clone()));
    }

    /// Returns a snapshot that can show `kind` at `revision`, if one is still kept.
    pub fn find(&self, kind: &'static Kind, revision: Revision, now: Instant) -> Option<Snapshot> {
        let mut snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        snapshots.retain(|(at, ..)| now.duration_since(*at) < SNAPSHOT_TTL);
        let mut kept = snapshots.iter().filter(|(_, other, _)| *other == revision).map(|(.., snapshot)| snapshot);
        kept.find(|snapshot| snapshot.events_since(kind, revision).is_ok()).cloned()
    }
}

/// Checks that the options of a list or watch fit together.
///
/// # Errors
/// 422 with a cause for each conflict.
pub fn check_options(params: &Params, is_watch: bool) -> Result<(), Status> {
    const MATCH: &str = "resourceVersionMatch";
    let (matching, version) = (params.text(MATCH), params.text("resourceVersion"));
    let (has_match, has_initial) = (matching.is_some(), params.tristate("sendInitialEvents").is_some());
    let is_not_older = matching == Some("NotOlderThan");
    let rules = [
        (
            is_watch && has_initial && !is_not_older,
            MATCH,
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ),
        (
            is_watch && has_match && !has_initial,
            MATCH,
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        ),
        (
            !is_watch && has_match && version.is_none(),
            MATCH,
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        ),
        (
            has_match && params.text("continue").is_some(),
            MATCH,
            "resourceVersionMatch is forbidden when continue is provided",
        ),
        (
            !is_watch && (matching, version) == (Some("Exact"), Some("0")),
            MATCH,
            "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
        ),
        (!is_watch && has_initial, "sendInitialEvents", "sendInitialEvents is forbidden for list"),
    ];
    let cause = |reason: &str, field: &str, message| Cause { reason: reason.into(), field: field.into(), message };
    let broken = rules.into_iter().filter(|(is_broken, ..)| *is_broken);
    let mut causes: Vec<_> =
        broken.map(|(_, field, why)| cause("FieldValueForbidden", field, format!("Forbidden: {why}"))).collect();
    if let Some(other) = matching.filter(|given| !is_not_older && (is_watch || *given != "Exact")) {
        let supported = if is_watch { r#""NotOlderThan""# } else { r#""Exact", "NotOlderThan", """# };
        let message = format!("Unsupported value: {other:?}: supported values: {supported}");
        causes.push(cause("FieldValueNotSupported", MATCH, message));
    }
    let details = Details { group: "meta.k8s.io", kind: "ListOptions", causes, ..Details::default() };
    if details.causes.is_empty() { Ok(()) } else { Err(Status::invalid(details)) }
}

/// A decoded continue token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The token format version, as upstream names it.
    v: String,
    /// The revision of the list's snapshot; zero to continue from the latest one.
    rv: Revision,
    /// The last key returned, as `namespace/name`.
    start: String,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";

impl Token {
    /// Creates the token for a list at `revision` whose last returned item is `last`.
    pub fn new(revision: Revision, last: &Key) -> Self {
        Self { v: TOKEN_VERSION.into(), rv: revision, start: format!("{}/{}", last.namespace, last.name) }
    }

    /// Decodes a token.
    ///
    /// # Errors
    /// 400 if it is malformed.
    pub fn parse(text: &str) -> Result<Self, Status> {
        let bad = |why: &str| Status::bad_request(format!("invalid continue token: continue key is not valid: {why}"));
        let json = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|e| bad(&e.to_string()))?;
        let token: Self = serde_json::from_slice(&json).map_err(|e| bad(&e.to_string()))?;
        if token.v != TOKEN_VERSION {
            return Err(bad(&format!("server does not recognize this encoded version {:?}", token.v)));
        }
        token.start.contains('/').then_some(token).ok_or_else(|| bad("the start key is malformed"))
    }

    /// Encodes the token.
    pub fn text(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).expect("a token is plain data"))
    }

    /// Returns the revision of the list's snapshot.
    pub fn revision(&self) -> Revision {
        self.rv
    }

    /// Builds the response to this token once its snapshot is gone: a 410 with a token for the rest as it is now.
    pub fn expired(&self) -> Response<Body> {
        let status = Status::expired(
            "The provided continue parameter is too old to display a consistent list result. You can start a new list \
             without the continue parameter, or use the continue token in this response to retrieve the remainder of \
             the results. Continuing with the provided token results in an inconsistent list - objects that were \
             created, modified, or deleted between the time the first chunk was returned and now may show up in the list.",
        );
        let mut body: Value = serde_json::from_slice(&status.json()).expect("a status is JSON");
        body["metadata"] = json!({"continue": Self { rv: Revision(0), ..self.clone() }.text()});
        respond::with_type(StatusCode::GONE, "application/json", skein_object::json::write(&body))
    }

    /// Returns the last key returned, as a key of `kind`.
    pub fn last(&self, kind: &'static Kind) -> Key {
        let (namespace, name) = self.start.split_once('/').unwrap_or_default();
        Key::new(kind, namespace, name)
    }
}

#[cfg(test)]
mod tests {
    use skein_object::kinds::POD;

    use super::*;

    #[test]
    fn token_round_trips_and_malformed_tokens_are_rejected() {
        let key = Key::new(&POD, "shop", "web");
        let token = Token::new(Revision(7), &key);
        let read = Token::parse(&token.text()).unwrap();
        assert_eq!((read.revision(), read.last(&POD)), (Revision(7), key));
        let other = URL_SAFE_NO_PAD.encode(r#"{"v":"v9","rv":1,"start":"a/b"}"#);
        let no_key = URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v1","rv":1,"start":"ab"}"#);
        for text in ["", "%%%", "YWJj", &other, &no_key] {
            assert_eq!(Token::parse(text).unwrap_err().code, 400, "{text}");
        }
    }

    #[test]
    fn kept_snapshots_are_bounded_in_age_and_number() {
        let lists = Lists::default();
        let start = Instant::now();
        for i in 1..=MAX_SNAPSHOTS as u64 + 1 {
            lists.keep(Revision(i), &Snapshot::starting_at(Revision(i)), start);
        }
        assert!(lists.find(&POD, Revision(1), start).is_none(), "the oldest is evicted");
        assert!(lists.find(&POD, Revision(2), start).is_some());
        assert!(lists.find(&POD, Revision(2), start + SNAPSHOT_TTL).is_none(), "it has expired");
    }
}
