//! create, update and patch: read what is there, compute what shall be, commit it if nothing came between.

use axum::body::Body;
use axum::http::{Method, Response, StatusCode};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::Value;

use skein_object::patch::PatchType;
use skein_object::write::{self, Part, Rules, WriteError, Written};
use skein_object::{Key, Kind};
use skein_state::store::{Change, Committed, Rejected};

use crate::answer::warn;
use crate::body;
use crate::state::{Api, Call};
use crate::status::Status;

use super::admitted::Request;
use super::apply::apply;
use super::commit::{ATTEMPTS, SHOWN_WITHIN, change_of, commit_new, open, shown};
use super::options::{Options, shown_options};

/// How often a generated name is drawn anew because it is taken.
const NAMES: usize = 8;

/// Makes an object.
///
/// # Errors
/// What is wrong with the body, or why the store refuses.
pub async fn create(api: &Api, kind: &'static Kind, namespace: &str, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let lens = api.lens(kind, headers, params)?;
    open(&lens)?;
    let options = Options::parse("CreateOptions", headers, params)?;
    let bytes = body::read(headers, call.body).await?;
    let media = body::media_type(headers);
    let shown_options = shown_options("CreateOptions", options.dry_run, params.text("fieldManager"));
    let notes = call.head.extensions.get();
    let request = Request { api, lens: &lens, who: &call.who, options: &options, shown_options: &shown_options, notes };
    for attempt in 1.. {
        let suffix = write::suffix(SysRng.try_next_u64().map_err(Status::internal)?);
        let mut written = request.created(namespace, &bytes, &media, &suffix).await?;
        let name = written.object["metadata"]["name"].as_str().unwrap_or_default();
        let generated = attempt < NAMES && name.ends_with(&suffix);
        let key = Key::new(kind.stored(), namespace, name);
        api.may_grant(&call.who, &key, None, &written.object)?;
        write::to_store(kind, &mut written.object);
        let change = Change::Create { key, object: written.object };
        match commit_new(api, &call.user, change, options.dry_run).await {
            Err(Rejected::AlreadyExists { .. }) if generated => {}
            answer => return Ok(warn(lens.object(StatusCode::CREATED, &answer?.entry), &written.warnings)),
        }
    }
    unreachable!("the last attempt returns")
}

/// Replaces (PUT) or patches (PATCH) an object or a part of it.
///
/// # Errors
/// 404 if it is not there, 409 if it is not as the client assumed, 415 for a form that is not read, and what is wrong
/// with the body.
pub async fn change(api: &Api, key: &Key, part: Part, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let media = body::media_type(headers);
    if call.head.method == Method::PATCH && media == write::APPLY {
        return apply(api, key, part, call).await;
    }
    let form = if call.head.method == Method::PATCH { Some(patch_type(&media)?) } else { None };
    let lens = api.lens(key.kind, headers, params)?;
    let options = Options::parse(if form.is_some() { "PatchOptions" } else { "UpdateOptions" }, headers, params)?;
    if form.is_some() && params.tristate("force").is_some() {
        let message = "Forbidden: may not be specified for non-apply patch";
        return Err(Status::invalid_options("PatchOptions", "force", message));
    }
    let bytes = body::read(headers, call.body).await?;
    let compute = |rules: Rules<'_>, current: &Value| match form {
        Some(form) => write::patch(rules, current, &bytes, form, part, options.validation),
        None => write::update(rules, current, &bytes, &media, part, options.validation),
    };
    let kind = if form.is_some() { "PatchOptions" } else { "UpdateOptions" };
    let shown_options = shown_options(kind, options.dry_run, params.text("fieldManager"));
    let notes = call.head.extensions.get();
    let request = Request { api, lens: &lens, who: &call.who, options: &options, shown_options: &shown_options, notes };
    let (committed, warnings) = modify(&request, key, part, compute).await?;
    Ok(warn(shown(&lens, part, StatusCode::OK, &committed), &warnings))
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

/// Changes an object by computing it anew from what is shown, until nothing comes between. A client that names a
/// revision is told when it is not the object's; one that does not never notices.
async fn modify(
    request: &Request<'_>,
    key: &Key,
    part: Part,
    compute: impl Fn(Rules<'_>, &Value) -> Result<Written, WriteError>,
) -> Result<(Committed, Vec<String>), Status> {
    let Request { api, lens, who, options, .. } = request;
    let mut snapshots = api.handle.snapshots();
    for _ in 0..ATTEMPTS {
        let snapshot = snapshots.borrow_and_update().clone();
        let entry = snapshot.get(&key.stored()).ok_or_else(|| Status::not_found(key))?;
        let before = lens.value(entry);
        let written = request.changed(key, part, &before, &compute).await?;
        api.may_grant(who, key, Some(&before), &written.object)?;
        if written.revision.is_some_and(|r| r != entry.revision) {
            break;
        }
        let change = change_of(key.stored(), part, entry, written.object);
        match api.handle.commit_for(&who.name, change, options.dry_run).await {
            Ok(committed) => return Ok((committed, written.warnings)),
            // What came between may be accepted but not durable yet, hence not shown: wait for it, if only for a
            // while. Then the object is looked at again.
            Err(Rejected::Stale { .. }) => drop(tokio::time::timeout(SHOWN_WITHIN, snapshots.changed()).await),
            Err(other) => return Err(other.into()),
        }
    }
    Err(Status::modified(key))
}
