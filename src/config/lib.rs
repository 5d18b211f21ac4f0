//! The agent's settings, parsed and validated once. Flags override the environment, which overrides the config file.

mod advertise;
pub mod lenient;
mod oidc;
mod ui_port;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_auth::trust::oidc::Provider;
use skein_kubelet as kubelet;
use skein_object::pod_security::Level;
use skein_object::{Quantity, sysctl};
use skein_topology::pool::Pool;
use skein_topology::settings::LETS_ENCRYPT;

pub use advertise::PortMapping;

/// The default port of the Kubernetes API.
pub const API_PORT: u16 = 6443;
/// The default port at which other members reach this node.
pub const MESH_PORT: u16 = 7443;
/// The port at which the Prometheus operator expects a kubelet.
pub const KUBELET_PORT: u16 = 10_250;
/// The default data directory.
pub const DATA: &str = "/var/lib/skein";
/// The default config file, which is read if it exists.
pub const FILE: &str = "/etc/skein/config.yaml";
/// The default file with registry mirrors and logins.
const REGISTRIES: &str = "/etc/skein/registries.yaml";
/// The default address range of all nodes' pods.
pub const PODS: &str = "10.240.0.0/12";
/// The default address range of Services.
pub const SERVICES: &str = "10.96.0.0/16";
/// The prefix length of a node's pod range.
pub const NODE_PREFIX: u8 = 24;
/// The default path of Docker's socket.
pub const DOCKER: &str = "/var/run/docker.sock";
/// The default size of each of the audit log's two files, in MiB.
pub const AUDIT_LOG_MIB: u32 = 10;
/// The default threshold of available memory below which pods are evicted. Same as in Kubernetes.
pub const MIN_FREE_MEMORY: &str = "100Mi";
/// The default time for pods to stop at machine shutdown. Some systems give a unit only 45 s in total.
pub const SHUTDOWN_GRACE_SECS: u32 = 30;
/// The default size of the logs of removed containers on one node.
pub const ENDED_LOGS: &str = "100M";
/// The default volume replication rate in bytes per second: a sixth of a gigabit link.
pub const COPY_BANDWIDTH: &str = "20Mi";
/// The kubelet directory that CSI drivers' manifests refer to.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";
/// The first and last NodePort.
pub const NODE_PORTS: (u16, u16) = (30_000, 32_767);
/// The cluster's DNS domain.
pub const DOMAIN: &str = "cluster.local";

/// The store for a machine's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum KeyStorage {
    /// In the `identity` file
    File,
    /// In a systemd credential that only this installation can decrypt
    Host,
    /// In a systemd credential that only this machine's TPM can decrypt
    Tpm,
}

/// The builds that a node accepts from `agent upgrade`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum AcceptBuilds {
    /// Any build that a trusted member sends
    #[default]
    Any,
    /// Only builds signed with a release key, and no downgrades
    Signed,
}

/// The addresses from which the API and the web UI accept connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum ApiClients {
    /// Any address
    #[default]
    Any,
    /// Only this host, pods, members' hosts and private addresses
    Private,
}

