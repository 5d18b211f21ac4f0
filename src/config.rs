//! The agent's settings: file < environment < flags, parsed into types once.

pub mod typed;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ipnet::Ipv4Net;
use serde::Deserialize;

use skein_kubelet as kubelet;
use skein_object::pod_security::Level;
use skein_object::{Quantity, sysctl};
use skein_routing::addresses::Pool;
use skein_routing::certificates::LETS_ENCRYPT;

/// Where the API listens if nothing else is said.
pub const API_PORT: u16 = 6443;
/// Where other members reach this node if nothing else is said.
pub const MESH_PORT: u16 = 7443;
/// The data folder if nothing else is said.
pub const DATA: &str = "/var/lib/skein";
/// The file with settings that is read if it is there, and no other is named.
pub const FILE: &str = "/etc/skein/config.yaml";
/// Pods of all nodes live here.
pub const PODS: &str = "10.240.0.0/12";
/// Services live here.
pub const SERVICES: &str = "10.96.0.0/16";
/// The bits of a node's pod range.
pub const NODE_PREFIX: u8 = 24;
/// Docker's socket if nothing else is said.
pub const DOCKER: &str = "/var/run/docker.sock";
/// MiB of each of the two files of the audit log if nothing else is said.
pub const AUDIT_LOG: u32 = 10;
/// Pods are evicted when less memory is left, if nothing else is said: upstream's.
pub const LEAST_MEMORY: &str = "100Mi";
/// Seconds that pods have when the machine is shut down, if nothing else is said: some systems give a unit 45.
pub const SHUTDOWN_GRACE: u32 = 30;
/// What is sent of volumes in a second if nothing else is said: a sixth of a gigabit link.
pub const COPY_BANDWIDTH: &str = "20Mi";
/// The folder that the manifests of CSI drivers name.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";
/// NodePorts, first and last.
pub const NODE_PORTS: (u16, u16) = (30_000, 32_767);
/// The domain of Services' names.
pub const DOMAIN: &str = "cluster.local";

/// Where a machine's key is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum KeyPlace {
    /// In the file `identity`
    File,
    /// In a credential of systemd, which this installation alone opens
    Host,
    /// In one that this machine's TPM alone opens
    Tpm,
}

/// The builds that a node accepts from `agent upgrade`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum AcceptBuilds {
    /// Any that a trusted member sends
    #[default]
    Any,
    /// Only those signed with a release key, and no older version
    Signed,
}

