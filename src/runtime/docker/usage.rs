//! CPU and memory usage of the host and its containers, from kernel counters.
//!
//! Usage is measured only on request. The previous request's sample starts the next window if its age is within bounds.
//! Otherwise a new window starts and the response takes one second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use skein_base::time::Wall;
use skein_io::{ContainerUsage, ResourceUsage, Usage};
use skein_kubelet::action::labels;

use super::Engine;
use super::body::{CONTAINER, node_label};
use super::counters::{self, Counters};

/// Bounds on the length of a window between two requests.
const MIN_WINDOW: Duration = Duration::from_secs(5);
const MAX_WINDOW: Duration = Duration::from_secs(120);
/// Length of a window that starts with the request.
const FRESH_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of concurrent inspect calls.
const MAX_CONCURRENT_INSPECTS: usize = 8;

/// The counters at one point in time.
#[derive(Clone, Debug)]
pub struct Sample {
    taken: Instant,
    at: Wall,
    machine: Counters,
    containers: BTreeMap<String, (ContainerUsage, Counters)>,
}

/// The last sample and the cached response.
#[derive(Debug, Default)]
pub struct Meter {
    start: Option<Sample>,
    cached: Option<(Instant, Usage)>,
}

/// Measures this machine and its containers.
pub fn usage(engine: Arc<Engine>) -> BoxFuture<'static, Result<Usage, String>> {
    Box::pin(async move {
        // Concurrent requests wait here and share the cached response.
        let mut meter = engine.meter.lock().await;
        if let Some((at, answer)) = &meter.cached
            && at.elapsed() < MIN_WINDOW
        {
            return Ok(answer.clone());
        }
        let mut now = sample(&engine).await?;
        let usable = |seen: &Sample| (MIN_WINDOW..=MAX_WINDOW).contains(&now.taken.duration_since(seen.taken));
        let start = match meter.start.take().filter(usable) {
            Some(start) => start,
            None => {
                tokio::time::sleep(FRESH_WINDOW).await;
                std::mem::replace(&mut now, sample(&engine).await?)
            }
        };
        let answer = between(&start, &now);
        *meter = Meter { start: Some(now), cached: Some((Instant::now(), answer.clone())) };
        Ok(answer)
    })
}

/// Returns how many bytes of memory each pod uses now, by namespace and name.
pub async fn memory_by_pod(engine: &Engine) -> BTreeMap<(String, String), u64> {
    let mut pods = BTreeMap::new();
    for (identity, counts) in sample(engine).await.into_iter().flat_map(|seen| seen.containers.into_values()) {
        *pods.entry((identity.namespace, identity.pod)).or_default() += counts.memory;
    }
    pods
}

async fn sample(engine: &Engine) -> Result<Sample, String> {
    let client = engine.client().map_err(|e| e.to_string())?;
    let wanted = [node_label(&engine.config.node), format!("{}={CONTAINER}", labels::TYPE)];
    let listed = client.list(&wanted).await.map_err(|e| e.to_string())?;
    let (taken, at) = (Instant::now(), super::now());
    let running = listed.into_iter().filter_map(|c| Some((c.id?, c.labels?)));
    let inspections = running.map(|(id, labels)| {
        let client = client.clone();
        async move {
            let counts = counters::of(&id, client.inspect(&id).await.ok()?.state?.pid?)?;
            let text = |name: &str| labels.get(name).cloned().unwrap_or_default();
            let identity = ContainerUsage {
                namespace: text(labels::POD_NAMESPACE),
                pod: text(labels::POD_NAME),
                name: text(labels::CONTAINER_NAME),
                amounts: ResourceUsage::default(),
            };
            Some((id, (identity, counts)))
        }
    });
    let containers = stream::iter(inspections)
        .buffer_unordered(MAX_CONCURRENT_INSPECTS)
        .filter_map(|found| async move { found })
        .collect();
    Ok(Sample {
        taken,
        at,
        machine: machine().map_err(|e| format!("failed to read /proc: {e}"))?,
        containers: containers.await,
    })
}