/// The user's settings, all optional. They have the same names in the config file, the environment and the flags.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    /// Directory for all persistent state [default: /var/lib/skein]
    #[arg(long, env = "SKEIN_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// This node's name [default: the hostname]
    #[arg(long, env = "SKEIN_NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// This host's address [default: the source address of the default route]
    #[arg(long, env = "SKEIN_ADDRESS", value_name = "IP")]
    pub address: Option<Ipv4Addr>,
    /// Up to 4 further names or addresses at which members reach this node, such as a router's forwarded port
    #[arg(long, env = "SKEIN_ADVERTISE", value_name = "HOST[:PORT]", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub advertise: Option<Vec<String>>,
    /// Ask the router to forward a port to this node's mesh port [default: off]
    #[arg(long, env = "SKEIN_PORT_MAPPING", value_name = "PROTOCOL")]
    pub port_mapping: Option<PortMapping>,
    /// Serve the API and the mesh only on this address, which also becomes the host's address; 0.0.0.0 turns IPv6
    /// off [default: all addresses]
    #[arg(long, env = "SKEIN_LISTEN", value_name = "IP")]
    pub listen: Option<Ipv4Addr>,
    /// Store for this machine's key; an existing key is moved [default: unchanged, or file for a new key]
    #[arg(long, env = "SKEIN_KEY_IN", value_name = "PLACE")]
    pub key_in: Option<KeyStorage>,
    /// Builds that this node accepts from `agent upgrade` [default: any]
    #[arg(long, env = "SKEIN_ACCEPT_BUILDS", value_name = "WHICH")]
    pub accept_builds: Option<AcceptBuilds>,
    /// Minisign public keys of releases, or absolute paths of key files [default: the built-in keys]
    #[arg(long, env = "SKEIN_RELEASE_KEY", value_name = "KEY|FILE", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub release_key: Option<Vec<String>>,
    /// Extra names or addresses that kubectl may use for this node, such as nas.home.example
    #[arg(long, env = "SKEIN_API_NAME", value_name = "NAMES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub api_name: Option<Vec<String>>,
    /// Addresses that may connect to this node's API and web UI [default: any]
    #[arg(long, env = "SKEIN_API_CLIENTS", value_name = "WHICH")]
    pub api_clients: Option<ApiClients>,
    /// Port of the Kubernetes API [default: 6443]
    #[arg(long, env = "SKEIN_API_PORT", value_name = "PORT")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub api_port: Option<u16>,
    /// Port at which the other members reach this node [default: 7443]
    #[arg(long, env = "SKEIN_MESH_PORT", value_name = "PORT")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub mesh_port: Option<u16>,
    /// Second port of the API, at which the Prometheus operator scrapes nodes; 0 turns it off [default: 10250]
    #[arg(long, env = "SKEIN_KUBELET_PORT", value_name = "PORT")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub kubelet_port: Option<u16>,
    /// Port of the web UI, or off [default: 7843]
    #[arg(long, env = "SKEIN_UI_PORT", value_name = "PORT")]
    pub ui_port: Option<String>,
    /// Address range of all pods; each node gets a /24 of it [default: 10.240.0.0/12]
    #[arg(long, env = "SKEIN_PODS", value_name = "CIDR")]
    pub pods: Option<Ipv4Net>,
    /// Address range of all Services [default: 10.96.0.0/16]
    #[arg(long, env = "SKEIN_SERVICES", value_name = "CIDR")]
    pub services: Option<Ipv4Net>,
    /// Path of Docker's socket, with or without unix:// [default: /var/run/docker.sock]
    #[arg(long, env = "SKEIN_DOCKER", value_name = "PATH")]
    pub docker: Option<PathBuf>,
    /// Size in MiB of each of the audit log's two files; 0 disables the log [default: 10]
    #[arg(long, env = "SKEIN_AUDIT_LOG", value_name = "MIB")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub audit_log: Option<u32>,
    /// Cluster-wide Pod Security level for namespaces that set none: privileged, baseline or restricted
    #[arg(long, env = "SKEIN_POD_SECURITY", value_name = "LEVEL")]
    pub pod_security: Option<Level>,
    /// Unsafe sysctls that pods may set on this node, such as net.core.somaxconn,kernel.msg*
    #[arg(long, env = "SKEIN_ALLOWED_UNSAFE_SYSCTLS", value_name = "NAMES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub allowed_unsafe_sysctls: Option<Vec<String>>,
    /// Maximum processes and threads per container; 0 for no limit [default: a quarter of the kernel's limit]
    #[arg(long, env = "SKEIN_PIDS_LIMIT", value_name = "NUMBER")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub pids_limit: Option<u32>,
    /// Devices that pods may request, such as example.com/zigbee=/dev/ttyUSB0,nvidia.com/gpu=gpu:0
    #[arg(long, env = "SKEIN_DEVICES", value_name = "RESOURCE=PATH", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub devices: Option<Vec<String>>,
    /// Evict pods, but no Compose service, when available memory falls below this; 0 to never evict [default: 100Mi]
    #[arg(long, env = "SKEIN_LEAST_MEMORY", value_name = "SIZE")]
    pub least_memory: Option<String>,
    /// Take no new pods when a disk's free space falls below this, and evict any but Compose services; 0 for never [default: 5% of the disk, at most 1Gi]
    #[arg(long, env = "SKEIN_LEAST_DISK", value_name = "SIZE")]
    pub least_disk: Option<String>,
    /// Time for pods to stop when the machine shuts down; 0 leaves stopping them to Docker [default: 30]
    #[arg(long, env = "SKEIN_SHUTDOWN_GRACE", value_name = "SECONDS")]
    #[serde(default, deserialize_with = "lenient::number")]
    pub shutdown_grace: Option<u32>,
    /// Directory of static pod manifests, which this machine runs on its own
    #[arg(long, env = "SKEIN_STATIC_PODS", value_name = "DIR")]
    pub static_pods: Option<PathBuf>,
    /// Directory for volumes, their replicas and snapshots [default: volumes, in the data directory]
    #[arg(long, env = "SKEIN_VOLUMES", value_name = "DIR")]
    pub volumes: Option<PathBuf>,
    /// Maximum bytes per second that this node sends for volume replication; 0 for no limit [default: 20Mi]
    #[arg(long, env = "SKEIN_COPY_BANDWIDTH", value_name = "SIZE")]
    pub copy_bandwidth: Option<String>,
    /// Directory in which CSI drivers and device plugins register [default: /var/lib/kubelet]
    #[arg(long, env = "SKEIN_KUBELET_DIR", value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    /// Registry mirrors and logins, in the format of k3s [default: /etc/skein/registries.yaml, if it exists]
    #[arg(long, env = "SKEIN_REGISTRIES", value_name = "FILE")]
    pub registries: Option<PathBuf>,
    /// Unused LAN addresses for load balancers and gateways, such as 192.0.2.240-192.0.2.250 [default: the nodes'
    /// addresses]
    #[arg(long, env = "SKEIN_LAN_ADDRESSES", value_name = "RANGES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub lan_addresses: Option<Vec<String>>,
    /// Obtain missing Ingress and Gateway certificates from this ACME server, accepting its terms: letsencrypt, or a
    /// directory URL
    #[arg(long, env = "SKEIN_ACME", value_name = "SERVER")]
    pub acme: Option<String>,
    /// Path of the gateway's access log, or off [default: /run/skein-*/access.log]
    #[arg(long, env = "SKEIN_ACCESS_LOG", value_name = "FILE")]
    pub access_log: Option<PathBuf>,
    /// Directory for the container logs that log shippers read, or off [default: /var/log, once a pod mounts it]
    #[arg(long, env = "SKEIN_POD_LOG_DIR", value_name = "DIR")]
    pub pod_log_dir: Option<PathBuf>,
    /// Disk space for the logs of removed containers; 0 to keep none [default: 100M]
    #[arg(long, env = "SKEIN_ENDED_LOGS", value_name = "SIZE")]
    pub ended_logs: Option<String>,
    /// Let a cloud controller manager handle new nodes and load balancers
    #[arg(long, env = "SKEIN_CLOUD_PROVIDER", value_name = "external")]
    pub cloud_provider: Option<String>,
    /// Accept ID tokens from this OpenID Connect issuer; must begin with https://
    #[arg(long, env = "SKEIN_OIDC_ISSUER_URL", value_name = "URL")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that ID tokens must have
    #[arg(long, env = "SKEIN_OIDC_CLIENT_ID", value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// Claim that holds the user name [default: sub]
    #[arg(long, env = "SKEIN_OIDC_USERNAME_CLAIM", value_name = "CLAIM")]
    pub oidc_username_claim: Option<String>,
    /// Prefix of user names, or - for none [default: the issuer's URL and #, or none for the claim email]
    #[arg(long, env = "SKEIN_OIDC_USERNAME_PREFIX", value_name = "PREFIX")]
    pub oidc_username_prefix: Option<String>,
    /// Claim that holds the user's groups
    #[arg(long, env = "SKEIN_OIDC_GROUPS_CLAIM", value_name = "CLAIM")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix of group names, such as oidc:
    #[arg(long, env = "SKEIN_OIDC_GROUPS_PREFIX", value_name = "PREFIX")]
    pub oidc_groups_prefix: Option<String>,
    /// Claims that ID tokens must have, such as hd=example.com
    #[arg(long, env = "SKEIN_OIDC_REQUIRED_CLAIM", value_name = "CLAIM=VALUE", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub oidc_required_claim: Option<Vec<String>>,
    /// Absolute path of the PEM certificates that verify the issuer [default: the host's CAs]
    #[arg(long, env = "SKEIN_OIDC_CA_FILE", value_name = "FILE")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Accepted signature algorithms, such as RS256,ES256 [default: RS256]
    #[arg(long, env = "SKEIN_OIDC_SIGNING_ALGS", value_name = "NAMES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "lenient::list")]
    pub oidc_signing_algs: Option<Vec<String>>,
}

