//! Server-side apply: updates an object, or creates it if it is missing.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Response;

use skein_object::Key;
use skein_object::write::{ApplyOptions, Part};
use skein_state::store::Entry;

use crate::serving::body;
use crate::serving::request_info::RequestInfo;
use crate::serving::state::{Api, Call};
use crate::serving::status::Status;

use super::admitted::Request;
use super::commit::{attempts, check_creatable, pause};
use super::options::Options;
use super::persist::{insert, replace};

/// Applies an object or subresource.
///
/// # Errors
/// 409 with a cause for each field that another manager owns, 404 for a subresource of a missing object, 422 without
/// `fieldManager`, or an error for an invalid body.
pub async fn apply(api: &Api, key: &Key, part: Part, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let renderer = api.renderer(key.kind, headers, params)?;
    let options = Options::parse("PatchOptions", headers, params)?;
    let apply_options = ApplyOptions {
        part,
        validation: options.validation,
        by: options.write_info(part),
        force: params.flag("force"),
    };
    let bytes = body::read(headers, call.body).await?;
    let annotations = call.head.extensions.get();
    let request = Request { api, renderer: &renderer, user: &call.identity, options: &options, annotations };
    let mut snapshots = api.handle.snapshots();
    for attempt in attempts() {
        let entry = snapshots.borrow_and_update().get(&key.stored()).cloned();
        let response = match entry {
            Some(entry) => update(&request, key, &entry, &bytes, apply_options).await?,
            None => create(&request, key, &bytes, apply_options).await?,
        };
        if let Some(response) = response {
            return Ok(response);
        }
        // A concurrent write won. Retry on the next snapshot.
        pause(&mut snapshots, attempt).await;
    }
    Err(Status::modified(key))
}

/// Creates the object. Returns `None` if a concurrent write has done so.
async fn create(
    request: &Request<'_>,
    key: &Key,
    body: &[u8],
    options: ApplyOptions<'_>,
) -> Result<Option<Response<Body>>, Status> {
    if options.part != Part::Spec {
        return Err(Status::not_found(key));
    }
    check_creatable(request.renderer)?;
    request.api.authorize(request.user, &RequestInfo::of_key("create", key))?;
    insert(request, key, true, request.admit_apply(key, None, body, options).await?).await
}

/// Applies to `entry`. Returns `None` if a concurrent write has changed it.
async fn update(
    request: &Request<'_>,
    key: &Key,
    entry: &Arc<Entry>,
    body: &[u8],
    options: ApplyOptions<'_>,
) -> Result<Option<Response<Body>>, Status> {
    let current = request.value(entry).await?;
    let written = request.admit_apply(key, Some(&current), body, options).await?;
    replace(request, key, options.part, entry, &current, written).await
}