fn machine() -> std::io::Result<Counters> {
    let (stat, meminfo) = (std::fs::read_to_string("/proc/stat")?, std::fs::read_to_string("/proc/meminfo")?);
    Ok(Counters { cpu: busy_nanos(&stat), memory: unavailable(&meminfo) })
}

/// Reads from `/proc/stat` how long all processors together have been busy, in nanoseconds.
fn busy_nanos(stat: &str) -> u64 {
    let line = stat.lines().find(|line| line.starts_with("cpu ")).unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).map(|n| n.parse().unwrap_or_default()).collect();
    // user, nice, system, idle, iowait, irq, softirq, steal. Guest time is included in user time.
    let busy: u64 = ticks.iter().take(8).enumerate().filter(|(i, _)| ![3, 4].contains(i)).map(|(_, n)| n).sum();
    // `USER_HZ` is always 100, regardless of the kernel's tick rate.
    busy.saturating_mul(10_000_000)
}

/// Returns `MemTotal` minus `MemAvailable` from `/proc/meminfo`, in bytes.
fn unavailable(meminfo: &str) -> u64 {
    let of = |name| bytes_of(meminfo, name).unwrap_or_default();
    of("MemTotal:").saturating_sub(of("MemAvailable:"))
}

/// Returns `MemAvailable` in bytes.
pub fn available_memory() -> Option<u64> {
    bytes_of(&std::fs::read_to_string("/proc/meminfo").ok()?, "MemAvailable:")
}

fn bytes_of(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

fn between(start: &Sample, end: &Sample) -> Usage {
    let window = end.taken.duration_since(start.taken);
    let amounts = |before: u64, now: Counters| {
        let used = u128::from(now.cpu.saturating_sub(before)) * 1_000_000_000 / window.as_nanos().max(1);
        ResourceUsage { nano_cores: u64::try_from(used).unwrap_or(u64::MAX), bytes: now.memory }
    };
    let containers = end.containers.iter().map(|(id, (identity, now))| {
        // A new container used all of its CPU time within the window.
        let before = start.containers.get(id).map_or(0, |(_, counts)| counts.cpu);
        ContainerUsage { amounts: amounts(before, *now), ..identity.clone() }
    });
    Usage { at: end.at, window, node: amounts(start.machine.cpu, end.machine), containers: containers.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counts_are_read() {
        let stat = "cpu  100 1 20 3000 40 5 6 7 80 9\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
        assert_eq!(busy_nanos(stat), (100 + 1 + 20 + 5 + 6 + 7) * 10_000_000);
        let meminfo = "MemTotal:        1000 kB\nMemFree:          10 kB\nMemAvailable:     400 kB\n";
        assert_eq!(unavailable(meminfo), 600 * 1024);
        assert!(machine().unwrap().memory > 0, "this machine uses some");
    }

    #[test]
    fn usage_is_the_difference_between_two_samples() {
        let started = Instant::now();
        let seen = |after: u64, cpu: u64, containers: &[(&str, u64)]| Sample {
            taken: started + Duration::from_secs(after),
            at: Wall(0),
            machine: Counters { cpu, memory: 7 },
            containers: containers
                .iter()
                .map(|(id, cpu)| ((*id).to_owned(), (ContainerUsage::default(), Counters { cpu: *cpu, memory: 3 })))
                .collect(),
        };
        let usage = between(&seen(0, 0, &[("a", 1_000)]), &seen(10, 5_000_000_000, &[("a", 2_000_001_000), ("b", 10)]));
        assert_eq!(usage.node, ResourceUsage { nano_cores: 500_000_000, bytes: 7 });
        let cores: Vec<u64> = usage.containers.iter().map(|c| c.amounts.nano_cores).collect();
        assert_eq!(cores, [200_000_000, 1]);
    }
}
