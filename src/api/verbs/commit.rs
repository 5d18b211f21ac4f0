//! From a computed object to the answer: how often it is tried, what change it comes to, what is shown of it.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde_json::Value;

use skein_object::write::{self, Part};
use skein_object::{Key, json};
use skein_state::store::{Change, Committed, Entry, Precondition, Rejected};

use crate::answer;
use crate::present::Lens;
use crate::state::Api;
use crate::status::Status;

/// How often a write is computed anew because the object was changed meanwhile.
pub const ATTEMPTS: usize = 20;

/// How long a stale write waits for the change that made it so to be shown.
pub const SHOWN_WITHIN: Duration = Duration::from_secs(1);

/// How long a new object waits for the cluster's feature level.
const LEVEL_WITHIN: Duration = Duration::from_secs(3);

/// Refuses to make objects of a kind whose definition is being deleted.
pub fn open(lens: &Lens) -> Result<(), Status> {
    if lens.is_closed() { Err(Status::terminating_definition("create")) } else { Ok(()) }
}

/// Makes an object once all members can read it: a cluster that has just begun does not know its feature level for a moment.
pub async fn commit_new(api: &Api, user: &str, change: Change, dry_run: bool) -> Result<Committed, Rejected> {
    let begun = tokio::time::Instant::now();
    loop {
        match api.handle.commit_for(user, change.clone(), dry_run).await {
            Err(Rejected::NotYet { .. }) if begun.elapsed() < LEVEL_WITHIN => {
                tokio::time::sleep(LEVEL_WITHIN / 30).await;
            }
            answer => {
                if answer.is_err()
                    && let Change::Create { key, object } = &change
                {
                    api.discharge(key, object);
                }
                return answer;
            }
        }
    }
}

/// Makes the change that a written part of an object comes to.
pub fn change_of(key: Key, part: Part, entry: &Entry, mut object: Value) -> Change {
    let when = Precondition::unchanged(entry);
    if !part.is_status() {
        write::to_store(key.kind, &mut object);
        return Change::Update { key, object, when };
    }
    let (status, metadata) = (object["status"].take(), object["metadata"].take());
    // A status is said often and on its own; what else was said is looked at as a change of the object as it is kept.
    let mut object = entry.value();
    if object["metadata"] == metadata {
        return Change::Status { key, status, when };
    }
    object["metadata"] = metadata;
    write::to_store(key.kind, &mut object);
    Change::Whole { key, object, status, when }
}

/// Answers a write of a part with what that part is.
pub fn shown(lens: &Lens, part: Part, code: StatusCode, committed: &Committed) -> Response<Body> {
    match part {
        Part::Spec | Part::Status | Part::Approval | Part::EphemeralContainers | Part::Resize | Part::Finalize => {
            lens.object(code, &committed.entry)
        }
        Part::Scale => {
            answer::document(lens.form(), code, json::write(&lens.rules().scale(&lens.value(&committed.entry))))
        }
    }
}