/// What a user may say; all of it may be left out. The same names in the file, the environment and on the line.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    /// Folder for all that must survive a restart [default: /var/lib/skein]
    #[arg(long, env = "SKEIN_DATA", value_name = "FOLDER")]
    pub data: Option<PathBuf>,
    /// This node's name [default: the host's name]
    #[arg(long, env = "SKEIN_NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// This host's address [default: the one that leads to the outside]
    #[arg(long, env = "SKEIN_ADDRESS", value_name = "IP")]
    pub address: Option<Ipv4Addr>,
    /// Serve the API and the mesh at this address only; it is this host's address then [default: at all]
    #[arg(long, env = "SKEIN_LISTEN", value_name = "IP")]
    pub listen: Option<Ipv4Addr>,
    /// Where to keep this machine's key from now on [default: where it is; a new one in the file]
    #[arg(long, env = "SKEIN_KEY_IN", value_name = "PLACE")]
    pub key_in: Option<KeyPlace>,
    /// Which builds this node accepts from `agent upgrade` [default: any]
    #[arg(long, env = "SKEIN_ACCEPT_BUILDS", value_name = "WHICH")]
    pub accept_builds: Option<AcceptBuilds>,
    /// Minisign public keys of releases, or absolute paths of their files [default: those built in]
    #[arg(long, env = "SKEIN_RELEASE_KEY", value_name = "KEY|FILE", value_delimiter = ',')]
    #[serde(default, deserialize_with = "typed::list")]
    pub release_key: Option<Vec<String>>,
    /// More names or addresses by which kubectl may call this node, such as nas.home.example
    #[arg(long, env = "SKEIN_API_NAME", value_name = "NAMES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "typed::list")]
    pub api_name: Option<Vec<String>>,
    /// Port of the Kubernetes API [default: 6443]
    #[arg(long, env = "SKEIN_API_PORT", value_name = "PORT")]
    #[serde(default, deserialize_with = "typed::number")]
    pub api_port: Option<u16>,
    /// Port at which the other members reach this node [default: 7443]
    #[arg(long, env = "SKEIN_MESH_PORT", value_name = "PORT")]
    #[serde(default, deserialize_with = "typed::number")]
    pub mesh_port: Option<u16>,
    /// Range of all pods; each node takes a /24 of it [default: 10.240.0.0/12]
    #[arg(long, env = "SKEIN_PODS", value_name = "CIDR")]
    pub pods: Option<Ipv4Net>,
    /// Range of all Services [default: 10.96.0.0/16]
    #[arg(long, env = "SKEIN_SERVICES", value_name = "CIDR")]
    pub services: Option<Ipv4Net>,
    /// Docker's socket [default: /var/run/docker.sock]
    #[arg(long, env = "SKEIN_DOCKER", value_name = "PATH")]
    pub docker: Option<PathBuf>,
    /// MiB of each of the two files of the audit log; 0 for none [default: 10]
    #[arg(long, env = "SKEIN_AUDIT_LOG", value_name = "MIB")]
    #[serde(default, deserialize_with = "typed::number")]
    pub audit_log: Option<u32>,
    /// What pods may ask for where their namespace does not say, in the whole cluster: privileged, baseline or restricted
    #[arg(long, env = "SKEIN_POD_SECURITY", value_name = "LEVEL")]
    pub pod_security: Option<Level>,
    /// Settings of the kernel that pods may have here beyond the safe ones, such as net.core.somaxconn,kernel.msg*
    #[arg(long, env = "SKEIN_ALLOWED_UNSAFE_SYSCTLS", value_name = "NAMES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "typed::list")]
    pub allowed_unsafe_sysctls: Option<Vec<String>>,
    /// Most processes and threads of a container; 0 for no limit [default: a quarter of the kernel's]
    #[arg(long, env = "SKEIN_PIDS_LIMIT", value_name = "NUMBER")]
    #[serde(default, deserialize_with = "typed::number")]
    pub pids_limit: Option<u32>,
    /// Devices that pods may ask for, such as example.com/zigbee=/dev/ttyUSB0,nvidia.com/gpu=gpu:0
    #[arg(long, env = "SKEIN_DEVICES", value_name = "RESOURCE=PATH", value_delimiter = ',')]
    #[serde(default, deserialize_with = "typed::list")]
    pub devices: Option<Vec<String>>,
    /// Evict pods when less memory is left; 0 for never [default: 100Mi]
    #[arg(long, env = "SKEIN_LEAST_MEMORY", value_name = "SIZE")]
    pub least_memory: Option<String>,
    /// Evict pods when less of a disk is left; 0 for never [default: a twentieth of it, 1Gi at most]
    #[arg(long, env = "SKEIN_LEAST_DISK", value_name = "SIZE")]
    pub least_disk: Option<String>,
    /// How long pods may take to stop when the machine is shut down; 0 leaves that to Docker [default: 30]
    #[arg(long, env = "SKEIN_SHUTDOWN_GRACE", value_name = "SECONDS")]
    #[serde(default, deserialize_with = "typed::number")]
    pub shutdown_grace: Option<u32>,
    /// Folder of manifests of pods that this machine runs by itself
    #[arg(long, env = "SKEIN_STATIC_PODS", value_name = "FOLDER")]
    pub static_pods: Option<PathBuf>,
    /// Folder for the data of claims, their copies and snapshots [default: volumes, in the data folder]
    #[arg(long, env = "SKEIN_VOLUMES", value_name = "FOLDER")]
    pub volumes: Option<PathBuf>,
    /// Bytes a second that this node sends of volumes; 0 for no limit [default: 20Mi]
    #[arg(long, env = "SKEIN_COPY_BANDWIDTH", value_name = "SIZE")]
    pub copy_bandwidth: Option<String>,
    /// Folder in which CSI drivers register and mount [default: /var/lib/kubelet]
    #[arg(long, env = "SKEIN_KUBELET_DIR", value_name = "FOLDER")]
    pub kubelet_dir: Option<PathBuf>,
    /// Free addresses of the LAN for load balancers and gateways, such as 192.0.2.240-192.0.2.250 [default: the nodes' own]
    #[arg(long, env = "SKEIN_LAN_ADDRESSES", value_name = "RANGES", value_delimiter = ',')]
    #[serde(default, deserialize_with = "typed::list")]
    pub lan_addresses: Option<Vec<String>>,
    /// Get the certificates that Ingresses and Gateways lack, agreeing to the server's terms: letsencrypt, or a directory's URL
    #[arg(long, env = "SKEIN_ACME", value_name = "SERVER")]
    pub acme: Option<String>,
    /// Where the gateway notes requests, or off [default: /run/skein-*/access.log]
    #[arg(long, env = "SKEIN_ACCESS_LOG", value_name = "FILE")]
    pub access_log: Option<PathBuf>,
    /// Leave new nodes and load balancers to a cloud controller manager
    #[arg(long, env = "SKEIN_CLOUD_PROVIDER", value_name = "external")]
    pub cloud_provider: Option<String>,
}

