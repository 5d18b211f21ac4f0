//! Deferred sandboxes: a pod's first container runs without a pause container, which halves the cost of its start.
//!
//! The sandbox is then only a [`Record`] in the pod's directory. The first container, the *owner*, has namespaces of its
//! own, and waits at a [`gate`] until its network is set up. Any later start, a restart or an ephemeral container, first
//! creates the pause container and deletes the record, and the pod is like any other from then on.
//!
//! If the owner cannot be started, its command has not run. The start is repeated with a pause container, so every
//! error that a user sees comes from that path.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_kubelet::action::{ContainerSpec, ListedPod, ListedSandbox, PodRef, SandboxSpec, labels};

use super::client::{Client, label_of};
use super::container::{attempt_of, is_running, pid_of};
use super::equip::{self, Inherited};
use super::error::{Error, NetworkError};
use super::gate::{self, Gate};
use super::paths::failed;
use super::volumes::PodDir;
use super::{Engine, blocking, body, lock, now};

/// The ID of every deferred sandbox.
pub const ID: &str = "deferred";

/// A deferred sandbox on disk. It is not synced, because no sandbox survives a reboot.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    node: String,
    boot_id: String,
    namespace: String,
    name: String,
    hostname: String,
    address: Ipv4Addr,
    started: Wall,
}

impl Record {
    fn read(dir: &PodDir) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.sandbox_record()).ok()?).ok()
    }

    fn sandbox(&self) -> ListedSandbox {
        ListedSandbox { id: ID.into(), address: Some(self.address), started: self.started }
    }
}

/// A container that waits at its gate.
struct Waiting {
    id: String,
    found: ContainerInspectResponse,
    stream: UnixStream,
}

impl Engine {
    /// Creates a deferred sandbox, if the pod and this host allow it.
    pub(super) async fn defer_sandbox(&self, pod: &PodRef, spec: &SandboxSpec) -> Result<Option<ListedSandbox>, Error> {
        let can_run_gate = || statvfs(&self.config.dir).is_ok_and(|fs| !fs.flags().contains(FsFlags::ST_NOEXEC));
        let is_allowed = spec.may_defer && lock(&self.host).defers_sandboxes && can_run_gate();
        let Some(address) = spec.address.filter(|_| is_allowed) else { return Ok(None) };
        let record = Record {
            node: self.config.node.clone(),
            boot_id: boot_id(),
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            hostname: spec.hostname.clone(),
            address,
            started: now(),
        };
        let (path, json) = (self.dir(pod.uid).sandbox_record(), serde_json::to_vec(&record).expect("it has no maps"));
        blocking(move || fs::write(&path, json).map_err(failed("write", &path))).await?;
        self.with_pod(pod.uid, |pod_state| pod_state.sandbox = Some(ID.into()));
        Ok(Some(record.sandbox()))
    }

    /// Lists the pods that have a deferred sandbox, without their containers.
    pub(super) async fn deferred_pods(&self) -> Result<Vec<ListedPod>, Error> {
        let (dir, node) = (self.config.dir.clone(), self.config.node.clone());
        blocking(move || {
            let boot_id = boot_id();
            let pods = fs::read_dir(dir.join("pods")).into_iter().flatten().flatten().filter_map(|entry| {
                let uid = entry.file_name().to_str()?.parse().ok()?;
                let record = Record::read(&PodDir::new(&dir, uid)).filter(|record| record.node == node)?;
                let sandbox = (record.boot_id == boot_id).then(|| record.sandbox());
                let pod = PodRef { namespace: record.namespace, name: record.name, uid };
                Some(ListedPod { pod, sandbox, sandboxed: true, former_address: None, containers: Vec::new() })
            });
            Ok(pods.collect())
        })
        .await
    }

