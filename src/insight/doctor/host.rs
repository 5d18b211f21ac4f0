//! Checks of the host: disks, Docker, cgroups, DNS, the clock and address ranges.

use std::time::Duration;

use skein_object::text::quote;

use super::check::Check;
use super::check::Status::{Ok, Problem, Skipped, Warning};
use super::facts::{Agent, Disk, Dns, Facts, Kernel, Observed, Space};

/// Time of a synced write above which API writes and votes are noticeably slow.
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// The directory of Docker from snap.
const SNAP_DIR: &str = "/var/snap/docker/";
/// The directories that Docker from snap can mount into containers. The last three need its interface `removable-media`.
const VISIBLE_TO_SNAP: [&str; 6] = [SNAP_DIR, "/root/", "/home/", "/mnt/", "/media/", "/run/media/"];

pub(super) fn judge(facts: &Facts) -> Vec<Check> {
    let mut checks: Vec<_> = facts.disks.iter().map(disk).collect();
    checks.extend(facts.snap_warning.iter().map(|warning| Warning.of("disk", warning)));
    checks.extend([sync(facts), docker(facts)]);
    checks.extend((!facts.is_witness).then(|| cgroups(&facts.kernel)));
    checks.extend(facts.volume_needs.as_deref().map(|missing| volumes(facts, missing)));
    checks.push(host_dns(&facts.dns));
    checks.extend(facts.dns.wildcards.iter().filter(|_| !facts.is_witness).map(|domain| wildcard(domain)));
    checks.extend(cluster_dns(&facts.dns).filter(|_| !facts.lacks_data_path));
    checks.extend([clock(facts), address(facts)]);
    checks.extend((!facts.lacks_data_path).then(|| ranges(facts)));
    checks
}

fn disk(Disk { path, space }: &Disk) -> Check {
    match space {
        Observed::Value(space) => capacity(path, space),
        Observed::Absent | Observed::Denied => Skipped.of("disk", format!("only root can measure {path}")),
        Observed::TimedOut => {
            Problem.of("disk", format!("the disk of {path} does not respond")).command("dmesg | tail")
        }
        Observed::Failed(error) => Problem.of("disk", format!("{path}: {error}")),
    }
}

fn capacity(path: &str, space: &Space) -> Check {
    const EVICTIONS: &str = "It may then evict any that are no Compose service";
    let min_free = space.min_free_bytes.unwrap_or((space.bytes / 20).min(1 << 30));
    let free = format!("{path} has {} free of {}", size(space.free_bytes), size(space.bytes));
    let usage = format!("df -h {}; docker system df", quote(path));
    if space.free_bytes < min_free.max(1 << 20) {
        Problem
            .of(
                "disk",
                format!(
                    "{free}: the disk is full, and the node takes no new pods below {}. {EVICTIONS}",
                    size(min_free)
                ),
            )
            .command(usage)
    } else if space.free_inodes < (space.inodes / 20).min(100_000) {
        Problem
            .of("disk", format!("{path} has {} of {} inodes left", space.free_inodes, space.inodes))
            .command(format!("df -i {}", quote(path)))
    } else if space.free_bytes / 2 < min_free {
        Warning
            .of("disk", format!("{free}; the node takes no new pods below {}. {EVICTIONS}", size(min_free)))
            .command(usage)
    } else {
        Ok.of("disk", free)
    }
}

fn size(bytes: u64) -> String {
    match bytes >> 20 {
        mib @ ..1024 => format!("{mib} MiB"),
        mib => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
    }
}

fn sync(facts: &Facts) -> Check {
    let data = &facts.data;
    match &facts.sync {
        Observed::Value(time) if *time >= SLOW_SYNC => Warning
            .of("sync", format!("a synced write takes {} ms, and every API write waits for one", time.as_millis()))
            .command("cat /proc/pressure/io; dmesg | tail"),
        Observed::Value(time) => Ok.of("sync", format!("a synced write takes {} ms", time.as_millis().max(1))),
        Observed::Absent => Skipped.of("sync", format!("the file system of {data} has no unnamed files to test with")),
        Observed::Denied => Skipped.of("sync", format!("only root can write to {data}")),
        Observed::TimedOut => {
            Problem.of("sync", format!("synced writes to {data} take seconds, or hang")).command("dmesg | tail")
        }
        Observed::Failed(error) => {
            Problem.of("sync", format!("failed to write to {data}: {error}")).command("dmesg | tail")
        }
    }
}

