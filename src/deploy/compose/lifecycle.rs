//! Stops, starts and restarts workloads: `stop`, `start`, `restart`, and those steps of `up` and `down`.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use skein_app::{resume_patch, stop_patch};
use skein_object::keys;
use skein_object::typed::{Metadata, Node, Object, Pod, Workload};
use skein_update_policy::images::updated_images;
use skein_update_policy::rollback::loss::{self, RESTARTED_AT};

use super::namespace::{Namespace, list_if_allowed};
use super::objects::{self, POD};
use super::report;
use super::snapshot::{Poll, Snapshot};
use super::watch::Watch;

/// The time that a pod may outlast its grace period.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The time after which a pod that is slow to go is checked for being on a lost node.
const NODE_CHECK_AFTER: Duration = Duration::from_secs(3);

/// The number of earlier Jobs whose logs a Job keeps.
const MAX_REPLACED_JOBS: usize = 20;

/// The labels that the server adds to the pods of a Job, and that tie them to its UID.
const JOB_LABELS: [&str; 4] =
    ["controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name"];

/// Converts the value of a flag in which 0 means no limit.
pub fn seconds(flag: Option<u32>) -> Option<Duration> {
    flag.filter(|&seconds| seconds > 0).map(|seconds| Duration::from_secs(seconds.into()))
}

/// Stops workloads, dependents first, and waits until their pods are gone.
pub async fn stop(namespace: &Namespace<'_>, mut workloads: Vec<&Value>, grace: Option<u32>) -> anyhow::Result<()> {
    workloads.retain(|workload| !Workload::of(workload).is_finished());
    for group in objects::stop_order(workloads) {
        request_stop(namespace, &group).await?;
        let is_active = |pod: &Value| !Pod::of(pod).is_finished();
        await_removal(namespace, &|pod| is_active(pod) && is_pod_of_any(pod, &group), grace).await?;
        group.iter().for_each(|workload| report::changed(workload, "stopped"));
    }
    Ok(())
}

/// Marks workloads as stopped, which has their controllers delete the pods.
pub async fn request_stop(namespace: &Namespace<'_>, workloads: &[&Value]) -> anyhow::Result<()> {
    for workload in
        workloads.iter().filter(|workload| !objects::is_stopped(workload) && !Workload::of(workload).is_finished())
    {
        namespace.patch(workload, &stop_patch(Workload::of(workload))).await?;
    }
    Ok(())
}

/// Deletes workloads, dependents first, and waits until their pods are gone.
pub async fn remove(namespace: &Namespace<'_>, workloads: Vec<&Value>, grace: Option<u32>) -> anyhow::Result<()> {
    for group in objects::stop_order(workloads) {
        group.iter().for_each(|workload| warn_of_updates(workload));
        try_join_all(group.iter().map(|workload| namespace.delete(workload, None))).await?;
        await_removal(namespace, &|pod| is_pod_of_any(pod, &group), grace).await?;
        group.iter().for_each(|workload| report::changed(workload, "removed"));
    }
    Ok(())
}

/// Names the releases that image updates have chosen, which only the workload remembers.
fn warn_of_updates(workload: &Value) {
    for (declared, chosen) in updated_images(objects::template(workload)) {
        report::warn(&format!(
            "deleting {} forgets its image update, and {declared:?} may be older than its data: set `image` to {chosen:?}",
            objects::title(workload)
        ));
    }
}

fn is_pod_of_any(pod: &Value, workloads: &[&Value]) -> bool {
    workloads.iter().any(|workload| objects::is_pod_of(pod, workload))
}

/// Returns `workloads` and the stopped ones that they wait for, dependencies first.
///
/// # Errors
/// Fails if one would wait for a service that has no workload.
pub fn start_order<'a>(snapshot: &'a Snapshot, mut workloads: Vec<&'a Value>) -> anyhow::Result<Vec<&'a Value>> {
    let mut next = 0;
    while let Some(&workload) = workloads.get(next) {
        if let Some(missing) = objects::missing_dependency(workload, &snapshot.workloads) {
            bail!("{} would wait for {missing}, which is down: run `agent compose up`", objects::title(workload));
        }
        for other in snapshot.workloads.iter().filter(|other| objects::is_stopped(other)) {
            if objects::waits_for(workload, other) && !workloads.contains(&other) {
                workloads.push(other);
            }
        }
        next += 1;
    }
    Ok(objects::stop_order(workloads).into_iter().rev().flatten().collect())
}

/// Replaces a workload's pods, or starts it if it is stopped. The old pods are gone before the new ones start.
pub async fn restart(namespace: &Namespace<'_>, workload: &Value) -> anyhow::Result<()> {
    if objects::kind(workload) == "Job" {
        return replace(namespace, workload, &fresh_job(workload)).await;
    }
    namespace.patch(workload, &restart_patch(workload)).await
}

/// Returns the merge patch by which [`restart`] restarts a workload other than a Job.
pub fn restart_patch(workload: &Value) -> Value {
    if let Some(replicas) = objects::annotation(workload, keys::COMPOSE_STOPPED) {
        return resume_patch(Workload::of(workload), Some(replicas.parse().unwrap_or(1)));
    }
    let annotations = json!({RESTARTED_AT: jiff::Timestamp::now().to_string()});
    json!({"spec": {"template": {"metadata": {"annotations": annotations}}}})
}

/// Returns the pod template that [`restart`] would write, if it writes one.
pub fn restarted_template(workload: &Value) -> Option<Value> {
    let time = jiff::Timestamp::now().to_string();
    (!objects::is_stopped(workload)).then(|| loss::restarted(objects::template(workload), &time))
}

