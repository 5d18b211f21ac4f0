//! Starts, stops and removes containers, and reports their exits.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, Mount, MountBindOptions};
use tokio::sync::RwLockReadGuard;

use skein_kubelet::action::{ContainerSpec, Exit, PodEvent, PodRef, labels};
use skein_object::keys;

use super::allocation::assignment_of;
use super::client::{Client, label_of};
use super::equip::Inherited;
use super::error::Error;
use super::host_paths::Usage;
use super::volumes::PodDir;
use super::{
    Engine, blocking, body, deferred, equip, host_paths, images, lock, logs, mounts, now, options, podman, wall, worker,
};

/// A failed start: the error, and whether the container was created.
struct StartFailure {
    created: bool,
    error: Error,
}

/// Number of retries while an earlier attempt still holds the container name, and the delay between them.
pub(super) const NAME_CONFLICT_RETRIES: u32 = 40;
pub(super) const NAME_CONFLICT_DELAY: std::time::Duration = std::time::Duration::from_millis(250);

impl From<Error> for StartFailure {
    fn from(error: Error) -> Self {
        Self { created: false, error }
    }
}

impl Engine {
    /// Creates and starts a container, or finds it already running, and reports the result. If it exits immediately,
    /// the start is still reported first.
    pub(super) async fn start_container(&self, pod: &PodRef, spec: ContainerSpec) {
        let (name, attempt) = (spec.name.clone(), spec.attempt);
        let started = self.launch(pod, spec).await;
        self.unmount_sub_paths(pod, &name).await;
        let (id, found) = match started {
            Ok(started) => started,
            Err(StartFailure { created, error }) => {
                self.finish_start(pod);
                self.relist_if_unknown(&error);
                let message = error.to_string();
                return self.report(pod, PodEvent::ContainerFailed { name, attempt, created, message }).await;
            }
        };
        self.remember(pod, &found);
        self.weigh(pod.uid).await;
        let started = wall(state_of(&found).started_at.as_deref());
        let image_id = found.image.clone().unwrap_or_default();
        let identity = match self.client() {
            Ok(client) => self.identify(&client, &image_id, &super::client::image_of(&found)).await,
            Err(_) => self.identity(&image_id, &[]),
        };
        self.report(pod, PodEvent::ContainerStarted { name, attempt, id: id.clone(), image_id, identity, started })
            .await;
        let died_early = self.finish_start(pod);
        if died_early || !is_running(&found) {
            self.report_exit(pod, &id).await;
        }
    }

    /// Stops deferring the exit event of the starting container. Returns whether it has already exited.
    fn finish_start(&self, pod: &PodRef) -> bool {
        self.with_pod(pod.uid, |pod_state| {
            pod_state.starting = None;
            std::mem::take(&mut pod_state.died_early)
        })
    }

    async fn launch(
        &self,
        pod: &PodRef,
        spec: ContainerSpec,
    ) -> Result<(String, ContainerInspectResponse), StartFailure> {
        let client = self.client()?;
        if self.with_pod(pod.uid, |pod_state| pod_state.sandbox.as_deref() == Some(deferred::ID))
            && let Some(started) = self.launch_deferred(&client, pod, &spec).await?
        {
            return Ok(started);
        }
        let sandbox = self.with_pod(pod.uid, |pod_state| pod_state.sandbox.clone());
        let sandbox = sandbox.ok_or_else(|| Error::Files("the pod has no sandbox".into()))?;
        let name = body::container_name(pod, &spec.name, spec.attempt);
        let pause = client.inspect(&sandbox).await?;
        let _volumes = self.hold_volumes(pod).await?;
        if let Some(id) = spec.reuse.as_ref().filter(|_| !spec.awaits_attach) {
            let again = Box::pin(self.launch_again(&client, pod, &spec, id, Inherited::of(&pause))).await?;
            if let Some(found) = again {
                return Ok((id.clone(), found));
            }
            self.unmount_sub_paths(pod, &spec.name).await;
        }
        let mut body = self.configure(&client, pod, spec.clone(), Inherited::of(&pause)).await?;
        if spec.awaits_attach {
            self.hold(&client, pod, &spec.name, &mut body).await?;
        }
        // The pause container cannot pass this namespace on: Docker would refuse to join it once the owner is removed.
        if let Some((owner, _)) = self.running_owner(&client, pod.uid).await? {
            body.host_config.get_or_insert_default().ipc_mode = Some(format!("container:{owner}"));
        }

        let _permit = self.starts.acquire().await.expect("the semaphore is never closed");
        let _thawed = self.hold_thawed(pod).await;
        let mut tries = NAME_CONFLICT_RETRIES;
        let created_id = loop {
            match self.create(&client, pod, &name, body.clone()).await {
                Err(error) if error.is_conflict() && tries > 0 => {
                    if let Some(found) = self.adopt_or_clear(&client, pod, &name, &spec, &sandbox).await? {
                        return Ok(found);
                    }
                    // Docker reserves a name before the container is visible, and for a moment after its removal.
                    tries -= 1;
                    tokio::time::sleep(NAME_CONFLICT_DELAY).await;
                }
                other => break other?,
            }
        };
        let started = self.start(&client, pod, &name, created_id, body).await;
        let id = started.map_err(|error| StartFailure { created: true, error })?;
        let found = client.inspect(&id).await?;
        Ok((id, found))
    }

