//! The parts of a container's configuration that depend on the host: runtime, open files, devices and mount options.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use bollard::models::{ContainerInspectResponse, DeviceMapping, HostConfig, Mount, ResourcesUlimits};
use walkdir::WalkDir;

use skein_kubelet::action::{ContainerSpec, PodRef, ResourceSpec, labels};
use skein_object::container_options::MAX_OPEN_FILES;

use crate::host;

use super::client::{Client, label_of};
use super::container::pid_of;
use super::error::Error;
use super::{Engine, lock, podman};

/// The handler that stood for Docker's default runtime in dockershim.
const DEFAULT_HANDLER: &str = "docker";

/// Fails unless Docker has a runtime for a RuntimeClass's handler.
pub async fn check_runtime(client: &Client, handler: &str) -> Result<(), Error> {
    let info = client.info().await?;
    // Podman lists many runtimes, and runs every container with its default one.
    if client.is_podman && handler != DEFAULT_HANDLER && info.default_runtime.as_deref() != Some(handler) {
        return Err(podman::unsupported(&format!("the runtime {handler:?}, only the default one in containers.conf")));
    }
    let mut known: Vec<_> = info.runtimes.unwrap_or_default().into_keys().collect();
    if handler == DEFAULT_HANDLER || known.iter().any(|name| name == handler) {
        return Ok(());
    }
    known.sort();
    Err(Error::Files(format!(
        "no runtime for {handler:?} is configured: this node's Docker has {}; add it to \"runtimes\" in \
         /etc/docker/daemon.json and reload Docker",
        known.join(", ")
    )))
}

/// The settings that a container takes from its sandbox.
#[derive(Debug, Default)]
pub struct Inherited {
    /// The ID of the pause container.
    pub sandbox: String,
    pub hostname: Option<String>,
    pub runtime: Option<String>,
    pub open_files: Option<i64>,
}

impl Inherited {
    /// Reads the settings of a pause container.
    pub fn of(pause: &ContainerInspectResponse) -> Self {
        Self {
            sandbox: pause.id.clone().unwrap_or_default(),
            hostname: pause.config.as_ref().and_then(|config| config.hostname.clone()),
            runtime: label_of(pause, labels::RUNTIME).filter(|name| *name != DEFAULT_HANDLER).map(str::to_owned),
            open_files: open_files(pid_of(pause)),
        }
    }
}

/// Adds a container's runtime and its limit on open files, and resolves its devices.
pub fn complete(host: &mut HostConfig, inherited: Inherited) {
    host.runtime = inherited.runtime;
    limit_open_files(host, inherited.open_files);
    host.devices = host.devices.take().map(|devices| devices.into_iter().flat_map(resolve_device).collect());
}

/// Makes `limit` on open files a container's only ulimit.
pub fn limit_open_files(host: &mut HostConfig, limit: Option<i64>) {
    host.ulimits = limit.map(|_| vec![ResourcesUlimits { name: Some("nofile".into()), soft: limit, hard: limit }]);
}

/// Returns the limit on open files for a pod. The sandbox has inherited the engine's hard limit, which the engine may
/// not be allowed to exceed. `None` if containers get that limit anyway: given any limit, Podman drops its other defaults.
pub fn open_files(sandbox: u32) -> Option<i64> {
    let (soft, hard) = file_limits(sandbox)?;
    let limit = cap_open_files(hard);
    limit.try_into().ok().filter(|_| (soft, hard) != (limit, limit))
}

/// Returns the limit on open files that follows from the hard limit of a process's parent.
pub fn open_files_of_parent(pid: u32) -> Option<i64> {
    let status = host::read(format!("/proc/{pid}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
    cap_open_files(file_limits(parent)?.1).try_into().ok()
}

/// Returns a process's soft and hard limit on open files.
fn file_limits(pid: u32) -> Option<(u64, u64)> {
    let limits = host::read(format!("/proc/{pid}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let mut numbers = line.split_whitespace().flat_map(str::parse);
    numbers.next().zip(numbers.next())
}

fn cap_open_files(hard: u64) -> u64 {
    let of_kernel = host::read("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
    hard.min(of_kernel.unwrap_or(u64::MAX)).min(MAX_OPEN_FILES)
}

/// Maps each device at or below a path from its real file. Docker skips the symlinks in a directory, and for a
/// privileged container it skips every path that is mapped to itself.
pub fn resolve_device(mapping: DeviceMapping) -> Vec<DeviceMapping> {
    let paths = mapping.path_on_host.iter().flat_map(WalkDir::new).flatten();
    let found = paths.filter_map(|entry| {
        let real = fs::canonicalize(entry.path()).ok()?;
        let kind = real.metadata().ok()?.file_type();
        let text = |path: &Path| Some(path.display().to_string());
        let below = entry.path().strip_prefix(mapping.path_on_host.as_ref()?).ok()?;
        let target: PathBuf =
            Path::new(mapping.path_in_container.as_ref()?).components().chain(below.components()).collect();
        (kind.is_char_device() || kind.is_block_device()).then(|| DeviceMapping {
            path_on_host: text(&real),
            path_in_container: text(&target),
            ..mapping.clone()
        })
    });
    let found: Vec<_> = found.collect();
    // Docker reports a missing device.
    if found.is_empty() { vec![mapping] } else { found }
}

impl Engine {
    /// Leaves out a memory limit that the kernel cannot enforce.
    pub(super) fn enforceable(&self, resources: &ResourceSpec) -> ResourceSpec {
        let memory_limit = resources.memory_limit.filter(|_| !lock(&self.host).lacks_memory_limits);
        ResourceSpec { memory_limit, ..resources.clone() }
    }

    /// Applies `recursiveReadOnly`. Docker 25 and newer make the mounts below a read-only mount read-only by default,
    /// whereas Kubernetes does not. Volumes that the agent creates have no mounts below them.
    pub(super) fn limit_read_only(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &ContainerSpec,
        mounts: &mut [Mount],
    ) -> Result<(), Error> {
        let dir = self.dir(pod.uid);
        for given in spec.mounts.iter().filter(|given| given.read_only && !dir.is_managed(&given.volume)) {
            let Some(mount) = mounts.iter_mut().find(|mount| mount.target.as_ref() == Some(&given.path)) else {
                continue;
            };
            let options = mount.bind_options.get_or_insert_default();
            match spec.recursive_read_only.iter().find(|(path, _)| *path == given.path) {
                None => options.read_only_non_recursive = Some(true),
                Some((_, false)) => {}
                Some(_) if client.has_recursive_read_only() => options.read_only_force_recursive = Some(true),
                Some((path, _)) if client.is_podman => {
                    return Err(podman::unsupported(&format!("recursiveReadOnly: Enabled for the mount at {path:?}")));
                }
                Some((path, _)) => {
                    return Err(Error::Files(format!(
                        "the mount at {path:?} has recursiveReadOnly: Enabled, which needs Docker 25 or newer"
                    )));
                }
            }
        }
        Ok(())
    }
}
