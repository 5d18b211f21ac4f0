//! Starts the exited containers of a service again, for `up` and `start`. Replacing their pods would lose their files.

use std::time::Duration;

use anyhow::ensure;
use hyper::StatusCode;
use serde_json::{Value, json};

use skein_base::features::Feature;
use skein_client::Refusal;
use skein_object::keys;
use skein_object::typed::Pod;

use super::namespace::Namespace;
use super::snapshot::{Container, Poll, Snapshot, is_observed};
use super::{objects, values};

/// Time for a node to start a container that it has.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The reasons of a wait that the request ends.
const DUE_REASONS: [&str; 3] = ["CrashLoopBackOff", "ContainerCreating", "PodInitializing"];

/// Returns whether all nodes of the cluster start a container again on request.
///
/// # Errors
/// Fails if the server is unreachable.
pub async fn is_supported(namespace: &Namespace<'_>) -> anyhow::Result<bool> {
    Ok(Feature::StartRequests.is_enabled(values::feature_level(namespace.client).await?))
}

/// Lists the containers of a workload that its present pods have started, or have tried to with a hook that failed.
pub fn existing<'a>(snapshot: &'a Snapshot, workload: &'a Value) -> Vec<Container<'a>> {
    let is_live = |pod: &Value| !Pod::of(pod).is_finished() && !objects::is_deleting(pod) && !objects::is_lost(pod);
    // Until the controller has seen a change, such as of the replicas, no pod counts as current, though all may stay.
    let may_stay = |pod: &Value| snapshot.is_current(pod, workload) || !is_observed(workload);
    let has_no_containers = objects::kind(workload) == "Job" || objects::is_idle(workload);
    let mut containers = if has_no_containers { Vec::new() } else { snapshot.containers(workload) };
    let was_tried = |it: &Container<'_>| !it.status.container_id().is_empty() || it.failed_hook().is_some();
    containers.retain(|it| is_live(it.pod) && may_stay(it.pod) && was_tried(it));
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
        match namespace.patch(container.pod, &patch).await {
            // The same command may have lowered the number of replicas.
            Err(error) if error.downcast_ref::<Refusal>().is_some_and(|it| it.status == StatusCode::NOT_FOUND) => {}
            result => result?,
        }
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
    if objects::is_deleting(pod) {
        return false;
    }
    if let Some(hook) = before.failed_hook() {
        let mut hooks = Pod::of(pod).status().init_container_statuses();
        return hooks.any(|now| now.name() == hook.name() && now.restart_count() == hook.restart_count());
    }
    let mut statuses = Pod::of(pod).status().container_statuses();
    statuses.find(|it| it.name() == before.spec.name()).is_some_and(|now| {
        let is_due = now.state().terminated().is_some() || DUE_REASONS.contains(&now.waiting_reason());
        is_due && now.restart_count() == before.status.restart_count()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a project whose one container has exited, and whose Deployment has a change that no controller has seen.
    fn unobserved(replicas: u32) -> Snapshot {
        let workload = json!({
            "kind": "Deployment",
            "metadata": {"name": "web", "generation": 2, "annotations": {keys::COMPOSE_SERVICES: r#"{"web": "web"}"#}},
            "spec": {"replicas": replicas, "template": {"spec": {"containers": [{"name": "web"}]}}},
            "status": {"observedGeneration": 1},
        });
        Snapshot { workloads: vec![workload], pods: vec![pod(&json!({"terminated": {}}))], ..Snapshot::default() }
    }

    fn pod(state: &Value) -> Value {
        let status = json!({"name": "web", "containerID": "docker://1", "restartCount": 0, "state": state});
        json!({
            "metadata": {"labels": {keys::COMPOSE_SERVICE: "web"}, "ownerReferences": [{"kind": "ReplicaSet"}]},
            "status": {"phase": "Running", "containerStatuses": [status]},
        })
    }

    #[test]
    fn a_container_is_kept_before_the_controller_has_seen_a_change() {
        let counts = [2, 0].map(unobserved).map(|snapshot| exited(&snapshot, &snapshot.workloads[0]).len());
        assert_eq!(counts, [1, 0]);
    }

    #[test]
    fn a_failed_hook_is_tried_again_in_its_pod() {
        let mut snapshot = unobserved(1);
        let hook = json!({"name": "web-pre-0", "restartCount": 2, "state": {"terminated": {"exitCode": 3}}});
        snapshot.pods[0] = pod(&json!({"waiting": {"reason": "PodInitializing"}}));
        snapshot.pods[0]["status"]["containerStatuses"][0]["containerID"] = "".into();
        assert!(exited(&snapshot, &snapshot.workloads[0]).is_empty());
        snapshot.pods[0]["status"]["initContainerStatuses"] = json!([hook]);
        let before = &exited(&snapshot, &snapshot.workloads[0])[0];
        let mut now = snapshot.pods[0].clone();
        assert!(is_unanswered(before, &now));
        now["status"]["initContainerStatuses"][0]["restartCount"] = 3.into();
        assert!(!is_unanswered(before, &now));
    }

    #[test]
    fn a_request_is_open_until_the_container_runs_or_its_pod_goes() {
        let snapshot = unobserved(1);
        let before = &snapshot.containers(&snapshot.workloads[0])[0];
        // A service with `pre_start` waits under this name.
        let mut now = pod(&json!({"waiting": {"reason": "PodInitializing"}}));
        assert!(is_unanswered(before, &now));
        now["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert!(!is_unanswered(before, &now));
        assert!(!is_unanswered(before, &pod(&json!({"running": {}}))));
    }
}
