//! The interface between the kubelet and a container runtime: actions and observations.
//!
//! The kubelet has at most one [`PodStep`] in flight per pod, with two exceptions. [`PodStep::Probe`]s run
//! concurrently. A [`PodStep::RemovePod`] may be sent during a [`PodStep::PullImage`], a [`PodStep::StopContainer`] or
//! a longer [`PodStep::RemovePod`], and its grace period applies from then on.
//!
//! A runtime answers every action with at least one [`Observation`] about that pod. It also reports unsolicited events,
//! such as a container exiting or the daemon going down and coming back.

use std::net::Ipv4Addr;
use std::time::Duration;

use skein_base::time::Wall;
use skein_object::cause::Failure;
use skein_object::container_options::{ContainerOptions, docker};

use super::device_plugins::{Assignment, PluginEvent};
use super::gauges::{Gauges, PodUsage};
use super::host_device::Device;
use super::persistent_source::PersistentSource;

pub use skein_update_policy::images::identity::Identity;
pub use skein_update_policy::restored_paths::{Guard, SWAP_FROM, SWAP_LEAVING};

pub use super::pod_ref::PodRef;
pub use skein_object::cause::kubelet::ProbeKind;

pub use super::probe_spec::{Healthcheck, ProbeHandler, ProbeId, ProbeSpec};

/// A step to run for one pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Action {
    /// The pod.
    pub pod: PodRef,
    /// The step to run.
    pub step: PodStep,
}

/// A runtime operation on a pod.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "steps are few and short-lived")]
pub enum PodStep {
    /// Creates the sandbox: volumes on disk, the pause container that holds the namespaces, and the pod's address. A
    /// partial or dead sandbox of the same pod is removed first, unless it [is reusable](SandboxSpec::is_reusable).
    /// Response: `SandboxReady`, `MountFailed` or `SandboxFailed`.
    CreateSandbox(SandboxSpec),
    /// Ensures that an image is present. Response: `ImageReady` or `ImageFailed`.
    PullImage {
        /// The image reference as written in the manifest, or an image ID.
        image: String,
        /// Pull even if the image is present locally.
        always: bool,
        /// Never contact the registry.
        never: bool,
        /// Credentials to try in order. If empty, the pull is anonymous.
        logins: Vec<RegistryAuth>,
    },
    /// Creates and starts a container in the sandbox. Response: `ContainerStarted` or `ContainerFailed`.
    StartContainer(ContainerSpec),
    /// Signals a container to stop and kills it after `grace`. Response: `ContainerExited`, even if it had already
    /// exited.
    StopContainer {
        /// The container ID.
        id: String,
        /// The container's name in the pod.
        name: String,
        /// The grace period.
        grace: Duration,
    },
    /// Updates the limits of a running container. Response: `ContainerResized`.
    ResizeContainer {
        /// The container ID.
        id: String,
        /// The limits.
        resources: ResourceSpec,
    },
    /// Removes an exited container and its logs. Response: `ContainerRemoved`.
    RemoveContainer {
        /// The container ID.
        id: String,
    },
    /// Removes the sandbox, address, network and volumes of a finished pod, but keeps its containers and their logs.
    /// Response: `SandboxRemoved`, even if there was no sandbox.
    RemoveSandbox,
    /// Rewrites the files of ConfigMap, Secret and downward API volumes. Response: `VolumesWritten` or `SandboxFailed`.
    WriteVolumes(Vec<VolumeSpec>),
    /// Kills and removes the pod's containers, sandbox, address and volumes. Response: `PodRemoved`, even if nothing
    /// existed.
    RemovePod {
        /// Grace period for containers that are still running.
        grace: Duration,
    },
    /// Probes a container. HTTP, gRPC and TCP probes also work while the daemon is down. Response: `Probed`. An exec
    /// probe that cannot reach the daemon yields only `Down` or `Listed`.
    Probe(ProbeSpec),
}

/// Credentials for an image registry.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryAuth {
    /// The user's name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl RegistryAuth {
    /// The user name by which Docker marks a password as an identity token.
    pub const TOKEN_USER: &str = "<token>";

    /// Returns credentials that consist of an OAuth identity token.
    pub fn identity_token(password: String) -> Self {
        Self { user: Self::TOKEN_USER.into(), password }
    }
}