    /// Keeps a pod's persistent volumes from being frozen until the guard is dropped.
    pub(super) async fn hold_thawed(&self, pod: &PodRef) -> Option<RwLockReadGuard<'_, ()>> {
        if self.dir(pod.uid).persistent().exists() { Some(self.freeze_lock.read().await) } else { None }
    }

    /// Builds the request that creates a container, and prepares its mounts.
    pub(super) async fn configure(
        &self,
        client: &Client,
        pod: &PodRef,
        mut spec: ContainerSpec,
        inherited: Inherited,
    ) -> Result<ContainerCreateBody, Error> {
        spec.resources = self.enforceable(&spec.resources);
        spec.mounts.retain(|mount| !options::has_tmpfs_at(&spec.options, &mount.path));
        let mut mounts = self.mounts(pod, &spec, inherited.hostname.clone()).await?;
        self.seed(client, pod, &spec, &mounts).await?;
        self.limit_read_only(client, pod, &spec, &mut mounts)?;
        let (mounts, binds) = self.relabel(pod, &spec, mounts);
        let mut body = body::container(&self.config.node, pod, &spec, &inherited.sandbox, mounts);
        // Also if it is empty, since Docker takes every label that is not set from the image.
        body.labels.get_or_insert_default().insert(keys::LOG_OWNER.into(), self.log_owner_label(pod.uid));
        body.image = Some(images::source(self, client, &spec).await?);
        let host = body.host_config.get_or_insert_default();
        host.binds = Some(binds).filter(|binds| !binds.is_empty());
        host.log_config = Some(body::log_config(lock(&self.host).log_driver));
        let hostname = inherited.hostname.clone();
        equip::complete(host, inherited);
        self.confine(client, &spec.security, host).await?;
        options::apply(&spec.options, &mut body);
        if let Some(host) = body.host_config.as_ref().filter(|_| client.is_podman) {
            // Only Docker passes the host name on with the network.
            body.hostname = hostname.filter(|_| host.uts_mode.is_none());
            if let Some(runtime) = &host.runtime {
                equip::check_runtime(client, runtime).await?;
            }
        }
        self.allocate_devices(pod, &spec, &mut body).await?;
        Ok(self.with_cgroup_parent(pod, spec.at_most_once, body))
    }

    /// Handles a name conflict. Adopts the existing container if it has the same spec and is running in this sandbox;
    /// otherwise it is partial or finished, and is removed.
    async fn adopt_or_clear(
        &self,
        client: &Client,
        pod: &PodRef,
        name: &str,
        spec: &ContainerSpec,
        sandbox: &str,
    ) -> Result<Option<(String, ContainerInspectResponse)>, Error> {
        let found = match client.inspect(name).await {
            Err(error) if error.is_missing() => return Ok(None),
            other => other?,
        };
        let joined = found.host_config.as_ref().and_then(|h| h.network_mode.as_deref());
        let same = label_of(&found, labels::HASH) == Some(&spec.hash)
            && label_of(&found, labels::NODE) == Some(&self.config.node)
            && assignment_of(&found) == spec.plugin_devices
            && joined.and_then(|mode| mode.strip_prefix("container:")) == Some(sandbox);
        let id = found.id.clone().unwrap_or_else(|| name.to_owned());
        if same && is_running(&found) {
            if let Some(chosen) = label_of(&found, labels::CHOSEN_NAME).and(spec.metadata.name.as_ref()) {
                self.assign_name(client, pod, &id, chosen).await;
            }
            return Ok(Some((id, found)));
        }
        self.remove(client, pod, &id).await?;
        Ok(None)
    }

    /// Unmounts the temporary bind mounts made for a container, which now has its own mount namespace. Host paths must
    /// not stay mounted under the data directory, where deleting that directory would delete them too.
    async fn unmount_sub_paths(&self, pod: &PodRef, container: &str) {
        let mount_dir = self.dir(pod.uid).sub_paths(container);
        let done = blocking(move || if mount_dir.exists() { mounts::unmount_below(&mount_dir) } else { Ok(()) }).await;
        if let Err(error) = done {
            tracing::warn!(pod = %pod.name, namespace = %pod.namespace, container, %error, "failed to unmount temporary mounts; they remain until the pod is removed");
        }
    }

    async fn mounts(&self, pod: &PodRef, spec: &ContainerSpec, hostname: Option<String>) -> Result<Vec<Mount>, Error> {
        let (dir, spec, data_dir) = (self.dir(pod.uid), spec.clone(), self.config.dir.clone());
        blocking(move || {
            let volumes = (0..spec.mounts.len()).map(|index| volume_mount(&dir, &data_dir, &spec, index));
            let mut binds = volumes.collect::<Result<Vec<_>, _>>()?;
            let is_free = |path: &str| !path.is_empty() && !spec.mounts.iter().any(|m| m.path == path);
            if is_free("/etc/hosts") {
                binds.push(body::bind(&dir.hosts(), "/etc/hosts", false));
            }
            // Docker leaves this file empty in a sandbox whose network it does not manage.
            if let Some(name) = hostname.filter(|_| is_free("/etc/hostname")) {
                binds.push(body::bind(&dir.hostname(&name)?, "/etc/hostname", spec.security.read_only_root));
            }
            if is_free("/etc/resolv.conf") && dir.resolv_conf().exists() {
                binds.push(body::bind(&dir.resolv_conf(), "/etc/resolv.conf", spec.security.read_only_root));
            }
            if is_free("/dev/shm") && deferred::is_mounted(&dir.shm()) {
                binds.push(body::bind(&dir.shm(), "/dev/shm", false));
            }
            let message = dir.create_message(&spec.name, spec.attempt)?;
            if is_free(&spec.termination_message_path) {
                binds.push(body::bind(&message, &spec.termination_message_path, false));
            }
            Ok(binds)
        })
        .await
    }

    pub(super) async fn create(
        &self,
        client: &Client,
        pod: &PodRef,
        name: &str,
        mut body: ContainerCreateBody,
    ) -> Result<String, Error> {
        if self.oom_score_floor.load(Ordering::Relaxed) {
            raise_oom_score(&mut body);
        }
        let chosen = body.labels.as_ref().and_then(|all| all.get(labels::CHOSEN_NAME)).cloned();
        if let Some(chosen) = &chosen {
            self.release_name(client, pod, chosen).await?;
        }
        let id = self.create_if_allowed(client, pod, name, body).await?;
        self.with_pod(pod.uid, |pod_state| pod_state.tracked.insert(id.clone()));
        if let Some(chosen) = &chosen {
            self.assign_name(client, pod, &id, chosen).await;
        }
        Ok(id)
    }

    /// Removes a container and untracks it, so that its disappearance does not trigger a listing.
    pub(super) async fn remove(&self, client: &Client, pod: &PodRef, id: &str) -> Result<(), Error> {
        self.with_pod(pod.uid, |pod_state| pod_state.tracked.remove(id));
        match self.remove_keeping_log(client, pod.uid, id).await {
            Err(error) if podman::has_dependents(&error) => {
                client.rename(id, &format!("{}{id}", podman::RETIRED)).await
            }
            other => other,
        }
    }

    /// Starts a container that was created from `body` and returns its ID. A container that fails to start is removed.
    ///
    /// A daemon that may not lower OOM scores fails without naming that cause. The container is then recreated without
    /// the adjustment, and that is remembered for later starts. The container's exit event is deferred until
    /// `finish_start`.
    pub(super) async fn start(
        &self,
        client: &Client,
        pod: &PodRef,
        name: &str,
        created_id: String,
        mut body: ContainerCreateBody,
    ) -> Result<String, Error> {
        let floor_known = self.oom_score_floor.load(Ordering::Relaxed);
        let first = match self.start_or_remove(client, pod, created_id).await {
            Err(error @ Error::Refused { .. }) if !floor_known && raise_oom_score(&mut body) => error,
            other => return other,
        };
        let again = self.create(client, pod, name, body).await?;
        let id = self.start_or_remove(client, pod, again).await.map_err(|_| first)?;
        self.oom_score_floor.store(true, Ordering::Relaxed);
        tracing::warn!("Docker cannot lower OOM scores on this host; pods get no protection from the OOM killer");
        Ok(id)
    }

    async fn start_or_remove(&self, client: &Client, pod: &PodRef, id: String) -> Result<String, Error> {
        self.with_pod(pod.uid, |pod_state| {
            pod_state.starting = Some(id.clone());
            pod_state.died_early = false;
        });
        match client.start(&id).await {
            Ok(()) => Ok(id),
            Err(error) => {
                let _ = self.remove(client, pod, &id).await;
                Err(error)
            }
        }
    }

    /// Stops a container and returns its exit event. Retries until it has exited.
    pub(super) async fn stop_container(&self, pod: &PodRef, id: String, name: String, grace: Duration) -> PodEvent {
        worker::retry_forever("stop a container", pod, || async {
            let client = self.client()?;
            let gone = || PodEvent::ContainerExited { name: name.clone(), id: id.clone(), exit: lost_exit() };
            match client.stop(&id, grace).await {
                Err(error) if error.is_missing() => return Ok(gone()),
                other => other?,
            }
            let found = match client.inspect(&id).await {
                Err(error) if error.is_missing() => return Ok(gone()),
                other => other?,
            };
            let exited = self.exit_event(pod, &id, &found).await;
            exited.ok_or_else(|| Error::InvalidResponse("a container is still running after it was stopped".into()))
        })
        .await
    }

    /// Removes a container and its termination message. Retries until it succeeds.
    pub(super) async fn remove_container(&self, pod: &PodRef, id: String) -> PodEvent {
        worker::retry_forever("remove a container", pod, || async {
            let client = self.client()?;
            if let Ok(found) = client.inspect(&id).await {
                let (dir, attempt) = (self.dir(pod.uid), attempt_of(&found));
                let name = label_of(&found, labels::CONTAINER_NAME).unwrap_or_default().to_owned();
                blocking(move || {
                    dir.remove_message(&name, attempt);
                    Ok(())
                })
                .await?;
            }
            self.remove(&client, pod, &id).await
        })
        .await;
        PodEvent::ContainerRemoved { id }
    }

    /// Inspects an exited container and reports its exit.
    pub(super) async fn report_exit(&self, pod: &PodRef, id: &str) {
        let found = match self.client() {
            Ok(client) => client.inspect(id).await,
            Err(error) => Err(error),
        };
        match found {
            Ok(found) => {
                if let Some(event) = self.exit_event(pod, id, &found).await {
                    self.report(pod, event).await;
                }
            }
            // The container was removed externally, or the daemon is down. A listing will resolve it.
            Err(_) => self.needs_relist.store(true, Ordering::Relaxed),
        }
    }

    /// Returns a container's exit event; `None` while it is running.
    pub(super) async fn exit_event(
        &self,
        pod: &PodRef,
        id: &str,
        found: &ContainerInspectResponse,
    ) -> Option<PodEvent> {
        if is_running(found) {
            return None;
        }
        let name = label_of(found, labels::CONTAINER_NAME)?.to_owned();
        let exit = self.exit(pod, found).await;
        lock(&self.inventory).mark_exited(pod.uid, id);
        self.with_pod(pod.uid, |pod_state| pod_state.ended.insert(id.to_owned()));
        Some(PodEvent::ContainerExited { name, id: id.to_owned(), exit })
    }

    pub(super) async fn exit(&self, pod: &PodRef, found: &ContainerInspectResponse) -> Exit {
        let (dir, attempt) = (self.dir(pod.uid), attempt_of(found));
        let name = label_of(found, labels::CONTAINER_NAME).unwrap_or_default().to_owned();
        let mut message = blocking(move || Ok(dir.read_message(&name, attempt))).await.unwrap_or_default();
        let state = state_of(found);
        let started = wall(state.started_at.as_deref());
        let from_log = label_of(found, labels::MESSAGE_FROM_LOG).filter(|when| !when.is_empty());
        if message.is_empty() && from_log.is_some_and(|when| when == "always" || state.exit_code != Some(0)) {
            message = logs::tail(self, found.id.as_deref().unwrap_or_default(), started).await.unwrap_or_default();
        }
        Exit {
            code: state.exit_code.and_then(|code| i32::try_from(code).ok()).unwrap_or(-1),
            oom: state.oom_killed.unwrap_or_default(),
            started,
            // For a short run, Docker may record a start time later than the exit time.
            finished: wall(state.finished_at.as_deref()).max(started),
            message: if message.is_empty() { state.error.unwrap_or_default() } else { message },
        }
    }
}

