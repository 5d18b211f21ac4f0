//! The last step of a create, update or apply: stores the admitted object and builds the response.

use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde_json::Value;

use skein_object::Key;
use skein_object::write::{self, Part, Written};
use skein_state::store::{Entry, Rejected};

use crate::serving::respond::warn;
use crate::serving::status::Status;

use super::admitted::Request;
use super::commit::{change_of, commit_new, whole_change, write_response};
use super::decide::Write;

/// Stores an admitted new object, and returns the response. Returns `None` if its name is taken.
pub(super) async fn insert(
    request: &Request<'_>,
    key: &Key,
    has_fixed_name: bool,
    written: Written,
) -> Result<Option<Response<Body>>, Status> {
    let (Request { api, renderer, user, options, .. }, Written { mut object, mut warnings, .. }) = (request, written);
    api.check_escalation(user, key, None, &object)?;
    api.to_storage(renderer, None, &mut object).await?;
    write::to_store(key.kind, &mut object);
    let write = Write { api, user, is_conditional: has_fixed_name, dry_run: options.dry_run };
    match commit_new(write, key.stored(), object, &mut warnings).await {
        Err(Rejected::AlreadyExists { .. }) => Ok(None),
        // The leader and this node disagree on whether the name is taken, and either may be behind.
        Err(Rejected::Stale { key }) => Err(Rejected::Busy { key }.into()),
        answer => {
            let created = api.converted(renderer, &answer?.entry).await?;
            let created = if options.dry_run { without_revision(&created).into() } else { created };
            Ok(Some(warn(renderer.object(StatusCode::CREATED, &created), &warnings)))
        }
    }
}

/// Returns a new object as a dry run shows it. It was never stored, so it has no `resourceVersion`.
fn without_revision(entry: &Entry) -> Entry {
    let mut object = entry.value();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
    Entry::of(entry.key.clone(), entry.revision, &object)
}

/// Stores the admitted successor of `entry`, whose value is `current`, and returns the response. Returns `None` if a
/// concurrent write came first.
pub(super) async fn replace(
    request: &Request<'_>,
    key: &Key,
    part: Part,
    entry: &Entry,
    current: &Value,
    written: Written,
) -> Result<Option<Response<Body>>, Status> {
    let (Request { api, renderer, user, options, .. }, Written { mut object, mut warnings, revision }) =
        (request, written);
    api.check_escalation(user, key, Some(current), &object)?;
    if revision.is_some_and(|revision| revision != entry.revision) {
        return Err(Status::modified(key));
    }
    let last = entry.terminating.then(|| Entry::of(entry.key.clone(), entry.revision, &object));
    let change = if api.update_to_storage(renderer, entry, part, &mut object).await? {
        whole_change(key.stored(), entry, object)
    } else {
        change_of(key.stored(), part, entry, object)
    };
    let write = Write { api, user, is_conditional: revision.is_some(), dry_run: options.dry_run };
    let started = tokio::time::Instant::now();
    match write.commit(change, &mut warnings).await {
        Err(Rejected::Stale { .. }) if write.may_retry(started) => Ok(None),
        answer => {
            let committed = answer?;
            // An update that removes the last finalizer is answered with the object as it was written.
            let updated = match last.filter(|_| committed.removed) {
                Some(last) => last.into(),
                None => api.converted(renderer, &committed.entry).await?,
            };
            Ok(Some(warn(write_response(renderer, part, &updated), &warnings)))
        }
    }
}
