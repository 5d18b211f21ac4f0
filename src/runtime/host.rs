//! Statistics of the whole machine, from /proc.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use skein_base::time::Wall;
use skein_io::stats::{CgroupStats, Detail, DiskStats, FsUsage, InterfaceStats, NodeStats, TrafficStats};

/// Nanoseconds in a tick of `USER_HZ`, which is always 100, regardless of the kernel's tick rate.
pub const NANOS_PER_TICK: u64 = 10_000_000;
/// The unit of /proc/diskstats, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;
/// Name prefixes of the host's interfaces that belong to containers or to Skein. They come and go with pods.
const VIRTUAL_INTERFACES: [&str; 4] = ["sk", "st", "veth", "docker"];

/// The paths of block devices, by `MAJOR:MINOR`.
pub type DeviceNames = BTreeMap<String, String>;

/// Reads a file of /proc or of a cgroup. These report no size, so [`std::fs::read_to_string`] takes more system calls.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(4096);
    File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8(bytes).unwrap_or_else(|invalid| String::from_utf8_lossy(invalid.as_bytes()).into_owned()))
}

/// Returns the number that follows `name` at the start of a line.
pub fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace().next()?.parse().ok())
}

/// Returns `MemAvailable` in bytes.
pub fn available_memory() -> Option<u64> {
    field(&read("/proc/meminfo").ok()?, "MemAvailable:")?.checked_mul(1024)
}

/// Reads the statistics of this machine, without pods and file systems.
pub fn stats(detail: Detail) -> Result<(NodeStats, DeviceNames), String> {
    let file = |path| read(path).map_err(|e| format!("failed to read {path}: {e}"));
    let mut node = parse_machine(&file("/proc/stat")?, &file("/proc/meminfo")?);
    node.at = Wall::default() + SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    if detail == Detail::CpuAndMemory {
        return Ok((node, DeviceNames::new()));
    }
    let optional = |path| read(path).unwrap_or_default();
    let (names, disks) = parse_disks(&optional("/proc/diskstats"));
    node.machine.disks = disks;
    node.machine.threads = optional("/proc/loadavg").split(' ').find_map(|word| word.split_once('/')?.1.parse().ok());
    node.machine.max_threads = optional("/proc/sys/kernel/pid_max").trim().parse().ok();
    node.interfaces = parse_interfaces(&optional("/proc/net/dev"));
    node.interfaces.retain(|interface| !VIRTUAL_INTERFACES.iter().any(|prefix| interface.name.starts_with(prefix)));
    Ok((node, names))
}

/// Reads the interfaces in the network namespace of a process.
pub fn interfaces_of(pid: i64) -> Vec<InterfaceStats> {
    let mut interfaces = parse_interfaces(&read(format!("/proc/{pid}/net/dev")).unwrap_or_default());
    // Tunnel modules put an unused interface in every namespace.
    interfaces.retain(|found| found.name == "eth0" || found.received.packets > 0 || found.transmitted.packets > 0);
    interfaces
}