/// Prepares the source of a container's volume mount number `index`.
fn volume_mount(dir: &PodDir, data_dir: &Path, spec: &ContainerSpec, index: usize) -> Result<Mount, Error> {
    let mount = &spec.mounts[index];
    let mut source = dir.volume(&mount.volume)?;
    let bidirectional = spec.propagation.iter().find(|(path, _)| *path == mount.path).map(|(_, both_ways)| *both_ways);
    let mut place = dir.sub_paths(&spec.name).join(index.to_string());
    if !spec.may_mount_data_dir && dir.is_host_path(&mount.volume) {
        let usage = Usage::of(&spec.security, mount.read_only, bidirectional == Some(true));
        let pinned = host_paths::pin(&source, &place.with_extension("host"), data_dir, usage)?;
        place = pinned.with_extension("part");
        // A pinned mount does not propagate mounts back to the host. Bidirectional propagation implies full control of
        // the host anyway.
        if usage != Usage::Bidirectional {
            source = pinned;
        }
    }
    if !mount.sub_path.is_empty() {
        mounts::mount_sub_path(&source, &mount.sub_path, &place)?;
        source = place;
    }
    let wanted = ["uid", "gid", "mode"].map(|key| spec.options.get("files")[&mount.path][key].as_u64());
    if let [Some(uid), Some(gid), Some(mode)] = wanted.map(|number| number?.try_into().ok()) {
        source = dir.copy_file(&mount.volume, &source, &format!("{}.{index}", spec.name), (uid, gid), mode)?;
    }
    let mode = bidirectional.map(|both_ways| host_paths::propagation(&source, both_ways, data_dir)).transpose()?;
    let bind_options = mode.flatten().map(|mode| MountBindOptions { propagation: Some(mode), ..Default::default() });
    Ok(Mount { bind_options, ..body::bind(&source, &mount.path, mount.read_only) })
}

