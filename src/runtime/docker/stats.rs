//! Reads the statistics of this node and its pods from the kernel, without a call to the daemon.

use std::sync::Arc;

use skein_base::order::Order as _;
use skein_io::stats::{CgroupStats, ContainerStats, Detail, NodeStats, PodStats};
use skein_io::task;

use crate::host::{self, DeviceNames};

use super::inventory::Container;
use super::sample::{Sample, nano_cores};
use super::{Engine, lock, log_copy};

/// Reads the statistics on the blocking thread pool.
pub async fn read(engine: Arc<Engine>, detail: Detail) -> Result<NodeStats, String> {
    task::blocking(move || read_node(&engine, detail)).await.map_err(|e| e.to_string())?
}

fn read_node(engine: &Engine, detail: Detail) -> Result<NodeStats, String> {
    let (mut node, devices) = host::stats(detail)?;
    let baseline = lock(&engine.history).baseline();
    node.machine.nano_cores = baseline
        .as_ref()
        .map(|then| nano_cores(node.machine.cpu.saturating_sub(then.machine.cpu), then.taken.elapsed()));
    if detail == Detail::Full {
        let image_store = lock(&engine.host).image_store();
        node.node_fs = host::fs_usage(&engine.config.dir, &devices);
        node.image_fs = host::fs_usage(&image_store, &devices);
    }
    let reader = PodReader { engine, detail, devices, baseline };
    let containers = lock(&engine.inventory).containers();
    node.pods = containers.chunk_by(|a, b| a.pod.uid == b.pod.uid).filter_map(|pod| reader.pod(pod)).collect();
    Ok(node)
}

/// The inputs that all pods of one reading share.
struct PodReader<'a> {
    engine: &'a Engine,
    detail: Detail,
    devices: DeviceNames,
    /// The sample at which the window of the CPU usage starts.
    baseline: Option<Arc<Sample>>,
}

impl PodReader<'_> {
    /// Reads the pod of `containers`; `None` if none of them is running.
    fn pod(&self, containers: &[Arc<Container>]) -> Option<PodStats> {
        let pod = &containers.first()?.pod;
        let mut running: Vec<_> = containers.iter().filter_map(|container| self.container(container)).collect();
        // A sandbox has no name, so it comes first. Two attempts of one container would be duplicate series.
        running.order_by(|a, b| a.name.cmp(&b.name).then(b.started.cmp(&a.started)));
        running.dedup_by(|a, b| a.name == b.name);
        let started = running.iter().map(|container| container.started).min()?;
        let readings = running.iter().map(|container| (container.id.as_str(), container.stats.cpu));
        let total = CgroupStats { cpu: lock(&self.engine.inventory).pod_cpu(pod.uid, readings), ..sum(&running) };
        let alive = containers.iter().filter(|container| running.iter().any(|stats| stats.id == container.id));
        let network_pid = alive.filter(|_| self.detail == Detail::Full).find_map(|container| container.network_pid);
        let sandbox = running[0].name.is_empty().then(|| running.remove(0));
        Some(PodStats {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            uid: pod.uid.to_string(),
            started,
            total,
            sandbox,
            containers: running,
            interfaces: network_pid.map(host::interfaces_of).unwrap_or_default(),
        })
    }

    fn container(&self, container: &Container) -> Option<ContainerStats> {
        let cgroup = container.cgroup.as_ref()?;
        let (mut stats, mut log_bytes) = (cgroup.cpu_and_memory()?, None);
        if !container.is_sandbox() {
            stats.memory_limit = cgroup.memory_limit();
            stats.nano_cores = Some(self.cpu_usage(container, stats.cpu));
        }
        if !container.is_sandbox() && self.detail == Detail::Full {
            stats = cgroup.complete(&stats, &self.devices);
            let log = container.log.clone();
            let log = log.unwrap_or_else(|| log_copy::local_log(&self.engine.docker_root(), &container.id));
            let files = [log_copy::rotated(&log), log];
            log_bytes = files.iter().flat_map(std::fs::metadata).map(|file| file.len()).reduce(u64::saturating_add);
        }
        let (name, id, image) = (container.name.clone(), container.id.clone(), container.image.clone());
        Some(ContainerStats {
            name,
            id,
            image,
            cgroup: cgroup.path.clone(),
            started: container.started,
            stats,
            log_bytes,
        })
    }

    /// Returns the mean CPU usage since the baseline, or since the start of a younger container.
    fn cpu_usage(&self, container: &Container, cpu: u64) -> u64 {
        let then =
            self.baseline.as_ref().and_then(|then| Some((then.containers.get(&container.id)?.1.cpu, then.taken)));
        match then {
            Some((before, taken)) => nano_cores(cpu.saturating_sub(before), taken.elapsed()),
            None => nano_cores(cpu, super::now().since(container.started)),
        }
    }
}

/// Adds up the memory and the recent CPU usage of containers.
fn sum(containers: &[ContainerStats]) -> CgroupStats {
    let all = || containers.iter().map(|container| &container.stats);
    let known = |value: fn(&CgroupStats) -> Option<u64>| all().filter_map(value).reduce(u64::saturating_add);
    CgroupStats {
        nano_cores: known(|stats| stats.nano_cores),
        memory: all().map(|stats| stats.memory).sum(),
        working_set: all().map(|stats| stats.working_set).sum(),
        rss: known(|stats| stats.rss),
        cache: known(|stats| stats.cache),
        swap: known(|stats| stats.swap),
        ..CgroupStats::default()
    }
}
