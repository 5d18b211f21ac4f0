//! The cgroup of a pod that must never run twice: where it is, and what is in it.
//!
//! Docker puts the containers of such a pod under a cgroup of the pod's own ([`parent`]), so that all of it is found without
//! Docker: `skein/<uid>` under Docker's cgroupfs driver, `skein.slice/skein-<uid>.slice` under its systemd driver.
//!
//! The warden and the data path have one too, `skein/<name>` ([`leave_unit`]).

use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use skein_base::ids::Uid;
use skein_runtime::cgroup_parents;

const ROOT: &str = "/sys/fs/cgroup";
/// Kills everything in a cgroup of the second version at once.
const KILL: &str = "cgroup.kill";
const PROCESSES: &str = "cgroup.procs";

/// Puts this process into a cgroup of its own. It was started in the agent's, which under systemd is the unit's: whatever is
/// in there is killed when the agent dies, is stopped or restarted.
///
/// # Errors
/// The cgroup by which systemd tells whose a process is cannot be left.
pub fn leave_unit(name: &str) -> std::io::Result<()> {
    let own = std::fs::read_to_string("/proc/self/cgroup")?;
    let mut result = Ok(());
    for (hierarchy, path) in hierarchies(&own).filter(|(_, path)| *path != "/") {
        // The second version has the root itself, or this folder where both are in use.
        let named = if hierarchy.is_empty() { "unified" } else { hierarchy };
        let root = Some(Path::new(ROOT).join(named)).filter(|root| root.is_dir());
        let folder = root.unwrap_or_else(|| ROOT.into()).join("skein").join(name);
        // 0 is who writes.
        let moved = std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(folder.join(PROCESSES), "0"));
        if hierarchy.is_empty() || hierarchy == "systemd" {
            result = result.and(moved.map_err(|error| std::io::Error::new(error.kind(), format!("{path}: {error}"))));
        }
    }
    result
}

/// Reads /proc/PID/cgroup: the names of hierarchies, empty for the second version's, and a process's place in each.
fn hierarchies(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (names, path) = rest.split_once(':')?;
        Some((names.strip_prefix("name=").unwrap_or(names), path))
    })
}

/// Kills all processes of a pod; returns how many there were.
pub fn kill(pod: Uid) -> usize {
    let mut killed = 0;
    for folder in folders(pod) {
        // With the first version there is no such file.
        let at_once = std::fs::write(folder.join(KILL), "1");
        let found = processes(&folder);
        if at_once.is_err() {
            for pid in &found {
                // It may have ended by itself.
                let _ = send(Pid::from_raw(*pid), Signal::SIGKILL);
            }
        }
        killed += found.len();
    }
    killed
}

/// Removes what is left of a pod's cgroups, if nothing runs in them.
pub fn forget(pod: Uid) {
    folders(pod).iter().for_each(|folder| drop(std::fs::remove_dir(folder)));
}

/// The pod's folder in each hierarchy that has one.
/// Removes those of ours that are empty.
pub fn tidy() {
    let listed = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    for ours in listed(ROOT.as_ref()).chain([ROOT.into()]).map(|root| root.join("skein")) {
        listed(&ours).chain([ours.clone()]).for_each(|folder| drop(std::fs::remove_dir(folder)));
    }
}

fn folders(pod: Uid) -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    let hierarchies = std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    let roots = hierarchies.chain([root.to_owned()]);
    let all = roots.flat_map(|root| cgroup_parents(pod).map(|parent| root.join(parent)));
    all.filter(|folder| folder.is_dir()).collect()
}

/// All processes in a folder and below.
fn processes(folder: &Path) -> Vec<i32> {
    let own = std::fs::read_to_string(folder.join(PROCESSES)).unwrap_or_default();
    let mut found: Vec<i32> = own.lines().filter_map(|line| line.parse().ok()).collect();
    let below = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    found.extend(below.filter(|path| path.is_dir()).flat_map(|path| processes(&path)));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_hierarchies_of_a_process_are_read() {
        let table = "8:cpu,cpuacct:/system.slice/skein.service\n1:name=systemd:/a:b\n0::/system.slice/skein.service\n";
        let unit = "/system.slice/skein.service";
        assert_eq!(hierarchies(table).collect::<Vec<_>>(), [("cpu,cpuacct", unit), ("systemd", "/a:b"), ("", unit)]);
    }
}
