//! The cgroup freezer, for cgroup v1 and v2.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const ROOT: &str = "/sys/fs/cgroup";
const V1_STATE_FILE: &str = "freezer.state";

/// The control file that freezes a container's cgroup.
#[derive(Debug, PartialEq, Eq)]
pub struct FreezerFile(pub PathBuf);

impl FreezerFile {
    /// Finds the file from /proc/PID/cgroup of the container's main process, which may have moved to a child cgroup.
    pub fn of(table: &str, container: &str) -> Option<Self> {
        let path_of = |controller| super::counters::cgroup_path(table, controller, container);
        let v1 = path_of("freezer").map(|path| Path::new(ROOT).join("freezer").join(path).join(V1_STATE_FILE));
        v1.or_else(|| Some(Path::new(ROOT).join(path_of("")?).join("cgroup.freeze"))).map(Self)
    }

    pub fn set(&self, frozen: bool) -> io::Result<()> {
        fs::write(&self.0, self.state_value(frozen))
    }

    fn state_value(&self, frozen: bool) -> &'static str {
        let values = if self.0.ends_with(V1_STATE_FILE) { ["THAWED", "FROZEN"] } else { ["0", "1"] };
        values[usize::from(frozen)]
    }

    /// Returns whether all processes are frozen. A process blocked on disk I/O freezes only after the I/O completes.
    pub fn is_frozen(&self) -> io::Result<bool> {
        let state =
            if self.0.ends_with(V1_STATE_FILE) { self.0.clone() } else { self.0.with_file_name("cgroup.events") };
        Ok(fs::read_to_string(state)?.lines().any(|line| line == "FROZEN" || line == "frozen 1"))
    }
}

/// A shell that thaws containers as soon as the agent dies, when the kernel closes the pipe that it reads. Killed on
/// drop.
pub struct ThawGuard(Child);

impl ThawGuard {
    pub fn start(files: &[FreezerFile]) -> io::Result<Self> {
        // systemd and terminals send these signals to all of the agent's child processes.
        const SCRIPT: &str = r#"trap '' HUP INT TERM; read _; while [ $# -gt 0 ]; do echo "$1" >"$2"; shift 2; done"#;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, "skein-thaw"]).process_group(0);
        for freezer in files {
            shell.arg(freezer.state_value(false)).arg(&freezer.0);
        }
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for ThawGuard {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;
    use std::time::Duration;

    use super::*;

    fn eventually(condition: impl Fn() -> bool) -> bool {
        (0..2_000).any(|_| {
            sleep(Duration::from_millis(5));
            condition()
        })
    }

    /// Runs on each cgroup version that this machine has.
    #[test]
    fn writer_stays_frozen_until_the_agent_dies() {
        let hierarchies = [("freezer", V1_STATE_FILE), ("unified", "cgroup.freeze"), ("", "cgroup.freeze")];
        let hierarchies = hierarchies.map(|(name, file)| (Path::new(ROOT).join(name), file));
        let hierarchies = Vec::from_iter(hierarchies.iter().filter(|(root, _)| root.join("cgroup.procs").exists()));
        assert!(!hierarchies.is_empty(), "this machine has no freezer");
        for (root, file) in hierarchies {
            let (group, log) =
                (root.join(format!("skein-test-{}", std::process::id())), tempfile::NamedTempFile::new().unwrap());
            // Move the writer to a child cgroup, as an init system in a container does.
            fs::create_dir_all(group.join("below")).unwrap();
            let mut writer = Command::new("/bin/sh");
            let mut writer =
                writer.args(["-c", "while :; do echo; done"]).stdout(log.reopen().unwrap()).spawn().unwrap();
            let moved = fs::write(group.join("below/cgroup.procs"), writer.id().to_string()).is_ok();
            let (files, size) = ([FreezerFile(group.join(file))], || log.as_file().metadata().unwrap().len());
            let (mut guard, freezer) = (ThawGuard::start(&files).unwrap(), &files[0]);
            let freezes = eventually(|| size() > 0)
                && eventually(|| freezer.set(true).and_then(|()| freezer.is_frozen()).unwrap_or(false));
            let frozen_size = size();
            sleep(Duration::from_millis(50));
            let stays_frozen = size() == frozen_size;
            drop(guard.0.stdin.take());
            let resumes = eventually(|| size() > frozen_size) && !freezer.is_frozen().unwrap();
            freezer.set(false).and_then(|()| writer.kill()).unwrap();
            writer.wait().unwrap();
            eventually(|| fs::remove_dir(group.join("below")).and_then(|()| fs::remove_dir(&group)).is_ok());
            assert_eq!([moved, freezes, stays_frozen, resumes], [true; 4], "{}", root.display());
        }
    }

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
            assert_eq!(FreezerFile::of(table, "c0ffee"), file.map(|file| FreezerFile(Path::new(ROOT).join(file))));
        }
    }
}
