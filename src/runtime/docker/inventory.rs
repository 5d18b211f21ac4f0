//! This node's containers as the daemon last described them, so that statistics and log links need no call to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::ContainerInspectResponse;

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_io::metrics::{Histogram, Metrics};
use skein_io::stats::RuntimeMetrics;
use skein_kubelet::action::{PodRef, ProbeId, ProbeKind, labels};
use skein_object::keys;

use super::archive::LogOwner;
use super::client::{holds_network, image_of, label_of};
use super::counters::Cgroup;
use super::{Engine, lock, wall};

/// Upper bounds of the probe duration's buckets in seconds, which are upstream's.
const PROBE_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A container or sandbox, running or not.
#[derive(Debug)]
pub struct Container {
    pub id: String,
    pub pod: PodRef,
    /// The name within the pod; empty for a sandbox.
    pub name: String,
    pub attempt: u32,
    pub image: String,
    pub started: Wall,
    /// The main process, if this container holds the network namespace of a pod with an address.
    pub network_pid: Option<i64>,
    /// The cgroup, if the container was running.
    pub cgroup: Option<Cgroup>,
    /// The daemon's log file.
    pub log: Option<PathBuf>,
    /// The owner of the log, by the container's label.
    pub owner: Option<LogOwner>,
}

impl Container {
    fn of(pod: &PodRef, found: &ContainerInspectResponse) -> Option<Self> {
        let (id, state) = (found.id.clone()?, found.state.as_ref()?);
        let pid = state.pid.filter(|pid| *pid > 0);
        Some(Self {
            pod: pod.clone(),
            name: label_of(found, labels::CONTAINER_NAME).unwrap_or_default().to_owned(),
            attempt: label_of(found, labels::ATTEMPT).and_then(|attempt| attempt.parse().ok()).unwrap_or_default(),
            image: image_of(found),
            started: wall(state.started_at.as_deref()),
            network_pid: pid.filter(|_| holds_network(found)),
            cgroup: pid.and_then(|pid| Cgroup::of(&id, pid)),
            log: found.log_path.as_ref().filter(|path| path.starts_with('/')).map(PathBuf::from),
            owner: label_of(found, keys::LOG_OWNER).and_then(|json| serde_json::from_str(json).ok()),
            id,
        })
    }

    pub fn is_sandbox(&self) -> bool {
        self.name.is_empty()
    }
}

/// The containers of all pods. A pod's counters go with its last container.
#[derive(Debug, Default)]
pub struct Inventory {
    pods: BTreeMap<Uid, PodRecord>,
    /// Whether the daemon has listed its containers since the agent started.
    pub is_complete: bool,
}

#[derive(Debug, Default)]
struct PodRecord {
    containers: BTreeMap<String, ContainerRecord>,
    /// The CPU time of removed containers and of earlier runs.
    removed_cpu: u64,
    probes: BTreeMap<(String, &'static str), ProbeCounts>,
}

#[derive(Debug)]
struct ContainerRecord {
    container: Arc<Container>,
    is_running: bool,
    /// The last reading of its CPU time.
    cpu: u64,
}

#[derive(Debug)]
struct ProbeCounts {
    successful: u64,
    failed: u64,
    durations: Histogram,
}

impl Inventory {
    /// Returns all containers, grouped by pod.
    pub fn containers(&self) -> Vec<Arc<Container>> {
        self.records().map(|record| Arc::clone(&record.container)).collect()
    }

    /// Returns the ID of a pod's container that was seen running in namespaces of its own.
    pub fn owner(&self, pod: Uid) -> Option<String> {
        let containers = self.pods.get(&pod)?.containers.values().map(|record| &record.container);
        let owner = containers.filter(|c| !c.is_sandbox() && c.network_pid.is_some()).max_by_key(|c| c.started);
        owner.map(|container| container.id.clone())
    }

    /// Returns one container.
    pub fn get(&self, pod: Uid, id: &str) -> Option<Arc<Container>> {
        Some(Arc::clone(&self.pods.get(&pod)?.containers.get(id)?.container))
    }

