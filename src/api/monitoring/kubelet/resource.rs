//! `/metrics/resource`: the CPU time and memory that metrics-server reads.

use std::time::Duration;

use skein_io::metrics::Metrics;
use skein_io::stats::{CgroupStats, NodeStats};

use super::cadvisor::unix_time;

/// Builds the series of the node, and of each pod and container.
pub fn metrics(node: &NodeStats) -> Metrics {
    let mut metrics = Metrics::default();
    add(&mut metrics, ["node_cpu_usage_seconds_total", "node_memory_working_set_bytes"], &[], &node.machine);
    for pod in &node.pods {
        let labels = [("namespace", pod.namespace.as_str()), ("pod", &pod.name)];
        add(&mut metrics, ["pod_cpu_usage_seconds_total", "pod_memory_working_set_bytes"], &labels, &pod.total);
        for container in &pod.containers {
            let labels = [("container", container.name.as_str()), labels[0], labels[1]];
            let names = ["container_cpu_usage_seconds_total", "container_memory_working_set_bytes"];
            add(&mut metrics, names, &labels, &container.stats);
            let started = metrics.gauge("container_start_time_seconds", "Start time since the Unix epoch.");
            started.add(&labels, unix_time(container.started));
        }
    }
    metrics.gauge("resource_scrape_error", "1 if reading container metrics failed.").add(&[], false);
    metrics
}

fn add(metrics: &mut Metrics, [cpu, memory]: [&'static str; 2], labels: &[(&'static str, &str)], stats: &CgroupStats) {
    metrics.counter(cpu, "CPU time used.").add(labels, Duration::from_nanos(stats.cpu));
    metrics.gauge(memory, "Memory in use, without inactive page cache.").add(labels, stats.working_set);
}