/// Omits the password, because steps are logged.
impl std::fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegistryAuth").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Specification of a pod sandbox.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SandboxSpec {
    /// The pod's host name (`spec.hostname`, or the pod's name).
    pub hostname: String,
    /// The pod's address from the node's pod CIDR; `None` for host networking.
    pub address: Option<Ipv4Addr>,
    /// Contents of the pod's resolv.conf.
    pub dns: DnsSpec,
    /// The pod's volumes.
    pub volumes: Vec<VolumeSpec>,
    /// `/etc/hosts` entries as address and names. If the first has the pod's own address, it replaces the pod's default
    /// entry.
    pub host_aliases: Vec<(String, Vec<String>)>,
    /// Whether this is an at-most-once pod, whose processes must be discoverable without the runtime.
    pub at_most_once: bool,
    /// Sysctls for the pod's namespaces, with dot-separated names.
    pub sysctls: Vec<(String, String)>,
    /// The handler of the pod's RuntimeClass, which runs its containers; `None` for the default runtime.
    pub runtime: Option<String>,
    /// Size of `/dev/shm` in bytes; `None` for the runtime's default.
    pub shm_size: Option<i64>,
    /// Whether the runtime may put off the pause container until a second container starts.
    pub may_defer: bool,
    /// Whether a dead sandbox with this address is started again, so that its containers [can be](ContainerSpec::reuse).
    pub is_reusable: bool,
    /// Whether a [`VolumeSource::Files`] holds nothing but its files, which are then updated one by one.
    pub plain_files: bool,
}

/// Contents of a pod's resolv.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsSpec {
    /// Name servers.
    pub servers: Vec<String>,
    /// Search domains.
    pub searches: Vec<String>,
    /// Options, such as `ndots:5`.
    pub options: Vec<String>,
}

/// A volume of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeSpec {
    /// The volume's name in the pod.
    pub name: String,
    /// The volume's source.
    pub source: VolumeSource,
    /// The group that owns the contents (`fsGroup`); root if `None`. Not applied to host paths.
    pub group: Option<u32>,
}

/// The source of a pod volume.
#[derive(Clone, Debug, PartialEq)]
pub enum VolumeSource {
    /// An empty directory with the lifetime of the pod (`emptyDir`).
    Empty {
        /// Whether it is kept in memory.
        memory: bool,
        /// Size limit in bytes, if the medium can enforce it.
        limit: Option<u64>,
    },
    /// Files of a configMap, secret, downward API or projected volume.
    Files {
        /// The files.
        files: Vec<FileSpec>,
        /// Whether any file holds a Secret or token. If so, none of the files is written to disk.
        secret: bool,
    },
    /// Data that outlives the pod.
    Persistent {
        /// The location of the data.
        source: PersistentSource,
        /// Whether to skip the recursive ownership change if the root directory already has the group
        /// (`OnRootMismatch`).
        on_root_mismatch: bool,
    },
    /// A host path.
    Host {
        /// The path.
        path: String,
        /// `spec.volumes[].hostPath.type`; empty for no check.
        kind: String,
        /// The restore or removal after which the path must not be [empty](skein_update_policy::restored_paths).
        restore: Option<Guard>,
    },
}

/// A file in a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSpec {
    /// Relative to the volume, no `..`.
    pub path: String,
    /// The file's contents.
    pub bytes: Vec<u8>,
    /// Permission bits.
    pub mode: u32,
}