/// The settings, complete and checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The data folder.
    pub data: PathBuf,
    /// This node's name: an RFC 1123 subdomain.
    pub node_name: String,
    /// The host's address; `None` to find it.
    pub address: Option<Ipv4Addr>,
    /// Where API and mesh are served; unspecified: at all addresses.
    pub listen: Ipv4Addr,
    /// Where this machine's key is to be moved.
    pub key_in: Option<KeyPlace>,
    /// The builds that this node accepts.
    pub accept_builds: AcceptBuilds,
    /// Public keys of releases, or their files; empty for those built in.
    pub release_keys: Vec<String>,
    /// More names and addresses of the API.
    pub api_names: Vec<String>,
    /// The API's port.
    pub api_port: u16,
    /// The port at which the other members reach this node.
    pub mesh_port: u16,
    /// The range of all pods, at least as wide as one node's.
    pub pods: Ipv4Net,
    /// The range of all Services.
    pub services: Ipv4Net,
    /// Docker's socket.
    pub docker: PathBuf,
    /// The most MiB of each of the two files of the audit log; 0 for none.
    pub audit_log: u32,
    /// What the cluster's default Pod Security Standard is raised to.
    pub pod_security: Option<Level>,
    /// The most processes of a container, 0 for no limit; `None` to go by the kernel's.
    pub pids_limit: Option<u32>,
    /// How long pods may take to stop when the machine is shut down.
    pub shutdown_grace: Duration,
    /// Where the manifests of static pods are.
    pub static_pods: Option<PathBuf>,
    /// Where volumes are kept.
    pub volumes: PathBuf,
    /// Bytes a second that are sent of them; 0 for no limit.
    pub copy_bandwidth: u64,
    /// Where CSI drivers expect a kubelet's files.
    pub kubelet_dir: PathBuf,
    /// Ranges for load balancers, with commas between them.
    pub lan_addresses: String,
    /// The directory of an ACME server.
    pub acme: Option<String>,
    /// Where the gateway notes requests, as it was given.
    pub access_log: Option<PathBuf>,
    /// Whether logs are written as JSON.
    pub log_json: bool,
    /// What is said about pods on this machine.
    pub kubelet: kubelet::Options,
    /// What of this was not left to a default. A node that is a member has the rest from its cluster.
    pub given: Given,
}

/// Settings that a cluster knows too, as far as they were given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    /// The node's name.
    pub node_name: Option<String>,
    /// The range of all pods.
    pub pods: Option<Ipv4Net>,
    /// The range of all Services.
    pub services: Option<Ipv4Net>,
}

/// Why settings do not do.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("config file {path}: {error}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: std::io::Error,
    },
    /// The file is not understood.
    #[error("config file {path}: {error}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// Where and why.
        error: serde_yaml_ng::Error,
    },
    /// A value does not do.
    #[error("{setting} {value:?}: {reason}")]
    Bad {
        /// The setting.
        setting: &'static str,
        /// Its value.
        value: String,
        /// Why not.
        reason: &'static str,
    },
}

