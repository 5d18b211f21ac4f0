//! A service, and the parts that describe its container.

use serde_json::Value;

use skein_object::typed::{Entries, List, StringMap};

use super::{Attachment, Deploy, DeviceRequest, Mount, Port, Settings};

model! {
    /// A service.
    pub struct Service in "services.*" {
        "image" => image: Option<&'a str>,
        "container_name" => container_name: Option<&'a str>,
        "build" => build: Option<Build<'a>>,
        "pull_policy" => pull_policy: &'a str,
        "platform" => platform: &'a str,
        "runtime" => runtime: &'a str,
        "provider" => provider: &'a Value,
        "profiles" => profiles: List<'a, &'a str>,
        "attach" => attach: Option<bool>,
        "entrypoint" => entrypoint: &'a Value,
        "command" => command: &'a Value,
        "environment" => environment: Entries<'a, &'a Value>,
        "labels" => labels: Entries<'a, &'a Value>,
        "annotations" => annotations: Entries<'a, &'a Value>,
        "sysctls" => sysctls: Entries<'a, &'a Value>,
        "env_file" => env_file: List<'a, EnvFile<'a>>,
        "label_file" => label_file: List<'a, &'a str>,
        "working_dir" => working_dir: &'a str,
        "user" => user: &'a Value,
        "restart" => restart: &'a Value,
        "init" => init: bool,
        "stdin_open" => stdin_open: bool,
        "tty" => tty: bool,
        "stop_signal" => stop_signal: &'a str,
        "stop_grace_period" => stop_grace_period: &'a Value,
        "healthcheck" => healthcheck: Healthcheck<'a>,
        "pre_start" => pre_start: List<'a, Hook<'a>>,
        "post_start" => post_start: List<'a, Hook<'a>>,
        "pre_stop" => pre_stop: List<'a, Hook<'a>>,
        "depends_on" => depends_on: Entries<'a, Dependency<'a>>,
        "logging" => logging: Logging<'a>,
        "deploy" => deploy: Deploy<'a>,
        "scale" => scale: &'a Value,
        "network_mode" => network_mode: &'a str,
        "hostname" => hostname: &'a str,
        "domainname" => domainname: &'a str,
        "mac_address" => mac_address: &'a str,
        "networks" => networks: Entries<'a, Attachment<'a>>,
        "ports" => ports: List<'a, Port<'a>>,
        "expose" => expose: List<'a, &'a Value>,
        "links" => links: List<'a, &'a str>,
        "external_links" => external_links: List<'a, &'a str>,
        "extra_hosts" => extra_hosts: List<'a, &'a str>,
        "dns" => dns: &'a Value,
        "dns_search" => dns_search: &'a Value,
        "dns_opt" => dns_opt: &'a Value,
        "volumes" => volumes: List<'a, Mount<'a>>,
        "secrets" => secrets: List<'a, Mount<'a>>,
        "configs" => configs: List<'a, Mount<'a>>,
        "tmpfs" => tmpfs: List<'a, &'a str>,
        "volumes_from" => volumes_from: List<'a, &'a str>,
        "devices" => devices: List<'a, Device<'a>>,
        "device_cgroup_rules" => device_cgroup_rules: List<'a, &'a str>,
        "gpus" => gpus: List<'a, DeviceRequest<'a>>,
        "privileged" => privileged: bool,
        "read_only" => read_only: bool,
        "oom_kill_disable" => oom_kill_disable: bool,
        "use_api_socket" => use_api_socket: bool,
        "cap_add" => cap_add: List<'a, &'a str>,
        "cap_drop" => cap_drop: List<'a, &'a str>,
        "security_opt" => security_opt: List<'a, &'a str>,
        "group_add" => group_add: List<'a, &'a Value>,
        "pid" => pid: &'a str,
        "ipc" => ipc: &'a str,
        "uts" => uts: &'a str,
        "userns_mode" => userns_mode: &'a str,
        "cgroup" => cgroup: &'a str,
        "cpuset" => cpuset: &'a str,
        "cpus" => cpus: &'a Value,
        "cpu_period" => cpu_period: &'a Value,
        "cpu_quota" => cpu_quota: &'a Value,
        "cpu_shares" => cpu_shares: &'a Value,
        "mem_limit" => mem_limit: &'a Value,
        "mem_reservation" => mem_reservation: &'a Value,
        "mem_swappiness" => mem_swappiness: &'a Value,
        "memswap_limit" => memswap_limit: &'a Value,
        "shm_size" => shm_size: &'a Value,
        "oom_score_adj" => oom_score_adj: &'a Value,
        "pids_limit" => pids_limit: &'a Value,
        "blkio_config" => blkio_config: Blkio<'a>,
        "ulimits" => ulimits: Entries<'a, Ulimit<'a>>,
        "x-skein" => settings: Settings<'a>,
    }

    /// A service's `build`.
    pub struct Build in "services.*.build" {
        "context" => context: Option<&'a str>,
        "dockerfile" => dockerfile: Option<&'a str>,
        "dockerfile_inline" => dockerfile_inline: Option<&'a str>,
        "args" => args: &'a Value,
        "labels" => labels: &'a Value,
        "network" => network: &'a Value,
        "target" => target: &'a Value,
        "isolation" => isolation: &'a Value,
        "entitlements" => entitlements: &'a Value,
        "cache_from" => cache_from: &'a Value,
        "cache_to" => cache_to: &'a Value,
        "tags" => tags: &'a Value,
        "no_cache" => no_cache: &'a Value,
        "no_cache_filter" => no_cache_filter: &'a Value,
        "pull" => pull: &'a Value,
        "provenance" => provenance: &'a Value,
        "sbom" => sbom: &'a Value,
        "shm_size" => shm_size: &'a Value,
        "additional_contexts" => additional_contexts: StringMap<'a>,
        "platforms" => platforms: List<'a, &'a str>,
        "ssh" => ssh: List<'a, &'a str>,
        "extra_hosts" => extra_hosts: List<'a, &'a str>,
        "privileged" => privileged: bool,
        "secrets" => secrets: List<'a, Mount<'a>>,
        "ulimits" => ulimits: Entries<'a, Ulimit<'a>>,
    }

    /// An entry of `env_file`.
    pub struct EnvFile in "services.*.env_file.*" {
        "path" => path: &'a str,
        "format" => format: &'a str,
        "required" => required: Option<bool>,
    }

    /// A service's `healthcheck`.
    pub struct Healthcheck in "services.*.healthcheck" {
        "test" => test: List<'a, &'a Value>,
        "disable" => disable: bool,
        "interval" => interval: &'a Value,
        "timeout" => timeout: &'a Value,
        "start_period" => start_period: &'a Value,
        "start_interval" => start_interval: &'a Value,
        "retries" => retries: &'a Value,
    }

    /// A lifecycle hook.
    pub struct Hook in "services.*.pre_start.*" | "services.*.post_start.*" | "services.*.pre_stop.*" {
        "command" => command: &'a Value,
        "image" => image: &'a str,
        "working_dir" => working_dir: &'a str,
        "user" => user: &'a Value,
        "privileged" => privileged: bool,
        "per_replica" => per_replica: bool,
        "environment" => environment: Entries<'a, &'a Value>,
    }

    /// An entry of `depends_on`.
    pub struct Dependency in "services.*.depends_on.*" {
        "condition" => condition: &'a str,
        "required" => required: Option<bool>,
        "restart" => restart: bool,
    }

    /// A service's `logging`.
    pub struct Logging in "services.*.logging" {
        "driver" => driver: &'a str,
        "options" => options: Entries<'a, &'a Value>,
    }

    /// An entry of `devices`.
    pub struct Device in "services.*.devices.*" {
        "source" => source: &'a str,
        "target" => target: &'a str,
    }

    /// A service's `blkio_config`.
    pub struct Blkio in "services.*.blkio_config" {
        "weight" => weight: &'a Value,
    }

    /// An entry of `ulimits`, which is either one number or has both bounds.
    pub struct Ulimit in "services.*.ulimits.*" {
        "soft" => soft: &'a Value,
        "hard" => hard: &'a Value,
    }
}

impl<'a> Service<'a> {
    /// Lists the requests for GPUs and similar devices.
    pub fn device_requests(self) -> impl Iterator<Item = DeviceRequest<'a>> {
        self.gpus().chain(self.deploy().resources().reservations().devices())
    }

    /// Lists the aliases on all networks.
    pub fn aliases(self) -> impl Iterator<Item = &'a str> {
        self.networks().iter().flat_map(|(_, network)| network.aliases())
    }
}
