//! What is looked at before the agent starts: a sentence each, so that nobody has to guess.

use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;

use crate::agent::host::routes::Route;
use crate::config::Config;

/// Interfaces whose names begin so are our own, left by an earlier run.
pub const OUR_LINKS: &str = "sk";

/// Something that keeps the agent from starting.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// A range of ours is somebody else's already.
    #[error("the {what} range {range} overlaps the route {route} of {link}: choose another with --{what}")]
    Overlap {
        /// `pods` or `services`.
        what: &'static str,
        /// Our range.
        range: Ipv4Net,
        /// The route that is there.
        route: Ipv4Net,
        /// Its interface.
        link: String,
    },
    /// The agent may not do its work.
    #[error("the agent needs root: it makes network namespaces and links for pods")]
    NotRoot,
}

impl CheckError {
    /// Says it to one that joins: the ranges are the cluster's, and no flag changes them.
    pub fn for_joiner(&self) -> String {
        match self {
            Self::Overlap { what, range, route, link } => {
                format!("the cluster's {what} range {range} overlaps the route {route} of {link} on this machine")
            }
            other => other.to_string(),
        }
    }
}

/// Checks the ranges.
///
/// # Errors
/// [`CheckError::Overlap`], the first that is found.
pub fn ranges(config: &Config, routes: &[Route]) -> Result<(), CheckError> {
    for (link, route) in routes.iter().cloned() {
        for (what, range) in [("pods", config.pods), ("services", config.services)] {
            if range.contains(&route.network()) || route.contains(&range.network()) {
                return Err(CheckError::Overlap { what, range, route, link });
            }
        }
    }
    Ok(())
}

/// Checks that the agent runs as root.
///
/// # Errors
/// [`CheckError::NotRoot`].
pub fn root() -> Result<(), CheckError> {
    if nix::unistd::geteuid().is_root() { Ok(()) } else { Err(CheckError::NotRoot) }
}

/// Returns where a disk is yet to be mounted that `/etc/fstab` puts above `folder`, if it is. A disk may be slow to come up, and
/// what is under its mount point meanwhile is another folder.
pub fn missing_disk(folder: &Path) -> Option<PathBuf> {
    // A link to a disk that is not there leads nowhere.
    let real = std::fs::canonicalize(folder).or_else(|_| std::fs::read_link(folder));
    let folder = real.or_else(|_| std::path::absolute(folder)).unwrap_or_else(|_| folder.to_owned());
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    unmounted(&folder, &read("/etc/fstab"), &read("/proc/self/mounts"))
}

fn unmounted(folder: &Path, wanted: &str, mounted: &str) -> Option<PathBuf> {
    let mounted: Vec<PathBuf> = mount_points(mounted).map(|(point, _)| point).collect();
    let above = mount_points(wanted).filter(|(point, options)| {
        folder.starts_with(point) && point != Path::new("/") && !options.split(',').any(|option| option == "noauto")
    });
    above.map(|(point, _)| point).find(|point| !mounted.contains(point))
}

/// Reads mount points and their options from a table in the form of fstab(5), in which a blank is `\040`.
fn mount_points(table: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    table.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let point = words.next()?.replace("\\040", " ");
        Some((PathBuf::from(point), words.nth(1).unwrap_or_default()))
    })
}

/// Tells whether the kernel counts and limits memory by cgroup; without it memory limits are not enforced.
pub fn memory_cgroup() -> bool {
    let unified = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    let table = std::fs::read_to_string("/proc/cgroups").unwrap_or_default();
    unified.split_whitespace().any(|c| c == "memory") || memory_enabled(&table)
}

fn memory_enabled(table: &str) -> bool {
    table.lines().any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some("memory") && words.next_back() == Some("1")
    })
}

/// Refuses settings that a member of this role has no right to.
///
/// # Errors
/// One sentence that names the first.
pub fn role(config: &Config, role: skein_auth::trust::Role) -> anyhow::Result<()> {
    let given = [
        ("static-pods", config.static_pods.is_some()),
        ("pod-security", config.pod_security.is_some()),
        ("lan-addresses", !config.lan_addresses.is_empty()),
        ("acme", config.acme.is_some()),
    ];
    match given.into_iter().find(|(_, given)| *given && role == skein_auth::trust::Role::Worker) {
        Some((name, _)) => {
            anyhow::bail!("this machine is a worker, and has no say in --{name}: give that to a node that is none")
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_not_mounted_yet_is_missed_by_what_is_on_it() {
        let fstab = "# <file system> <mount point> <type> <options>\n\
            UUID=1 / ext4 defaults 0 1\nUUID=2 none swap sw 0 0\n\
            UUID=3 /mnt/my\\040disk ext4 defaults,nofail 0 2\nUUID=4 /mnt/stick ext4 noauto 0 0\n";
        let missing = |folder: &str, mounted: &str| unmounted(Path::new(folder), fstab, mounted);
        let disk = Some(PathBuf::from("/mnt/my disk"));
        assert_eq!(missing("/mnt/my disk/skein", "/dev/sda1 / ext4 rw 0 0\n"), disk);
        assert_eq!(missing("/mnt/my disk/skein", "/dev/sdb1 /mnt/my\\040disk ext4 rw 0 0\n"), None);
        assert_eq!(missing("/mnt/my disks/skein", ""), None, "another folder");
        assert_eq!(missing("/mnt/stick/skein", ""), None, "nobody mounts it at a start");
        assert_eq!(missing("/var/lib/skein", ""), None);
    }

    #[test]
    fn the_memory_cgroup_is_seen() {
        assert!(memory_enabled("#subsys_name\thierarchy\tnum_cgroups\tenabled\nmemory\t4\t5\t1\n"));
        assert!(!memory_enabled("memory\t4\t5\t0\n"));
    }
}