impl Settings {
    /// Reads settings from a YAML file.
    ///
    /// # Errors
    /// [`ConfigError::Unreadable`], [`ConfigError::Malformed`].
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = typed::text(path).map_err(|error| ConfigError::Unreadable { path: path.to_owned(), error })?;
        serde_yaml_ng::from_str::<Option<Self>>(&text)
            .map(Option::unwrap_or_default)
            .map_err(|error| ConfigError::Malformed { path: path.to_owned(), error })
    }

    /// Takes from `weaker` what is left out here.
    #[must_use]
    pub fn over(self, weaker: Settings) -> Settings {
        Settings {
            data: self.data.or(weaker.data),
            node_name: self.node_name.or(weaker.node_name),
            address: self.address.or(weaker.address),
            listen: self.listen.or(weaker.listen),
            key_in: self.key_in.or(weaker.key_in),
            accept_builds: self.accept_builds.or(weaker.accept_builds),
            release_key: self.release_key.or(weaker.release_key),
            api_name: self.api_name.or(weaker.api_name),
            api_port: self.api_port.or(weaker.api_port),
            mesh_port: self.mesh_port.or(weaker.mesh_port),
            pods: self.pods.or(weaker.pods),
            services: self.services.or(weaker.services),
            docker: self.docker.or(weaker.docker),
            audit_log: self.audit_log.or(weaker.audit_log),
            pod_security: self.pod_security.or(weaker.pod_security),
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls.or(weaker.allowed_unsafe_sysctls),
            pids_limit: self.pids_limit.or(weaker.pids_limit),
            devices: self.devices.or(weaker.devices),
            least_memory: self.least_memory.or(weaker.least_memory),
            least_disk: self.least_disk.or(weaker.least_disk),
            shutdown_grace: self.shutdown_grace.or(weaker.shutdown_grace),
            static_pods: self.static_pods.or(weaker.static_pods),
            volumes: self.volumes.or(weaker.volumes),
            copy_bandwidth: self.copy_bandwidth.or(weaker.copy_bandwidth),
            kubelet_dir: self.kubelet_dir.or(weaker.kubelet_dir),
            lan_addresses: self.lan_addresses.or(weaker.lan_addresses),
            acme: self.acme.or(weaker.acme),
            access_log: self.access_log.or(weaker.access_log),
            cloud_provider: self.cloud_provider.or(weaker.cloud_provider),
        }
    }

    /// Fills in the defaults and checks the whole. `host_name` names the node if nothing else does.
    ///
    /// # Errors
    /// [`ConfigError::Bad`].
    pub fn complete(self, host_name: &str) -> Result<Config, ConfigError> {
        let range = |given: Option<Ipv4Net>, default: &str| {
            given.unwrap_or_else(|| default.parse().expect("the default is a range")).trunc()
        };
        let given = Given {
            node_name: self.node_name.clone(),
            pods: self.pods.map(|range| range.trunc()),
            services: self.services.map(|range| range.trunc()),
        };
        let config = Config {
            given,
            kubelet: self.kubelet()?,
            volumes: self.volumes.unwrap_or_else(|| self.data.as_deref().unwrap_or(DATA.as_ref()).join("volumes")),
            copy_bandwidth: size("copy-bandwidth", self.copy_bandwidth.as_deref().unwrap_or(COPY_BANDWIDTH))?,
            kubelet_dir: self.kubelet_dir.unwrap_or_else(|| KUBELET_DIR.into()),
            data: self.data.unwrap_or_else(|| DATA.into()),
            node_name: self.node_name.unwrap_or_else(|| host_name.to_ascii_lowercase()),
            address: self.address.or(self.listen.filter(|listen| !listen.is_unspecified())),
            listen: self.listen.unwrap_or(Ipv4Addr::UNSPECIFIED),
            key_in: self.key_in,
            accept_builds: self.accept_builds.unwrap_or_default(),
            release_keys: self.release_key.unwrap_or_default(),
            api_names: self.api_name.unwrap_or_default(),
            api_port: self.api_port.unwrap_or(API_PORT),
            mesh_port: self.mesh_port.unwrap_or(MESH_PORT),
            pods: range(self.pods, PODS),
            services: range(self.services, SERVICES),
            docker: self.docker.unwrap_or_else(|| DOCKER.into()),
            audit_log: self.audit_log.unwrap_or(AUDIT_LOG),
            pod_security: self.pod_security,
            pids_limit: self.pids_limit,
            shutdown_grace: Duration::from_secs(self.shutdown_grace.unwrap_or(SHUTDOWN_GRACE).into()),
            static_pods: self.static_pods,
            lan_addresses: self.lan_addresses.unwrap_or_default().join(","),
            acme: self.acme.map(|server| if server == "letsencrypt" { LETS_ENCRYPT.into() } else { server }),
            access_log: self.access_log,
            log_json: false,
        };
        config.check()?;
        Ok(config)
    }

    fn kubelet(&self) -> Result<kubelet::Options, ConfigError> {
        let bad = |setting, value: &str, reason| ConfigError::Bad { setting, value: value.to_owned(), reason };
        let sysctls = self.allowed_unsafe_sysctls.clone().unwrap_or_default();
        if let Some(name) = sysctls.iter().find(|name| sysctl::namespace(name).is_none()) {
            return Err(bad("allowed-unsafe-sysctls", name, "no pod has that for itself: set it on the host"));
        }
        if let Some(provider) = self.cloud_provider.as_ref().filter(|provider| *provider != "external") {
            return Err(bad("cloud-provider", provider, "only external is known"));
        }
        let devices = self.devices.iter().flatten().map(|text| text.parse().map_err(|why| bad("devices", text, why)));
        Ok(kubelet::Options {
            sysctls,
            external_cloud: self.cloud_provider.is_some(),
            devices: devices.collect::<Result<_, _>>()?,
            least_memory: size("least-memory", self.least_memory.as_deref().unwrap_or(LEAST_MEMORY))?,
            least_disk: self.least_disk.as_deref().map(|text| size("least-disk", text)).transpose()?,
        })
    }
}

