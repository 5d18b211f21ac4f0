//! The create, update and patch verbs, with optimistic concurrency: read the object, compute the new one, and commit it
//! if nothing changed in between.

use axum::body::Body;
use axum::http::{Method, Response};
use serde_json::Value;

use skein_object::patch::PatchType;
use skein_object::write::{self, Part, Rules, WriteError, Written};
use skein_object::{Key, Kind};

use crate::serving::body;
use crate::serving::request_info::RequestInfo;
use crate::serving::respond::warn;
use crate::serving::state::{Api, Call};
use crate::serving::status::Status;

use super::admitted::Request;
use super::apply::apply;
use super::commit::{VISIBILITY_TIMEOUT, attempts, check_creatable, pause};
use super::options::Options;
use super::persist::{insert, replace};

/// Maximum number of attempts to generate an unused name.
const MAX_NAME_ATTEMPTS: usize = 8;

/// Creates an object.
///
/// # Errors
/// Fails if the body is invalid or the store rejects the object.
pub async fn create(api: &Api, kind: &'static Kind, namespace: &str, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let renderer = api.renderer(kind, headers, params)?;
    check_creatable(&renderer)?;
    let options = Options::parse("CreateOptions", headers, params)?;
    let bytes = body::read(headers, call.body).await?;
    let media = body::media_type(headers);
    let annotations = call.head.extensions.get();
    let request = Request { api, renderer: &renderer, user: &call.identity, options: &options, annotations };
    let unnamed = Key::new(kind, namespace, "");
    for attempt in 1.. {
        let suffix = write::suffix(rand::random());
        let compute = |rules: Rules<'_>| write::create(rules, namespace, &bytes, &media, options.validation, &suffix);
        let written = match request.admit_create(&unnamed, compute, &suffix).await {
            Ok(written) => written,
            Err(status) => return with_warnings(status),
        };
        let name = written.object["metadata"]["name"].as_str().unwrap_or_default();
        let generated = name.ends_with(&suffix);
        let key = Key::new(kind, namespace, name);
        match insert(&request, &key, !generated, written).await? {
            Some(response) => return Ok(response),
            None if generated && attempt < MAX_NAME_ATTEMPTS => {}
            None => return Err(name_taken(api, &key)),
        }
    }
    unreachable!("the last attempt returns")
}

fn name_taken(api: &Api, key: &Key) -> Status {
    let mut status = Status::already_exists(key);
    if api.handle.snapshot().get(&key.stored()).is_some_and(|entry| entry.terminating) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}

/// Replaces (PUT) or patches (PATCH) an object or subresource. For some kinds, a PUT creates a missing object.
///
/// # Errors
/// 404 if it does not exist, 409 if a precondition fails, 415 for an unsupported media type, or an error for an invalid
/// body.
pub async fn change(api: &Api, key: &Key, part: Part, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let media = body::media_type(headers);
    if call.head.method == Method::PATCH && media == write::APPLY {
        return apply(api, key, part, call).await;
    }
    let patch_kind = if call.head.method == Method::PATCH { Some(patch_type(&media)?) } else { None };
    let renderer = api.renderer(key.kind, headers, params)?;
    let options = Options::parse(if patch_kind.is_some() { "PatchOptions" } else { "UpdateOptions" }, headers, params)?;
    let bytes = body::read(headers, call.body).await?;
    let compute = |rules: Rules<'_>, current: &Value| match patch_kind {
        Some(patch_kind) => write::patch(rules, current, &bytes, patch_kind, part, options.validation),
        None => write::update(rules, current, &bytes, &media, part, options.validation),
    };
    let annotations = call.head.extensions.get();
    let request = Request { api, renderer: &renderer, user: &call.identity, options: &options, annotations };
    if patch_kind.is_none()
        && part == Part::Spec
        && let Some(response) = create_if_missing(&request, key, &bytes, &media).await?
    {
        return Ok(response);
    }
    modify(&request, key, part, compute).await.or_else(with_warnings)
}

/// Creates the object of a PUT, if it is missing and its kind allows that. Returns `None` if the PUT is an update.
async fn create_if_missing(
    request: &Request<'_>,
    key: &Key,
    body: &[u8],
    media: &str,
) -> Result<Option<Response<Body>>, Status> {
    let Request { api, user, options, .. } = request;
    let mut snapshots = api.handle.snapshots();
    if !write::creates_on_update(key.kind) || snapshots.borrow_and_update().get(&key.stored()).is_some() {
        return Ok(None);
    }
    api.authorize(user, &RequestInfo::of_key("create", key))?;
    let compute = |rules: Rules<'_>| write::create_by_update(rules, key, body, media, options.validation);
    let written = request.admit_create(key, compute, "").await?;
    if written.object["metadata"]["name"] != *key.name {
        return Err(Status::bad_request("admission webhooks may not change the name of an updated object"));
    }
    let response = insert(request, key, true, written).await?;
    if response.is_none() {
        // A concurrent create won, but may not be visible yet.
        drop(
            tokio::time::timeout(VISIBILITY_TIMEOUT, snapshots.wait_for(|view| view.get(&key.stored()).is_some()))
                .await,
        );
    }
    Ok(response)
}

fn patch_type(media: &str) -> Result<PatchType, Status> {
    PatchType::of(media).ok_or_else(|| {
        Status::unsupported_media_type(
            "the body of the request was in an unknown format - accepted media types include: \
             application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, \
             application/apply-patch+yaml",
        )
    })
}

/// Recomputes the update from the latest snapshot until it commits without a conflict. A client that specifies a stale
/// revision gets a 409; for others, the retries are invisible.
async fn modify(
    request: &Request<'_>,
    key: &Key,
    part: Part,
    compute: impl Fn(Rules<'_>, &Value) -> Result<Written, WriteError>,
) -> Result<Response<Body>, Status> {
    let mut snapshots = request.api.handle.snapshots();
    for attempt in attempts() {
        let entry = snapshots.borrow_and_update().get(&key.stored()).cloned().ok_or_else(|| Status::not_found(key))?;
        let current = request.value(&entry).await?;
        let written = request.admit_update(key, part, &current, &compute).await?;
        if let Some(response) = replace(request, key, part, &entry, &current, written).await? {
            return Ok(response);
        }
        // The conflicting change may be accepted but not yet durable, and so not visible.
        pause(&mut snapshots, attempt).await;
    }
    Err(Status::modified(key))
}

/// Turns a refusal that has warnings into its response, with their headers.
fn with_warnings(status: Status) -> Result<Response<Body>, Status> {
    match status.details.as_ref().filter(|details| !details.warnings.is_empty()) {
        Some(details) => Ok(warn(status.response(), &details.warnings)),
        None => Err(status),
    }
}
