//! A project's workloads and pods at one moment, seen as the containers of its services.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::Value;

use skein_app::symptoms::{PodSymptom, Symptom};
use skein_compose::Project;
use skein_object::cause::{Cause, legacy, scheduler};
use skein_object::keys;
use skein_object::typed::{
    self, ContainerStatus, ControllerRevision, Event, Metadata, ObjectList, Pod, Terminated, Workload,
};

use super::namespace::Namespace;
use super::objects::{self, Kind, POD, REPLICA_SET, REVISION, WORKLOADS};
use super::source;
use super::views::Options;

/// The bounds of the interval between two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The annotation that numbers the revisions of a Deployment.
const DEPLOYMENT_REVISION: &str = "deployment.kubernetes.io/revision";

/// The label that ties a DaemonSet's pod to a revision.
const REVISION_HASH: &str = "controller-revision-hash";

/// The workloads that `up` has created, and the pods of their namespace.
#[derive(Default)]
pub struct Snapshot {
    /// The workloads.
    pub workloads: Vec<Value>,
    /// The pods, oldest first.
    pub pods: Vec<Value>,
    /// The ReplicaSets and ControllerRevisions.
    pub revisions: Vec<Value>,
    /// The scheduler's Events about pods that fit on no node. See [`Self::scheduling_events`].
    pub events: Vec<Value>,
}

/// One container of a service.
pub struct Container<'a> {
    /// The service's name.
    pub service: String,
    /// The number of the replica, from 1.
    pub index: usize,
    /// The pod.
    pub pod: &'a Value,
    /// The container's spec in the workload.
    pub spec: typed::Container<'a>,
    /// The container's status, which is empty if it has none.
    pub status: ContainerStatus<'a>,
    /// The [`Snapshot::events`], of which some may be about the pod.
    pub events: &'a [Value],
}

impl Snapshot {
    /// The kinds that a snapshot is made of.
    pub const KINDS: [Kind; 6] = [WORKLOADS[0], WORKLOADS[1], WORKLOADS[2], POD, REPLICA_SET, REVISION];

    /// Reads a namespace.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn read(namespace: &Namespace<'_>) -> anyhow::Result<Self> {
        namespace.list(&Self::KINDS).await.map(Self::of)
    }

    /// Lists the scheduler's Events, if the user may read them. Returns `None` if every pod fits on a node.
    pub async fn scheduling_events(&self, namespace: &Namespace<'_>) -> Option<Vec<Value>> {
        self.pods.iter().find_map(scheduling_failure)?;
        let events = objects::collection("v1", &namespace.name, "events");
        let list = namespace.client.get(&format!("{events}?fieldSelector=reason%3DFailedScheduling")).await;
        Some(ObjectList::of(&list.unwrap_or_default()).items().json().to_vec())
    }

    /// Sorts the objects of [`Self::KINDS`].
    pub fn of(listed: Vec<Value>) -> Self {
        let mut snapshot = Self::default();
        for object in listed {
            match objects::kind(&object) {
                "Pod" => snapshot.pods.push(object),
                "ReplicaSet" | "ControllerRevision" => snapshot.revisions.push(object),
                _ if objects::is_managed(&object) => snapshot.workloads.push(object),
                _ => {}
            }
        }
        snapshot.pods.sort_by_cached_key(|pod| Metadata::of_object(pod).creation_timestamp());
        snapshot
    }

    /// Returns the services that have a workload, sorted.
    pub fn services(&self) -> Vec<String> {
        let mut services: Vec<_> = self.workloads.iter().flat_map(objects::members).map(|member| member.1).collect();
        services.sort();
        services.dedup();
        services
    }

    /// Returns the services that a command acts on: the `named` ones, or else the project's enabled ones, or else all.
    ///
    /// # Errors
    /// Fails if a name is neither in the files nor in the cluster.
    pub fn select(&self, named: &[String], project: Option<&Project>) -> anyhow::Result<Vec<String>> {
        let deployed = self.services();
        for name in named {
            let is_known = deployed.contains(name) || project.is_some_and(|project| source::defines(project, name));
            ensure!(is_known, "no such service: {name:?}");
        }
        Ok(if named.is_empty() { project.map_or(deployed, source::service_names) } else { named.to_vec() })
    }

    /// Returns the workloads that run any of `services`.
    pub fn workloads_of(&self, services: &[String]) -> Vec<&Value> {
        self.workloads.iter().filter(|workload| objects::runs_any(workload, services)).collect()
    }

    /// Returns the containers of all of a workload's pods. Those of its current revision are numbered first.
    pub fn containers<'a>(&'a self, workload: &'a Value) -> Vec<Container<'a>> {
        let pods = self.pods.iter().filter(|pod| objects::is_pod_of(pod, workload));
        let (current, old): (Vec<_>, Vec<_>) = pods.partition(|pod| self.is_current(pod, workload));
        let mut containers = Vec::new();
        for (spec, service) in objects::members(workload) {
            for (pod, index) in current.iter().chain(&old).zip(1..) {
                let status = Pod::of(pod).status().container_statuses().find(|it| it.name() == spec.name());
                let status = status.unwrap_or(ContainerStatus::of(&Value::Null));
                containers.push(Container { service: service.clone(), index, pod, spec, status, events: &self.events });
            }
        }
        containers
    }

    /// Returns the containers of `services`, in the order of the names.
    pub fn containers_of(&self, services: &[String]) -> Vec<Container<'_>> {
        let mut all: Vec<_> = self.workloads.iter().flat_map(|workload| self.containers(workload)).collect();
        let mut selected = Vec::new();
        for service in services {
            selected.extend(all.extract_if(.., |container| container.service == *service));
        }
        selected
    }

    /// Whether a pod has its workload's present template and is meant to stay.
    pub fn is_current(&self, pod: &Value, workload: &Value) -> bool {
        let uid = Some(objects::uid(workload));
        if objects::is_deleting(pod) || objects::is_lost(pod) {
            return false;
        }
        if objects::kind(workload) == "Job" {
            return objects::owner(pod) == uid;
        }
        if !is_observed(workload) || Pod::of(pod).status().phase() == "Failed" {
            return false;
        }
        let mut revisions = self.revisions.iter().filter(|revision| objects::owner(revision) == uid);
        if objects::kind(workload) == "DaemonSet" {
            let latest = revisions.max_by_key(|revision| ControllerRevision::of(revision).revision());
            let hash = |object| Metadata::of_object(object).label(REVISION_HASH);
            return latest.is_some_and(|revision| hash(revision) == hash(pod));
        }
        revisions.any(|set| Some(objects::uid(set)) == objects::owner(pod) && has_template_of(set, workload))
    }
}

