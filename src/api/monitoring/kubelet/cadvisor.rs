//! `/metrics/cadvisor`, with the names and labels that cAdvisor has in a kubelet on containerd.

use std::time::Duration;

use skein_base::time::Wall;
use skein_io::metrics::Metrics;
use skein_io::stats::{CgroupStats, ContainerStats, DiskStats, InterfaceStats, NodeStats, PodStats};

type Labels<'a> = [(&'static str, &'a str); 6];
/// A metric's name and help, and the function that finds its value.
type Row<T, V> = (&'static str, &'static str, fn(&T) -> V);

const GAUGES: [Row<CgroupStats, Option<u64>>; 12] = [
    ("container_memory_usage_bytes", "Memory in use, including the page cache.", |s| Some(s.memory)),
    ("container_memory_working_set_bytes", "Memory in use, without inactive page cache.", |s| Some(s.working_set)),
    ("container_memory_rss", "Anonymous memory in bytes.", |s| s.rss),
    ("container_memory_cache", "Page cache in bytes.", |s| s.cache),
    ("container_memory_mapped_file", "Memory-mapped files in bytes.", |s| s.mapped),
    ("container_memory_swap", "Swap in use in bytes.", |s| s.swap),
    ("container_memory_max_usage_bytes", "Highest memory usage so far.", |s| s.peak),
    ("container_spec_cpu_shares", "Relative CPU weight.", |s| s.cpu_shares),
    ("container_spec_cpu_quota", "CPU time allowed per period in microseconds.", |s| Some(s.quota?.quota_micros)),
    ("container_spec_cpu_period", "Length of a CPU period in microseconds.", |s| Some(s.quota?.period_micros)),
    ("container_threads", "Number of threads.", |s| s.threads),
    ("container_threads_max", "Limit on threads.", |s| s.max_threads),
];

const COUNTS: [Row<CgroupStats, Option<u64>>; 3] = [
    ("container_cpu_cfs_periods_total", "CPU periods elapsed.", |s| Some(s.quota?.periods)),
    ("container_cpu_cfs_throttled_periods_total", "CPU periods with throttling.", |s| Some(s.quota?.throttled_periods)),
    ("container_oom_events_total", "Processes killed for lack of memory.", |s| s.oom_kills),
];

const TIMES: [Row<CgroupStats, Option<u64>>; 3] = [
    ("container_cpu_user_seconds_total", "CPU time in user mode.", |s| s.cpu_user),
    ("container_cpu_system_seconds_total", "CPU time in the kernel.", |s| s.cpu_system),
    ("container_cpu_cfs_throttled_seconds_total", "Time spent throttled.", |s| Some(s.quota?.throttled)),
];

const DISKS: [Row<DiskStats, u64>; 4] = [
    ("container_fs_reads_total", "Completed reads.", |disk| disk.reads),
    ("container_fs_writes_total", "Completed writes.", |disk| disk.writes),
    ("container_fs_reads_bytes_total", "Bytes read.", |disk| disk.read_bytes),
    ("container_fs_writes_bytes_total", "Bytes written.", |disk| disk.written_bytes),
];

const NETWORK: [Row<InterfaceStats, u64>; 8] = [
    ("container_network_receive_bytes_total", "Bytes received.", |i| i.received.bytes),
    ("container_network_receive_packets_total", "Packets received.", |i| i.received.packets),
    ("container_network_receive_errors_total", "Errors while receiving.", |i| i.received.errors),
    ("container_network_receive_packets_dropped_total", "Packets dropped while receiving.", |i| i.received.dropped),
    ("container_network_transmit_bytes_total", "Bytes sent.", |i| i.transmitted.bytes),
    ("container_network_transmit_packets_total", "Packets sent.", |i| i.transmitted.packets),
    ("container_network_transmit_errors_total", "Errors while sending.", |i| i.transmitted.errors),
    ("container_network_transmit_packets_dropped_total", "Packets dropped while sending.", |i| i.transmitted.dropped),
];

/// Builds the series of the machine, and of each pod, sandbox and container.
pub fn metrics(node: &NodeStats) -> Metrics {
    let mut writer = Writer { metrics: Metrics::default(), at: node.at };
    writer.machine(node);
    node.pods.iter().for_each(|pod| writer.pod(pod));
    writer.metrics
}

/// Converts a time to Prometheus's seconds since the Unix epoch.
pub fn unix_time(time: Wall) -> Duration {
    Duration::from_secs(time.since(Wall(0)).as_secs())
}

struct Writer {
    metrics: Metrics,
    at: Wall,
}

