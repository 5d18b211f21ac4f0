//! The kubelet's reasons, and upstream's wording of them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Cause, Failure};
use crate::{Kind, kinds};

/// The `reason` of the Event about a failed `postStart` hook.
pub const FAILED_POST_START_HOOK: &str = "FailedPostStartHook";
/// The `reason` of the Event about empty volumes that the runtime cannot fill with the image's files.
pub const VOLUME_NOT_SEEDED: &str = "VolumeNotSeeded";

/// The reason why a node refuses a pod that is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A sysctl is not allowed.
    Sysctl,
    /// A host port is taken.
    HostPorts,
    /// The node does not match the pod's selector or affinity.
    Affinity,
    /// The node is cordoned.
    Cordon,
    /// A taint is not tolerated.
    Taint,
    /// Too little CPU is left.
    Cpu,
    /// Too little memory is left.
    Memory,
    /// Too little ephemeral storage is left.
    Storage,
    /// The node runs as many pods as it may.
    Pods,
    /// Too little of another resource is left.
    OtherResource,
}

impl Rejection {
    pub(super) const ALL: [Self; 10] = [
        Self::Sysctl,
        Self::HostPorts,
        Self::Affinity,
        Self::Cordon,
        Self::Taint,
        Self::Cpu,
        Self::Memory,
        Self::Storage,
        Self::Pods,
        Self::OtherResource,
    ];

    /// Returns the `reason` of the pod's status.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Sysctl => "SysctlForbidden",
            Self::HostPorts => "NodePorts",
            Self::Affinity => "NodeAffinity",
            Self::Cordon => "NodeUnschedulable",
            Self::Taint => "TaintToleration",
            Self::Cpu => "OutOfcpu",
            Self::Memory => "OutOfmemory",
            Self::Storage => "OutOfephemeral-storage",
            Self::Pods => "OutOfpods",
            Self::OtherResource => "UnexpectedAdmissionError",
        }
    }

    /// Decodes the `reason` of a pod's status.
    pub fn decode(reason: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.reason() == reason)
    }
}

/// The kind of object from which a pod takes variables or files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataKind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
}

impl DataKind {
    /// Returns the kind in the API.
    pub fn kind(self) -> &'static Kind {
        if self == Self::Secret { &kinds::SECRET } else { &kinds::CONFIG_MAP }
    }
}

/// A ConfigMap or Secret, or a key of one, that a pod needs and that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    /// The object of this name.
    Object(DataKind, String),
    /// The key behind an environment variable.
    Key {
        /// The kind of the object.
        kind: DataKind,
        /// The namespace of the object.
        namespace: String,
        /// The name of the object.
        name: String,
        /// The key.
        key: String,
    },
    /// The key that an item of a volume selects.
    Item(DataKind, String),
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object(kind, name) => write!(f, "{} {name:?} not found", kind.kind().singular),
            Self::Key { kind, namespace, name, key } => {
                write!(f, "couldn't find key {key} in {} {namespace}/{name}", kind.kind().kind)
            }
            Self::Item(kind, key) => {
                let kind = if *kind == DataKind::Secret { "secret" } else { "config" };
                write!(f, "references non-existent {kind} key: {key}")
            }
        }
    }
}

impl From<Missing> for Failure {
    fn from(missing: Missing) -> Self {
        let message = missing.to_string();
        Cause::Missing(missing).saying(message)
    }
}

/// Returns the failure to set up the pod's volume of this name. A cause of `why` is more precise, and stays.
pub fn mount_failure(volume: &str, why: Failure) -> Failure {
    let cause = why.cause.map_or_else(|| Cause::MountFailed(volume.into()), |cause| *cause);
    cause.saying(format!("MountVolume.SetUp failed for volume {volume:?} : {}", why.message))
}

/// The reason why a container with `runAsNonRoot` may run as root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootUser {
    /// Its option `user` is this one.
    ByOption(String),
    /// Its `runAsUser` is 0.
    BySpec,
    /// Its image's user is 0.
    ByImage,
    /// Its image's user is this name, and not a number.
    Named(String),
}

impl fmt::Display for RootUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = "container has runAsNonRoot and";
        match self {
            Self::ByOption(user) => write!(f, "{start} its options set the user {user:?}, which may be root"),
            Self::BySpec => f.write_str("container's runAsUser breaks non-root policy"),
            Self::ByImage => write!(f, "{start} image will run as root"),
            Self::Named(user) => {
                write!(f, "{start} image has non-numeric user ({user}), cannot verify user is non-root")
            }
        }
    }
}

/// The kind of a probe or lifecycle hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProbeKind {
    /// Delays the other probes until it succeeds.
    Startup,
    /// Restarts the container when it fails.
    Liveness,
    /// Takes the pod out of Services while it fails.
    Readiness,
    /// The `postStart` hook, run once through the probe mechanism.
    PostStart,
    /// The `preStop` hook, run once through the probe mechanism.
    PreStop,
}

/// The result of a probe, as an Event reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    /// The probe ran and failed.
    Failed,
    /// The probe could not be run.
    Errored,
    /// The probe passed, but says little about the container.
    Warning,
    /// The probe has reached its `failureThreshold`, so the container is killed.
    Killed,
}

impl ProbeResult {
    /// Returns the `reason` of the Event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Failed | Self::Errored => "Unhealthy",
            Self::Warning => "ProbeWarning",
            Self::Killed => "Killing",
        }
    }

    /// Returns the message of the Event, which ends with the probe's `output` unless the container is killed.
    pub fn message(self, probe: ProbeKind, container: &str, output: &str) -> String {
        let name = probe_name(probe);
        match self {
            Self::Failed => format!("{name} probe failed: {output}"),
            Self::Errored => format!("{name} probe errored: {output}"),
            Self::Warning => format!("{name} probe warning: {output}"),
            Self::Killed => format!("Container {container} failed {} probe, will be restarted", name.to_lowercase()),
        }
    }
}

/// Returns the name of a probe or hook, such as `Liveness`.
pub fn probe_name(kind: ProbeKind) -> &'static str {
    match kind {
        ProbeKind::Startup => "Startup",
        ProbeKind::Liveness => "Liveness",
        ProbeKind::Readiness => "Readiness",
        ProbeKind::PostStart => "PostStart",
        ProbeKind::PreStop => "PreStop",
    }
}
