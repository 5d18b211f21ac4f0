//! Reads a container's CPU and memory counters from cgroup v1 or v2.
//!
//! Docker's statistics are not used: they are empty for a container whose sandbox network Docker does not manage.

use std::fs;
use std::path::{Path, PathBuf};

use skein_io::cgroup::hierarchies;

const ROOT: &str = "/sys/fs/cgroup";

/// Cumulative CPU time in nanoseconds and current memory usage in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu: u64,
    pub memory: u64,
}

/// Reads the counters of the container whose main process is `pid`; `None` if it has exited or accounting is disabled.
pub fn of(container: &str, pid: i64) -> Option<Counters> {
    read(Path::new(ROOT), &fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?, container)
}

/// Reads the counters given `table`, the contents of /proc/PID/cgroup. A controller without a v1 hierarchy belongs to
/// v2.
fn read(root: &Path, table: &str, container: &str) -> Option<Counters> {
    let dir = |controller: &str| Some(root.join(controller).join(cgroup_path(table, controller, container)?));
    let cpu = match dir("cpuacct") {
        Some(v1) => number(&v1.join("cpuacct.usage"))?,
        None => field(&dir("")?.join("cpu.stat"), "usage_usec")?.saturating_mul(1_000),
    };
    let (dir, used, inactive) = match dir("memory") {
        Some(v1) => (v1, "memory.usage_in_bytes", "total_inactive_file"),
        None => (dir("")?, "memory.current", "inactive_file"),
    };
    // Inactive page cache is reclaimable, so Kubernetes excludes it from the working set.
    let inactive = field(&dir.join("memory.stat"), inactive).unwrap_or_default();
    Some(Counters { cpu, memory: number(&dir.join(used))?.saturating_sub(inactive) })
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

fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

fn field(file: &Path, name: &str) -> Option<u64> {
    fs::read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_v1_and_v2_and_excludes_inactive_cache() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("cpuacct/docker/c0ffee/cpuacct.usage", "5000\n"),
            ("memory/docker/c0ffee/memory.usage_in_bytes", "100\n"),
            ("memory/docker/c0ffee/memory.stat", "inactive_file 1\ntotal_inactive_file 30\n"),
            ("system.slice/docker-c0ffee.scope/cpu.stat", "usage_usec 7\nuser_usec 6\n"),
            ("system.slice/docker-c0ffee.scope/memory.current", "200\n"),
            ("system.slice/docker-c0ffee.scope/memory.stat", "inactive_anon 9\ninactive_file 50\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        for (table, expected) in [
            ("4:memory:/docker/c0ffee\n2:cpu,cpuacct:/docker/c0ffee\n0::/docker/c0ffee\n", Some((5_000, 70))),
            ("0::/system.slice/docker-c0ffee.scope/init.scope\n", Some((7_000, 150))),
            // The container has exited and its PID was reused.
            ("0::/system.slice/ssh.service\n", None),
        ] {
            assert_eq!(
                read(root.path(), table, "c0ffee").map(|counts| (counts.cpu, counts.memory)),
                expected,
                "{table}"
            );
        }
    }
}
