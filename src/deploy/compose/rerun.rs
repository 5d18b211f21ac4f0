//! Starts the exited containers of a service again, for `up` and `start`. Replacing their pods would lose their files.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use skein_base::features::Feature;
use skein_object::keys;
use skein_object::typed::Pod;

use super::namespace::Namespace;
use super::snapshot::{Container, Poll, Snapshot};
use super::{objects, values};

/// Time for a node to start a container that it has.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The reasons of a wait that the request ends.
const DUE_REASONS: [&str; 2] = ["CrashLoopBackOff", "ContainerCreating"];

/// Returns whether all nodes of the cluster start a container again on request.
///
/// # Errors
/// Fails if the server is unreachable.
pub async fn is_supported(namespace: &Namespace<'_>) -> anyhow::Result<bool> {
    Ok(Feature::StartRequests.is_enabled(values::feature_level(namespace.client).await?))
}

/// Lists the containers of a workload that have run, and that its present pods still have.
pub fn existing<'a>(snapshot: &'a Snapshot, workload: &'a Value) -> Vec<Container<'a>> {
    let is_live = |pod: &Value| !Pod::of(pod).is_finished() && !objects::is_deleting(pod) && !objects::is_lost(pod);
    let mut containers = if objects::kind(workload) == "Job" { Vec::new() } else { snapshot.containers(workload) };
    containers
        .retain(|it| is_live(it.pod) && snapshot.is_current(it.pod, workload) && !it.status.container_id().is_empty());
    containers
}

/// Lists those of the [`existing`] containers that do not run.
pub fn exited<'a>(snapshot: &'a Snapshot, workload: &'a Value) -> Vec<Container<'a>> {
    let mut containers = existing(snapshot, workload);
    containers.retain(|it| !it.is_running());
    containers
}

/// Asks the nodes to start `containers` now, and waits until their status no longer shows the last run.
///
/// # Errors
/// Fails if the server refuses, or if a node does not start one in time.
pub async fn start(namespace: &Namespace<'_>, containers: &[Container<'_>]) -> anyhow::Result<()> {
    let patch = json!({"metadata": {"annotations": {keys::START_REQUESTED: jiff::Timestamp::now().to_string()}}});
    for container in containers {
        namespace.patch(container.pod, &patch).await?;
    }
    let poll = Poll::start();
    for container in containers {
        let path = objects::path(container.pod);
        while namespace.client.find(&path).await?.is_some_and(|pod| is_unanswered(container, &pod)) {
            ensure!(
                poll.elapsed() < START_TIMEOUT,
                "service {:?} has not started again; see `agent why {} -n {}`",
                container.service,
                objects::title(container.pod),
                namespace.name
            );
            poll.tick().await;
        }
    }
    Ok(())
}

/// Returns whether the container has yet to start. A wait for anything but its node is the caller's to judge.
fn is_unanswered(before: &Container<'_>, pod: &Value) -> bool {
    let mut statuses = Pod::of(pod).status().container_statuses();
    statuses.find(|it| it.name() == before.spec.name()).is_some_and(|now| {
        let is_due = now.state().terminated().is_some() || DUE_REASONS.contains(&now.waiting_reason());
        is_due && now.restart_count() == before.status.restart_count()
    })
}
