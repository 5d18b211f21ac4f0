//! The get, list and watch verbs, all served from snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderMap, Response, StatusCode};

use skein_base::ids::Revision;
use skein_object::{Key, Kind, json};
use skein_state::store::{Entry, Snapshot};

use crate::filter::Filter;
use crate::lists::Token;
use crate::negotiate::{FULL_ONLY, negotiate};
use crate::params::Params;
use crate::present::{ListMeta, Renderer};
use crate::respond;
use crate::state::Api;
use crate::status::Status;
use crate::watch::{self, Options, Scope};

/// Maximum time that a read waits for a requested revision to become visible.
const REVISION_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves one object.
///
/// # Errors
/// 404 if it does not exist.
pub async fn get(api: &Api, key: &Key, headers: &HeaderMap, params: &Params) -> Result<Response<Body>, Status> {
    let renderer = api.renderer(key.kind, headers, params)?;
    let snapshot = fresh(api, params.revision()?).await?;
    let entry = snapshot.get(&key.stored()).ok_or_else(|| Status::not_found(key))?;
    Ok(renderer.object(StatusCode::OK, entry))
}

/// Serves an object's Scale.
///
/// # Errors
/// 404 if the object does not exist.
pub fn scale(api: &Api, key: &Key, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let form = negotiate(headers, FULL_ONLY)?.form;
    let renderer = api.renderer(key.kind, &HeaderMap::new(), &Params::default())?;
    let snapshot = api.handle.snapshot();
    let entry = snapshot.get(key).ok_or_else(|| Status::not_found(key))?;
    Ok(respond::document(form, StatusCode::OK, json::write(&renderer.rules().scale(&renderer.value(entry)))))
}

/// Serves a list, or a watch if requested.
///
/// # Errors
/// 400 or 422 for invalid parameters, 410 if the requested revision has been compacted.
pub async fn collection(
    api: &Api,
    kind: &'static Kind,
    namespace: Option<String>,
    headers: &HeaderMap,
    params: &Params,
) -> Result<Response<Body>, Status> {
    let renderer = api.renderer(kind, headers, params)?;
    let scope = Scope { kind: kind.stored(), namespace, filter: Filter::with(kind, renderer.selectable(), params)? };
    if params.flag("watch") {
        let options = Options::parse(params)?;
        if options.needs_fresh() {
            fresh(api, params.revision()?).await?;
        }
        return Ok(watch::watch(&api.hub, scope, options, renderer, api.shutdown.clone()));
    }
    list(api, &scope, renderer, params).await
}

async fn list(api: &Api, scope: &Scope, renderer: Renderer, params: &Params) -> Result<Response<Body>, Status> {
    let limit = params.number("limit")?.and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0);
    let token = params.text("continue").map(Token::parse).transpose()?;
    let snapshot = match &token {
        Some(token) => continued(api, token, params)?,
        None => requested_snapshot(api, params).await?,
    };
    let last = token.map(|t| t.last(scope.kind));
    let chunk = chunk(&snapshot, scope, last.as_ref(), limit);
    if chunk.meta.token.is_some() {
        api.lists.keep(&snapshot, Instant::now());
    }
    Ok(renderer.list(&chunk.meta, chunk.entries.iter().map(|e| &**e)))
}

/// One page of a list and its continue metadata.
struct Chunk {
    entries: Vec<Arc<Entry>>,
    meta: ListMeta,
}

fn chunk(snapshot: &Snapshot, scope: &Scope, last: Option<&Key>, limit: Option<usize>) -> Chunk {
    let all = scope.filter.select(snapshot, scope.kind, scope.namespace.as_deref());
    let mut rest = all.skip_while(|e| last.is_some_and(|last| e.key <= *last));
    let entries: Vec<_> = rest.by_ref().take(limit.unwrap_or(usize::MAX)).cloned().collect();
    // Upstream omits the count when there is a selector, so one more item is enough to check.
    let remaining = if scope.filter.is_everything() { rest.count() } else { usize::from(rest.next().is_some()) };
    let mut meta = ListMeta { revision: snapshot.revision(), ..ListMeta::default() };
    if remaining > 0 {
        meta.token = entries.last().map(|e| Token::new(snapshot.revision(), &e.key).text());
        meta.remaining = scope.filter.is_everything().then_some(remaining);
    }
    Chunk { entries, meta }
}

/// Returns the snapshot that a continue token refers to.
fn continued(api: &Api, token: &Token, params: &Params) -> Result<Snapshot, Status> {
    if params.revision()?.is_some_and(|r| r.0 > 0) {
        return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
    }
    let current = api.handle.snapshot();
    if current.revision() == token.revision() {
        return Ok(current);
    }
    let gone = "The provided continue parameter is too old to display a consistent list result. You must start a new \
                list without the continue parameter.";
    api.lists.find(token.revision(), Instant::now()).ok_or_else(|| Status::expired(gone))
}

/// Returns the snapshot selected by `resourceVersion` and `resourceVersionMatch`.
async fn requested_snapshot(api: &Api, params: &Params) -> Result<Snapshot, Status> {
    let invalid = |message: &str| Err(Status::invalid_options("ListOptions", "resourceVersionMatch", message));
    let requested = params.revision()?;
    match (params.text("resourceVersionMatch"), requested) {
        (Some(_), None) => invalid("Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided"),
        (Some("Exact"), Some(Revision(0))) => {
            invalid("Forbidden: resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"")
        }
        (Some("Exact"), Some(revision)) => exact(api, revision),
        (None | Some("NotOlderThan"), requested) => fresh(api, requested).await,
        (Some(other), _) => {
            let supported = "supported values: \"Exact\", \"NotOlderThan\", \"\"";
            invalid(&format!("Unsupported value: {other:?}: {supported}"))
        }
    }
}

fn exact(api: &Api, revision: Revision) -> Result<Snapshot, Status> {
    let current = api.handle.snapshot();
    if current.revision() == revision {
        return Ok(current);
    }
    let gone = || Status::expired("The resourceVersion for the provided list is too old.");
    api.lists.find(revision, Instant::now()).ok_or_else(gone)
}

/// Returns a snapshot at least as new as `requested`, waiting briefly for it. Revisions from different nodes are not
/// comparable, so a client that sends another node's gets a 410 and must relist.
async fn fresh(api: &Api, requested: Option<Revision>) -> Result<Snapshot, Status> {
    let requested = requested.unwrap_or_default();
    let mut snapshots = api.handle.snapshots();
    if requested.0 > 0 && requested.tag() != snapshots.borrow().revision().tag() {
        return Err(Status::expired(format!("resource version {requested} is another node's")));
    }
    let visible = tokio::time::timeout(REVISION_TIMEOUT, snapshots.wait_for(|s| s.revision() >= requested)).await;
    match visible {
        Ok(Ok(snapshot)) => return Ok(snapshot.clone()),
        Ok(Err(_)) => return Err(Status::unavailable("the agent is shutting down")),
        Err(_) => {}
    }
    Err(Status::too_large_revision(requested.0, api.handle.snapshot().revision().0))
}
