//! `/skein.dev/logs/NAMESPACE`: the logs of ended containers, for those who may read the logs of all pods there.
//!
//! The path itself lists them as [`EndedLogs`]. With `node` and `id` it returns one, from `tailLines` or `sinceTime` on.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::json;
use tokio::time::timeout;

use skein_auth::trust::Role;
use skein_base::features::Feature;
use skein_base::ids::Uid;
use skein_base::order::Order as _;
use skein_insight::apps::log_owners::{has_dropped, holder};
use skein_io::{EndedLog, EndedLogs, EndedLogsRequest, LogOptions};
use skein_object::{Key, kinds};
use skein_state::storage::disk;

use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::logs::options;

/// Timeout for a node's listing. `agent compose logs` waits for it.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Size limit of a listing.
const MAX_LIST_BYTES: usize = 8 << 20;

/// Serves the list or one log.
pub(crate) async fn serve(api: &Api, namespace: &str, params: &Params) -> Result<Response<Body>, Status> {
    let key = Key::cluster(&kinds::NAMESPACE, namespace);
    let namespace = api.handle.snapshot().get(&key).ok_or_else(|| Status::not_found(&key))?.uid;
    let Some(id) = params.text("id") else { return Ok(respond::value(&json!(list(api, namespace).await))) };
    let node = params.text("node").ok_or_else(|| Status::bad_request("the parameter id needs the parameter node"))?;
    let LogOptions { tail_lines, since, .. } = options(id, params, crate::now())?;
    let request = EndedLogsRequest::Read { namespace, container: id.to_owned(), tail_lines, since };
    let log = api.containers.ended(node, request).await.map_err(Status::internal)?;
    // An error breaks the connection, so that the client does not take a part of the log for all of it.
    let log = log.map_err(std::io::Error::other).take_until(api.shutdown.clone().cancelled_owned());
    Ok(respond::with_type(StatusCode::OK, "text/plain", Body::from_stream(log)))
}

/// Asks every member that runs pods.
async fn list(api: &Api, namespace: Uid) -> EndedLogs {
    let trust = api.handle.trust_state();
    let members = trust.members.iter().filter(|member| member.role != Role::Witness);
    let nodes = Vec::from_iter(members.map(|member| member.name.clone()));
    let asked = Vec::from_iter(nodes.iter().map(|node| ask(api, node, namespace)));
    let answers = join_all(asked).await;
    let view = api.handle.snapshot();
    let mut all = EndedLogs::default();
    for (node, answer) in nodes.into_iter().zip(answers) {
        let Some(logs) = answer else {
            all.unreachable.push(node);
            continue;
        };
        // The node may not have heard yet that a workload is gone.
        for log in logs {
            if let Some(workload) = holder(&view, namespace, log.workload).filter(|it| !has_dropped(it, &log.container))
            {
                all.logs.push(EndedLog { node: node.clone(), workload: workload.uid, ..log });
            }
        }
    }
    all.logs.order_by_key(|log| log.started);
    all
}

/// Returns a node's logs, or `None` if it does not answer.
async fn ask(api: &Api, node: &str, namespace: Uid) -> Option<Vec<EndedLog>> {
    if node != api.node && !disk::is_reachable(&api.handle.snapshot(), node) {
        return None;
    }
    let read = async {
        let mut chunks = api.containers.ended(node, EndedLogsRequest::List { namespace }).await.ok()?;
        let mut json = Vec::new();
        while let Some(chunk) = chunks.next().await.filter(|_| json.len() < MAX_LIST_BYTES) {
            json.extend_from_slice(&chunk.ok()?);
        }
        serde_json::from_slice(&json).ok()
    };
    let answer = timeout(LIST_TIMEOUT, read).await.ok()?;
    // An older build closes the call, and has kept nothing.
    let may_be_older = !Feature::EndedLogs.is_enabled(api.handle.trust_state().level);
    answer.or_else(|| may_be_older.then(Vec::new))
}
