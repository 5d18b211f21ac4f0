//! The usage of the node and of each pod in the last hour, one point a minute, in memory only.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use skein_io::{PodFilter, PodHistory, ResourceUsage, UsagePoint};

use super::inventory::Container;
use super::sample::{self, Sample};
use super::{Engine, lock};

/// Minimum time between points. The poll of the gauges, every five seconds, rounds it up to a minute.
const POINT_INTERVAL: Duration = Duration::from_secs(58);
/// Maximum number of points of the node or a pod.
const MAX_POINTS: usize = 60;
/// Minimum age of the newest sample before it replaces the previous one as the baseline.
const MIN_BASELINE_AGE: Duration = Duration::from_secs(5);
/// Minimum age of any baseline. The machine's CPU time is too coarse for a shorter window.
const MIN_WINDOW: Duration = Duration::from_secs(1);

/// The points of the last hour and the last two samples.
#[derive(Debug, Default)]
pub struct History {
    previous: Option<Arc<Sample>>,
    newest: Option<Arc<Sample>>,
    node: VecDeque<UsagePoint>,
    /// The points of each pod, by namespace and name.
    pods: BTreeMap<(String, String), VecDeque<UsagePoint>>,
}

/// Adds a point if one is due.
pub async fn poll(engine: &Engine) {
    let is_due = lock(&engine.history).newest.as_ref().is_none_or(|newest| newest.taken.elapsed() >= POINT_INTERVAL);
    if is_due && let Ok(sample) = sample::take(engine).await {
        let containers = lock(&engine.inventory).containers();
        lock(&engine.history).add(sample, &containers);
    }
}

impl History {
    /// Returns a recent sample from which CPU usage can be measured without waiting.
    pub fn baseline(&self) -> Option<Arc<Sample>> {
        let aged = |sample: &Option<Arc<Sample>>, age| sample.clone().filter(|sample| sample.taken.elapsed() >= age);
        aged(&self.newest, MIN_BASELINE_AGE)
            .or_else(|| self.previous.clone())
            .or_else(|| aged(&self.newest, MIN_WINDOW))
    }

    /// Returns the node's points, oldest first.
    pub fn of_node(&self) -> Vec<UsagePoint> {
        self.node.iter().copied().collect()
    }

    /// Returns the points of the pods that match `filter`.
    pub fn of_pods(&self, filter: &PodFilter) -> Vec<PodHistory> {
        let matching = self
            .pods
            .iter()
            .filter(|((namespace, pod), _)| *namespace == filter.namespace && pod.starts_with(&filter.prefix));
        let histories = matching.map(|((namespace, pod), points)| PodHistory {
            namespace: namespace.clone(),
            pod: pod.clone(),
            points: points.iter().copied().collect(),
        });
        histories.collect()
    }

    /// Adds the usage since the last sample, and drops the pods that have none of the `known` containers.
    fn add(&mut self, sample: Sample, known: &[Arc<Container>]) {
        let sample = Arc::new(sample);
        self.previous = self.newest.replace(Arc::clone(&sample));
        let Some(usage) = self.previous.as_ref().map(|previous| sample::between(previous, &sample)) else { return };
        push(&mut self.node, UsagePoint { at: usage.at, amounts: usage.node });
        let mut totals = BTreeMap::<_, ResourceUsage>::new();
        for container in usage.containers {
            let total = totals.entry((container.namespace, container.pod)).or_default();
            total.nano_cores = total.nano_cores.saturating_add(container.amounts.nano_cores);
            total.bytes = total.bytes.saturating_add(container.amounts.bytes);
        }
        for (pod, amounts) in totals {
            push(self.pods.entry(pod).or_default(), UsagePoint { at: usage.at, amounts });
        }
        let known: BTreeSet<_> =
            known.iter().map(|container| (&container.pod.namespace, &container.pod.name)).collect();
        let oldest = self.node.front().map(|point| point.at).unwrap_or_default();
        self.pods.retain(|(namespace, pod), points| {
            points.retain(|point| point.at >= oldest);
            !points.is_empty() && known.contains(&(namespace, pod))
        });
    }
}

fn push(points: &mut VecDeque<UsagePoint>, point: UsagePoint) {
    if points.len() == MAX_POINTS {
        points.pop_front();
    }
    points.push_back(point);
}

#[cfg(test)]
mod tests {
    use skein_base::time::Wall;
    use tokio::time::Instant;

    use super::super::inventory;
    use super::*;

    #[test]
    fn an_hour_is_kept_until_the_pod_goes() {
        let (mut history, start) = (History::default(), Instant::now());
        let filter = |prefix: &str| PodFilter { namespace: "shop".into(), prefix: prefix.into() };
        for minute in 0..100_u32 {
            let cpu = u64::from(minute) * 6_000_000_000;
            let sample = sample::example(start, minute * 60, 5 * cpu, &[("a", cpu), ("b", cpu)]);
            history.add(sample, &[Arc::new(inventory::example("a", 0))]);
        }
        let point = |nano_cores, bytes| UsagePoint {
            at: Wall::from_secs(40 * 60),
            amounts: ResourceUsage { nano_cores, bytes },
        };
        let (node, pod) = (history.of_node(), history.of_pods(&filter("we")).remove(0).points);
        assert_eq!((node.len(), node[0]), (60, point(500_000_000, 7)));
        assert_eq!((pod.len(), pod[0]), (60, point(200_000_000, 6)));
        assert_eq!(history.of_pods(&filter("db")), []);
        history.add(sample::example(start, 6_000, 0, &[]), &[]);
        assert_eq!(history.of_pods(&filter("")), []);
    }
}
