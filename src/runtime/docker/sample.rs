//! Samples of the kernel's CPU and memory counters. Usage is the difference between two of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;
use skein_io::stats::{CgroupStats, Detail};
use skein_io::task;
use skein_io::{ContainerUsage, ResourceUsage, Usage};

use crate::host;

use super::inventory::Container;
use super::{Engine, lock};

/// Cumulative CPU time in nanoseconds and the current working set in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu: u64,
    pub memory: u64,
}

/// The counters at one point in time.
#[derive(Clone, Debug)]
pub struct Sample {
    pub taken: Instant,
    pub at: Wall,
    pub machine: Counters,
    /// The running containers by ID.
    pub containers: BTreeMap<String, (Arc<Container>, Counters)>,
}

/// Samples this machine and its containers. Fails until the daemon has listed them.
pub async fn take(engine: &Engine) -> Result<Sample, String> {
    let containers = Some(lock(&engine.inventory)).filter(|known| known.is_complete).map(|known| known.containers());
    let containers = containers.ok_or("the container runtime has not listed its containers yet")?;
    task::blocking(move || read(containers)).await.map_err(|e| e.to_string())?
}

fn read(containers: Vec<Arc<Container>>) -> Result<Sample, String> {
    let counters = |stats: CgroupStats| Counters { cpu: stats.cpu, memory: stats.working_set };
    let (taken, (node, _)) = (Instant::now(), host::stats(Detail::CpuAndMemory)?);
    let running = containers.into_iter().filter(|container| !container.is_sandbox()).filter_map(|container| {
        let counts = counters(container.cgroup.as_ref()?.cpu_and_memory()?);
        Some((container.id.clone(), (container, counts)))
    });
    Ok(Sample { taken, at: node.at, machine: counters(node.machine), containers: running.into_map() })
}

/// Converts the CPU time used in `window` to billionths of a core.
pub fn nano_cores(used: u64, window: Duration) -> u64 {
    u64::try_from(u128::from(used) * 1_000_000_000 / window.as_nanos().max(1_000_000)).unwrap_or(u64::MAX)
}

/// Returns the usage between two samples, without any history.
pub fn between(start: &Sample, end: &Sample) -> Usage {
    let window = end.taken.duration_since(start.taken);
    let amounts = |before: u64, now: Counters| ResourceUsage {
        nano_cores: nano_cores(now.cpu.saturating_sub(before), window),
        bytes: now.memory,
    };
    let containers = end.containers.iter().map(|(id, (container, now))| ContainerUsage {
        namespace: container.pod.namespace.clone(),
        pod: container.pod.name.clone(),
        name: container.name.clone(),
        // A new container used all of its CPU time within the window.
        amounts: amounts(start.containers.get(id).map_or(0, |(_, counts)| counts.cpu), *now),
    });
    let node = amounts(start.machine.cpu, end.machine);
    Usage { at: end.at, window, node, containers: containers.collect(), ..Usage::default() }
}

/// Returns a sample for tests, taken `secs` after `start`, with the CPU time of the machine and of each container.
#[cfg(test)]
pub fn example(start: Instant, secs: u32, cpu: u64, containers: &[(&str, u64)]) -> Sample {
    let container = |(id, cpu): &(&str, u64)| {
        ((*id).to_owned(), (Arc::new(super::inventory::example(id, 0)), Counters { cpu: *cpu, memory: 3 }))
    };
    Sample {
        taken: start + Duration::from_secs(secs.into()),
        at: Wall::from_secs(secs.into()),
        machine: Counters { cpu, memory: 7 },
        containers: containers.iter().map(container).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_the_difference_between_two_samples() {
        let start = Instant::now();
        let end = example(start, 10, 5_000_000_000, &[("a", 2_000_001_000), ("b", 10)]);
        let usage = between(&example(start, 0, 0, &[("a", 1_000)]), &end);
        assert_eq!(usage.node, ResourceUsage { nano_cores: 500_000_000, bytes: 7 });
        let cores: Vec<u64> = usage.containers.iter().map(|c| c.amounts.nano_cores).collect();
        assert_eq!(cores, [200_000_000, 1]);
    }
}