impl Writer {
    fn machine(&mut self, node: &NodeStats) {
        let (metrics, root) = (&mut self.metrics, labels("/", None, None));
        metrics.gauge("machine_cpu_cores", "Number of logical processors.").add(&[], node.cores);
        metrics
            .gauge("machine_memory_bytes", "Installed memory.")
            .add(&[], node.machine.memory_limit.unwrap_or_default());
        metrics.gauge("container_scrape_error", "1 if reading container metrics failed.").add(&[], false);
        let image_fs =
            node.image_fs.iter().filter(|fs| node.node_fs.as_ref().is_none_or(|own| own.device != fs.device));
        for fs in node.node_fs.iter().chain(image_fs) {
            let labels = with(&root, &[("device", &fs.device)]);
            metrics.gauge("container_fs_usage_bytes", "Space in use on the file system.").add(&labels, fs.used);
            metrics.gauge("container_fs_limit_bytes", "Size of the file system.").add(&labels, fs.capacity);
            metrics.gauge("container_fs_inodes_free", "Free inodes of the file system.").add(&labels, fs.inodes_free);
        }
        self.cgroup(&root, &node.machine, node.booted);
        self.memory_limit(&root, &node.machine);
        self.network(&root, &node.interfaces);
    }

    fn pod(&mut self, pod: &PodStats) {
        // Docker gives a pod no cgroup, so this path exists only as a label.
        self.cgroup(&labels(&format!("/kubepods/pod{}", pod.uid), Some(pod), None), &pod.total, pod.started);
        for container in pod.sandbox.iter().chain(&pod.containers) {
            let labels = labels(&container.cgroup, Some(pod), Some(container));
            self.cgroup(&labels, &container.stats, container.started);
            if !container.name.is_empty() {
                self.memory_limit(&labels, &container.stats);
                self.page_faults(&labels, &container.stats);
            }
        }
        // Queries expect an image and no container name here, whichever container holds the network.
        if let Some(holder) = pod.sandbox.as_ref().or(pod.containers.first()) {
            let labels = labels(&holder.cgroup, Some(pod), Some(holder));
            let labels = labels.map(|(name, value)| (name, if name == "container" { "" } else { value }));
            self.network(&labels, &pod.interfaces);
        }
    }

    fn cgroup(&mut self, labels: &Labels<'_>, stats: &CgroupStats, started: Wall) {
        let metrics = &mut self.metrics;
        let cpu = metrics.counter("container_cpu_usage_seconds_total", "CPU time used.");
        cpu.add(&with(labels, &[("cpu", "total")]), Duration::from_nanos(stats.cpu));
        metrics
            .gauge("container_start_time_seconds", "Start time since the Unix epoch.")
            .add(labels, unix_time(started));
        metrics
            .gauge("container_last_seen", "Time of this reading since the Unix epoch.")
            .add(labels, unix_time(self.at));
        let known = |rows: &'static [Row<CgroupStats, Option<u64>>]| {
            rows.iter().filter_map(|(name, help, value)| Some((*name, *help, value(stats)?)))
        };
        for (name, help, value) in known(&GAUGES) {
            metrics.gauge(name, help).add(labels, value);
        }
        for (name, help, count) in known(&COUNTS) {
            metrics.counter(name, help).add(labels, count);
        }
        for (name, help, nanos) in known(&TIMES) {
            metrics.counter(name, help).add(labels, Duration::from_nanos(nanos));
        }
        for disk in &stats.disks {
            self.counters(&DISKS, &with(labels, &[("device", &disk.device)]), disk);
        }
    }

    fn memory_limit(&mut self, labels: &Labels<'_>, stats: &CgroupStats) {
        let limit = self.metrics.gauge("container_spec_memory_limit_bytes", "Memory limit, or 0 if there is none.");
        limit.add(labels, stats.memory_limit.unwrap_or_default());
    }

    fn page_faults(&mut self, labels: &Labels<'_>, stats: &CgroupStats) {
        let faults = self.metrics.counter("container_memory_failures_total", "Page faults.");
        for (kind, count) in [("pgfault", stats.faults), ("pgmajfault", stats.major_faults)] {
            faults.add(&with(labels, &[("failure_type", kind), ("scope", "container")]), count.unwrap_or_default());
        }
    }

    fn network(&mut self, labels: &Labels<'_>, interfaces: &[InterfaceStats]) {
        for interface in interfaces {
            self.counters(&NETWORK, &with(labels, &[("interface", &interface.name)]), interface);
        }
    }

    fn counters<T>(&mut self, rows: &[Row<T, u64>], labels: &[(&'static str, &str)], source: &T) {
        for (name, help, value) in rows {
            self.metrics.counter(name, help).add(labels, value(source));
        }
    }
}

fn labels<'a>(id: &'a str, pod: Option<&'a PodStats>, container: Option<&'a ContainerStats>) -> Labels<'a> {
    let [namespace, pod] = pod.map_or([""; 2], |pod| [pod.namespace.as_str(), &pod.name]);
    let [container, image, name] = container.map_or([""; 3], |c| [c.name.as_str(), &c.image, &c.id]);
    [("container", container), ("id", id), ("image", image), ("name", name), ("namespace", namespace), ("pod", pod)]
}

/// Adds labels, in the alphabetical order that upstream's output has.
fn with<'a>(labels: &Labels<'a>, more: &[(&'static str, &'a str)]) -> Vec<(&'static str, &'a str)> {
    let mut all = [labels.as_slice(), more].concat();
    all.sort_unstable_by_key(|(name, _)| *name);
    all
}
