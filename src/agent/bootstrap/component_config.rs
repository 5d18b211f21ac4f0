//! Builds each component's configuration from the agent's settings and the node's identity.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use skein_api as api;

use skein_auth::trust::{Issuer, advertised};
use skein_config::{Config, DOMAIN, NODE_PORTS};
use skein_datapath::{firewall, process, proxy};
use skein_host::address_book::AddressBook;
use skein_host::open_files::FileBudgets;
use skein_host::pod_fencer::{self, DeadlineFile};
use skein_host::reserved_ports::HISTORY_FILE;
use skein_host::{address, host_info, links};
use skein_runtime::docker;
use skein_state::store;

use super::node_identity::BootState;

use skein_kubelet as kubelet;
use skein_node as node;
use skein_routing as routing;
use skein_volume_manager as volumes;

/// Maximum time a replaced data path keeps serving its existing connections.
const DRAIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(86_400);
/// The directory of the data paths' sockets.
pub(crate) const SOCKET_DIR: &str = "/run/skein-traffic";
/// Kubernetes' default limit of pods per node.
const MAX_PODS: u32 = 110;
/// Interval at which the GC watermark advances, if there is garbage to collect.
const GC_INTERVAL: std::time::Duration = std::time::Duration::from_secs(86_400);
/// Number of tombstones that triggers an early collection while all members are reachable. Each takes 1 KB of memory,
/// which adds up when objects are created and deleted by the thousand.
const EARLY_GC_TOMBSTONES: usize = 2_000;

/// Builds the node's configuration. `seeds` are addresses to try for members whose address is unknown.
pub fn node_config(config: &Config, boot: &BootState, address: Ipv4Addr, seeds: Vec<SocketAddrV4>) -> node::Config {
    let address = config.address.unwrap_or_else(|| address::of_node(address, boot.identity.pod_range));
    let store = store::Config {
        node: boot.node_id(),
        key: boot.key.clone(),
        tag: boot.identity.tag,
        incarnation: boot.vote.incarnation,
        seed: rand::random(),
        service_range: config.services,
        reserved_addresses: vec![config.dns_address(), config.api_address()],
        node_ports: NODE_PORTS.0..=NODE_PORTS.1,
        list_keys: skein_object::schema::list_map_keys,
    };
    let kubelet = kubelet::Config {
        node: config.node_name.clone(),
        pod_range: boot.identity.pod_range,
        host_address: address,
        dns: config.dns_address(),
        cluster_domain: DOMAIN.into(),
        upstream_dns: host_info::resolv_conf(config.dns_address()),
        max_pods: if boot.identity.witness { 0 } else { MAX_PODS },
        level: skein_base::features::FIRST_LEVEL,
        version: api::git_version(),
        port: config.api_port,
        machine: host_info::machine_ids(),
        issuer: Some(Issuer::new(boot.key.clone())),
        options: config.kubelet.clone(),
    };
    node::Config {
        name: config.node_name.clone(),
        address,
        api_port: config.api_port,
        api_address: config.api_address(),
        pod_range: boot.identity.pod_range,
        cluster: boot.cluster,
        settings: boot.settings.clone(),
        mesh_port: config.mesh_port,
        ballot: boot.vote.ballot.clone().unwrap_or_default(),
        registers: boot.registers.clone(),
        watermark_interval: GC_INTERVAL,
        tombstone_threshold: EARLY_GC_TOMBSTONES,
        leases: DeadlineFile::new(&config.data).read(),
        seeds,
        advertised_seeds: advertised_seeds(config, boot),
        advertised: config.advertised.clone(),
        discovered: Default::default(),
        level: skein_host::trial::level(),
        witness: boot.identity.witness,
        pod_security: config.pod_security,
        dir: std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone()),
        ca_certificate: boot.identity.ca_cert.clone(),
        store,
        kubelet,
        routing: routing::Config {
            node: config.node_name.clone(),
            cluster_domain: DOMAIN.into(),
            service_range: config.services,
        },
    }
}

/// Returns the advertised addresses to try for members without a Node: the one that this node joined through, those last
/// seen, then the rest of the join token's.
fn advertised_seeds(config: &Config, boot: &BootState) -> Vec<String> {
    let seen = AddressBook::read(&config.data).map(|book| book.peers).unwrap_or_default();
    let joined = &boot.identity.advertised_seeds;
    let all = joined.iter().take(1).chain(seen.iter().flat_map(|(_, peer)| &peer.advertised)).chain(joined);
    advertised::distinct(all.cloned().collect())
}

