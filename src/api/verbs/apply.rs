//! Server-side apply: updates an object, or creates it if it is missing.

use axum::body::Body;
use axum::http::{Response, StatusCode};

use skein_object::Key;
use skein_object::write::{self, ApplyOptions, Part, Written};
use skein_state::store::{Change, Committed, Entry, Rejected};

use crate::body;
use crate::request_info::RequestInfo;
use crate::respond::warn;
use crate::state::{Api, Call};
use crate::status::Status;

use super::admitted::Request;
use super::commit::{MAX_ATTEMPTS, VISIBILITY_TIMEOUT, change_of, check_creatable, commit_new, write_response};
use super::options::{Options, admission_options};

/// Applies an object or subresource.
///
/// # Errors
/// 409 with a cause for each field that another manager owns, 404 for a subresource of a missing object, 422 without
/// `fieldManager`, or an error for an invalid body.
pub async fn apply(api: &Api, key: &Key, part: Part, call: Call) -> Result<Response<Body>, Status> {
    let (headers, params) = (&call.head.headers, &call.params);
    let renderer = api.renderer(key.kind, headers, params)?;
    let options = Options::parse("PatchOptions", headers, params)?;
    if params.text("fieldManager").is_none() {
        let message = "Required value: is required for apply patch";
        return Err(Status::missing_option("PatchOptions", "fieldManager", message));
    }
    let apply_options = ApplyOptions {
        part,
        validation: options.validation,
        by: options.write_info(part),
        force: params.flag("force"),
    };
    let bytes = body::read(headers, call.body).await?;
    let webhook_options = admission_options("PatchOptions", options.dry_run, params.text("fieldManager"));
    let annotations = call.head.extensions.get();
    let request = Request {
        api,
        renderer: &renderer,
        user: &call.identity,
        options: &options,
        admission_options: &webhook_options,
        annotations,
    };
    let mut snapshots = api.handle.snapshots();
    for _ in 0..MAX_ATTEMPTS {
        let snapshot = snapshots.borrow_and_update().clone();
        let entry = snapshot.get(&key.stored());
        if entry.is_none() && part != Part::Spec {
            return Err(Status::not_found(key));
        }
        let current = entry.map(|entry| renderer.value(entry));
        if current.is_none() {
            check_creatable(&renderer)?;
            // An apply that creates the object needs the create permission.
            api.authorize(&call.identity, &RequestInfo::of_key("create", key))?;
        }
        let written = request.admit_apply(key, current.as_ref(), &bytes, apply_options).await?;
        api.check_escalation(&call.identity, key, current.as_ref(), &written.object)?;
        if let (Some(entry), Some(revision)) = (entry, written.revision)
            && revision != entry.revision
        {
            break;
        }
        let code = if entry.is_some() { StatusCode::OK } else { StatusCode::CREATED };
        let warnings = written.warnings.clone();
        match commit(api, &call.user, key, part, entry.map(|e| &**e), written, options.dry_run).await {
            Ok(committed) => return Ok(warn(write_response(&renderer, part, code, &committed), &warnings)),
            // A concurrent write won. Retry on the next snapshot.
            Err(Rejected::Stale { .. } | Rejected::AlreadyExists { .. }) => {
                drop(tokio::time::timeout(VISIBILITY_TIMEOUT, snapshots.changed()).await);
            }
            Err(other) => return Err(other.into()),
        }
    }
    Err(Status::modified(key))
}

async fn commit(
    api: &Api,
    user: &str,
    key: &Key,
    part: Part,
    entry: Option<&Entry>,
    written: Written,
    dry_run: bool,
) -> Result<Committed, Rejected> {
    let (key, mut object) = (key.stored(), written.object);
    let Some(entry) = entry else {
        write::to_store(key.kind, &mut object);
        return commit_new(api, user, Change::Create { key, object }, dry_run).await;
    };
    api.handle.commit_for(user, change_of(key, part, entry, object), dry_run).await
}