    /// Starts a container as the owner of a deferred sandbox and returns it, or else creates the pause container.
    pub(super) async fn launch_deferred(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &ContainerSpec,
    ) -> Result<Option<(String, ContainerInspectResponse)>, Error> {
        let dir = self.dir(pod.uid);
        let Some(record) = Record::read(&dir) else {
            self.needs_relist.store(true, Ordering::Relaxed);
            return Err(Error::Files("the pod has no sandbox".into()));
        };
        if gate::suits(spec) && !dir.gate().exists() {
            match Box::pin(self.launch_owner(client, pod, spec, &record)).await {
                Ok(started) => return Ok(Some(started)),
                Err(error) if error.is_outcome_unknown() => return Err(error),
                Err(error) => tracing::debug!(pod = %pod.name, %error, "failed to start without a pause container"),
            }
            self.discard_starting(client, pod).await?;
        }
        let owner = self.running_owner(client, pod.uid).await?;
        if owner.as_ref().is_some_and(|(_, found)| is_run_of(found, spec)) {
            return Ok(owner);
        }
        let sandbox = SandboxSpec { hostname: record.hostname, address: Some(record.address), ..Default::default() };
        Box::pin(self.run_pause(client, pod, &sandbox, owner.as_ref().map(|(id, _)| id.as_str()))).await?;
        self.with_pod(pod.uid, |pod_state| pod_state.network = None);
        blocking(move || remove_record(&dir)).await?;
        Ok(None)
    }

    /// Returns the owner of a pod's namespaces, if its command is running.
    pub(super) async fn running_owner(
        &self,
        client: &Client,
        pod: Uid,
    ) -> Result<Option<(String, ContainerInspectResponse)>, Error> {
        let owner = lock(&self.inventory).owner(pod);
        let Some(id) = owner.filter(|_| !gate::is_closed(&self.dir(pod).gate())) else { return Ok(None) };
        match client.inspect(&id).await {
            Err(error) if error.is_missing() => Ok(None),
            found => Ok(Some((id, found?)).filter(|(_, found)| is_running(found))),
        }
    }

    /// Makes the network namespace of a running owner outlive it, so that connections are refused and do not time out.
    pub(super) fn pin_network(&self, pod: &PodRef, owner: &ContainerInspectResponse) {
        if let Ok(namespace) = File::open(format!("/proc/{}/ns/net", pid_of(owner))) {
            self.with_pod(pod.uid, |pod_state| pod_state.network = Some(namespace));
        }
    }

    /// Releases the network namespace and the `/dev/shm` of a pod's owner, if it had one.
    pub(super) async fn unpin(&self, pod: &PodRef) -> Result<(), Error> {
        self.with_pod(pod.uid, |pod_state| pod_state.network = None);
        let shm = self.dir(pod.uid).shm();
        blocking(move || {
            umount2(&shm, MntFlags::MNT_DETACH).ok();
            fs::remove_dir(shm).ok();
            Ok(())
        })
        .await
    }

    async fn launch_owner(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &ContainerSpec,
        record: &Record,
    ) -> Result<(String, ContainerInspectResponse), Error> {
        let dir = self.dir(pod.uid).gate();
        let gate = blocking(move || Gate::create(&dir)).await?;
        let inherited = Inherited { hostname: Some(record.hostname.clone()), ..Inherited::default() };
        let _volumes = self.hold_volumes(pod).await?;
        let mut body = self.configure(client, pod, spec.clone(), inherited).await?;
        body::own_namespaces(&mut body, &record.hostname, record.address);
        let image = client.image(body.image.as_deref().unwrap_or_default()).await?;
        gate.wrap(&mut body, image.config.unwrap_or_default());

        let name = body::container_name(pod, &spec.name, spec.attempt);
        let Waiting { id, found, stream } = self.start_at_gate(client, pod, &name, body, &gate).await?;
        if found.image != image.id {
            return Err(Error::InvalidResponse("the image was replaced after its command was read".into()));
        }
        self.network.plug(pod.uid, pid_of(&found), record.address).await?;
        let (dir, pid) = (self.dir(pod.uid), pid_of(&found));
        let shm = self.docker_root().join("containers").join(&id).join("mounts/shm");
        if !is_shm_of(&shm, pid)? {
            // If the image has a volume there, Docker creates no directory. That says nothing about other pods.
            if shm.exists() && !is_mounted(&shm) || !self.docker_root().join("containers").join(&id).exists() {
                lock(&self.host).defers_sandboxes = false;
            }
            return Err(Error::Files("the container's /dev/shm is not visible to the agent".into()));
        }
        blocking(move || pin_shm(&shm, &dir.shm())).await?;
        self.pin_network(pod, &found);
        // A listing may have seen the container running between the opening and the failure.
        gate.open(stream).await.inspect_err(|_| self.needs_relist.store(true, Ordering::Relaxed))?;
        Ok((id, found))
    }