/// Reads the size and use of the file system that holds `path`.
#[allow(clippy::useless_conversion, reason = "the fields are 32 bits wide on some targets")]
pub fn fs_usage(path: &Path, names: &DeviceNames) -> Option<FsUsage> {
    let (found, device) = (nix::sys::statvfs::statvfs(path).ok()?, path.metadata().ok()?.dev());
    let numbers = format!("{}:{}", nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let bytes = |blocks| u64::from(blocks).saturating_mul(found.fragment_size().into());
    Some(FsUsage {
        device: names.get(&numbers).cloned().unwrap_or(numbers),
        capacity: bytes(found.blocks()),
        available: bytes(found.blocks_available()),
        used: bytes(found.blocks().saturating_sub(found.blocks_free())),
        inodes: found.files().into(),
        inodes_free: found.files_free().into(),
    })
}

fn parse_machine(stat: &str, meminfo: &str) -> NodeStats {
    let ticks = numbers(stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default());
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user time.
    let nanos = |columns: &[usize]| {
        columns.iter().filter_map(|column| ticks.get(*column)).sum::<u64>().saturating_mul(NANOS_PER_TICK)
    };
    let bytes = |name| field(meminfo, name).map(|kibibytes| kibibytes.saturating_mul(1024));
    let except = |whole, part| bytes(whole).unwrap_or_default().saturating_sub(bytes(part).unwrap_or_default());
    let machine = CgroupStats {
        cpu: nanos(&[0, 1, 2, 5, 6, 7]),
        cpu_user: Some(nanos(&[0, 1])),
        cpu_system: Some(nanos(&[2, 5, 6])),
        memory: except("MemTotal:", "MemFree:"),
        working_set: except("MemTotal:", "MemAvailable:"),
        rss: bytes("AnonPages:"),
        cache: bytes("Cached:"),
        mapped: bytes("Mapped:"),
        swap: Some(except("SwapTotal:", "SwapFree:")),
        memory_limit: bytes("MemTotal:"),
        ..CgroupStats::default()
    };
    let cores = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count() as u64;
    let booted = Wall::from_secs(field(stat, "btime").and_then(|secs| secs.try_into().ok()).unwrap_or_default());
    NodeStats { booted, cores, machine, ..NodeStats::default() }
}

/// Parses /proc/diskstats into the names of all devices, and the I/O of the disks that are in use.
fn parse_disks(text: &str) -> (DeviceNames, Vec<DiskStats>) {
    let (mut names, mut disks) = (DeviceNames::new(), Vec::new());
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [major, minor, name, reads, _, read, _, writes, _, written, ..] = words[..] else { continue };
        let (device, number) = (format!("/dev/{name}"), |word: &str| word.parse::<u64>().unwrap_or_default());
        names.insert(format!("{major}:{minor}"), device.clone());
        let [read_bytes, written_bytes] = [read, written].map(|sectors| number(sectors).saturating_mul(SECTOR_BYTES));
        if !name.starts_with("loop") && (read_bytes > 0 || written_bytes > 0) {
            disks.push(DiskStats { device, reads: number(reads), writes: number(writes), read_bytes, written_bytes });
        }
    }
    (names, disks)
}

/// Parses /proc/net/dev, without the loopback interface.
fn parse_interfaces(text: &str) -> Vec<InterfaceStats> {
    let interface = |line: &str| {
        let (name, counts) = line.split_once(':').filter(|(name, _)| name.trim() != "lo")?;
        let counts = numbers(counts);
        let traffic = |first: usize| match *counts.get(first..)? {
            [bytes, packets, errors, dropped, ..] => Some(TrafficStats { bytes, packets, errors, dropped }),
            _ => None,
        };
        Some(InterfaceStats { name: name.trim().to_owned(), received: traffic(0)?, transmitted: traffic(8)? })
    };
    text.lines().filter_map(interface).collect()
}

fn numbers(text: &str) -> Vec<u64> {
    text.split_whitespace().map(|word| word.parse().unwrap_or_default()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counts_are_read() {
        let stat = "cpu  100 1 20 3000 40 5 6 7 80 9\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nbtime 17\n";
        let meminfo = "MemTotal:        1000 kB\nMemFree:          10 kB\nMemAvailable:     400 kB\n";
        let NodeStats { machine, cores, booted, .. } = parse_machine(stat, meminfo);
        assert_eq!((machine.cpu, cores, booted), ((100 + 1 + 20 + 5 + 6 + 7) * 10_000_000, 2, Wall::from_secs(17)));
        assert_eq!((machine.working_set, machine.memory), (600 * 1024, 990 * 1024));
        assert!(stats(Detail::Full).unwrap().0.machine.working_set > 0, "this machine uses some");
    }

    #[test]
    fn interfaces_are_read_without_loopback() {
        let text = "Inter-|   Receive |  Transmit\n face |bytes packets|bytes\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
                    eth0:1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n";
        let received = TrafficStats { bytes: 1, packets: 2, errors: 3, dropped: 4 };
        let transmitted = TrafficStats { bytes: 5, packets: 6, errors: 7, dropped: 8 };
        assert_eq!(parse_interfaces(text), [InterfaceStats { name: "eth0".into(), received, transmitted }]);
    }

    #[test]
    fn only_disks_in_use_are_listed() {
        let (names, disks) =
            parse_disks("8 0 sda 1 0 2 0 3 0 4 0 0\n8 16 sdb 0 0 0 0 0 0 0 0\n7 0 loop0 1 0 1 0 1 0 1 0\n");
        assert_eq!((names.len(), names["8:16"].as_str()), (3, "/dev/sdb"));
        let sda = DiskStats { device: "/dev/sda".into(), reads: 1, writes: 3, read_bytes: 1024, written_bytes: 2048 };
        assert_eq!(disks, [sda]);
    }
}