/// Returns a short id for naming this node's host resources. Several agents may share a host.
fn tag(boot: &BootState) -> String {
    hex::encode(&boot.node_id().0[..4])
}

pub(crate) fn registry_files(config: &Config) -> docker::RegistryFiles {
    docker::RegistryFiles {
        registries: config.registries.clone(),
        docker_config: config.kubelet_dir.join("config.json"),
    }
}

pub(crate) fn docker_config(config: &Config, boot: &BootState) -> docker::Config {
    docker::Config {
        socket: config.docker.clone(),
        dir: config.data.clone(),
        node: hex::encode(boot.node_id().0),
        bridge: format!("{}b{}", links::OWN_LINK_PREFIX, tag(boot)),
        pod_range: boot.identity.pod_range,
        pids_limit: config.pids_limit.or_else(host_info::default_pids_limit),
    }
}

pub(crate) fn volumes_config(config: &Config) -> volumes::Config {
    let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
    volumes::Config {
        node: config.node_name.clone(),
        data: absolute(&config.data),
        dir: absolute(&config.volumes),
        bandwidth: config.copy_bandwidth,
        min_free_disk: config.kubelet.min_free_disk,
        kubelet: absolute(&config.kubelet_dir),
        socket: pod_fencer::volumes_socket(&config.data),
    }
}

/// Builds the configuration of the proxy's network namespace.
fn namespace_config(config: &Config, boot: &BootState) -> proxy::NamespaceConfig {
    proxy::NamespaceConfig {
        link: format!("{}v{}", links::OWN_LINK_PREFIX, tag(boot)),
        network: links::link_network(boot.node_id()),
        service_range: config.services,
        pods: config.pods,
        own_pods: boot.identity.pod_range,
    }
}

fn proxy_config(config: &Config, boot: &BootState) -> proxy::Config {
    let FileBudgets { connections, flows, exits, .. } = FileBudgets::now();
    proxy::Config {
        connections,
        flows,
        exits,
        drain: DRAIN_TIMEOUT,
        reserved: vec![config.api_port, config.mesh_port],
        allows_ipv6: config.allows_ipv6,
        node: config.node_name.clone(),
        pods: config.pods,
        own_pods: boot.identity.pod_range,
        ..proxy::Config::default()
    }
}

pub(crate) fn data_path(config: &Config, boot: &BootState) -> std::io::Result<process::Setup> {
    let namespace = namespace_config(config, boot);
    // Named after the network namespace and Service range, which only one data path can own, so that a node finds a
    // conflicting one left by another node.
    let network = std::fs::metadata("/proc/thread-self/ns/net")?.ino();
    let ports_file = Some(std::path::absolute(config.data.join(HISTORY_FILE))?);
    Ok(process::Setup {
        key: boot.key.to_bytes(),
        identity: std::path::absolute(config.data.join(skein_disk::identity::IDENTITY))?,
        socket: format!("{SOCKET_DIR}/{network}-{}", config.services.network()).into(),
        domain: DOMAIN.into(),
        firewall: firewall::Config {
            table: format!("skein-{}", tag(boot)),
            bridge: docker_config(config, boot).bridge,
            link: namespace.link.clone(),
            proxy: namespace.inside_address(),
            tunnel: format!("{}t{}", links::OWN_LINK_PREFIX, tag(boot)),
            pods: config.pods,
            own_pods: boot.identity.pod_range,
            services: config.services,
            dns: config.dns_address(),
            mesh_port: Some(config.mesh_port),
        },
        namespace,
        proxy: proxy::Config { access_log: access_log(config)?, ports_file, ..proxy_config(config, boot) },
        log_json: config.log_json,
    })
}

/// Returns the access log's path. The default is under `/run`, because a line per request would wear out an SD card.
fn access_log(config: &Config) -> std::io::Result<Option<PathBuf>> {
    match &config.access_log {
        Some(off) if off.as_os_str() == "off" => Ok(None),
        Some(file) => std::path::absolute(file).map(Some),
        None => {
            let dir = pod_fencer::runtime_dir(&config.data);
            std::fs::create_dir_all(&dir).map(|()| Some(dir.join("access.log")))
        }
    }
}