fn docker(facts: &Facts) -> Check {
    let socket = &facts.docker_socket;
    let is_podman =
        if let Observed::Value(docker) = &facts.docker { docker.is_podman } else { socket.contains("podman") };
    let (name, service, unit) =
        if is_podman { ("Podman", "podman", "podman.socket") } else { ("Docker", "docker", "docker") };
    let is_visible = |dir: &str| VISIBLE_TO_SNAP.iter().any(|visible| dir.starts_with(visible));
    let hidden = [&facts.data, &facts.volumes].into_iter().find(|dir| !is_visible(dir));
    match &facts.docker {
        _ if facts.is_witness => Ok.of("docker", "a witness needs none"),
        Observed::Value(docker) if docker.is_rootless => {
            Problem.of("docker", format!("{name} at {socket} is rootless: point --docker at a root daemon's socket"))
        }
        Observed::Value(docker) if docker.root_dir.starts_with(SNAP_DIR) && hidden.is_some() => Problem
            .of("docker", format!("Docker from snap cannot see {}", hidden.map_or("", String::as_str)))
            .evidence([
                "use Docker's own packages instead; `snap remove docker` deletes the snap's images and volumes, so save those first".into(),
                "or keep the snap, and put --data and --volumes below /root, such as /root/skein".into(),
            ]),
        Observed::Value(docker) if is_podman => {
            Ok.of("docker", format!("Podman {} responds at {socket}", docker.version))
        }
        Observed::Value(docker) => Ok.of("docker", format!("version {} responds at {socket}", docker.version)),
        Observed::Absent if facts.agent == Agent::Older => {
            Skipped.of("docker", format!("there is no socket {socket}: pass the agent's with --docker"))
        }
        Observed::Denied => Skipped.of("docker", format!("only root can open {socket}")),
        Observed::TimedOut => Problem
            .of("docker", format!("{name} accepts connections at {socket} but does not respond"))
            .command(format!("systemctl restart {service}")),
        Observed::Absent => Problem
            .of("docker", format!("{name} is not running: there is no socket {socket} (set another with --docker)"))
            .command(format!("systemctl enable --now {unit}")),
        Observed::Failed(error) => Problem
            .of("docker", format!("{name} is not running at {socket}: {error}"))
            .command(format!("systemctl start {unit}; journalctl -u {service} -n 20")),
    }
}

fn cgroups(kernel: &Kernel) -> Check {
    const FLAGS: &str = "cgroup_enable=memory cgroup_memory=1";
    if kernel.has_memory_cgroup {
        let version = if kernel.has_cgroup_v2 { 2 } else { 1 };
        return Ok.of("cgroups", format!("version {version}, with the memory controller"));
    }
    let off = Warning.of("cgroups", format!("the memory controller is off, so limits are ignored: boot with {FLAGS}"));
    match &kernel.cmdline_file {
        Some(file) => off.command(format!("sed -i '1s/$/ {FLAGS}/' {} && reboot", quote(file))),
        None => off,
    }
}

fn volumes(facts: &Facts, missing: &[&str]) -> Check {
    if missing.is_empty() {
        return Ok.of("volumes", "FUSE, loop devices and mke2fs are there for synchronous volumes");
    }
    let check = Problem
        .of("volumes", format!("this host has a synchronous volume or replica, but lacks {}", missing.join(" and ")));
    // A container cannot load modules.
    if facts.lxc.is_some() { check } else { check.command("modprobe -a fuse loop; apt install e2fsprogs") }
}

fn host_dns(dns: &Dns) -> Check {
    let own = &dns.cluster_address;
    if dns.servers.is_empty() {
        Warning.of("dns", "/etc/resolv.conf names no server, so pods and image pulls cannot resolve external names")
    } else if dns.servers.iter().all(|server| server == own) {
        Problem.of("dns", format!("/etc/resolv.conf names only the cluster DNS {own}, which would forward to itself"))
    } else {
        Ok.of("dns", format!("external names go to {}", dns.servers.join(", ")))
    }
}

fn wildcard(domain: &str) -> Check {
    Warning
        .of("dns", format!("the search domain {domain} has a wildcard record, which captures pods' external names"))
        .evidence([
            format!("with ndots:5, a pod looks up example.com as example.com.{domain} first"),
            "remove the domain from the host's search list, or set the option ndots to 1 in the pods' dnsConfig".into(),
        ])
}

fn cluster_dns(Dns { cluster_address: address, resolves, .. }: &Dns) -> Option<Check> {
    let failure = match resolves {
        Observed::Absent | Observed::Denied => return None,
        Observed::Value(true) => return Some(Ok.of("dns", format!("the cluster DNS responds at {address}"))),
        Observed::Value(false) => "does not know the Service kubernetes".into(),
        Observed::TimedOut => "does not respond".into(),
        Observed::Failed(error) => format!("is unreachable: {error}"),
    };
    let check = Problem.of("dns", format!("the cluster DNS at {address} udp/53 {failure}"));
    Some(check.command(format!("ip route get {address}; agent logs -n 50")))
}

fn clock(facts: &Facts) -> Check {
    let now = facts.now.map(|now| now.whole_seconds().to_string()).unwrap_or_default();
    if facts.is_clock_set {
        return Ok.of("clock", now);
    }
    Warning.of("clock", format!("the clock is not set: it reads {now}")).command("timedatectl set-ntp true")
}

fn address(facts: &Facts) -> Check {
    match facts.address.map(|it| it.to_string()).or(facts.ipv6.map(|it| format!("{it}, IPv6 only"))) {
        Some(address) => Ok.of("address", address),
        None => Warning
            .of(
                "address",
                "this host has no IPv4 route, so no other machine can reach it; without a router, set --address",
            )
            .command("ip -4 route"),
    }
}

fn ranges(facts: &Facts) -> Check {
    let Some(overlap) = &facts.overlap else { return Ok.of("ranges", "no route overlaps the pod or Service range") };
    let is_new = matches!(facts.agent, Agent::NotJoined | Agent::Removed(_));
    let check = match (is_new, &facts.token) {
        (true, None) => Problem.of("ranges", overlap),
        (true, Some(_)) => Problem
            .of("ranges", overlap)
            .evidence(["if the cluster has other ranges, pass them with --pods and --services".into()]),
        (false, _) => Warning.of("ranges", format!("{overlap}, so some of those addresses are unreachable")),
    };
    check.command("ip -4 route show table all")
}
