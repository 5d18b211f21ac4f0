//! Builds the listing of this node's pods from container labels.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bollard::models::{ContainerInspectResponse, ContainerSummaryStateEnum};
use futures_util::{StreamExt, TryStreamExt, stream};

use skein_base::ids::Uid;
use skein_base::order::{IntoMap as _, Order as _};
use skein_base::time::Wall;
use skein_kubelet::action::{ContainerState, Identity, ListedContainer, ListedPod, ListedSandbox, PodRef, labels};

use super::allocation::assignment_of;
use super::client::{Client, holds_network, image_of, label_of};
use super::container::{attempt_of, is_running, state_of};
use super::deferred::is_deferred;
use super::error::Error;
use super::{Engine, body, gate, podman, wall};

/// Maximum number of concurrent inspect calls.
const MAX_CONCURRENT_INSPECTS: usize = 8;

/// Coarse container state from listings and events, enough to detect a missed event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Created but never started.
    Created,
    /// Running.
    Running,
    /// Exited.
    Exited,
}

/// The phases of all our containers by id.
pub type Phases = BTreeMap<String, Phase>;

impl Engine {
    /// Lists the phases of our containers: cheap, one call.
    pub(super) async fn phases(&self, client: &Client) -> Result<Phases, Error> {
        use ContainerSummaryStateEnum as State;
        let phase = |state| match state {
            Some(State::CREATED) => Phase::Created,
            Some(State::EXITED | State::DEAD | State::REMOVING) => Phase::Exited,
            _ => Phase::Running,
        };
        let listed = client.list(&[body::node_label(&self.config.node)]).await?;
        Ok(listed.into_iter().filter_map(|c| Some((c.id?, phase(c.state)))).into_map())
    }

    /// Lists our pods in full: those with a `deferred` sandbox, and those of the containers `ids`.
    pub(super) async fn pods(
        &self,
        client: &Client,
        deferred: Vec<ListedPod>,
        ids: Vec<String>,
    ) -> Result<Vec<ListedPod>, Error> {
        let inspections = stream::iter(ids).map(|id| async move {
            match client.inspect(&id).await {
                // Gone since it was listed.
                Err(error) if error.is_missing() => Ok(None),
                other => other.map(Some),
            }
        });
        let found: Vec<_> = inspections.buffered(MAX_CONCURRENT_INSPECTS).try_collect().await?;
        let mut found: Vec<_> = found.into_iter().flatten().collect();
        found.order_by_key(|c| wall(c.created.as_deref()));

        let mut pods: BTreeMap<Uid, ListedPod> = deferred.into_iter().map(|pod| (pod.pod.uid, pod)).into_map();
        let mut identities = BTreeMap::new();
        for container in found {
            let Some(pod) = pod_of(&container) else {
                tracing::warn!(id = container.id, "a container carries our label but names no pod");
                continue;
            };
            self.remember(&pod, &container);
            let empty = ListedPod {
                pod: pod.clone(),
                sandbox: None,
                sandboxed: false,
                former_address: None,
                containers: Vec::new(),
            };
            let entry = pods.entry(pod.uid).or_insert(empty);
            if podman::is_retired(&container) {
                continue;
            }
            if label_of(&container, labels::TYPE) == Some(body::SANDBOX) {
                entry.sandboxed = true;
                // Beside a record, a pause container may be incomplete.
                if !is_deferred(entry) {
                    entry.sandbox = sandbox_of(&container).or(entry.sandbox.take());
                    entry.former_address = address_of(&container).filter(|_| entry.sandbox.is_none());
                }
            } else {
                let is_owner = is_deferred(entry) && holds_network(&container);
                if is_owner {
                    self.pin_network(&pod, &container);
                }
                let dir = self.dir(pod.uid).gate();
                let is_at_gate = is_owner && gate::is_closed(&dir) || gate::has_held_back(&dir, &container);
                let image = (container.image.clone().unwrap_or_default(), image_of(&container));
                if !identities.contains_key(&image) {
                    let identity = self.identify(client, &image.0, &image.1).await;
                    identities.insert(image.clone(), identity);
                }
                entry.containers.extend(self.listed(&pod, &container, &identities[&image], is_at_gate).await);
            }
        }
        let mut pods: Vec<_> = pods.into_values().collect();
        self.drop_unplugged(&mut pods).await;
        Ok(pods)
    }