/// Removes a negative OOM score adjustment. Returns whether there was one.
fn raise_oom_score(body: &mut ContainerCreateBody) -> bool {
    let score = body.host_config.as_mut().map(|host| &mut host.oom_score_adj);
    score.is_some_and(|score| score.take_if(|s| *s < 0).is_some())
}

/// Returns the exit status for a container that no longer exists.
fn lost_exit() -> Exit {
    let message = "The container could not be located when it was stopped".into();
    Exit { code: 137, finished: now(), message, ..Exit::default() }
}

pub(super) fn is_running(found: &ContainerInspectResponse) -> bool {
    use bollard::models::ContainerStateStatusEnum as Status;
    // Podman clears the flag at the start of the grace period.
    found
        .state
        .as_ref()
        .is_some_and(|it| it.running == Some(true) || matches!(it.status, Some(Status::RUNNING | Status::STOPPING)))
}

/// Returns the main process of a container; 0 unless it is running.
pub(super) fn pid_of(found: &ContainerInspectResponse) -> u32 {
    found.state.as_ref().and_then(|state| state.pid?.try_into().ok()).unwrap_or_default()
}

pub(super) fn state_of(found: &ContainerInspectResponse) -> bollard::models::ContainerState {
    found.state.clone().unwrap_or_default()
}

pub(super) fn attempt_of(found: &ContainerInspectResponse) -> u32 {
    label_of(found, labels::ATTEMPT).and_then(|a| a.parse().ok()).unwrap_or_default()
}
