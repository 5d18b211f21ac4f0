//! Creates, adopts and removes pod sandboxes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, ContainerSummary, ContainerSummaryStateEnum};
use futures_util::future::join_all;

use skein_kubelet::action::{ListedSandbox, PodEvent, PodRef, SandboxSpec, labels};
use skein_object::cause::kubelet::mount_failure;

use super::client::{Client, label_of};
use super::container::{NAME_CONFLICT_DELAY, NAME_CONFLICT_RETRIES, is_running, pid_of, state_of};
use super::error::Error;
use super::{Engine, blocking, body, deferred, equip, images, parent_cgroup, reuse, wall, worker};

/// The state of a pod's existing sandbox, if it has one.
enum Remains {
    Complete(ListedSandbox),
    /// The ID of a pause container that can be started again.
    Reusable(String),
    None,
}

impl Engine {
    /// Creates a pod's sandbox, or returns the existing one.
    pub(super) async fn create_sandbox(&self, pod: &PodRef, mut spec: SandboxSpec) -> PodEvent {
        if let Some(plugins) = self.device_plugins.get()
            && let Err(error) = plugins.prepare_volumes(&mut spec.volumes).await
        {
            return PodEvent::MountFailed(error.to_string().into());
        }
        if let Err(why) = self.mount_persistent(pod, &spec.volumes).await {
            return PodEvent::MountFailed(why);
        }
        match self.try_create_sandbox(pod, spec).await {
            Ok(sandbox) => PodEvent::SandboxReady(sandbox),
            Err(Error::NoData { volume, message }) => PodEvent::MountFailed(mount_failure(&volume, message.into())),
            Err(error) => {
                self.relist_if_unknown(&error);
                PodEvent::SandboxFailed { message: error.to_string() }
            }
        }
    }

    async fn try_create_sandbox(&self, pod: &PodRef, spec: SandboxSpec) -> Result<ListedSandbox, Error> {
        let client = self.client()?;
        let (dir, files) = (self.dir(pod.uid), spec.clone());
        let labels = self.labels_of(pod);
        let (prepared, existing) = tokio::join!(
            blocking(move || deferred::remove_record(&dir).and_then(|()| dir.prepare(&files))),
            client.list(&labels)
        );
        prepared?;
        let existing = existing?;
        let is_new = existing.is_empty();
        let reusable = match self.find_or_clear(&client, pod, &spec, existing).await? {
            Remains::Complete(found) => return Ok(found),
            Remains::Reusable(id) => Some(id),
            Remains::None => None,
        };
        self.unpin(pod).await?;
        if let Some(handler) = &spec.runtime {
            equip::check_runtime(&client, handler).await?;
        }
        if spec.address.is_some() {
            self.ensure_network().await?;
        }
        if let Some(id) = reusable {
            return self.run_pause_again(&client, pod, &spec, &id).await;
        }
        if is_new && let Some(deferred) = self.defer_sandbox(pod, &spec).await? {
            return Ok(deferred);
        }
        self.run_pause(&client, pod, &spec, None).await
    }

    /// Starts a pod's pause container, in the network namespace of the container `owner` or in a new one.
    pub(super) async fn run_pause(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &SandboxSpec,
        owner: Option<&str>,
    ) -> Result<ListedSandbox, Error> {
        let id = self.launch_sandbox(client, pod, spec, owner).await?;
        let connected = self.connect_sandbox(client, pod, spec, &id, owner.is_none()).await;
        let result = self.finish_sandbox(pod, connected);
        if result.is_err() {
            // Best effort: the next attempt would also remove a partial sandbox.
            let _ = self.remove(client, pod, &id).await;
        }
        result
    }

    /// Starts and connects a pause container that has died, or was never connected. It stays if that fails.
    async fn run_pause_again(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &SandboxSpec,
        id: &str,
    ) -> Result<ListedSandbox, Error> {
        // One that still runs may have half a network, and gets new namespaces this way.
        client.stop(id, Duration::ZERO).await?;
        let permit = self.starts.acquire().await.expect("the semaphore is never closed");
        self.start_again(client, pod, id).await?;
        drop(permit);
        let connected = self.connect_sandbox(client, pod, spec, id, true).await;
        self.finish_sandbox(pod, connected)
    }

