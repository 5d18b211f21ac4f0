//! Checks that a Compose service can start again before its Restart button removes the running containers.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::Value;

use skein_insight::preflight::{self, Question, Trial};
use skein_object::keys;
use skein_object::typed::Metadata;

use crate::backend::Failure;
use crate::viewer::Viewer;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The polls after which a pull that has not failed is left to the service's own pod, since the browser is waiting.
const MAX_POLLS: u32 = 80;

/// Fails if a new container of `workload` could not start. Other workloads restart as with kubectl.
pub async fn check_restart(viewer: &Viewer, workload: &Value) -> Result<(), Failure> {
    let metadata = Metadata::of_object(workload);
    if metadata.annotation(keys::COMPOSE_SERVICES).is_none() {
        return Ok(());
    }
    let namespace = metadata.namespace();
    let question = Question { namespace: namespace.to_owned(), starting: vec![workload.clone()], leaving: Vec::new() };
    let answer = viewer.request(Method::POST, preflight::PATH, Some(&serde_json::json!(question))).await?;
    let answer: preflight::Answer = serde_json::from_value(answer).map_err(Failure::bad_request)?;
    let mut refusal = answer.refusal;
    for trial in &answer.trials {
        if refusal.is_none() {
            refusal = run(viewer, namespace, trial).await;
        }
    }
    refusal.map_or(Ok(()), |message| Err(Failure::new(StatusCode::CONFLICT, message)))
}

/// Returns the refusal if no node gets the image.
async fn run(viewer: &Viewer, namespace: &str, trial: &Trial) -> Option<String> {
    let mut first_failure = None;
    for node in &trial.nodes {
        first_failure.get_or_insert(failure_on(viewer, namespace, trial, node).await?);
    }
    first_failure.map(|message| trial.refusal(&message))
}

/// Returns the message of a node that cannot get the image. A user who may not create pods learns of none.
async fn failure_on(viewer: &Viewer, namespace: &str, trial: &Trial, node: &str) -> Option<String> {
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let pod = viewer.request(Method::POST, &pods, Some(&trial.pod(namespace, node))).await.ok()?;
    let path = format!("{pods}/{}", Metadata::of_object(&pod).name());
    let mut outcome = None;
    for _ in 0..MAX_POLLS {
        tokio::time::sleep(POLL_INTERVAL).await;
        outcome = viewer.request(Method::GET, &path, None).await.map_or(Some(Ok(())), |pod| preflight::outcome(&pod));
        if outcome.is_some() {
            break;
        }
    }
    viewer.request(Method::DELETE, &path, None).await.ok();
    outcome?.err()
}
