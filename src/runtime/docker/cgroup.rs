//! The kernel's freezer, in either version of cgroups.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";
const FIRST: &str = "freezer.state";

/// The file by which a container is frozen.
#[derive(Debug, PartialEq, Eq)]
pub struct Switch(pub PathBuf);

impl Switch {
    /// Finds it by /proc/PID/cgroup of the container's first process, which may have moved to a cgroup further down.
    pub fn of(table: &str, container: &str) -> Option<Self> {
        let place = |controller| super::counts::place(table, controller, container);
        let first = place("freezer").map(|path| Path::new(ROOT).join("freezer").join(path).join(FIRST));
        first.or_else(|| Some(Path::new(ROOT).join(place("")?).join("cgroup.freeze"))).map(Self)
    }

    pub fn set(&self, frozen: bool) -> io::Result<()> {
        let words = if self.0.ends_with(FIRST) { ["THAWED", "FROZEN"] } else { ["0", "1"] };
        fs::write(&self.0, words[usize::from(frozen)])
    }

    /// Tells whether all processes have come to a halt: one that waits for the disk does so only after that.
    pub fn is_frozen(&self) -> io::Result<bool> {
        let state = if self.0.ends_with(FIRST) { self.0.clone() } else { self.0.with_file_name("cgroup.events") };
        Ok(fs::read_to_string(state)?.lines().any(|line| line == "FROZEN" || line == "frozen 1"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_containers_own_cgroup_is_ever_found() {
        for (table, file) in [
            ("6:freezer:/docker/c0ffee\n0::/docker/c0ffee\n", Some("freezer/docker/c0ffee/freezer.state")),
            (
                "0::/system.slice/docker-c0ffee.scope/init.scope\n",
                Some("system.slice/docker-c0ffee.scope/cgroup.freeze"),
            ),
            ("0::/system.slice/ssh.service\n", None),
        ] {
            assert_eq!(Switch::of(table, "c0ffee"), file.map(|file| Switch(Path::new(ROOT).join(file))));
        }
    }
}
