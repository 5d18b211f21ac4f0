//! Checks that a Compose service can start again before its Restart button removes the running containers.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use skein_insight::preflight::{self, Question, Trial};
use skein_object::keys;
use skein_object::typed::Metadata;

use crate::backend::Failure;
use crate::viewer::Viewer;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which a pull that has not ended counts as failed. The browser waits 6 minutes in all.
const PULL_TIMEOUT: Duration = Duration::from_mins(3);
const STILL_FETCHING: &str = "it takes too long for the browser, while `agent compose restart` waits for it";

/// Fails if a new container of `workload` could not start. Other workloads restart as with kubectl.
pub async fn check_restart(viewer: &Viewer, workload: &Value) -> Result<(), Failure> {
    let metadata = Metadata::of_object(workload);
    if metadata.annotation(keys::COMPOSE_SERVICES).is_none() {
        return Ok(());
    }
    check(viewer, metadata.namespace(), vec![workload.clone()]).await
}

/// Fails if a new container of one of the `starting` workloads could not start.
pub async fn check(viewer: &Viewer, namespace: &str, starting: Vec<Value>) -> Result<(), Failure> {
    let question = Question { namespace: namespace.to_owned(), starting, leaving: Vec::new() };
    let trials = ask(viewer, &question).await?;
    if trials.is_empty() {
        return Ok(());
    }
    let deadline = Instant::now() + PULL_TIMEOUT;
    // Each trial runs to its end, where it deletes its pod.
    let refusals = join_all(trials.iter().map(|trial| run(viewer, namespace, trial, deadline))).await;
    if let Some(refusal) = refusals.into_iter().flatten().next() {
        return Err(Failure::new(StatusCode::CONFLICT, refusal));
    }
    // The images may have filled a disk.
    ask(viewer, &question).await.map(drop)
}

/// Returns the images that nodes have yet to fetch, if the new containers would find a node.
async fn ask(viewer: &Viewer, question: &Question) -> Result<Vec<Trial>, Failure> {
    let answer = viewer.request(Method::POST, preflight::PATH, Some(&serde_json::json!(question))).await?;
    let answer: preflight::Answer = serde_json::from_value(answer).map_err(Failure::bad_request)?;
    answer.refusal.map_or(Ok(answer.trials), |message| Err(Failure::new(StatusCode::CONFLICT, message)))
}

/// Returns the refusal if no node gets the image.
async fn run(viewer: &Viewer, namespace: &str, trial: &Trial, deadline: Instant) -> Option<String> {
    let mut first_failure = None;
    for node in &trial.nodes {
        first_failure.get_or_insert(failure_on(viewer, namespace, trial, node, deadline).await?);
    }
    first_failure.map(|message| trial.refusal(&message))
}

/// Returns the message of a node that cannot get the image. A user who may not create pods learns of none.
async fn failure_on(viewer: &Viewer, namespace: &str, trial: &Trial, node: &str, deadline: Instant) -> Option<String> {
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let pod = viewer.request(Method::POST, &pods, Some(&trial.pod(namespace, node))).await.ok()?;
    let path = format!("{pods}/{}", Metadata::of_object(&pod).name());
    let mut outcome = None;
    while outcome.is_none() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        outcome = viewer.request(Method::GET, &path, None).await.ok().and_then(|pod| preflight::outcome(&pod));
    }
    viewer.request(Method::DELETE, &path, None).await.ok();
    outcome.unwrap_or_else(|| Err(STILL_FETCHING.into())).err()
}