/// The validated settings, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The data directory.
    pub data: PathBuf,
    /// This node's name: an RFC 1123 subdomain.
    pub node_name: String,
    /// The host's address; `None` to detect it.
    pub address: Option<Ipv4Addr>,
    /// Further addresses at which members reach this node, each `HOST:PORT`.
    pub advertised: Vec<String>,
    /// The address on which the API and the mesh listen. The unspecified address means all.
    pub listen: Ipv4Addr,
    /// Whether `listen` was left unset, so that IPv6 may be used.
    pub allows_ipv6: bool,
    /// The protocols by which the router is asked to forward a port.
    pub port_mapping: PortMapping,
    /// The store to move this machine's key to, if any.
    pub key_in: Option<KeyStorage>,
    /// The builds that this node accepts.
    pub accept_builds: AcceptBuilds,
    /// Public keys of releases, or their files; empty for the built-in keys.
    pub release_keys: Vec<String>,
    /// Extra names and addresses for the API certificate.
    pub api_names: Vec<String>,
    /// The addresses that may connect to the API and the web UI.
    pub api_clients: ApiClients,
    /// The API's port.
    pub api_port: u16,
    /// The port at which the other members reach this node.
    pub mesh_port: u16,
    /// The web UI's port; `None` if it is turned off.
    pub ui_port: Option<u16>,
    /// The port that is forwarded to the API's for the Prometheus operator; 0 for none.
    pub kubelet_port: u16,
    /// The range of all pods, at least as wide as one node's.
    pub pods: Ipv4Net,
    /// The range of all Services.
    pub services: Ipv4Net,
    /// Docker's socket.
    pub docker: PathBuf,
    /// The maximum size of each of the audit log's two files, in MiB; 0 disables the log.
    pub audit_log: u32,
    /// The level that the cluster's default Pod Security Standard is raised to.
    pub pod_security: Option<Level>,
    /// The maximum number of processes per container: 0 for no limit, or `None` to derive it from the kernel's limit.
    pub pids_limit: Option<u32>,
    /// The time for pods to stop when the machine shuts down.
    pub shutdown_grace: Duration,
    /// The directory of static pod manifests.
    pub static_pods: Option<PathBuf>,
    /// The directory of local volumes.
    pub volumes: PathBuf,
    /// The volume replication rate in bytes per second; 0 for no limit.
    pub copy_bandwidth: u64,
    /// The directory in which CSI drivers expect the kubelet's files.
    pub kubelet_dir: PathBuf,
    /// The file with registry mirrors and logins, which may be missing.
    pub registries: PathBuf,
    /// Comma-separated address ranges for load balancers.
    pub lan_addresses: String,
    /// The directory URL of an ACME server.
    pub acme: Option<String>,
    /// The `access-log` setting as given: a path or `off`.
    pub access_log: Option<PathBuf>,
    /// The directory that gets `pods` and `containers` with copies of the containers' logs; `None` for no copies.
    pub pod_log_dir: Option<PathBuf>,
    /// Whether that directory was named, so that the copies do not wait for a pod that mounts it.
    pub always_copy_logs: bool,
    /// The bytes that the logs of removed containers may take.
    pub ended_logs: u64,
    /// The issuer whose ID tokens the API accepts.
    pub oidc: Option<Provider>,
    /// The CAs that verify that issuer; `None` for the host's.
    pub oidc_ca_file: Option<PathBuf>,
    /// Whether logs are written as JSON.
    pub log_json: bool,
    /// Whether this machine creates its cluster as a witness. An existing member must already be one.
    pub witness: bool,
    /// Options for the pods on this machine.
    pub kubelet: kubelet::Options,
    /// The cluster-related settings that were set explicitly. A member takes the others from its cluster.
    pub given: ExplicitSettings,
}