/// A container to start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainerSpec {
    /// The container's name in the pod.
    pub name: String,
    /// Number of restarts before this start; 0 for the first.
    pub attempt: u32,
    /// The ID of an exited container to start again, unless its image, sandbox, mounts or devices are outdated. If that
    /// start fails, the container stays and the failure counts as one of creation.
    pub reuse: Option<String>,
    /// Hash of the container's name and image. A change restarts the container.
    pub hash: String,
    /// The image reference.
    pub image: String,
    /// The ID of the image to create the container from, whatever `image` stands for by then.
    pub image_id: Option<String>,
    /// `command`: replaces the image's entry point if not empty.
    pub command: Vec<String>,
    /// `args`: replaces the image's command if not empty.
    pub args: Vec<String>,
    /// `workingDir`.
    pub working_dir: Option<String>,
    /// The resolved environment, in order.
    pub env: Vec<(String, String)>,
    /// Volume mounts.
    pub mounts: Vec<MountSpec>,
    /// Paths of the mounts that receive later host mounts. `true` also propagates the container's mounts to the host.
    pub propagation: Vec<(String, bool)>,
    /// Paths of the read-only mounts whose submounts are read-only too. With `true` the start fails if they cannot be.
    pub recursive_read_only: Vec<(String, bool)>,
    /// Limits.
    pub resources: ResourceSpec,
    /// Host devices.
    pub devices: Vec<Device>,
    /// The devices that plugins must allocate before the start.
    pub plugin_devices: Assignment,
    /// The resolved security context.
    pub security: SecuritySpec,
    /// `stdin`.
    pub stdin: bool,
    /// `stdinOnce`: stdin is closed when the first attached client disconnects.
    pub stdin_once: bool,
    /// Whether the command waits for a client to attach.
    pub awaits_attach: bool,
    /// `tty`.
    pub tty: bool,
    /// `terminationMessagePath`: the file that holds the container's termination message.
    pub termination_message_path: String,
    /// Whether to use the log tail as termination message if the container fails without writing one.
    pub message_from_log: bool,
    /// Whether that also applies after exit code 0.
    pub log_on_success: bool,
    /// See [`SandboxSpec::at_most_once`].
    pub at_most_once: bool,
    /// Whether the container may mount the agent's data directory.
    pub may_mount_data_dir: bool,
    /// ID of the container whose PID namespace to join; `None` for a private one.
    pub pid_namespace_of: Option<String>,
    /// Settings for which a pod has no field.
    pub options: ContainerOptions,
    /// The name and the labels that the pod has chosen, none of which is reserved.
    pub metadata: docker::Metadata,
}

/// A volume mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountSpec {
    /// The volume's name.
    pub volume: String,
    /// The mount path in the container.
    pub path: String,
    /// The `subPath` within the volume; empty for the whole volume.
    pub sub_path: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

/// Limits of a container, in Docker's units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceSpec {
    /// Bytes of memory.
    pub memory_limit: Option<i64>,
    /// Billionths of a core.
    pub nano_cpus: Option<i64>,
    /// Relative CPU weight, 1,024 per core.
    pub cpu_shares: Option<i64>,
    /// OOM killer score adjustment, from -1000 to 1000.
    pub oom_score_adj: Option<i64>,
}

/// A container's security context, resolved against the pod's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecuritySpec {
    /// `uid` or `uid:gid`.
    pub user: Option<String>,
    /// Supplementary groups.
    pub groups: Vec<i64>,
    /// All capabilities and devices.
    pub privileged: bool,
    /// The root file system is read-only.
    pub read_only_root: bool,
    /// Capabilities to add.
    pub add_capabilities: Vec<String>,
    /// Capabilities to drop.
    pub drop_capabilities: Vec<String>,
    /// `allowPrivilegeEscalation: false`.
    pub no_new_privileges: bool,
    /// Whether the container shares the host's PID namespace.
    pub host_pid: bool,
    /// Whether the container shares the host's IPC namespace.
    pub host_ipc: bool,
    /// The seccomp profile. A name refers to a file in the seccomp profile directory.
    pub seccomp: Profile,
    /// The AppArmor profile. A name refers to a profile loaded in the kernel.
    pub apparmor: Profile,
}

/// A seccomp or AppArmor profile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// The runtime's default profile.
    #[default]
    Runtime,
    /// No profile.
    Unconfined,
    /// A named profile on the host.
    Named(String),
}

/// A report from the runtime.
#[derive(Clone, Debug, PartialEq)]
pub enum Observation {
    /// A full listing of this node's pods, sent when the runtime first responds and after each outage. Anything not
    /// listed is gone.
    Listed {
        /// Everything that carries our labels.
        pods: Vec<ListedPod>,
        /// Runtime and host information.
        info: RuntimeInfo,
    },
    /// The runtime is not responding. Containers may still be running.
    Down {
        /// The cause.
        message: String,
    },
    /// The host's available resources.
    Gauged(Gauges),
    /// Measured resource usage of pods.
    Measured(PodUsage),
    /// An event for one device plugin.
    DevicePlugin {
        /// The name of the plugin's resource.
        resource: String,
        /// The event.
        event: PluginEvent,
    },
    /// An event for one pod.
    Pod {
        /// The pod.
        pod: PodRef,
        /// The event.
        event: PodEvent,
    },
}

/// Maps a kernel or Rust architecture name to the Go name that Kubernetes uses.
pub fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv7l" | "armv6l" => "arm",
        other => other,
    }
}