    /// Starts a container up to its gate. Only a process shows the engine's limit on open files, so the first container
    /// after a connect is started again if it needs another limit.
    async fn start_at_gate(
        &self,
        client: &Client,
        pod: &PodRef,
        name: &str,
        mut body: ContainerCreateBody,
        gate: &Gate,
    ) -> Result<Waiting, Error> {
        let _permit = self.starts.acquire().await.expect("the semaphore is never closed");
        let mut limit = lock(&self.host).open_files;
        loop {
            equip::limit_open_files(body.host_config.get_or_insert_default(), limit);
            let created = self.create(client, pod, name, body.clone()).await?;
            let id = self.start(client, pod, name, created, body.clone()).await?;
            let found = client.inspect(&id).await?;
            if !is_running(&found) {
                return Err(Error::InvalidResponse("the container exited at its gate".into()));
            }
            let stream = gate.accept(Some(pid_of(&found))).await?;
            limit = if limit.is_none() { equip::open_files(pid_of(&found)) } else { None };
            if limit.is_none() {
                return Ok(Waiting { id, found, stream });
            }
            // A pod can mount its own program over the gate, so other pods get only a limit that the shim confirms.
            if limit == equip::open_files_of_parent(pid_of(&found)) {
                lock(&self.host).open_files = limit;
            }
            self.discard_starting(client, pod).await?;
        }
    }

    /// Removes the container that is being started, without reporting its exit.
    async fn discard_starting(&self, client: &Client, pod: &PodRef) -> Result<(), Error> {
        let Some(id) = self.with_pod(pod.uid, |pod_state| pod_state.starting.clone()) else { return Ok(()) };
        self.remove(client, pod, &id).await
    }
}

/// Returns whether a listed pod has a live deferred sandbox.
pub fn is_deferred(pod: &ListedPod) -> bool {
    pod.sandbox.as_ref().is_some_and(|sandbox| sandbox.id == ID)
}

/// Deletes the record of a deferred sandbox, if there is one.
pub fn remove_record(dir: &PodDir) -> Result<(), Error> {
    let path = dir.sandbox_record();
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("delete", &path)(error)),
        _ => Ok(()),
    }
}

/// Returns whether another file system is mounted at the directory `path`.
pub fn is_mounted(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    device(path).is_some_and(|own| Some(own) != path.parent().and_then(device))
}

/// Mounts the owner's `/dev/shm` at `target`, for later containers.
fn pin_shm(shm: &Path, target: &Path) -> Result<(), Error> {
    fs::create_dir(target).map_err(failed("create", target))?;
    mount(Some(shm), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).map_err(|errno| {
        fs::remove_dir(target).ok();
        failed("mount", target)(errno.into())
    })
}

/// Returns whether `path` is the `/dev/shm` of a process. Docker's API does not name that mount.
fn is_shm_of(path: &Path, pid: u32) -> Result<bool, NetworkError> {
    let inside = fs::metadata(format!("/proc/{pid}/root/dev/shm")).map_err(|_| NetworkError::NoNamespace(pid))?;
    Ok(path.metadata().is_ok_and(|outside| outside.dev() == inside.dev()))
}

fn is_run_of(found: &ContainerInspectResponse, spec: &ContainerSpec) -> bool {
    label_of(found, labels::CONTAINER_NAME) == Some(&spec.name)
        && label_of(found, labels::HASH) == Some(&spec.hash)
        && attempt_of(found) == spec.attempt
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_mount_point_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_mounted(dir.path()) && !is_mounted(&dir.path().join("missing")));
        assert!(is_mounted(Path::new("/proc")));
    }

    #[test]
    fn the_record_keeps_its_format() {
        let golden = include_str!("../../../tests/golden/sandbox-1/sandbox.json");
        let record: Record = serde_json::from_str(golden).unwrap();
        assert_eq!(record.sandbox().address, Some([10, 240, 0, 5].into()));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden);
    }
}
