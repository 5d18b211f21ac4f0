//! Kernel statistics of a node and its pods, from which the kubelet's endpoints are built.
//!
//! Times are in nanoseconds and sizes in bytes. A value that the kernel does not provide is `None`.

use serde::{Deserialize, Serialize};

use skein_base::time::Wall;

use crate::metrics::Metrics;

/// An endpoint that describes one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Page {
    /// `/metrics`: the agent's own metrics.
    Metrics,
    /// `/metrics/slis`: the results of health checks.
    Slis,
    /// `/metrics/cadvisor`.
    Cadvisor,
    /// `/metrics/resource`.
    Resource,
    /// `/metrics/probes`.
    Probes,
    /// `/stats/summary`.
    Summary,
    /// `/stats/summary?only_cpu_and_memory=true`.
    CpuAndMemory,
}

/// The amount of statistics to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// CPU time and memory.
    CpuAndMemory,
    /// Also limits, throttling, processes, disks, logs and networks.
    Full,
}

/// The statistics of a node at one time.
#[derive(Clone, Debug, Default)]
pub struct NodeStats {
    /// The time of the reading.
    pub at: Wall,
    /// The time at which the machine booted.
    pub booted: Wall,
    /// The number of logical processors.
    pub cores: u64,
    /// The whole machine, with its memory as the limit.
    pub machine: CgroupStats,
    /// The machine's network interfaces, without those of pods.
    pub interfaces: Vec<InterfaceStats>,
    /// The file system of the agent's data directory.
    pub node_fs: Option<FsUsage>,
    /// The file system of images and containers.
    pub image_fs: Option<FsUsage>,
    /// The pods that have a running container or sandbox.
    pub pods: Vec<PodStats>,
}

/// The statistics of a pod.
#[derive(Clone, Debug, Default)]
pub struct PodStats {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid.
    pub uid: String,
    /// The start of its sandbox, or else of its first running container.
    pub started: Wall,
    /// The CPU time and memory of all containers. The CPU time includes that of containers that have exited.
    pub total: CgroupStats,
    /// The pause container.
    pub sandbox: Option<ContainerStats>,
    /// The running containers.
    pub containers: Vec<ContainerStats>,
    /// The pod's network interfaces; none if it uses the host's network.
    pub interfaces: Vec<InterfaceStats>,
}

/// The statistics of a running container.
#[derive(Clone, Debug, Default)]
pub struct ContainerStats {
    /// The container's name in its pod; empty for a sandbox.
    pub name: String,
    /// The runtime's ID of the container.
    pub id: String,
    /// The image reference.
    pub image: String,
    /// The absolute path of its cgroup within a hierarchy.
    pub cgroup: String,
    /// The time at which it started.
    pub started: Wall,
    /// The readings of its cgroup.
    pub stats: CgroupStats,
    /// The size of its log files.
    pub log_bytes: Option<u64>,
}

/// The readings of a cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CgroupStats {
    /// The CPU time used.
    pub cpu: u64,
    /// The recent CPU usage, in billionths of a core.
    pub nano_cores: Option<u64>,
    /// The CPU time used in user mode.
    pub cpu_user: Option<u64>,
    /// The CPU time used in the kernel.
    pub cpu_system: Option<u64>,
    /// The relative CPU weight, on the scale of cgroup v1.
    pub cpu_shares: Option<u64>,
    /// The CPU limit.
    pub quota: Option<CpuQuota>,
    /// All memory in use, including the page cache.
    pub memory: u64,
    /// The memory in use without the inactive page cache.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: Option<u64>,
    /// The page cache.
    pub cache: Option<u64>,
    /// Memory-mapped files.
    pub mapped: Option<u64>,
    /// Swap in use.
    pub swap: Option<u64>,
    /// The highest memory usage so far.
    pub peak: Option<u64>,
    /// The memory limit.
    pub memory_limit: Option<u64>,
    /// The number of page faults.
    pub faults: Option<u64>,
    /// The number of page faults that read from disk.
    pub major_faults: Option<u64>,
    /// The number of processes killed for lack of memory.
    pub oom_kills: Option<u64>,
    /// The number of threads.
    pub threads: Option<u64>,
    /// The limit on threads.
    pub max_threads: Option<u64>,
    /// The I/O on each block device.
    pub disks: Vec<DiskStats>,
}

/// A CPU limit and its effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuQuota {
    /// The CPU time allowed in each period, in microseconds.
    pub quota_micros: u64,
    /// The length of a period, in microseconds.
    pub period_micros: u64,
    /// The number of periods in which the cgroup ran.
    pub periods: u64,
    /// The number of periods in which it was throttled.
    pub throttled_periods: u64,
    /// The time for which it was throttled.
    pub throttled: u64,
}

/// The I/O on a block device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// The device's path, such as `/dev/sda`.
    pub device: String,
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
    /// The bytes read.
    pub read_bytes: u64,
    /// The bytes written.
    pub written_bytes: u64,
}

/// The traffic of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterfaceStats {
    /// The interface's name.
    pub name: String,
    /// Incoming traffic.
    pub received: TrafficStats,
    /// Outgoing traffic.
    pub transmitted: TrafficStats,
}

/// The traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficStats {
    /// The number of bytes.
    pub bytes: u64,
    /// The number of packets.
    pub packets: u64,
    /// The number of errors.
    pub errors: u64,
    /// The number of dropped packets.
    pub dropped: u64,
}

/// The size and use of a file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FsUsage {
    /// The path of its block device, or the device's numbers if it has none.
    pub device: String,
    /// The total size.
    pub capacity: u64,
    /// The space that unprivileged processes can still use.
    pub available: u64,
    /// The space in use.
    pub used: u64,
    /// The number of inodes.
    pub inodes: u64,
    /// The number of free inodes.
    pub inodes_free: u64,
}

/// The metrics that a runtime keeps in memory.
#[derive(Clone, Debug, Default)]
pub struct RuntimeMetrics {
    /// The `kubelet_*` series.
    pub kubelet: Metrics,
    /// The `prober_*` series.
    pub probes: Metrics,
}