/// Explicitly set values of the settings that the cluster also stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExplicitSettings {
    /// The node's name.
    pub node_name: Option<String>,
    /// The range of all pods.
    pub pods: Option<Ipv4Net>,
    /// The range of all Services.
    pub services: Option<Ipv4Net>,
}

/// An error reading or validating the settings.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("config file {path}: {error}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        error: std::io::Error,
    },
    /// The file cannot be parsed.
    #[error("config file {path}: {error}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The parse error, with its position.
        error: serde_yaml_ng::Error,
    },
    /// A value is invalid.
    #[error("{setting} {value:?}: {reason}")]
    Invalid {
        /// The setting's name.
        setting: &'static str,
        /// The invalid value.
        value: String,
        /// The reason it is invalid.
        reason: &'static str,
    },
}

impl Settings {
    /// Reads settings from a YAML file.
    ///
    /// # Errors
    /// Returns [`ConfigError::Unreadable`] or [`ConfigError::Malformed`].
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = lenient::text(path).map_err(|error| ConfigError::Unreadable { path: path.to_owned(), error })?;
        serde_yaml_ng::from_str::<Option<Self>>(&text)
            .map(Option::unwrap_or_default)
            .map_err(|error| ConfigError::Malformed { path: path.to_owned(), error })
    }

    /// Fills the unset values from `fallback`.
    #[must_use]
    pub fn with_fallback(self, fallback: Settings) -> Settings {
        Settings {
            data: self.data.or(fallback.data),
            node_name: self.node_name.or(fallback.node_name),
            address: self.address.or(fallback.address),
            advertise: self.advertise.or(fallback.advertise),
            port_mapping: self.port_mapping.or(fallback.port_mapping),
            listen: self.listen.or(fallback.listen),
            key_in: self.key_in.or(fallback.key_in),
            accept_builds: self.accept_builds.or(fallback.accept_builds),
            release_key: self.release_key.or(fallback.release_key),
            api_name: self.api_name.or(fallback.api_name),
            api_clients: self.api_clients.or(fallback.api_clients),
            api_port: self.api_port.or(fallback.api_port),
            mesh_port: self.mesh_port.or(fallback.mesh_port),
            ui_port: self.ui_port.or(fallback.ui_port),
            kubelet_port: self.kubelet_port.or(fallback.kubelet_port),
            pods: self.pods.or(fallback.pods),
            services: self.services.or(fallback.services),
            docker: self.docker.or(fallback.docker),
            audit_log: self.audit_log.or(fallback.audit_log),
            pod_security: self.pod_security.or(fallback.pod_security),
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls.or(fallback.allowed_unsafe_sysctls),
            pids_limit: self.pids_limit.or(fallback.pids_limit),
            devices: self.devices.or(fallback.devices),
            least_memory: self.least_memory.or(fallback.least_memory),
            least_disk: self.least_disk.or(fallback.least_disk),
            shutdown_grace: self.shutdown_grace.or(fallback.shutdown_grace),
            static_pods: self.static_pods.or(fallback.static_pods),
            volumes: self.volumes.or(fallback.volumes),
            copy_bandwidth: self.copy_bandwidth.or(fallback.copy_bandwidth),
            kubelet_dir: self.kubelet_dir.or(fallback.kubelet_dir),
            registries: self.registries.or(fallback.registries),
            lan_addresses: self.lan_addresses.or(fallback.lan_addresses),
            acme: self.acme.or(fallback.acme),
            access_log: self.access_log.or(fallback.access_log),
            pod_log_dir: self.pod_log_dir.or(fallback.pod_log_dir),
            ended_logs: self.ended_logs.or(fallback.ended_logs),
            cloud_provider: self.cloud_provider.or(fallback.cloud_provider),
            oidc_issuer_url: self.oidc_issuer_url.or(fallback.oidc_issuer_url),
            oidc_client_id: self.oidc_client_id.or(fallback.oidc_client_id),
            oidc_username_claim: self.oidc_username_claim.or(fallback.oidc_username_claim),
            oidc_username_prefix: self.oidc_username_prefix.or(fallback.oidc_username_prefix),
            oidc_groups_claim: self.oidc_groups_claim.or(fallback.oidc_groups_claim),
            oidc_groups_prefix: self.oidc_groups_prefix.or(fallback.oidc_groups_prefix),
            oidc_required_claim: self.oidc_required_claim.or(fallback.oidc_required_claim),
            oidc_ca_file: self.oidc_ca_file.or(fallback.oidc_ca_file),
            oidc_signing_algs: self.oidc_signing_algs.or(fallback.oidc_signing_algs),
        }
    }

    /// Applies the defaults and validates the result. `host_name` is the default node name.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] for the first invalid value.
    pub fn complete(self, host_name: &str) -> Result<Config, ConfigError> {
        let range = |given: Option<Ipv4Net>, default: &str| {
            given.unwrap_or_else(|| default.parse().expect("the default is a range")).trunc()
        };
        let given = ExplicitSettings {
            node_name: self.node_name.clone(),
            pods: self.pods.map(|range| range.trunc()),
            services: self.services.map(|range| range.trunc()),
        };
        let config = Config {
            given,
            kubelet: self.kubelet()?,
            oidc: self.oidc()?,
            ui_port: self.ui_port()?,
            advertised: self.advertised()?,
            oidc_ca_file: self.oidc_ca_file,
            volumes: self.volumes.unwrap_or_else(|| self.data.as_deref().unwrap_or(DATA.as_ref()).join("volumes")),
            copy_bandwidth: size("copy-bandwidth", self.copy_bandwidth.as_deref().unwrap_or(COPY_BANDWIDTH))?,
            kubelet_dir: self.kubelet_dir.unwrap_or_else(|| KUBELET_DIR.into()),
            registries: self.registries.unwrap_or_else(|| REGISTRIES.into()),
            data: self.data.unwrap_or_else(|| DATA.into()),
            node_name: self.node_name.unwrap_or_else(|| host_name.to_ascii_lowercase()),
            address: self.address.or(self.listen.filter(|listen| !listen.is_unspecified())),
            listen: self.listen.unwrap_or(Ipv4Addr::UNSPECIFIED),
            allows_ipv6: self.listen.is_none(),
            port_mapping: self.port_mapping.unwrap_or_default(),
            key_in: self.key_in,
            accept_builds: self.accept_builds.unwrap_or_default(),
            release_keys: self.release_key.unwrap_or_default(),
            api_names: self.api_name.unwrap_or_default(),
            api_clients: self.api_clients.unwrap_or_default(),
            api_port: self.api_port.unwrap_or(API_PORT),
            mesh_port: self.mesh_port.unwrap_or(MESH_PORT),
            kubelet_port: self.kubelet_port.unwrap_or(KUBELET_PORT),
            pods: range(self.pods, PODS),
            services: range(self.services, SERVICES),
            docker: self.docker.map_or_else(|| DOCKER.into(), socket_path),
            audit_log: self.audit_log.unwrap_or(AUDIT_LOG_MIB),
            pod_security: self.pod_security,
            pids_limit: self.pids_limit,
            shutdown_grace: Duration::from_secs(self.shutdown_grace.unwrap_or(SHUTDOWN_GRACE_SECS).into()),
            static_pods: self.static_pods,
            lan_addresses: self.lan_addresses.unwrap_or_default().join(","),
            acme: self.acme.map(|server| if server == "letsencrypt" { LETS_ENCRYPT.into() } else { server }),
            access_log: self.access_log,
            ended_logs: size("ended-logs", self.ended_logs.as_deref().unwrap_or(ENDED_LOGS))?,
            always_copy_logs: self.pod_log_dir.is_some(),
            pod_log_dir: Some(self.pod_log_dir.unwrap_or_else(|| "/var/log".into())).filter(|dir| dir != "off"),
            log_json: false,
            witness: false,
        };
        config.check()?;
        Ok(config)
    }

    fn kubelet(&self) -> Result<kubelet::Options, ConfigError> {
        let bad = |setting, value: &str, reason| ConfigError::Invalid { setting, value: value.to_owned(), reason };
        let sysctls = self.allowed_unsafe_sysctls.clone().unwrap_or_default();
        if let Some(name) = sysctls.iter().find(|name| sysctl::namespace(name).is_none()) {
            return Err(bad("allowed-unsafe-sysctls", name, "not a namespaced sysctl: set it on the host"));
        }
        if let Some(provider) = self.cloud_provider.as_ref().filter(|provider| *provider != "external") {
            return Err(bad("cloud-provider", provider, "only external is supported"));
        }
        let devices = self.devices.iter().flatten().map(|text| text.parse().map_err(|why| bad("devices", text, why)));
        Ok(kubelet::Options {
            sysctls,
            external_cloud: self.cloud_provider.is_some(),
            devices: devices.collect::<Result<_, _>>()?,
            min_free_memory: size("least-memory", self.least_memory.as_deref().unwrap_or(MIN_FREE_MEMORY))?,
            min_free_disk: self.least_disk.as_deref().map(|text| size("least-disk", text)).transpose()?,
        })
    }
}

