//! The create, update and patch verbs, with optimistic concurrency: read the object, compute the new one, and commit it
//! if nothing changed in between.

use axum::body::Body;
use axum::http::{Method, Response, StatusCode};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::Value;

use skein_object::patch::PatchType;
use skein_object::write::{self, Part, Rules, WriteError, Written};
use skein_object::{Key, Kind};
use skein_state::store::{Change, Committed, Rejected};

use crate::body;
use crate::respond::warn;
use crate::state::{Api, Call};
use crate::status::Status;

use super::admitted::Request;
use super::apply::apply;
use super::commit::{MAX_ATTEMPTS, VISIBILITY_TIMEOUT, change_of, check_creatable, commit_new, write_response};
use super::options::{Options, admission_options};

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
    let webhook_options = admission_options("CreateOptions", options.dry_run, params.text("fieldManager"));
    let annotations = call.head.extensions.get();
    let request = Request {
        api,
        renderer: &renderer,
        user: &call.identity,
        options: &options,
        admission_options: &webhook_options,
        annotations,
    };
    for attempt in 1.. {
        let suffix = write::suffix(SysRng.try_next_u64().map_err(Status::internal)?);
        let mut written = request.admit_create(namespace, &bytes, &media, &suffix).await?;
        let name = written.object["metadata"]["name"].as_str().unwrap_or_default();
        let generated = attempt < MAX_NAME_ATTEMPTS && name.ends_with(&suffix);
        let key = Key::new(kind.stored(), namespace, name);
        api.check_escalation(&call.identity, &key, None, &written.object)?;
        write::to_store(kind, &mut written.object);
        let change = Change::Create { key, object: written.object };
        match commit_new(api, &call.user, change, options.dry_run).await {
            Err(Rejected::AlreadyExists { .. }) if generated => {}
            answer => return Ok(warn(renderer.object(StatusCode::CREATED, &answer?.entry), &written.warnings)),
        }
    }
    unreachable!("the last attempt returns")
}

/// Replaces (PUT) or patches (PATCH) an object or subresource.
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
    if patch_kind.is_some() && params.tristate("force").is_some() {
        let message = "Forbidden: may not be specified for non-apply patch";
        return Err(Status::invalid_options("PatchOptions", "force", message));
    }
    let bytes = body::read(headers, call.body).await?;
    let compute = |rules: Rules<'_>, current: &Value| match patch_kind {
        Some(patch_kind) => write::patch(rules, current, &bytes, patch_kind, part, options.validation),
        None => write::update(rules, current, &bytes, &media, part, options.validation),
    };
    let kind = if patch_kind.is_some() { "PatchOptions" } else { "UpdateOptions" };
    let webhook_options = admission_options(kind, options.dry_run, params.text("fieldManager"));
    let annotations = call.head.extensions.get();
    let request = Request {
        api,
        renderer: &renderer,
        user: &call.identity,
        options: &options,
        admission_options: &webhook_options,
        annotations,
    };
    let (committed, warnings) = modify(&request, key, part, compute).await?;
    Ok(warn(write_response(&renderer, part, StatusCode::OK, &committed), &warnings))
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
) -> Result<(Committed, Vec<String>), Status> {
    let Request { api, renderer, user, options, .. } = request;
    let mut snapshots = api.handle.snapshots();
    for _ in 0..MAX_ATTEMPTS {
        let snapshot = snapshots.borrow_and_update().clone();
        let entry = snapshot.get(&key.stored()).ok_or_else(|| Status::not_found(key))?;
        let before = renderer.value(entry);
        let written = request.admit_update(key, part, &before, &compute).await?;
        api.check_escalation(user, key, Some(&before), &written.object)?;
        if written.revision.is_some_and(|r| r != entry.revision) {
            break;
        }
        let change = change_of(key.stored(), part, entry, written.object);
        match api.handle.commit_for(&user.name, change, options.dry_run).await {
            Ok(committed) => return Ok((committed, written.warnings)),
            // The conflicting change may be accepted but not yet durable, and so not visible. Wait briefly for it, then
            // retry.
            Err(Rejected::Stale { .. }) => drop(tokio::time::timeout(VISIBILITY_TIMEOUT, snapshots.changed()).await),
            Err(other) => return Err(other.into()),
        }
    }
    Err(Status::modified(key))
}