    async fn listed(
        &self,
        pod: &PodRef,
        found: &ContainerInspectResponse,
        identity: &Identity,
        is_at_gate: bool,
    ) -> Option<ListedContainer> {
        use bollard::models::ContainerStateStatusEnum as Status;
        let state = state_of(found);
        // After a reboot, Podman may call a container created although it has run.
        let is_unstarted =
            state.status == Some(Status::CREATED) && wall(state.started_at.as_deref()) == Wall::default();
        let state = if is_at_gate || is_unstarted {
            ContainerState::Created
        } else if is_running(found) {
            ContainerState::Running { started: wall(state.started_at.as_deref()) }
        } else {
            ContainerState::Exited(self.exit(pod, found).await)
        };
        Some(ListedContainer {
            id: found.id.clone()?,
            name: label_of(found, labels::CONTAINER_NAME)?.to_owned(),
            attempt: attempt_of(found),
            hash: label_of(found, labels::HASH).unwrap_or_default().to_owned(),
            image: image_of(found),
            image_id: found.image.clone().unwrap_or_default(),
            identity: identity.clone(),
            devices: label_of(found, labels::DEVICES).unwrap_or_default().split(',').flat_map(str::parse).collect(),
            plugin_devices: assignment_of(found),
            state,
        })
    }

    /// Treats a sandbox with an incomplete or missing network as dead, so that the kubelet recreates it.
    async fn drop_unplugged(&self, pods: &mut [ListedPod]) {
        let with_address = |pod: &ListedPod| pod.sandbox.as_ref().is_some_and(|s| s.address.is_some());
        let uids: Vec<Uid> = pods.iter().filter(|p| with_address(p)).map(|p| p.pod.uid).collect();
        if uids.is_empty() {
            return;
        }
        let repaired = self.network.repair(&uids).await;
        let ports = match (repaired, self.network.ports().await) {
            (Ok(()), Ok(ports)) => ports,
            // If the network cannot be inspected, leave the sandboxes as they are.
            (Err(error), _) | (_, Err(error)) => return tracing::warn!(%error, "failed to inspect the pod network"),
        };
        for pod in pods.iter_mut().filter(|p| with_address(p)) {
            // A deferred sandbox gets its port when a container starts.
            let runs = pod.containers.iter().any(|c| matches!(c.state, ContainerState::Running { .. }));
            if !ports.has(pod.pod.uid) && (runs || !is_deferred(pod)) {
                pod.former_address = pod.sandbox.take().and_then(|sandbox| sandbox.address);
            }
        }
    }
}

fn sandbox_of(found: &ContainerInspectResponse) -> Option<ListedSandbox> {
    if !is_running(found) {
        return None;
    }
    let started = wall(state_of(found).started_at.as_deref());
    Some(ListedSandbox { id: found.id.clone()?, address: address_of(found), started })
}

fn address_of(found: &ContainerInspectResponse) -> Option<Ipv4Addr> {
    label_of(found, labels::ADDRESS)?.parse().ok()
}

fn pod_of(found: &ContainerInspectResponse) -> Option<PodRef> {
    pod_from(|name| label_of(found, name))
}

/// Reads which pod a container belongs to from its labels.
pub fn pod_from<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Option<PodRef> {
    Some(PodRef {
        namespace: label(labels::POD_NAMESPACE)?.to_owned(),
        name: label(labels::POD_NAME)?.to_owned(),
        uid: label(labels::POD_UID)?.parse().ok()?,
    })
}
