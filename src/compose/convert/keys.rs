//! The table of the Compose specification's keys. A key that is set and is not converted gets a warning.

use serde_json::Value;

use super::context::Context;
use super::value::{entries, is_set};

/// The fate of a key and of everything below it that has no row of its own.
#[derive(Clone, Copy)]
enum Handling {
    /// Another module converts it, and warns about the values that it cannot.
    Converted,
    /// The loader or the command uses it, or it has no effect under Compose on Linux either.
    Inert,
    /// Each key below it has its own row.
    Nested,
    /// It has no effect, for a reason that leaves the project's meaning intact.
    Noted(&'static str),
    /// It has no equivalent.
    Lost(&'static str),
}

use Handling::{Converted, Inert, Lost, Nested, Noted};

const SWARM_ONLY: Handling = Noted("only Swarm uses it");

/// The keys by their parent's path, without list indexes and the names of services, volumes, secrets and configs.
const KEYS: &[(&str, &str, Handling)] = &[
    ("services", "annotations cap_add cap_drop cgroup command cpu_period cpu_quota cpu_shares cpus cpuset", Converted),
    ("services", "depends_on device_cgroup_rules devices entrypoint environment gpus group_add image init", Converted),
    ("services", "ipc labels logging mem_limit mem_reservation mem_swappiness memswap_limit", Converted),
    ("services", "oom_kill_disable oom_score_adj pid pids_limit platform privileged pull_policy read_only", Converted),
    ("services", "restart runtime scale security_opt shm_size stdin_open stop_grace_period stop_signal", Converted),
    ("services", "sysctls tmpfs tty ulimits user userns_mode uts volumes_from working_dir", Converted),
    ("services", "container_name dns dns_opt dns_search domainname expose external_links extra_hosts", Converted),
    ("services", "hostname links mac_address network_mode networks ports", Converted),
    ("services", "attach build env_file extends label_file profiles cpu_count cpu_percent credential_spec", Inert),
    ("services", "isolation", Inert),
    ("services", "blkio_config configs deploy healthcheck post_start pre_start pre_stop secrets volumes", Nested),
    ("services", "develop", Noted("only `docker compose watch` uses it")),
    ("services", "cgroup_parent", Lost("a pod's containers are in the pod's cgroup")),
    ("services", "cpu_rt_period cpu_rt_runtime", Lost("pods have no real-time CPU budget")),
    ("services", "models", Lost("the cluster has no model runner")),
    ("services", "pull_refresh_after", Lost("an image is pulled again only by `agent compose pull`")),
    ("services", "storage_opt", Lost("a pod has no storage driver options")),
    ("services", "use_api_socket", Lost("mount the Docker socket to give a pod its node's Docker")),
    ("services.blkio_config", "weight", Converted),
    ("services.configs", "source target uid gid mode", Converted),
    ("services.secrets", "source target uid gid mode", Converted),
    ("services.deploy", "endpoint_mode labels mode replicas", Converted),
    ("services.deploy", "placement resources restart_policy update_config", Nested),
    ("services.deploy", "rollback_config", SWARM_ONLY),
    ("services.deploy.placement", "constraints max_replicas_per_node preferences", Converted),
    ("services.deploy.resources", "limits reservations", Nested),
    ("services.deploy.resources.limits", "cpus memory pids", Converted),
    ("services.deploy.resources.reservations", "cpus devices memory", Converted),
    ("services.deploy.resources.reservations", "generic_resources", SWARM_ONLY),
    ("services.deploy.restart_policy", "condition max_attempts", Converted),
    ("services.deploy.restart_policy", "delay window", SWARM_ONLY),
    ("services.deploy.update_config", "delay failure_action monitor order parallelism", Converted),
    ("services.deploy.update_config", "max_failure_ratio", SWARM_ONLY),
    ("services.healthcheck", "disable interval retries start_interval start_period test timeout", Converted),
    ("services.post_start", "command environment working_dir", Converted),
    ("services.pre_stop", "command environment working_dir", Converted),
    ("services.post_start", "user privileged", Lost("a hook runs with the rights of its container")),
    ("services.pre_stop", "user privileged", Lost("a hook runs with the rights of its container")),
    ("services.pre_start", "command environment image per_replica privileged user working_dir", Converted),
    ("services.volumes", "image read_only source target type", Converted),
    ("services.volumes", "consistency", Inert),
    ("services.volumes", "bind tmpfs volume", Nested),
    ("services.volumes.bind", "create_host_path propagation recursive", Converted),
    ("services.volumes.bind", "selinux", Noted("where Docker enforces SELinux, label the path with chcon")),
    ("services.volumes.tmpfs", "mode size", Converted),
    ("services.volumes.volume", "labels nocopy subpath", Converted),
    ("volumes", "driver driver_opts external labels name", Converted),
    ("secrets", "content environment external file labels name", Converted),
    ("configs", "content environment external file labels name", Converted),
];

/// Warns about every key of the services, volumes, secrets and configs that is not converted.
pub fn check(cx: &mut Context<'_>) {
    let model = &cx.project.model;
    for section in ["services", "volumes", "secrets", "configs"] {
        for (name, spec) in entries(&model[section]) {
            walk(cx, &[section, name], section, spec);
        }
    }
}

fn walk(cx: &mut Context<'_>, path: &[&str], parent: &str, value: &Value) {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        walk(cx, &[path, &[&index.to_string()]].concat(), parent, item);
    }
    for (key, value) in entries(value).into_iter().filter(|(key, value)| is_set(value) && !key.starts_with("x-")) {
        let (path, dotted) = ([path, &[key]].concat(), format!("{parent}.{key}"));
        let message = |reason: &str| {
            let (section, key) = dotted.split_once('.').unwrap_or_default();
            format!("{} {:?}: {} is ignored: {reason}", section.trim_end_matches('s'), path[1], key.escape_debug())
        };
        let row = KEYS.iter().find(|(of, keys, _)| *of == parent && keys.split(' ').any(|known| known == key));
        match row.map_or(Lost("it has no equivalent in a cluster"), |row| row.2) {
            Converted | Inert => {}
            Nested => walk(cx, &path, &dotted, value),
            Noted(reason) => cx.note(&path, message(reason)),
            Lost(reason) => cx.warn(&path, message(reason)),
        }
    }
}