/// Returns the path in [`Settings::docker`], which may be written as in `DOCKER_HOST`.
pub fn socket_path(setting: PathBuf) -> PathBuf {
    setting.to_str().and_then(|text| text.strip_prefix("unix://")).map(PathBuf::from).unwrap_or(setting)
}

impl Config {
    fn check(&self) -> Result<(), ConfigError> {
        let bad = |setting, value: String, reason| Err(ConfigError::Invalid { setting, value, reason });
        if !is_node_name(&self.node_name) {
            let reason = "a node name must consist of lower-case letters, digits, '-' and '.', and begin and end with a \
                 letter or digit";
            return bad("node-name", self.node_name.clone(), reason);
        }
        if let Some(server) =
            self.acme.as_ref().filter(|url| !url::Url::parse(url).is_ok_and(|url| url.scheme() == "https"))
        {
            return bad("acme", server.clone(), "expected letsencrypt, or a URL that begins with https://");
        }
        match self.lan_addresses.parse::<Pool>() {
            Err(reason) if !self.lan_addresses.is_empty() => {
                return bad("lan-addresses", self.lan_addresses.clone(), reason);
            }
            Ok(pool) if pool.iter().any(|address| self.pods.contains(&address) || self.services.contains(&address)) => {
                return bad(
                    "lan-addresses",
                    self.lan_addresses.clone(),
                    "a range overlaps that of the pods or Services",
                );
            }
            _ => {}
        }
        if !self.listen.is_unspecified() && self.address != Some(self.listen) {
            return bad(
                "listen",
                self.listen.to_string(),
                "differs from --address, at which peers would dial this node",
            );
        }
        if let Some(name) = self.api_names.iter().find(|name| !is_api_name(&name.to_ascii_lowercase())) {
            return bad("api-name", name.clone(), "expected an address, or a name such as nas.home.example");
        }
        // Paths must be absolute, because the service runs in a different directory than `agent install`. Minisign keys
        // start with RW.
        let is_usable = |key: &str| key.is_empty() || key.starts_with("RW") || key.starts_with('/');
        if let Some(key) = self.release_keys.iter().find(|key| !is_usable(key)) {
            return bad("release-key", key.clone(), "expected a minisign public key, or an absolute path");
        }
        if self.mesh_port == self.api_port {
            return bad("mesh-port", self.mesh_port.to_string(), "the API uses the same port");
        }
        if self.pods.prefix_len() > NODE_PREFIX {
            return bad("pods", self.pods.to_string(), "the range must hold at least a /24, one node's share");
        }
        if self.services.prefix_len() > 24 {
            return bad("services", self.services.to_string(), "the range must be a /24 or wider");
        }
        if self.pods.contains(&self.services.network()) || self.services.contains(&self.pods.network()) {
            return bad("services", self.services.to_string(), "the range overlaps that of the pods");
        }
        Ok(())
    }