    /// Lists the containers that do not run.
    pub fn exited(&self) -> Vec<Arc<Container>> {
        self.records().filter(|record| !record.is_running).map(|record| Arc::clone(&record.container)).collect()
    }

    /// Records that a container has exited.
    pub fn mark_exited(&mut self, pod: Uid, id: &str) {
        if let Some(record) = self.pods.get_mut(&pod).and_then(|pod| pod.containers.get_mut(id)) {
            record.is_running = false;
        }
    }

    /// Records that a container was started again.
    pub fn mark_running(&mut self, pod: Uid, id: &str) {
        if let Some(record) = self.pods.get_mut(&pod).and_then(|pod| pod.containers.get_mut(id)) {
            record.is_running = true;
        }
    }

    /// Records the CPU time of some of a pod's containers and returns the pod's, which never decreases.
    pub fn pod_cpu<'a>(&mut self, pod: Uid, readings: impl Iterator<Item = (&'a str, u64)>) -> u64 {
        let Some(pod) = self.pods.get_mut(&pod) else { return 0 };
        for (id, cpu) in readings {
            if let Some(record) = pod.containers.get_mut(id) {
                record.cpu = record.cpu.max(cpu);
            }
        }
        pod.removed_cpu + pod.containers.values().map(|record| record.cpu).sum::<u64>()
    }

    /// Counts the result of a probe. Hooks are not counted.
    pub fn count_probe(&mut self, pod: Uid, id: &ProbeId, is_ok: bool, duration: Duration) {
        let kind = match id.probe {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
            ProbeKind::PostStart | ProbeKind::PreStop => return,
        };
        let Some(pod) = self.pods.get_mut(&pod) else { return };
        let none = || ProbeCounts { successful: 0, failed: 0, durations: Histogram::new(PROBE_BUCKETS) };
        let counts = pod.probes.entry((id.container.clone(), kind)).or_insert_with(none);
        *(if is_ok { &mut counts.successful } else { &mut counts.failed }) += 1;
        counts.durations.observe(duration);
    }

    /// Returns the counts of pods, containers and probes.
    pub fn metrics(&self, sandboxes: usize) -> RuntimeMetrics {
        let count =
            |is_running| self.records().filter(|r| !r.container.is_sandbox() && r.is_running == is_running).count();
        let mut metrics = RuntimeMetrics::default();
        let kubelet = &mut metrics.kubelet;
        kubelet.gauge("kubelet_running_pods", "Pods that have a running sandbox.").add(&[], sandboxes);
        kubelet
            .gauge("kubelet_running_containers", "Containers by state.")
            .add(&[("container_state", "running")], count(true))
            .add(&[("container_state", "exited")], count(false));
        self.pods.values().for_each(|pod| pod.add_probes(&mut metrics.probes));
        metrics
    }

    fn records(&self) -> impl Iterator<Item = &ContainerRecord> {
        self.pods.values().flat_map(|pod| pod.containers.values())
    }

    fn insert(&mut self, container: Container) {
        let pod = self.pods.entry(container.pod.uid).or_default();
        let (id, is_running) = (container.id.clone(), container.cgroup.is_some());
        // Each run has a new cgroup, which counts from zero.
        if let Some(earlier) = pod.containers.get_mut(&id).filter(|known| known.container.started != container.started)
        {
            pod.removed_cpu += std::mem::take(&mut earlier.cpu);
        }
        let cpu = pod.containers.get(&id).map_or(0, |known| known.cpu);
        pod.containers.insert(id, ContainerRecord { container: Arc::new(container), is_running, cpu });
    }

    fn remove(&mut self, uid: Uid, id: &str) {
        let Some(pod) = self.pods.get_mut(&uid) else { return };
        pod.removed_cpu += pod.containers.remove(id).map_or(0, |record| record.cpu);
        if pod.containers.is_empty() {
            self.pods.remove(&uid);
        }
    }
}