    /// Stops deferring the exit event of the starting sandbox, and makes it the pod's unless it has already exited.
    fn finish_sandbox(&self, pod: &PodRef, connected: Result<ListedSandbox, Error>) -> Result<ListedSandbox, Error> {
        self.with_pod(pod.uid, |pod_state| {
            pod_state.starting = None;
            if std::mem::take(&mut pod_state.died_early) {
                return Err(Error::InvalidResponse("the sandbox died immediately after it was created".into()));
            }
            connected.inspect(|sandbox| pod_state.sandbox = Some(sandbox.id.clone()))
        })
    }

    /// Returns the pod's sandbox if it is running and complete. Otherwise removes what cannot be used again, and stops
    /// the containers that are left without a network.
    async fn find_or_clear(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &SandboxSpec,
        existing: Vec<ContainerSummary>,
    ) -> Result<Remains, Error> {
        let mut remains = Remains::None;
        let (sandboxes, containers): (Vec<_>, Vec<_>) = existing.into_iter().partition(is_sandbox);
        for id in sandboxes.into_iter().filter_map(|s| s.id) {
            // Inspect instead of trusting the listing, which lags behind Docker's events.
            let is_reusable = match client.inspect(&id).await {
                Ok(found) if self.is_complete(pod, spec, &found).await? => {
                    self.with_pod(pod.uid, |pod_state| pod_state.sandbox = Some(id.clone()));
                    let started = wall(state_of(&found).started_at.as_deref());
                    return Ok(Remains::Complete(ListedSandbox { id, address: spec.address, started }));
                }
                Err(error) if !error.is_missing() => return Err(error),
                found => {
                    found.is_ok_and(|found| reuse::suits_sandbox(&found, spec, self.systemd.load(Ordering::Relaxed)))
                }
            };
            // Suppress `SandboxDied`: the kubelet already considers the sandbox dead.
            self.with_pod(pod.uid, |pod_state| pod_state.sandbox = None);
            if is_reusable {
                remains = Remains::Reusable(id);
            } else {
                self.remove(client, pod, &id).await?;
            }
        }
        let orphans = containers.iter().filter(|c| is_listed_running(c)).filter_map(|c| c.id.as_deref());
        join_all(orphans.map(|id| client.stop(id, Duration::ZERO))).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(remains)
    }

    async fn is_complete(
        &self,
        pod: &PodRef,
        spec: &SandboxSpec,
        found: &ContainerInspectResponse,
    ) -> Result<bool, Error> {
        let address = spec.address.map(|a| a.to_string());
        if !is_running(found) || label_of(found, labels::ADDRESS) != address.as_deref() {
            return Ok(false);
        }
        Ok(address.is_none() || self.network.ports().await?.has(pod.uid))
    }

    async fn launch_sandbox(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &SandboxSpec,
        owner: Option<&str>,
    ) -> Result<String, Error> {
        let name = body::sandbox_name(pod);
        let mut body = self.with_cgroup_parent(
            pod,
            spec.at_most_once,
            body::sandbox(&self.config.node, pod, spec, &images::pause()),
        );
        if let Some(owner) = owner {
            body::join_network(&mut body, owner);
        }
        let _permit = self.starts.acquire().await.expect("the semaphore is never closed");
        let mut tries = NAME_CONFLICT_RETRIES;
        let created = loop {
            match self.create(client, pod, &name, body.clone()).await {
                Err(error) if error.is_missing() && tries == NAME_CONFLICT_RETRIES => {
                    images::import_pause(self, client).await?;
                    tries -= 1;
                }
                // The container was not listed by its labels, so it is left over from an interrupted create.
                Err(error) if error.is_conflict() && tries > 0 => {
                    client.remove(&name).await?;
                    tries -= 1;
                    tokio::time::sleep(NAME_CONFLICT_DELAY).await;
                }
                other => break other?,
            }
        };
        self.start(client, pod, &name, created, body).await
    }