    /// Returns the pod range of the node with number `index`, or `None` if the cluster's range is exhausted.
    pub fn pod_range(&self, index: u32) -> Option<Ipv4Net> {
        self.pods.subnets(NODE_PREFIX).ok()?.nth(usize::try_from(index).ok()?)
    }

    /// Returns the address of the `kubernetes` Service: the first of the range.
    pub fn api_address(&self) -> Ipv4Addr {
        nth_address(self.services, 1)
    }

    /// Returns the address of the cluster's DNS: the tenth of the range.
    pub fn dns_address(&self) -> Ipv4Addr {
        nth_address(self.services, skein_routing::kube_dns::ADDRESS_INDEX)
    }
}

fn size(setting: &'static str, text: &str) -> Result<u64, ConfigError> {
    let size = text.parse::<Quantity>().ok().filter(|size| size.is_integer());
    let bad = ConfigError::Invalid { setting, value: text.to_owned(), reason: "a size is written like 500Mi or 2Gi" };
    size.and_then(|size| size.value().try_into().ok()).ok_or(bad)
}

fn nth_address(range: Ipv4Net, n: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(range.network()) + n)
}

/// Returns whether `name` is an IP address or DNS name that a certificate can contain.
pub fn is_api_name(name: &str) -> bool {
    name.parse::<std::net::IpAddr>().is_ok() || name.len() <= 253 && name.split('.').all(is_node_name)
}

