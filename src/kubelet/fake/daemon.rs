//! The state of the simulated Docker daemon, which outlives the agent.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::ids::Uid;
use skein_base::time::{Mono, Wall};

use crate::action::{
    ContainerSpec, ContainerState, Exit, ListedContainer, ListedPod, ListedSandbox, MountSpec, VolumeSource, VolumeSpec,
};
use crate::pod_ref::PodRef;

use super::knobs::Life;

/// The daemon's pods and its start history.
#[derive(Debug, Default)]
pub(super) struct Daemon {
    pub pods: BTreeMap<Uid, Pod>,
    /// All container starts so far.
    pub starts: Vec<Start>,
    /// Containers that were started while an earlier run of them was alive.
    pub overlaps: Vec<String>,
    /// Attempts that were started again after being reported to an agent.
    pub repeats: Vec<String>,
    /// Attempts that were reported to an agent.
    pub reported: BTreeSet<(Uid, String, u32)>,
}

/// A recorded container start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The pod.
    pub pod: Uid,
    /// The container's name in the pod.
    pub container: String,
    /// The attempt number.
    pub attempt: u32,
    /// The ID of the image that it was created from.
    pub image_id: String,
    /// The start time.
    pub at: Mono,
}

/// The daemon's state for one pod.
#[derive(Debug)]
pub(super) struct Pod {
    pub pod: PodRef,
    pub sandbox: Option<ListedSandbox>,
    /// Whether a sandbox exists, running or dead.
    pub sandboxed: bool,
    /// The latest sandbox, also once it has died.
    pub pause: Option<ListedSandbox>,
    pub containers: Vec<Container>,
    pub volumes: Vec<VolumeSpec>,
}

/// A container.
#[derive(Clone, Debug)]
pub(super) struct Container {
    pub listed: ListedContainer,
    pub life: Life,
    pub mounts: Vec<MountSpec>,
    /// The ID of the sandbox that it was created for.
    pub sandbox: Option<String>,
}

impl Container {
    pub fn started(&self) -> Option<Wall> {
        match self.listed.state {
            ContainerState::Running { started } => Some(started),
            _ => None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.started().is_some()
    }
}

impl Daemon {
    pub fn pod(&mut self, pod: &PodRef) -> &mut Pod {
        let empty = || Pod {
            pod: pod.clone(),
            sandbox: None,
            sandboxed: false,
            pause: None,
            containers: Vec::new(),
            volumes: Vec::new(),
        };
        self.pods.entry(pod.uid).or_insert_with(empty)
    }

    pub fn container(&mut self, id: &str) -> Option<(&PodRef, &mut Container)> {
        self.pods.values_mut().find_map(|pod| {
            let container = pod.containers.iter_mut().find(|c| c.listed.id == id)?;
            Some((&pod.pod, container))
        })
    }

    /// Starts the container `id`, which is created unless it exists, and records the start.
    pub fn start(
        &mut self,
        pod: &PodRef,
        spec: &ContainerSpec,
        id: &str,
        image: (&str, &crate::action::Identity, Life),
        now: (Mono, Wall),
    ) {
        let ((image_id, identity, life), (at, started)) = (image, now);
        let start =
            Start { pod: pod.uid, container: spec.name.clone(), attempt: spec.attempt, image_id: image_id.into(), at };
        let full = format!("{}/{} {} attempt {}", pod.namespace, pod.name, spec.name, spec.attempt);
        if self.reported.contains(&(pod.uid, spec.name.clone(), spec.attempt)) {
            self.repeats.push(format!("{full} started again"));
        }
        self.starts.push(start);
        let sandbox = self.pod(pod).sandbox.as_ref().map(|sandbox| sandbox.id.clone());
        let containers = &mut self.pod(pod).containers;
        let overlapping =
            containers.iter().find(|c| c.listed.name == spec.name && c.is_running()).map(|c| c.listed.attempt);
        let reused = containers.extract_if(.., |c| c.listed.id == id).next();
        containers.push(Container {
            listed: ListedContainer {
                id: id.to_owned(),
                name: spec.name.clone(),
                attempt: reused.map_or(spec.attempt, |c| c.listed.attempt),
                hash: spec.hash.clone(),
                image: spec.image.clone(),
                image_id: image_id.into(),
                identity: identity.clone(),
                devices: spec.devices.clone(),
                plugin_devices: spec.plugin_devices.clone(),
                state: ContainerState::Running { started },
            },
            life,
            mounts: spec.mounts.clone(),
            sandbox,
        });
        if let Some(other) = overlapping {
            self.overlaps.push(format!("{full} started beside attempt {other}"));
        }
    }

    /// Marks a running container as exited and returns its exit.
    pub fn exit(&mut self, id: &str, code: i32, message: &str, finished: Wall) -> Option<(PodRef, String, Exit)> {
        let (pod, container) = self.container(id)?;
        let started = container.started()?;
        let oom = code == 137 && matches!(container.life, Life::OutOfMemory { .. });
        let exit = Exit { code, oom, started, finished, message: message.to_owned() };
        container.listed.state = ContainerState::Exited(exit.clone());
        Some((pod.clone(), container.listed.name.clone(), exit))
    }

    /// Lists all pods.
    pub fn list(&self) -> Vec<ListedPod> {
        let listed = |p: &Pod| ListedPod {
            pod: p.pod.clone(),
            sandbox: p.sandbox.clone(),
            sandboxed: p.sandboxed,
            former_address: p.pause.as_ref().filter(|_| p.sandbox.is_none()).and_then(|pause| pause.address),
            containers: p.containers.iter().map(|c| c.listed.clone()).collect(),
        };
        self.pods.values().filter(|p| p.sandboxed || !p.containers.is_empty()).map(listed).collect()
    }
}

impl Pod {
    /// Returns the contents of a file as a container sees it.
    pub fn file(&self, mounts: &[MountSpec], path: &str) -> Option<&[u8]> {
        mounts.iter().find_map(|mount| {
            let rest = path.strip_prefix(&mount.path)?.trim_start_matches('/');
            let parts = [mount.sub_path.as_str(), rest];
            let inside = parts.into_iter().filter(|p| !p.is_empty()).collect::<Vec<_>>().join("/");
            let volume = self.volumes.iter().find(|v| v.name == mount.volume)?;
            let VolumeSource::Files { files, .. } = &volume.source else { return None };
            files.iter().find(|f| f.path == inside).map(|f| f.bytes.as_slice())
        })
    }
}
