//! List pagination. Every page of a list is served from the snapshot of its first page.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use skein_base::ids::Revision;
use skein_object::{Key, Kind};
use skein_state::store::Snapshot;

use super::status::Status;

/// Maximum time from the first to the last page of a list. Matches upstream's compaction interval.
pub const SNAPSHOT_TTL: Duration = Duration::from_secs(5 * 60);

/// Maximum number of snapshots kept for paginated lists. They share unchanged data.
pub const MAX_SNAPSHOTS: usize = 32;

/// The snapshots of paginated lists in progress, oldest first.
#[derive(Debug, Default)]
pub struct Lists(Mutex<VecDeque<(Instant, Snapshot)>>);

impl Lists {
    /// Keeps `snapshot` for later pages.
    pub fn keep(&self, snapshot: &Snapshot, now: Instant) {
        let mut snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        snapshots.retain(|(at, s)| now.duration_since(*at) < SNAPSHOT_TTL && s.revision() != snapshot.revision());
        if snapshots.len() == MAX_SNAPSHOTS {
            snapshots.pop_front();
        }
        snapshots.push_back((now, snapshot.clone()));
    }

    /// Returns the snapshot of `revision`, if it is still kept.
    pub fn find(&self, revision: Revision, now: Instant) -> Option<Snapshot> {
        let snapshots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = snapshots.iter().find(|(at, s)| s.revision() == revision && now.duration_since(*at) < SNAPSHOT_TTL);
        found.map(|(_, snapshot)| snapshot.clone())
    }
}

/// A decoded continue token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The token format version, as upstream names it.
    v: String,
    /// The revision of the list's snapshot.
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
        let bad = |why: &str| Status::bad_request(format!("continue key is not valid: {why}"));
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
            lists.keep(&Snapshot::starting_at(Revision(i)), start);
        }
        assert!(lists.find(Revision(1), start).is_none(), "the oldest is evicted");
        assert!(lists.find(Revision(2), start).is_some());
        assert!(lists.find(Revision(2), start + SNAPSHOT_TTL).is_none(), "it has expired");
    }
}