fn is_node_name(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.len() <= 63
        && name.starts_with(inner)
        && name.ends_with(inner)
        && name.chars().all(|c| inner(c) || c == '-' || c == '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(yaml: &str) -> Settings {
        serde_yaml_ng::from_str(yaml).expect("parses")
    }

    #[test]
    fn defaults_are_the_documented_ones() {
        let config = Settings::default().complete("Pi-1").expect("is valid");
        assert_eq!(config.node_name, "pi-1");
        assert_eq!(config.api_address().to_string(), "10.96.0.1");
        assert_eq!(config.dns_address().to_string(), "10.96.0.10");
        assert_eq!(config.pod_range(1).map(|r| r.to_string()).as_deref(), Some("10.240.1.0/24"));
    }

    #[test]
    fn dockers_socket_may_be_a_unix_url() {
        for yaml in ["docker: /run/d.sock", "docker: unix:///run/d.sock"] {
            assert_eq!(settings(yaml).complete("host").expect("is valid").docker, Path::new("/run/d.sock"));
        }
    }

    #[test]
    fn flags_override_the_file() {
        let file = settings("api-port: 1000\nnode-name: file\npod-security: baseline");
        let flags = Settings { api_port: Some(2000), ..Settings::default() };
        let config = flags.with_fallback(file).complete("host").expect("is valid");
        assert_eq!((config.api_port, config.node_name.as_str()), (2000, "file"));
        assert_eq!(config.pod_security, Some(Level::Baseline));
    }

    #[test]
    fn bad_values_are_named() {
        let why = |yaml: &str| settings(yaml).complete("host").expect_err("is bad").to_string();
        assert!(why("node-name: -x").starts_with("node-name \"-x\":"), "{}", why("node-name: -x"));
        assert!(why("pods: 10.0.0.0/28").contains("10.0.0.0/28"));
        assert!(why("services: 10.241.0.0/16").contains("overlaps"));
        assert!(why("allowed-unsafe-sysctls: [net.*, vm.swappiness]").contains("\"vm.swappiness\": not a namespaced"));
        assert!(why("devices: [zigbee=/dev/ttyUSB0]").contains("expected a resource name"));
        assert!(why("devices: [a.example/b=ttyUSB0]").contains("a path under /dev"));
        assert!(why("least-disk: 2GB").starts_with("least-disk \"2GB\": a size"));
        assert!(why("least-memory: -1").contains("a size"));
        assert!(why("mesh-port: 6443").contains("same port"));
        assert!(serde_yaml_ng::from_str::<Settings>("potato: 1").is_err());
    }
}
