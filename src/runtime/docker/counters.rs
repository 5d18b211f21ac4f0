//! Reads a container's statistics from cgroup v1 or v2.
//!
//! Docker's statistics are not used: they are empty for a container whose sandbox network Docker does not manage.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use skein_io::cgroup::hierarchies;
use skein_io::stats::{CgroupStats, CpuQuota, DiskStats};

use crate::host::{self, DeviceNames, NANOS_PER_TICK, field};

const ROOT: &str = "/sys/fs/cgroup";
/// Maximum size of a file that is read. The longest hold a line for each block device.
const MAX_FILE_BYTES: usize = 16 << 10;
/// cgroup v1 reports the lack of a memory limit as a number above this one.
const MAX_MEMORY_LIMIT: u64 = 1 << 62;

/// The cgroup of a container, in each hierarchy.
#[derive(Debug)]
pub struct Cgroup {
    /// The absolute path within the memory controller's hierarchy.
    pub path: String,
    cpuacct: Controller,
    cpu: Controller,
    memory: Controller,
    pids: Controller,
    blkio: Controller,
}

/// The directory with the files of one controller.
#[derive(Debug)]
struct Controller {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Finds the cgroup of the container whose main process is `pid`; `None` if it has exited.
    pub fn of(container: &str, pid: i64) -> Option<Self> {
        Self::find(Path::new(ROOT), &host::read(format!("/proc/{pid}/cgroup")).ok()?, container)
    }

    /// Finds it in `table`, the contents of /proc/PID/cgroup. A controller without a v1 hierarchy belongs to v2.
    fn find(root: &Path, table: &str, container: &str) -> Option<Self> {
        let path = ["memory", "", "cpuacct"].into_iter().find_map(|name| cgroup_path(table, name, container))?;
        let controller = |name: &str| match cgroup_path(table, name, container) {
            Some(v1) => Controller { dir: root.join(name).join(v1), is_v1: true },
            None => Controller { dir: root.join(&path), is_v1: false },
        };
        let [cpuacct, cpu, memory, pids, blkio] = ["cpuacct", "cpu", "memory", "pids", "blkio"].map(controller);
        Some(Self { path: format!("/{}", path.display()), cpuacct, cpu, memory, pids, blkio })
    }

    /// Reads CPU time and memory; `None` if the container has exited.
    pub fn cpu_and_memory(&self) -> Option<CgroupStats> {
        let cpu = match self.cpuacct.is_v1 {
            true => self.cpuacct.number("cpuacct.usage")?,
            false => field(&self.cpuacct.text("cpu.stat"), "usage_usec")?.saturating_mul(1_000),
        };
        let Some(memory) = self.memory.number(self.memory.pick("memory.usage_in_bytes", "memory.current")) else {
            return Some(CgroupStats { cpu, ..self.memory_of_processes() });
        };
        let text = self.memory.text("memory.stat");
        let stat = |v1, v2| field(&text, self.memory.pick(v1, v2));
        Some(CgroupStats {
            cpu,
            memory,
            // Inactive page cache is reclaimable, so Kubernetes excludes it from the working set.
            working_set: memory.saturating_sub(stat("total_inactive_file", "inactive_file").unwrap_or_default()),
            rss: stat("total_rss", "anon"),
            cache: stat("total_cache", "file"),
            mapped: stat("total_mapped_file", "file_mapped"),
            swap: field(&text, "total_swap"),
            faults: stat("total_pgfault", "pgfault"),
            major_faults: stat("total_pgmajfault", "pgmajfault"),
            ..CgroupStats::default()
        })
    }

    /// Estimates memory on a kernel without the memory controller. Mapped files and shared memory are mostly the same
    /// in all processes of a container, so they count once.
    fn memory_of_processes(&self) -> CgroupStats {
        let (mut private, mut shared) = (0, 0);
        for pid in self.cpuacct.text("cgroup.procs").lines() {
            let status = host::read(format!("/proc/{pid}/status")).unwrap_or_default().replace('\t', " ");
            let bytes = |name| field(&status, name).unwrap_or_default() << 10;
            private += bytes("RssAnon:");
            shared = shared.max(bytes("RssFile:") + bytes("RssShmem:"));
        }
        let memory = private + shared;
        CgroupStats { memory, working_set: memory, rss: Some(private), ..CgroupStats::default() }
    }

    /// Reads the memory limit.
    pub fn memory_limit(&self) -> Option<u64> {
        let limit = self.memory.number(self.memory.pick("memory.limit_in_bytes", "memory.max"));
        limit.filter(|limit| *limit < MAX_MEMORY_LIMIT)
    }