/// Undoes [`stop`] for a Deployment or a DaemonSet. Without `replicas`, their number stays as it is.
pub async fn resume(namespace: &Namespace<'_>, workload: &Value, replicas: Option<u32>) -> anyhow::Result<()> {
    namespace.patch(workload, &resume_patch(Workload::of(workload), replicas)).await
}

/// Deletes an object, waits for its pods to go, and creates its successor.
pub async fn replace(namespace: &Namespace<'_>, old: &Value, new: &Value) -> anyhow::Result<()> {
    vacate(namespace, old).await?;
    succeed(namespace, old, new).await
}

/// Creates the successor of an object that is gone. A Job takes over the logs of the earlier ones.
pub async fn succeed(namespace: &Namespace<'_>, old: &Value, new: &Value) -> anyhow::Result<()> {
    let created = namespace.apply(new).await?;
    if objects::kind(old) != "Job" {
        return Ok(());
    }
    namespace.patch(&created, &succession_patch(old)).await
}

/// Returns the merge patch that gives a Job the logs of its predecessor `old`.
pub fn succession_patch(old: &Value) -> Value {
    let earlier = objects::annotation(old, keys::REPLACES).into_iter().flat_map(|uids| uids.split(','));
    let uids = Vec::from_iter([objects::uid(old)].into_iter().chain(earlier).take(MAX_REPLACED_JOBS));
    json!({"metadata": {"annotations": {keys::REPLACES: uids.join(",")}}})
}

/// Deletes an object that gets a successor, and waits until it and its pods are gone.
pub async fn vacate(namespace: &Namespace<'_>, old: &Value) -> anyhow::Result<()> {
    warn_of_updates(old);
    namespace.delete(old, None).await?;
    if objects::is_workload(old) {
        await_removal(namespace, &|pod| objects::is_pod_of(pod, old), None).await?;
    }
    await_deletion(namespace, old).await
}

/// Returns the manifest of a Job that has been read from the server.
pub fn fresh_job(job: &Value) -> Value {
    let mut fresh = json!({"apiVersion": Object::of(job).api_version(), "kind": "Job", "spec": Object::of(job).spec()});
    for field in ["name", "namespace", "labels", "annotations"] {
        fresh["metadata"][field] = job["metadata"][field].clone();
    }
    let mut remove = |pointer: &str, keys: &[&str]| {
        if let Some(Value::Object(fields)) = fresh.pointer_mut(pointer) {
            fields.retain(|key, _| !keys.contains(&key.as_str()));
        }
    };
    remove("/metadata/annotations", &[keys::COMPOSE_STOPPED, keys::REPLACES]);
    remove("/spec", &["selector", "suspend"]);
    remove("/spec/template/metadata/labels", &JOB_LABELS);
    fresh
}

/// Waits until a deleted object is gone.
pub async fn await_deletion(namespace: &Namespace<'_>, object: &Value) -> anyhow::Result<()> {
    let (poll, path) = (Poll::start(), objects::path(object));
    while namespace.client.find(&path).await?.is_some_and(|it| objects::uid(&it) == objects::uid(object)) {
        let title = objects::title(object);
        ensure!(poll.elapsed() < REMOVAL_TIMEOUT, "{title} is still being deleted after {REMOVAL_TIMEOUT:?}");
        poll.tick().await;
    }
    Ok(())
}

/// Waits until the selected pods are gone, except those on nodes that are not ready. `grace` shortens their time.
pub async fn await_removal(
    namespace: &Namespace<'_>,
    is_selected: &dyn Fn(&Value) -> bool,
    grace: Option<u32>,
) -> anyhow::Result<()> {
    let (start, mut watch) = (Instant::now(), Watch::new(namespace, &[POD]));
    loop {
        let mut pods = watch.read().await?;
        pods.retain(is_selected);
        if pods.is_empty() || (start.elapsed() > NODE_CHECK_AFTER && are_stranded(namespace, &pods).await?) {
            return Ok(());
        }
        for pod in &pods {
            let granted =
                Metadata::of_object(pod).deletion_grace_period_seconds().and_then(|it| u64::try_from(it).ok());
            if grace.is_some_and(|grace| granted > Some(grace.max(1).into())) {
                namespace.delete(pod, grace).await?;
            }
            if start.elapsed().saturating_sub(REMOVAL_TIMEOUT).as_secs() > granted.unwrap_or_default() {
                let title = objects::title(pod);
                bail!("{title} does not stop; see `agent why {title} -n {}`", namespace.name);
            }
        }
        watch.changed().await;
    }
}

/// Whether all of `pods` are on nodes that cannot confirm that they have stopped. If so, it warns of each.
async fn are_stranded(namespace: &Namespace<'_>, pods: &[Value]) -> anyhow::Result<bool> {
    let mut lost = list_if_allowed(namespace.client, "/api/v1/nodes").await?;
    lost.retain(|node| !Node::of(node).is_ready());
    let is_lost = |pod: &Value| {
        objects::is_lost(pod) || lost.iter().any(|node| objects::node_of(pod) == Some(objects::name(node)))
    };
    let stranded = pods.iter().all(is_lost);
    for pod in pods.iter().filter(|_| stranded) {
        let node = objects::node_of(pod).unwrap_or_default();
        report::warn(&format!(
            "{} is on node {node}, which is not ready; it stops when that is back",
            objects::title(pod)
        ));
    }
    Ok(stranded)
}
