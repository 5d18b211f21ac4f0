//! Kills the processes of containers without the Docker daemon. They are found by the container id in their cgroup.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use skein_io::task;
use skein_kubelet::action::{PodEvent, PodRef};

use super::Engine;

/// Poll interval while waiting for killed processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of scans of `/proc`. A process that waits for a dead disk may never exit.
const MAX_PASSES: usize = 50;
/// The length of a container id. A shorter text could occur in the name of any cgroup.
const ID_LENGTH: usize = 64;

impl Engine {
    /// Kills all processes of `containers`, and reports [`PodEvent::Killed`] once none is left.
    pub(super) async fn kill(&self, pod: &PodRef, mut containers: BTreeSet<String>) {
        containers.retain(|id| id.len() == ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
        for _ in 0..MAX_PASSES {
            let ids = containers.clone();
            if matches!(task::blocking(move || kill_once(&ids)).await, Ok(Ok(0))) {
                self.with_pod(pod.uid, |known| known.is_killed = true);
                return self.report(pod, PodEvent::Killed).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tracing::warn!(namespace = pod.namespace, pod = pod.name, "failed to kill a pod: its processes do not exit");
    }
}

/// Sends SIGKILL to each process of `containers`, and returns how many there were.
fn kill_once(containers: &BTreeSet<String>) -> std::io::Result<usize> {
    let mut found = 0;
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)) else { continue };
        // The process may have exited since the directory was read.
        let read = |file: &str| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        let cgroups = read("cgroup");
        if containers.iter().any(|id| cgroups.contains(id.as_str())) {
            kill_process(pid, Signal::KILL).ok();
            found += usize::from(!read("status").contains("\nState:\tZ"));
        }
    }
    Ok(found)
}