    /// Adds everything else to the result of [`cpu_and_memory`](Self::cpu_and_memory).
    pub fn complete(&self, stats: &CgroupStats, devices: &DeviceNames) -> CgroupStats {
        let (acct, memory) = (&self.cpuacct, &self.memory);
        let times = acct.text(acct.pick("cpuacct.stat", "cpu.stat"));
        let time = |v1, v2| Some(field(&times, acct.pick(v1, v2))?.saturating_mul(acct.pick(NANOS_PER_TICK, 1_000)));
        CgroupStats {
            cpu_user: time("user", "user_usec"),
            cpu_system: time("system", "system_usec"),
            cpu_shares: self.shares(),
            quota: self.quota(),
            swap: if memory.is_v1 { stats.swap } else { memory.number("memory.swap.current") }.or(Some(0)),
            peak: memory.number(memory.pick("memory.max_usage_in_bytes", "memory.peak")),
            oom_kills: field(&memory.text(memory.pick("memory.oom_control", "memory.events")), "oom_kill"),
            threads: self.pids.number("pids.current"),
            max_threads: self.pids.number("pids.max"),
            disks: self.disks(devices),
            ..*stats
        }
    }

    fn shares(&self) -> Option<u64> {
        if self.cpu.is_v1 {
            return self.cpu.number("cpu.shares");
        }
        // cAdvisor's conversion from the weights of v2.
        Some(2 + self.cpu.number("cpu.weight")?.saturating_sub(1).saturating_mul(262_142) / 9_999)
    }

    fn quota(&self) -> Option<CpuQuota> {
        let cpu = &self.cpu;
        // Without a limit the quota is `-1` or `max`.
        let (quota_micros, period_micros) = if cpu.is_v1 {
            (cpu.number("cpu.cfs_quota_us")?, cpu.number("cpu.cfs_period_us")?)
        } else {
            let text = cpu.text("cpu.max");
            let (quota, period) = text.trim().split_once(' ')?;
            (quota.parse().ok()?, period.parse().ok()?)
        };
        let text = cpu.text("cpu.stat");
        let stat = |name| field(&text, name).unwrap_or_default();
        let throttled = stat(cpu.pick("throttled_time", "throttled_usec")).saturating_mul(cpu.pick(1, 1_000));
        let (periods, throttled_periods) = (stat("nr_periods"), stat("nr_throttled"));
        Some(CpuQuota { quota_micros, period_micros, periods, throttled_periods, throttled })
    }

    fn disks(&self, devices: &DeviceNames) -> Vec<DiskStats> {
        let text = if self.blkio.is_v1 { self.v1_io_stat() } else { self.blkio.text("io.stat") };
        let mut disks = BTreeMap::<&str, DiskStats>::new();
        for (numbers, counts) in text.lines().filter_map(|line| line.split_once(' ')) {
            let Some(device) = devices.get(numbers) else { continue };
            let disk =
                disks.entry(numbers).or_insert_with(|| DiskStats { device: device.clone(), ..Default::default() });
            for (name, count) in counts.split(' ').filter_map(|pair| pair.split_once('=')) {
                let count = count.parse().unwrap_or_default();
                match name {
                    "rios" => disk.reads = count,
                    "wios" => disk.writes = count,
                    "rbytes" => disk.read_bytes = count,
                    "wbytes" => disk.written_bytes = count,
                    _ => {}
                }
            }
        }
        disks.into_values().collect()
    }

    /// Returns the I/O counters of v1 in the format of v2's `io.stat`.
    fn v1_io_stat(&self) -> String {
        let file = |name: &str, read, write| {
            self.blkio.text(&format!("blkio.throttle.{name}")).replace("Read ", read).replace("Write ", write)
        };
        let bytes = file("io_service_bytes", "rbytes=", "wbytes=");
        if bytes.contains(':') { bytes + &file("io_serviced", "rios=", "wios=") } else { bytes }
    }
}

impl Controller {
    fn pick<T>(&self, v1: T, v2: T) -> T {
        if self.is_v1 { v1 } else { v2 }
    }

    fn text(&self, file: &str) -> String {
        // The kernel returns a cgroup's file in one piece, and a scrape reads a thousand of them.
        let mut buffer = [0; MAX_FILE_BYTES];
        let length = File::open(self.dir.join(file)).and_then(|mut file| file.read(&mut buffer)).unwrap_or_default();
        str::from_utf8(&buffer[..length]).unwrap_or_default().to_owned()
    }

    fn number(&self, file: &str) -> Option<u64> {
        self.text(file).trim().parse().ok()
    }
}