/// Returns the number of a ReplicaSet or a ControllerRevision among its workload's revisions.
pub fn revision_number(revision: &Value) -> Option<i64> {
    ControllerRevision::of(revision)
        .revision()
        .or_else(|| objects::annotation(revision, DEPLOYMENT_REVISION)?.parse().ok())
}

/// Whether a ReplicaSet is its Deployment's newest. While `Recreate` stops the old pods, the Deployment still has the
/// old set's number, but that set is scaled to 0.
fn has_template_of(set: &Value, deployment: &Value) -> bool {
    let [old, new] = [set, deployment].map(|it| Workload::of(it).spec().template());
    objects::annotation(set, DEPLOYMENT_REVISION) == objects::annotation(deployment, DEPLOYMENT_REVISION)
        && old.spec() == new.spec()
        && old.metadata().annotations().json() == new.metadata().annotations().json()
}

/// Whether a workload's controller has seen its latest change.
pub fn is_observed(workload: &Value) -> bool {
    Workload::of(workload).status().observed_generation() >= Workload::of(workload).metadata().generation()
}

/// Returns the scheduler's message about a pod that fits on no node.
fn scheduling_failure(pod: &Value) -> Option<&str> {
    if let PodSymptom::Unschedulable(message) = PodSymptom::of(Pod::of(pod))? { Some(message) } else { None }
}

impl<'a> Container<'a> {
    /// Returns the scheduler's message and reasons if the pod fits on no node. The reasons come from the Event that
    /// repeats the message, which may be late, expired or hidden from the user.
    pub fn unschedulable(&self) -> Option<(&'a str, Vec<scheduler::Reason>)> {
        let message = scheduling_failure(self.pod)?;
        let mut events = self.events.iter().map(Event::of);
        let event = events.find(|it| it.involved_object().uid() == objects::uid(self.pod) && it.message() == message);
        Some(match event.and_then(Event::cause) {
            Some(Cause::Unschedulable(reasons)) => (message, reasons),
            _ => (message, legacy::scheduler_reasons(message)),
        })
    }

    /// Returns the first of the pod's `pre_start` hooks that has not completed. No service of the pod starts before it.
    pub fn awaited_hook(&self) -> Option<(ContainerStatus<'a>, Symptom<'a>)> {
        let pod = Pod::of(self.pod);
        pod.status().init_container_statuses().find_map(|hook| Some((hook, Symptom::of(pod, hook)?)))
    }

    /// Returns the [awaited hook](Self::awaited_hook) if its latest run has failed.
    pub fn failed_hook(&self) -> Option<ContainerStatus<'a>> {
        let (hook, symptom) = self.awaited_hook()?;
        matches!(symptom, Symptom::Exited(exit) if exit.is_crash()).then_some(hook)
    }

    /// Returns the name that logs show, such as `web-1`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.service, self.index)
    }

    /// Whether the process is known to run.
    pub fn is_running(&self) -> bool {
        self.status.state().running().is_some() && !objects::is_lost(self.pod)
    }

    /// Returns the exit code of a container that is not running or waiting.
    pub fn exit_code(&self) -> Option<i64> {
        self.status.state().terminated()?.exit_code()
    }

    /// Returns the code of the latest exit.
    pub fn last_exit_code(&self) -> Option<i64> {
        self.status.last_exit().and_then(Terminated::exit_code)
    }

    /// Returns the ID that the container had at its latest exit.
    pub fn exited_id(&self) -> Option<&'a str> {
        self.status.last_exit()?.container_id()
    }

    /// Whether the container has exited and is not started again in this pod.
    pub fn has_exited(&self) -> bool {
        let options = objects::json_annotation(self.pod, keys::CONTAINERS);
        let policy = Options::of(&options[self.spec.name()]).restart();
        let retries = policy.strip_prefix("on-failure:").and_then(|count| count.parse::<u64>().ok());
        self.exit_code().is_some_and(|code| {
            Pod::of(self.pod).is_finished()
                || policy == "no"
                || (policy.starts_with("on-failure") && code == 0)
                || retries.is_some_and(|retries| self.status.restart_count() >= retries)
        })
    }
}

/// Paces a loop that polls: quick at first, and slower the longer it lasts.
pub struct Poll(Instant);

impl Poll {
    /// Starts the clock.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    /// Sleeps until the next poll.
    pub async fn tick(&self) {
        tokio::time::sleep((self.elapsed() / 30).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}