    async fn connect_sandbox(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &SandboxSpec,
        id: &str,
        needs_port: bool,
    ) -> Result<ListedSandbox, Error> {
        let found = client.inspect(id).await?;
        self.remember(pod, &found);
        if let Some(address) = spec.address.filter(|_| needs_port) {
            self.network.plug(pod.uid, pid_of(&found), address).await?;
        }
        let started = wall(state_of(&found).started_at.as_deref());
        Ok(ListedSandbox { id: id.to_owned(), address: spec.address, started })
    }

    /// Removes everything but the containers of a finished pod. Retries until it succeeds.
    pub(super) async fn remove_sandbox(&self, pod: &PodRef) {
        worker::retry_forever("remove the sandbox of a pod", pod, || self.try_remove_sandbox(pod)).await;
    }

    async fn try_remove_sandbox(&self, pod: &PodRef) -> Result<(), Error> {
        self.unmount_persistent(pod).await?;
        let client = self.client()?;
        let _permit = self.removals.acquire().await.expect("the semaphore is never closed");
        self.unpin(pod).await?;
        // Remove the sandbox last: while it is listed, a restarted agent knows that cleanup is incomplete.
        let dir = self.dir(pod.uid);
        blocking(move || dir.clear()).await?;
        self.network.unplug(pod.uid).await?;
        let existing = client.list(&self.labels_of(pod)).await?;
        // Suppress `SandboxDied`.
        self.with_pod(pod.uid, |pod_state| pod_state.sandbox = None);
        for id in existing.into_iter().filter(is_sandbox).filter_map(|s| s.id) {
            self.remove(&client, pod, &id).await?;
        }
        let dir = self.dir(pod.uid);
        blocking(move || deferred::remove_record(&dir)).await
    }

    /// Stops and removes everything that belongs to a pod. Retries until it succeeds.
    pub(super) async fn remove_pod(&self, pod: &PodRef, grace: Duration) {
        self.with_pod(pod.uid, |pod_state| pod_state.removing = true);
        worker::retry_forever("remove a pod", pod, || self.try_remove_pod(pod, grace)).await;
    }

    async fn try_remove_pod(&self, pod: &PodRef, grace: Duration) -> Result<(), Error> {
        let client = self.client()?;
        let (sandboxes, containers): (Vec<_>, Vec<_>) =
            client.list(&self.labels_of(pod)).await?.into_iter().partition(is_sandbox);
        let running = containers.iter().filter(|c| is_listed_running(c));
        join_all(running.map(|container| self.stop_and_report(&client, pod, container, grace))).await;
        self.unmount_persistent(pod).await?;
        let _permit = self.removals.acquire().await.expect("the semaphore is never closed");
        self.unpin(pod).await?;
        for group in [containers, sandboxes] {
            let ids = group.iter().filter_map(|c| c.id.as_deref());
            let removals = ids.map(|id| self.remove_keeping_log(&client, pod.uid, id));
            join_all(removals).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        }
        self.network.unplug(pod.uid).await?;
        parent_cgroup::remove_of_pod(pod.uid).await;
        let dir = self.dir(pod.uid);
        blocking(move || dir.delete()).await
    }

    /// Stops a container of a terminating pod. If that fails, its removal kills it.
    async fn stop_and_report(&self, client: &Client, pod: &PodRef, container: &ContainerSummary, grace: Duration) {
        let Some(id) = container.id.as_deref() else { return };
        if client.stop(id, grace).await.is_ok()
            && let Ok(found) = client.inspect(id).await
            && let Some(event) = self.exit_event(pod, id, &found).await
        {
            self.report(pod, event).await;
        }
    }

    pub(super) fn labels_of(&self, pod: &PodRef) -> [String; 2] {
        [body::node_label(&self.config.node), body::pod_label(pod)]
    }
}

pub(super) fn label<'a>(container: &'a ContainerSummary, name: &str) -> Option<&'a str> {
    container.labels.as_ref()?.get(name).map(String::as_str)
}

pub(super) fn is_sandbox(container: &ContainerSummary) -> bool {
    label(container, labels::TYPE) == Some(body::SANDBOX)
}

pub(super) fn is_listed_running(container: &ContainerSummary) -> bool {
    use ContainerSummaryStateEnum as State;
    matches!(container.state, Some(State::RUNNING | State::PAUSED | State::RESTARTING | State::STOPPING))
}