/// Returns a container's own cgroup in the hierarchy of `controller`, or in the v2 hierarchy for `""`. The main process
/// may have moved to a child cgroup.
pub fn cgroup_path(table: &str, controller: &str, container: &str) -> Option<PathBuf> {
    let (_, path) = hierarchies(table).find(|(names, _)| names.split(',').any(|name| name == controller))?;
    let own = Path::new(path.strip_prefix('/')?)
        .ancestors()
        .filter(|above| above.to_string_lossy().contains(container))
        .last();
    own.map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const V1: &str = "5:blkio:/docker/c0ffee\n4:memory:/docker/c0ffee\n3:pids:/docker/c0ffee\n\
                      2:cpu,cpuacct:/docker/c0ffee\n0::/docker/c0ffee\n";
    const V2: &str = "0::/system.slice/docker-c0ffee.scope/init.scope\n";

    /// The same readings in the files of both versions.
    const FILES: [(&str, &str); 25] = [
        ("cpuacct.usage", "30000000\n"),
        ("cpuacct.stat", "user 2\nsystem 1\n"),
        ("cpu.shares", "2\n"),
        ("cpu.cfs_quota_us", "50000\n"),
        ("cpu.cfs_period_us", "100000\n"),
        ("memory.usage_in_bytes", "100\n"),
        ("memory.limit_in_bytes", "4096\n"),
        ("memory.max_usage_in_bytes", "150\n"),
        ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"),
        ("blkio.throttle.io_service_bytes", "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\nTotal 30\n"),
        ("blkio.throttle.io_serviced", "8:0 Read 1\n8:0 Write 2\n8:0 Total 3\nTotal 3\n"),
        ("pids.current", "3\n"),
        ("pids.max", "max\n"),
        ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
        ("memory.stat", "inactive_file 1\nrss 1\ntotal_inactive_file 30\ntotal_rss_huge 2\ntotal_rss 60\n"),
        (
            "v2/cpu.stat",
            "usage_usec 30000\nuser_usec 20000\nsystem_usec 10000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n",
        ),
        ("v2/cpu.weight", "1\n"),
        ("v2/cpu.max", "50000 100000\n"),
        ("v2/memory.current", "100\n"),
        ("v2/memory.max", "4096\n"),
        ("v2/memory.peak", "150\n"),
        ("v2/memory.events", "oom 2\noom_kill 1\n"),
        ("v2/memory.stat", "anon_thp 2\nanon 60\ninactive_anon 9\ninactive_file 30\n"),
        ("v2/io.stat", "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n9:9 rbytes=1\n"),
        ("v2/pids.current", "3\n"),
    ];

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let file = match name.strip_prefix("v2/") {
                Some(name) => root.join("system.slice/docker-c0ffee.scope").join(name),
                None => root.join(name.split('.').next().unwrap()).join("docker/c0ffee").join(name),
            };
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
    }

    #[test]
    fn v1_and_v2_give_the_same_statistics() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), &FILES);
        let (quota_micros, period_micros) = (50_000, 100_000);
        let expected = CgroupStats {
            cpu: 30_000_000,
            cpu_user: Some(20_000_000),
            cpu_system: Some(10_000_000),
            cpu_shares: Some(2),
            quota: Some(CpuQuota { quota_micros, period_micros, periods: 9, throttled_periods: 4, throttled: 7_000 }),
            memory: 100,
            working_set: 70,
            rss: Some(60),
            swap: Some(0),
            peak: Some(150),
            oom_kills: Some(1),
            threads: Some(3),
            disks: vec![DiskStats {
                device: "/dev/sda".into(),
                reads: 1,
                writes: 2,
                read_bytes: 10,
                written_bytes: 20,
            }],
            ..CgroupStats::default()
        };
        for (table, path) in [(V1, "/docker/c0ffee"), (V2, "/system.slice/docker-c0ffee.scope")] {
            let cgroup = Cgroup::find(root.path(), table, "c0ffee").unwrap();
            let stats = cgroup.complete(&cgroup.cpu_and_memory().unwrap(), &[("8:0".into(), "/dev/sda".into())].into());
            assert_eq!((&stats, cgroup.memory_limit(), cgroup.path.as_str()), (&expected, Some(4096), path));
        }
    }

    #[test]
    fn a_lack_of_limits_is_not_a_number() {
        let root = tempfile::tempdir().unwrap();
        write(root.path(), &FILES);
        let v1 = [("cpu.cfs_quota_us", "-1\n"), ("memory.limit_in_bytes", "9223372036854771712\n")];
        write(root.path(), &[v1, [("v2/cpu.max", "max 100000\n"), ("v2/memory.max", "max\n")]].concat());
        for table in [V1, V2] {
            let cgroup = Cgroup::find(root.path(), table, "c0ffee").unwrap();
            assert_eq!((cgroup.quota(), cgroup.memory_limit()), (None, None));
        }
    }

    #[test]
    fn without_the_memory_controller_processes_give_the_memory() {
        let (root, pid) = (tempfile::tempdir().unwrap(), format!("{}\n", std::process::id()));
        let files = Vec::from_iter(FILES.into_iter().filter(|(name, _)| !name.contains("memory")));
        write(root.path(), &[&files[..], &[("v2/cgroup.procs", &pid)]].concat());
        fs::write(root.path().join("cpuacct/docker/c0ffee/cgroup.procs"), &pid).unwrap();
        for table in ["2:cpu,cpuacct:/docker/c0ffee\n", V2] {
            let stats = Cgroup::find(root.path(), table, "c0ffee").unwrap().cpu_and_memory().unwrap();
            assert!(stats.cpu == 30_000_000 && stats.working_set > 1 << 20, "{stats:?}");
        }
    }

    #[test]
    fn an_exited_container_has_no_statistics() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(Cgroup::find(root.path(), V2, "c0ffee").unwrap().cpu_and_memory(), None);
        assert!(Cgroup::find(root.path(), "0::/system.slice/ssh.service\n", "c0ffee").is_none(), "its PID was reused");
    }
}