impl PodRecord {
    fn add_probes(&self, metrics: &mut Metrics) {
        let Some(pod) = self.containers.values().next().map(|record| &record.container.pod) else { return };
        let uid = pod.uid.to_string();
        for ((container, kind), counts) in &self.probes {
            let labels: [(&str, &str); 4] =
                [("container", container), ("namespace", &pod.namespace), ("pod", &pod.name), ("probe_type", kind)];
            let total = metrics.counter("prober_probe_total", "Probes of a container by result.");
            for (result, count) in [("successful", counts.successful), ("failed", counts.failed)] {
                total.add(&[&labels[..], &[("pod_uid", uid.as_str()), ("result", result)]].concat(), count);
            }
            metrics
                .histogram("prober_probe_duration_seconds", "Duration of a container's probes.")
                .add_histogram(&labels, &counts.durations);
        }
    }
}

impl Engine {
    /// Adds an inspected container to the inventory.
    pub(super) fn remember(&self, pod: &PodRef, found: &ContainerInspectResponse) {
        if let Some(container) = Container::of(pod, found) {
            lock(&self.inventory).insert(container);
            self.inventory_changed.notify_one();
        }
    }

    /// Takes a removed container out of the inventory.
    pub(super) fn forget(&self, pod: Uid, id: &str) {
        lock(&self.inventory).remove(pod, id);
        self.inventory_changed.notify_one();
    }

    /// Completes a listing: forgets the containers that were known `before` it began and are not `listed`.
    pub(super) fn forget_unlisted(&self, before: &[Arc<Container>], listed: &BTreeSet<&str>) {
        let mut inventory = lock(&self.inventory);
        for gone in before.iter().filter(|known| !listed.contains(known.id.as_str())) {
            inventory.remove(gone.pod.uid, &gone.id);
        }
        inventory.is_complete = true;
        self.inventory_changed.notify_one();
    }
}

/// Returns a container of the pod `shop/web` for tests.
#[cfg(test)]
pub fn example(id: &str, attempt: u32) -> Container {
    Container {
        id: id.into(),
        pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: Uid::derived(&[b"web"]) },
        name: "main".into(),
        attempt,
        image: String::new(),
        started: Wall(0),
        network_pid: None,
        cgroup: None,
        log: Some(format!("/docker/{id}/{id}-json.log").into()),
        owner: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pods_cpu_time_survives_a_restart() {
        let (mut inventory, uid) = (Inventory::default(), example("a", 0).pod.uid);
        inventory.insert(example("a", 0));
        assert_eq!(inventory.pod_cpu(uid, [("a", 70)].into_iter()), 70);
        inventory.insert(example("b", 1));
        assert_eq!(inventory.pod_cpu(uid, [("b", 1)].into_iter()), 71);
        inventory.remove(uid, "a");
        assert_eq!(inventory.pod_cpu(uid, [("a", 70), ("b", 2)].into_iter()), 72);
        inventory.insert(Container { started: Wall(1), ..example("b", 1) });
        assert_eq!(inventory.pod_cpu(uid, [("b", 1)].into_iter()), 73);
    }

    #[test]
    fn probes_are_counted_until_their_pod_goes() {
        let (mut inventory, uid) = (Inventory::default(), example("a", 0).pod.uid);
        let id = |probe| ProbeId { container: "main".into(), attempt: 0, probe };
        inventory.insert(example("a", 0));
        for (probe, is_ok) in [(ProbeKind::Liveness, false), (ProbeKind::Liveness, false), (ProbeKind::PreStop, true)] {
            inventory.count_probe(uid, &id(probe), is_ok, Duration::ZERO);
        }
        let totals = &inventory.metrics(1).probes.families[0];
        assert_eq!(totals.series.iter().map(|series| series.value).collect::<Vec<_>>(), [0.0, 2.0]);
        inventory.remove(uid, "a");
        inventory.count_probe(uid, &id(ProbeKind::Liveness), true, Duration::ZERO);
        assert!(inventory.pods.is_empty());
    }
}