/// Information about the runtime and its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeInfo {
    /// Runtime version, e.g. `docker://27.1.0`.
    pub version: String,
    /// OS image, e.g. `Debian GNU/Linux 12 (bookworm)`.
    pub os_image: String,
    /// Kernel version, e.g. `6.1.0-18-amd64`.
    pub kernel: String,
    /// Architecture, e.g. `amd64`.
    pub architecture: String,
    /// Operating system, e.g. `linux`.
    pub operating_system: String,
    /// Number of CPU cores.
    pub cpus: u32,
    /// Total memory in bytes.
    pub memory: u64,
}

/// One of this node's pods as listed by the runtime.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedPod {
    /// The pod, from the labels.
    pub pod: PodRef,
    /// The sandbox, if it is running.
    pub sandbox: Option<ListedSandbox>,
    /// Whether a sandbox exists, running or dead. If so, volumes may exist too.
    pub sandboxed: bool,
    /// The address of a dead sandbox.
    pub former_address: Option<Ipv4Addr>,
    /// The pod's running and exited containers, oldest first.
    pub containers: Vec<ListedContainer>,
}

/// A running sandbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSandbox {
    /// The ID of the pause container, or a placeholder while that is [deferred](SandboxSpec::may_defer).
    pub id: String,
    /// The pod's address; `None` for host networking.
    pub address: Option<Ipv4Addr>,
    /// The start time.
    pub started: Wall,
}

/// A container as listed by the runtime.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedContainer {
    /// The container ID.
    pub id: String,
    /// The container's name in the pod.
    pub name: String,
    /// The attempt number of its first run, from the label.
    pub attempt: u32,
    /// The spec hash, from the label.
    pub hash: String,
    /// The image reference that the container was created from.
    pub image: String,
    /// The image's id (`sha256:…`).
    pub image_id: String,
    /// The image's digests in the repository of `image`.
    pub identity: Identity,
    /// The assigned devices, from the label.
    pub devices: Vec<Device>,
    /// The assigned devices of plugins, from the label.
    pub plugin_devices: Assignment,
    /// The container's state.
    pub state: ContainerState,
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq)]
pub enum ContainerState {
    /// Created but never started, because the agent died in between.
    Created,
    /// Running.
    Running {
        /// The start time.
        started: Wall,
    },
    /// Exited.
    Exited(Exit),
}

/// The exit status of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// The exit code; 128 + n for signal n.
    pub code: i32,
    /// Whether the container was OOM-killed.
    pub oom: bool,
    /// The start time.
    pub started: Wall,
    /// The exit time.
    pub finished: Wall,
    /// Contents of the termination message file, at most 4,096 bytes.
    pub message: String,
}