impl Config {
    fn check(&self) -> Result<(), ConfigError> {
        let bad = |setting, value: String, reason| Err(ConfigError::Bad { setting, value, reason });
        if !is_node_name(&self.node_name) {
            let reason =
                "a node name has lower-case letters, digits, '-' and '.', and begins and ends with a letter or digit";
            return bad("node-name", self.node_name.clone(), reason);
        }
        if let Some(server) =
            self.acme.as_ref().filter(|url| !url::Url::parse(url).is_ok_and(|url| url.scheme() == "https"))
        {
            return bad("acme", server.clone(), "it takes letsencrypt, or a URL that begins with https://");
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
            return bad("listen", self.listen.to_string(), "others would look for this node at --address");
        }
        if let Some(name) = self.api_names.iter().find(|name| !is_api_name(&name.to_ascii_lowercase())) {
            return bad("api-name", name.clone(), "it is no address, nor a name such as nas.home.example");
        }
        // The service runs in another directory than `agent install` did. Minisign's keys begin with RW.
        let is_usable = |key: &str| key.is_empty() || key.starts_with("RW") || key.starts_with('/');
        if let Some(key) = self.release_keys.iter().find(|key| !is_usable(key)) {
            return bad("release-key", key.clone(), "it is no minisign public key, nor an absolute path");
        }
        if self.mesh_port == self.api_port {
            return bad("mesh-port", self.mesh_port.to_string(), "the API has the same port");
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

    /// Returns the share of the node with number `index`. `None` past the end of the range.
    pub fn pod_range(&self, index: u32) -> Option<Ipv4Net> {
        self.pods.subnets(NODE_PREFIX).ok()?.nth(usize::try_from(index).ok()?)
    }

    /// Returns the address of the `kubernetes` Service: the first of the range.
    pub fn api_address(&self) -> Ipv4Addr {
        nth_address(self.services, 1)
    }

    /// Returns the address of the cluster's DNS: the tenth of the range.
    pub fn dns_address(&self) -> Ipv4Addr {
        nth_address(self.services, 10)
    }
}

fn size(setting: &'static str, text: &str) -> Result<u64, ConfigError> {
    let size = text.parse::<Quantity>().ok().filter(|size| size.is_whole());
    let bad = ConfigError::Bad { setting, value: text.to_owned(), reason: "a size is written like 500Mi or 2Gi" };
    size.and_then(|size| size.value().try_into().ok()).ok_or(bad)
}

fn nth_address(range: Ipv4Net, n: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(range.network()) + n)
}

/// Tells whether a certificate can have a name or an address.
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
        let config = Settings::default().complete("Pi-1").expect("does");
        assert_eq!(config.node_name, "pi-1");
        assert_eq!(config.api_address().to_string(), "10.96.0.1");
        assert_eq!(config.dns_address().to_string(), "10.96.0.10");
        assert_eq!(config.pod_range(1).map(|r| r.to_string()).as_deref(), Some("10.240.1.0/24"));
    }

    #[test]
    fn flags_beat_the_file() {
        let file = settings("api-port: 1000\nnode-name: file\npod-security: baseline");
        let flags = Settings { api_port: Some(2000), ..Settings::default() };
        let config = flags.over(file).complete("host").expect("does");
        assert_eq!((config.api_port, config.node_name.as_str()), (2000, "file"));
        assert_eq!(config.pod_security, Some(Level::Baseline));
    }

    #[test]
    fn bad_values_are_named() {
        let why = |yaml: &str| settings(yaml).complete("host").expect_err("is bad").to_string();
        assert!(why("node-name: -x").starts_with("node-name \"-x\":"), "{}", why("node-name: -x"));
        assert!(why("pods: 10.0.0.0/28").contains("10.0.0.0/28"));
        assert!(why("services: 10.241.0.0/16").contains("overlaps"));
        assert!(why("allowed-unsafe-sysctls: [net.*, vm.swappiness]").contains("\"vm.swappiness\": no pod"));
        assert!(why("devices: [zigbee=/dev/ttyUSB0]").contains("named like"));
        assert!(why("devices: [a.example/b=ttyUSB0]").contains("below /dev"));
        assert!(why("least-disk: 2GB").starts_with("least-disk \"2GB\": a size"));
        assert!(why("least-memory: -1").contains("a size"));
        assert!(why("mesh-port: 6443").contains("same port"));
        assert!(serde_yaml_ng::from_str::<Settings>("potato: 1").is_err());
    }
}
