//! Commit helpers shared by the write verbs: retry limits, building the `Change`, and the response.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde_json::Value;
use tokio::sync::watch;

use skein_base::features;
use skein_base::ids::Uid;
use skein_object::typed::Metadata;
use skein_object::write::{self, Part};
use skein_object::{Key, json};
use skein_state::store::{Change, Committed, Entry, Precondition, Rejected};

use crate::serving::present::Renderer;
use crate::serving::respond;
use crate::serving::status::Status;

use super::decide::Write;

/// The number of attempts that a conflicting write gets, however slow they are.
const MIN_ATTEMPTS: usize = 20;

/// The time for which a conflicting write is retried, however many attempts that takes.
const RETRY_TIME: Duration = Duration::from_secs(20);

/// Maximum added pause before a late attempt.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum time that a stale write waits for the conflicting change to become visible.
pub const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time that a create waits for the cluster's feature level.
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(3);

/// Counts the attempts of a write. Of concurrent writers one wins each round, so a fixed number would refuse the others.
pub fn attempts() -> impl Iterator<Item = usize> {
    let started = tokio::time::Instant::now();
    (0..).take_while(move |attempt| *attempt < MIN_ATTEMPTS || started.elapsed() < RETRY_TIME)
}

/// Waits for the next snapshot. Late attempts wait longer, since each one calls the webhooks again.
pub async fn pause<T>(snapshots: &mut watch::Receiver<T>, attempt: usize) {
    drop(tokio::time::timeout(VISIBILITY_TIMEOUT, snapshots.changed()).await);
    if attempt >= MIN_ATTEMPTS {
        tokio::time::sleep(MAX_BACKOFF.mul_f64(rand::random())).await;
    }
}

/// Rejects a create if the kind's CRD is terminating.
pub fn check_creatable(renderer: &Renderer) -> Result<(), Status> {
    if renderer.is_crd_terminating() { Err(Status::terminating_definition("create")) } else { Ok(()) }
}

/// Commits a create, and gives its quota back if it is refused.
pub(super) async fn commit_new(
    write: Write<'_>,
    key: Key,
    object: Value,
    warnings: &mut Vec<String>,
) -> Result<Committed, Rejected> {
    let uid = Metadata::of_object(&object).uid().parse::<Uid>();
    let namespace = key.namespace.clone();
    let answer = commit_at_level(write, Change::Create { key, object }, warnings).await;
    // A create whose outcome is unknown keeps its quota until the reservation expires.
    if !matches!(answer, Ok(_) | Err(Rejected::Unknown { .. }))
        && let Ok(uid) = uid
    {
        write.api.charges.cancel_charge(&write.api.handle, &namespace, uid);
    }
    answer
}

/// Commits a change, retrying until all members can read it. A new cluster briefly does not know its feature level.
async fn commit_at_level(write: Write<'_>, change: Change, warnings: &mut Vec<String>) -> Result<Committed, Rejected> {
    let started = tokio::time::Instant::now();
    // A retry needs a copy of the object, which is wasted once the level cannot rise.
    while write.api.handle.trust_state().level < features::LEVEL && started.elapsed() < FEATURE_LEVEL_TIMEOUT {
        match write.commit(change.clone(), warnings).await {
            Err(Rejected::NotYet { .. }) => tokio::time::sleep(FEATURE_LEVEL_TIMEOUT / 30).await,
            answer => return answer,
        }
    }
    write.commit(change, warnings).await
}

/// Builds the change that writes `part` of an object.
pub fn change_of(key: Key, part: Part, entry: &Entry, mut object: Value) -> Change {
    let when = Precondition::unchanged(entry);
    if !part.is_status() {
        write::to_store(key.kind, &mut object);
        return Change::Update { key, object, when };
    }
    let (status, metadata) = (object["status"].take(), object["metadata"].take());
    // The status is usually written alone. If the metadata changed too, it is applied to the stored object.
    let mut object = entry.value();
    if object["metadata"] == metadata {
        return Change::Status { key, status, when };
    }
    object["metadata"] = metadata;
    write::to_store(key.kind, &mut object);
    Change::Whole { key, object, status, when }
}

/// Builds the change that writes an object and its status in one step.
pub fn whole_change(key: Key, entry: &Entry, mut object: Value) -> Change {
    let status = object["status"].clone();
    write::to_store(key.kind, &mut object);
    Change::Whole { key, object, status, when: Precondition::unchanged(entry) }
}

/// Builds the response to an update of `part`.
pub fn write_response(renderer: &Renderer, part: Part, entry: &Entry) -> Response<Body> {
    if part != Part::Scale {
        return renderer.object(StatusCode::OK, entry);
    }
    respond::document(renderer.form(), StatusCode::OK, json::write(&renderer.rules().scale(&renderer.value(entry))))
}