/// A runtime event for a pod.
#[derive(Clone, Debug, PartialEq)]
pub enum PodEvent {
    /// The sandbox is running.
    SandboxReady(ListedSandbox),
    /// Creating the sandbox or writing its volumes failed.
    SandboxFailed {
        /// The runtime's error message.
        message: String,
    },
    /// The sandbox was not created because a persistent volume failed to mount.
    MountFailed(Failure),
    /// All processes of the containers named by [`HostAction::Kill`](super::gauges::HostAction::Kill) are gone.
    Killed,
    /// The sandbox died unexpectedly.
    SandboxDied,
    /// The sandbox of a finished pod was removed; only its containers remain.
    SandboxRemoved,
    /// The image is present.
    ImageReady {
        /// The reference.
        image: String,
        /// The image ID.
        id: String,
        /// The image's digests in any repository.
        identity: Box<Identity>,
        /// Duration of the pull; `None` if no pull was needed.
        pulled_in: Option<Duration>,
        /// The image size in bytes.
        size: u64,
        /// The image's default user (`nginx`, `1000:1000`); `None` for root.
        user: Option<String>,
        /// The paths of the image's `VOLUME`s.
        volumes: Vec<String>,
    },
    /// The image is unavailable.
    ImageFailed {
        /// The reference.
        image: String,
        /// The kind of failure.
        kind: ImageError,
        /// The runtime's error message.
        message: String,
    },
    /// A container started.
    ContainerStarted {
        /// The container's name in the pod.
        name: String,
        /// The attempt number.
        attempt: u32,
        /// The container ID.
        id: String,
        /// The image's id.
        image_id: String,
        /// The image's digests in the repository of its name.
        identity: Identity,
        /// The start time.
        started: Wall,
    },
    /// Creating or starting a container failed.
    ContainerFailed {
        /// The container's name in the pod.
        name: String,
        /// The attempt number.
        attempt: u32,
        /// `true` if the container was created but failed to start (`RunContainerError`), `false` if creation failed
        /// (`CreateContainerError`).
        created: bool,
        /// The runtime's error message.
        message: String,
    },
    /// A container exited, on request or by itself.
    ContainerExited {
        /// The container's name in the pod.
        name: String,
        /// The container ID.
        id: String,
        /// The exit status.
        exit: Exit,
    },
    /// The result of a resize, with the runtime's error message on failure.
    ContainerResized(Result<(), String>),
    /// A container was removed.
    ContainerRemoved {
        /// The container ID.
        id: String,
    },
    /// A persistent volume is about to be mounted again, so the pod's containers are stopped through no fault of theirs.
    Remounting,
    /// The same, but the kubelet is to stop them, with their hooks and their grace period. It may be repeated.
    StopRequested,
    /// The volume files were written.
    VolumesWritten,
    /// A probe completed.
    Probed {
        /// The probe's ID.
        id: ProbeId,
        /// Whether it succeeded.
        ok: bool,
        /// The probe's output. Reported on failure, or as a warning for a successful HTTP probe.
        message: String,
    },
    /// The answer to [`ProbeHandler::ImageHealthcheck`].
    ImageHealthcheck {
        /// The probe's ID.
        id: ProbeId,
        /// The image's health check, if it has one.
        check: Option<Healthcheck>,
    },
    /// A fault that does not stop the current step, for an Event.
    Warning {
        /// The Event's reason.
        reason: &'static str,
        /// The Event's message.
        message: String,
    },
    /// Something that the pod's user may want to know. Reported as a normal Event.
    Note {
        /// The Event's reason.
        reason: &'static str,
        /// The Event's message.
        message: String,
    },
    /// The pod was removed completely.
    PodRemoved,
}

/// The reason that an image is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageError {
    /// The reference cannot be parsed (`InvalidImageName`).
    InvalidName,
    /// The image is absent and may not be pulled (`ErrImageNeverPull`).
    NeverPull,
    /// The pull failed (`ErrImagePull`, then `ImagePullBackOff`).
    PullFailed,
    /// As `PullFailed`, because the image cannot run on this node. The message starts with `image "NAME" has no build
    /// for linux/ARCH`.
    WrongPlatform,
    /// The name stands for the image of a version that was rolled back. Only the kubelet finds this.
    RolledBack,
}

/// Container labels that tie containers to pods. They are read back on adoption.
pub mod labels {
    use skein_object::keys;

    /// The pod's uid.
    pub const POD_UID: &str = "io.kubernetes.pod.uid";
    /// The pod's name.
    pub const POD_NAME: &str = "io.kubernetes.pod.name";
    /// The pod's namespace.
    pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
    /// The container's name in the pod; absent on a sandbox.
    pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
    /// `container` or `sandbox`.
    pub const TYPE: &str = keys::TYPE;
    /// A container's devices, comma-separated.
    pub const DEVICES: &str = keys::DEVICES;
    /// The IDs of a container's devices from plugins, as a JSON object by resource.
    pub const PLUGIN_DEVICES: &str = keys::PLUGIN_DEVICES;
    /// The name that the pod has chosen for a container.
    pub const CHOSEN_NAME: &str = keys::NAME;
    /// The attempt.
    pub const ATTEMPT: &str = keys::ATTEMPT;
    /// The image as the pod names it, on a container. Docker may know it only under a mirror's name.
    pub const IMAGE: &str = keys::IMAGE;
    /// The handler of the pod's RuntimeClass, on a sandbox.
    pub const RUNTIME: &str = keys::RUNTIME;
    /// The spec's hash.
    pub const HASH: &str = keys::HASH;
    /// The pod's address, on a sandbox.
    pub const ADDRESS: &str = keys::ADDRESS;
    /// The owning cluster and node. Several agents may share one daemon in tests.
    pub const NODE: &str = keys::NODE;
    /// Set on a container whose log tail is the fallback for its termination message.
    pub const MESSAGE_FROM_LOG: &str = keys::MESSAGE_FROM_LOG;
    /// The termination message path, on a container.
    pub const TERMINATION_MESSAGE_PATH: &str = keys::TERMINATION_MESSAGE_PATH;
}
