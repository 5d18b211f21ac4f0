//! Views of the answers of Docker's Engine API.

use serde_json::Value;

use skein_base::time::Wall;
use skein_object::typed::{Entries, List, StringMap};

skein_object::views! {
    /// A container in a list.
    pub struct Listed {
        "Id" => id: &'a str,
        "ImageID" => image_id: &'a str,
        "State" => state: &'a str,
        "Names" => names: List<'a, &'a str>,
        "Labels" => labels: StringMap<'a>,
        "Mounts" => mounts: List<'a, MountPoint<'a>>,
        "HostConfig" => host_config: HostConfig<'a>,
        "NetworkSettings" => network_settings: NetworkSettings<'a>,
    }

    /// The networks of a container, and the places where it is published while it runs.
    pub struct NetworkSettings {
        "Networks" => networks: Entries<'a, &'a Value>,
        "Ports" => ports: Entries<'a, List<'a, PortBinding<'a>>>,
    }

    /// An inspected container.
    pub struct Inspected {
        "Id" => id: &'a str,
        "Name" => name: &'a str,
        "Image" => image: &'a str,
        "State" => state: State<'a>,
        "Config" => config: Config<'a>,
        "HostConfig" => host_config: HostConfig<'a>,
        "Mounts" => mounts: List<'a, MountPoint<'a>>,
        "NetworkSettings" => network_settings: NetworkSettings<'a>,
    }

    /// The state of an [`Inspected`] container.
    pub struct State {
        "Running" => running: bool,
        "StartedAt" => started_at: &'a str,
        "FinishedAt" => finished_at: &'a str,
        "FinishedAt" => finished: Option<Wall>,
        "Health" => health: Health<'a>,
    }

    /// The outcome of a container's health checks.
    pub struct Health {
        "Status" => status: &'a str,
    }

    /// The settings of a container or an image that do not depend on the host.
    pub struct Config {
        "Hostname" => hostname: &'a str,
        "User" => user: &'a Value,
        "Cmd" => cmd: &'a Value,
        "Entrypoint" => entrypoint: &'a Value,
        "Env" => env: List<'a, &'a str>,
        "Labels" => labels: StringMap<'a>,
    }

    /// The settings of a container that depend on the host.
    pub struct HostConfig {
        "NetworkMode" => network_mode: &'a str,
        "AutoRemove" => auto_remove: bool,
        "RestartPolicy" => restart_policy: RestartPolicy<'a>,
        "PortBindings" => port_bindings: Entries<'a, List<'a, PortBinding<'a>>>,
    }

    /// A container's restart policy.
    pub struct RestartPolicy {
        "Name" => name: &'a str,
        "MaximumRetryCount" => maximum_retry_count: u64,
    }

    /// A place where a port is published.
    pub struct PortBinding {
        "HostIp" => host_ip: &'a str,
        "HostPort" => host_port: &'a str,
    }

    /// A mount of a container.
    pub struct MountPoint {
        "Type" => kind: &'a str,
        "Name" => name: &'a str,
        "Source" => source: &'a str,
        "Destination" => destination: &'a str,
        "RW" => is_writable: Option<bool>,
    }

    /// An image, listed or inspected.
    pub struct Image {
        "Id" => id: Option<&'a str>,
        "Architecture" => architecture: &'a str,
        "Created" => created: Option<Wall>,
        "RepoDigests" => repo_digests: List<'a, &'a str>,
        "Config" => config: Config<'a>,
        "RootFS" => root_fs: RootFs<'a>,
    }

    /// The layers of an [`Image`].
    pub struct RootFs {
        "Layers" => layers: List<'a, &'a str>,
    }

    /// A volume.
    pub struct Volume {
        "Name" => name: &'a str,
        "Driver" => driver: &'a str,
        "Mountpoint" => mountpoint: &'a str,
        "Labels" => labels: StringMap<'a>,
        "Options" => options: StringMap<'a>,
    }

    /// A list of volumes.
    pub struct VolumeList {
        "Volumes" => volumes: List<'a, Volume<'a>>,
    }

    /// The daemon's description of itself.
    pub struct Info {
        "Name" => name: &'a str,
        "SecurityOptions" => security_options: List<'a, &'a str>,
    }
}
