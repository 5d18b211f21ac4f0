//! Finds and kills the processes in the cgroup of a pod that must never run twice.
//!
//! Docker puts such a pod's containers under a per-pod cgroup (`cgroup_parents`), so they can be found without Docker:
//! `skein/<uid>` with the cgroupfs driver, and `skein.slice/skein-<uid>.slice` with the systemd driver.
//!
//! The pod fencer and the data path each have a cgroup too, `skein/<name>` ([`leave_unit`]).

use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use skein_base::ids::Uid;
use skein_io::cgroup::hierarchies;
use skein_runtime::cgroup_parents;

const ROOT: &str = "/sys/fs/cgroup";
/// The cgroup v2 file that kills all processes in a cgroup at once.
const KILL: &str = "cgroup.kill";
const PROCESSES: &str = "cgroup.procs";

/// Moves this process into its own cgroup. It starts in the agent's, and systemd kills everything in a unit's cgroup
/// when the agent dies, stops or restarts.
///
/// # Errors
/// Fails if the process cannot leave the hierarchy that systemd uses to track it.
pub fn leave_unit(name: &str) -> std::io::Result<()> {
    let own = std::fs::read_to_string("/proc/self/cgroup")?;
    let mut result = Ok(());
    for (hierarchy, path) in hierarchies(&own).filter(|(_, path)| *path != "/") {
        // cgroup v2 is mounted at the root, or at `unified` in hybrid mode.
        let mount_name = if hierarchy.is_empty() { "unified" } else { hierarchy };
        let root = Some(Path::new(ROOT).join(mount_name)).filter(|root| root.is_dir());
        let dir = root.unwrap_or_else(|| ROOT.into()).join("skein").join(name);
        // Writing 0 moves the calling process.
        let moved = std::fs::create_dir_all(&dir).and_then(|()| std::fs::write(dir.join(PROCESSES), "0"));
        if hierarchy.is_empty() || hierarchy == "systemd" {
            result = result.and(moved.map_err(|error| std::io::Error::new(error.kind(), format!("{path}: {error}"))));
        }
    }
    result
}

/// Kills all processes of a pod and returns their number.
pub fn kill(pod: Uid) -> usize {
    let mut killed = 0;
    for dir in dirs(pod) {
        // cgroup v1 has no such file.
        let cgroup_killed = std::fs::write(dir.join(KILL), "1");
        let found = processes(&dir);
        if cgroup_killed.is_err() {
            for pid in &found {
                // The process may have exited already.
                let _ = send(Pid::from_raw(*pid), Signal::SIGKILL);
            }
        }
        killed += found.len();
    }
    killed
}

/// Removes a pod's cgroups if they are empty.
pub fn remove(pod: Uid) {
    dirs(pod).iter().for_each(|dir| drop(std::fs::remove_dir(dir)));
}

/// Removes all empty cgroups under `skein`, in every hierarchy.
pub fn remove_empty() {
    let listed = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for ours in listed(ROOT.as_ref()).chain([ROOT.into()]).map(|root| root.join("skein")) {
        listed(&ours).chain([ours.clone()]).for_each(|dir| drop(std::fs::remove_dir(dir)));
    }
}

fn dirs(pod: Uid) -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    let hierarchies = std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    let roots = hierarchies.chain([root.to_owned()]);
    let all = roots.flat_map(|root| cgroup_parents(pod).map(|parent| root.join(parent)));
    all.filter(|dir| dir.is_dir()).collect()
}

/// Returns the ids of all processes in a cgroup and its descendants.
fn processes(dir: &Path) -> Vec<i32> {
    let own = std::fs::read_to_string(dir.join(PROCESSES)).unwrap_or_default();
    let mut found: Vec<i32> = own.lines().filter_map(|line| line.parse().ok()).collect();
    let below = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    found.extend(below.filter(|path| path.is_dir()).flat_map(|path| processes(&path)));
    found
}
