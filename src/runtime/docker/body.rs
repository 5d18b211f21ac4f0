//! Builds Docker API request bodies from sandbox and container specs. Performs no I/O.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, ContainerUpdateBody, DeviceMapping, DeviceRequest, HealthConfig, HostConfig,
    HostConfigLogConfig, Mount, MountType, RestartPolicy, RestartPolicyNameEnum,
};

use skein_kubelet::action::{ContainerSpec, PodRef, ResourceSpec, SandboxSpec, labels};
use skein_kubelet::devices::{Device, DevicePart};

use crate::{PODS_CGROUP, PODS_SLICE, cgroup_parents};

/// The lowest memory limit that Docker accepts.
const MIN_MEMORY_BYTES: i64 = 6 << 20;
/// The kubelet's `cpuCFSQuotaPeriod`, in microseconds.
const CPU_PERIOD: i64 = 100_000;

/// The label by which a container opts out of Watchtower, which would replace it behind the kubelet's back.
const WATCHTOWER: &str = "com.centurylinklabs.watchtower.enable";

/// Value of [`labels::TYPE`] for a sandbox.
pub const SANDBOX: &str = "sandbox";
/// Value of [`labels::TYPE`] for an application container.
pub const CONTAINER: &str = "container";

/// The name of a pod's sandbox, as dockershim named it.
pub fn sandbox_name(pod: &PodRef) -> String {
    format!("k8s_POD_{}_{}_{}_0", pod.name, pod.namespace, pod.uid)
}

/// The name of a container, as dockershim named it. It includes the attempt, so each attempt can be created only once.
pub fn container_name(pod: &PodRef, container: &str, attempt: u32) -> String {
    format!("k8s_{container}_{}_{}_{}_{attempt}", pod.name, pod.namespace, pod.uid)
}

/// The label that all of a node's containers carry.
pub fn node_label(node: &str) -> String {
    format!("{}={node}", labels::NODE)
}

/// The label that all of a pod's containers carry.
pub fn pod_label(pod: &PodRef) -> String {
    format!("{}={}", labels::POD_UID, pod.uid)
}

/// Builds the pause container that holds a pod's namespaces.
pub fn sandbox(node: &str, pod: &PodRef, spec: &SandboxSpec, image: &str) -> ContainerCreateBody {
    let mut labels = pod_labels(node, pod, SANDBOX);
    if let Some(address) = spec.address {
        labels.insert(labels::ADDRESS.into(), address.to_string());
    }
    labels.extend(spec.runtime.clone().map(|handler| (labels::RUNTIME.into(), handler)));
    let host = HostConfig {
        network_mode: Some(if spec.address.is_some() { "none" } else { "host" }.into()),
        ipc_mode: Some("shareable".into()),
        sysctls: Some(spec.sysctls.iter().cloned().collect()),
        shm_size: spec.shm_size,
        cpu_shares: Some(2),
        // OOM-kill the sandbox last, since its death takes down the whole pod.
        oom_score_adj: Some(-998),
        readonly_rootfs: Some(true),
        cap_drop: Some(vec!["ALL".into()]),
        security_opt: Some(vec!["no-new-privileges".into()]),
        log_config: Some(HostConfigLogConfig { typ: Some("none".into()), config: None }),
        ..never_restarted()
    };
    ContainerCreateBody {
        image: Some(image.into()),
        entrypoint: Some(vec!["/pause".into()]),
        hostname: Some(spec.hostname.clone()),
        // The container still gets a network namespace, but Docker does not manage it. To set one up, even for network
        // `none`, Docker re-executes its own binary twice, which takes as long as the rest of the start.
        network_disabled: Some(spec.address.is_some()),
        labels: Some(labels),
        host_config: Some(host),
        ..Default::default()
    }
}

/// Builds a pod's container, which joins the namespaces of its sandbox.
pub fn container(
    node: &str,
    pod: &PodRef,
    spec: &ContainerSpec,
    sandbox: &str,
    mounts: Vec<Mount>,
) -> ContainerCreateBody {
    let mut labels: HashMap<_, _> = spec.metadata.labels.clone().into_iter().collect();
    labels.extend(pod_labels(node, pod, CONTAINER));
    labels.extend(spec.metadata.name.clone().map(|name| (labels::CHOSEN_NAME.into(), name)));
    labels.insert(labels::CONTAINER_NAME.into(), spec.name.clone());
    labels.insert(labels::ATTEMPT.into(), spec.attempt.to_string());
    labels.insert(labels::IMAGE.into(), spec.image.clone());
    labels.insert(labels::HASH.into(), spec.hash.clone());
    labels.insert(labels::TERMINATION_MESSAGE_PATH.into(), spec.termination_message_path.clone());
    let when = if spec.log_on_success { "always" } else { "true" };
    // Also if they are empty, since Docker takes every label that is not set from the image.
    labels.insert(labels::MESSAGE_FROM_LOG.into(), if spec.message_from_log { when } else { "" }.into());
    labels.insert(labels::DEVICES.into(), spec.devices.iter().map(Device::to_string).collect::<Vec<_>>().join(","));
    labels.insert(labels::PLUGIN_DEVICES.into(), serde_json::json!(spec.plugin_devices).to_string());
    // If an entrypoint is set, Docker ignores the image's command, which matches Kubernetes.
    let given = |words: &[String]| (!words.is_empty()).then(|| words.to_vec());
    ContainerCreateBody {
        image: Some(spec.image.clone()),
        entrypoint: given(&spec.command),
        cmd: given(&spec.args),
        working_dir: spec.working_dir.clone(),
        env: Some(spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        user: spec.security.user.clone(),
        open_stdin: Some(spec.stdin),
        stdin_once: Some(spec.stdin_once),
        tty: Some(spec.tty),
        labels: Some(labels),
        // An image's own health check would run beside the probes and mean nothing to Kubernetes.
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".into()]), ..Default::default() }),
        host_config: Some(container_host(spec, sandbox, mounts)),
        ..Default::default()
    }
}

/// Gives a container the namespaces that [`sandbox`] would have, instead of joining them.
pub fn own_namespaces(body: &mut ContainerCreateBody, hostname: &str, address: Ipv4Addr) {
    body.labels.get_or_insert_default().insert(labels::ADDRESS.into(), address.to_string());
    (body.hostname, body.network_disabled) = (Some(hostname.into()), Some(true));
    let host = body.host_config.get_or_insert_default();
    (host.network_mode, host.ipc_mode) = (Some("none".into()), Some("shareable".into()));
}

/// Makes a pause container hold the network namespace of the container `owner`, whose host name Docker gives it too.
pub fn join_network(body: &mut ContainerCreateBody, owner: &str) {
    (body.hostname, body.network_disabled) = (None, None);
    body.host_config.get_or_insert_default().network_mode = Some(format!("container:{owner}"));
}

fn container_host(spec: &ContainerSpec, sandbox: &str, mounts: Vec<Mount>) -> HostConfig {
    let (resources, security) = (&spec.resources, &spec.security);
    let join = Some(format!("container:{sandbox}"));
    let of_host = |wanted: bool| wanted.then(|| "host".to_owned());
    let ContainerUpdateBody { memory, memory_swap, cpu_period, cpu_quota, cpu_shares, .. } = limits(resources);
    HostConfig {
        network_mode: join.clone(),
        ipc_mode: of_host(security.host_ipc).or(join),
        pid_mode: of_host(security.host_pid).or(spec.pid_namespace_of.as_ref().map(|id| format!("container:{id}"))),
        mounts: Some(mounts),
        memory,
        memory_swap,
        cpu_period,
        cpu_quota,
        cpu_shares,
        oom_score_adj: resources.oom_score_adj,
        privileged: Some(security.privileged),
        readonly_rootfs: Some(security.read_only_root),
        cap_add: Some(security.add_capabilities.clone()),
        cap_drop: Some(security.drop_capabilities.clone()),
        group_add: Some(security.groups.iter().map(i64::to_string).collect()),
        security_opt: security.no_new_privileges.then(|| vec!["no-new-privileges".into()]),
        ..with_devices(&spec.devices, never_restarted())
    }
}

/// Builds the settings of a container's log.
pub fn log_config(driver: &str) -> HostConfigLogConfig {
    let options = [("max-size", "10m"), ("max-file", "2"), ("compress", "false")];
    let options = HashMap::from(options.map(|(name, value)| (name.into(), value.into())));
    HostConfigLogConfig { typ: Some(driver.into()), config: Some(options) }
}

fn with_devices(devices: &[Device], mut host: HostConfig) -> HostConfig {
    let mut gpus = Vec::new();
    for part in devices.iter().flat_map(|device| &device.parts).collect::<BTreeSet<_>>() {
        match part {
            DevicePart::Gpu(id) => gpus.push(id.clone()),
            DevicePart::Path(path) => host.devices.get_or_insert_default().push(DeviceMapping {
                path_on_host: Some(path.clone()),
                path_in_container: Some(path.clone()),
                cgroup_permissions: Some("rw".into()),
            }),
        }
    }
    if !gpus.is_empty() {
        let capabilities = Some(vec![vec!["gpu".into()]]);
        host.device_requests = Some(vec![DeviceRequest { device_ids: Some(gpus), capabilities, ..Default::default() }]);
    }
    host
}

/// Builds the limits of a container that can be updated while it runs.
pub fn limits(resources: &ResourceSpec) -> ContainerUpdateBody {
    let memory = resources.memory_limit.map(|bytes| bytes.max(MIN_MEMORY_BYTES));
    ContainerUpdateBody {
        memory,
        // Equal to the memory limit, which disables swap.
        memory_swap: memory,
        cpu_period: resources.nano_cpus.map(|_| CPU_PERIOD),
        cpu_quota: resources.nano_cpus.map(cpu_quota),
        cpu_shares: resources.cpu_shares,
        ..Default::default()
    }
}

/// Converts billionths of a core to a CFS quota in microseconds per period, clamped to the kernel's bounds. Docker's
/// `NanoCpus` rejects more cores than the host has, whereas such a quota simply has no effect.
fn cpu_quota(nano_cpus: i64) -> i64 {
    (nano_cpus / (1_000_000_000 / CPU_PERIOD)).clamp(1_000, 1 << 40)
}

/// Places a container under the cgroup of all pods or, for an at-most-once pod, under that pod's own, where the pod
/// fencer finds it.
pub fn with_cgroup_parent(
    body: ContainerCreateBody,
    at_most_once: Option<&PodRef>,
    systemd: bool,
) -> ContainerCreateBody {
    let [plain, slice] = at_most_once.map_or([PODS_CGROUP.into(), PODS_SLICE.into()], |pod| cgroup_parents(pod.uid));
    let parent = if systemd { slice.rsplit('/').next().unwrap_or_default().to_owned() } else { format!("/{plain}") };
    let host = HostConfig { cgroup_parent: Some(parent), ..body.host_config.unwrap_or_default() };
    ContainerCreateBody { host_config: Some(host), ..body }
}

/// Builds a bind mount of a host file or directory.
pub fn bind(source: &Path, target: &str, read_only: bool) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(source.display().to_string()),
        target: Some(target.into()),
        read_only: Some(read_only),
        ..Default::default()
    }
}

/// Disables Docker's restarts, which are the kubelet's job, and its init process, so that the container's command is
/// PID 1.
fn never_restarted() -> HostConfig {
    let no = RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None };
    HostConfig { restart_policy: Some(no), init: Some(false), ..Default::default() }
}

fn pod_labels(node: &str, pod: &PodRef, kind: &str) -> HashMap<String, String> {
    HashMap::from([
        (labels::NODE.into(), node.into()),
        (WATCHTOWER.into(), "false".into()),
        (labels::TYPE.into(), kind.into()),
        (labels::POD_UID.into(), pod.uid.to_string()),
        (labels::POD_NAME.into(), pod.name.clone()),
        (labels::POD_NAMESPACE.into(), pod.namespace.clone()),
    ])
}

#[cfg(test)]
mod tests {
    use skein_base::ids::Uid;
    use skein_kubelet::action::SecuritySpec;

    use super::*;

    fn pod() -> PodRef {
        PodRef { namespace: "shop".into(), name: "web".into(), uid: Uid::derived(&[b"x"]) }
    }

    fn spec() -> ContainerSpec {
        ContainerSpec {
            name: "nginx".into(),
            attempt: 3,
            hash: "h".into(),
            image: "nginx:1".into(),
            termination_message_path: "/dev/termination-log".into(),
            ..ContainerSpec::default()
        }
    }

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| (*w).into()).collect()
    }

    #[test]
    fn names_are_dockershims() {
        let uid = pod().uid;
        assert_eq!(container_name(&pod(), "nginx", 3), format!("k8s_nginx_web_shop_{uid}_3"));
        assert_eq!(sandbox_name(&pod()), format!("k8s_POD_web_shop_{uid}_0"));
    }

    #[test]
    fn command_and_args_map_to_entrypoint_and_cmd() {
        for (command, args, entrypoint, cmd) in [
            (&[][..], &[][..], None, None),
            (&["a"], &[], Some(words(&["a"])), None),
            (&[], &["b"], None, Some(words(&["b"]))),
            (&["a"], &["b"], Some(words(&["a"])), Some(words(&["b"]))),
        ] {
            let spec = ContainerSpec { command: words(command), args: words(args), ..spec() };
            let body = container("n", &pod(), &spec, "s", vec![]);
            assert_eq!((body.entrypoint, body.cmd), (entrypoint, cmd), "{command:?} {args:?}");
        }
    }

    #[test]
    fn limits_and_security_context_reach_docker() {
        let resources = ResourceSpec {
            memory_limit: Some(64 << 20),
            nano_cpus: Some(250_000_000),
            cpu_shares: Some(102),
            oom_score_adj: Some(1000),
        };
        let security = SecuritySpec {
            user: Some("1000:2000".into()),
            groups: vec![3000],
            read_only_root: true,
            add_capabilities: words(&["NET_ADMIN"]),
            drop_capabilities: words(&["ALL"]),
            no_new_privileges: true,
            ..SecuritySpec::default()
        };
        let body = container("n", &pod(), &ContainerSpec { resources, security, ..spec() }, "s", vec![]);
        assert_eq!(body.user.as_deref(), Some("1000:2000"));
        let host = body.host_config.unwrap();
        assert_eq!((host.memory, host.memory_swap), (Some(64 << 20), Some(64 << 20)));
        assert_eq!((host.cpu_quota, host.cpu_period, host.nano_cpus), (Some(25_000), Some(100_000), None));
        assert_eq!((host.cpu_shares, host.oom_score_adj), (Some(102), Some(1000)));
        assert_eq!((host.cap_add, host.cap_drop), (Some(words(&["NET_ADMIN"])), Some(words(&["ALL"]))));
        assert_eq!((host.readonly_rootfs, host.group_add), (Some(true), Some(words(&["3000"]))));
        assert_eq!(host.security_opt, Some(words(&["no-new-privileges"])));
        assert_eq!(host.network_mode.as_deref(), Some("container:s"));
    }

    #[test]
    fn out_of_range_limits_are_clamped() {
        for (cores, quota) in [(1_000_000, 1_000), (64_000_000_000, 6_400_000), (i64::MAX, 922_337_203_685_477)] {
            let resources = ResourceSpec { nano_cpus: Some(cores), memory_limit: Some(1), ..ResourceSpec::default() };
            let body = container("n", &pod(), &ContainerSpec { resources, ..spec() }, "s", vec![]);
            let host = body.host_config.unwrap();
            assert_eq!(host.cpu_quota, Some(quota.min(1 << 40)), "{cores}");
            assert_eq!((host.memory, host.memory_swap), (Some(6 << 20), Some(6 << 20)));
        }
    }

    #[test]
    fn all_pods_are_below_one_cgroup() {
        let (pod, uid) = (pod(), pod().uid.to_string());
        for (at_most_once, systemd, expected) in [
            (None, false, "/skein".to_owned()),
            (None, true, "skein.slice".to_owned()),
            (Some(&pod), false, format!("/skein/{uid}")),
            (Some(&pod), true, format!("skein-{}.slice", uid.replace('-', "_"))),
        ] {
            let body = with_cgroup_parent(ContainerCreateBody::default(), at_most_once, systemd);
            assert_eq!(body.host_config.unwrap().cgroup_parent, Some(expected));
        }
    }

    #[test]
    fn a_sandbox_carries_its_address() {
        let mut spec = SandboxSpec { address: Some([10, 240, 0, 5].into()), ..SandboxSpec::default() };
        let body = sandbox("n", &pod(), &spec, "pause");
        assert_eq!(body.labels.unwrap()[labels::ADDRESS], "10.240.0.5");
        assert_eq!((body.host_config.unwrap().network_mode, body.network_disabled), (Some("none".into()), Some(true)));

        spec.address = None;
        let body = sandbox("n", &pod(), &spec, "pause");
        assert!(!body.labels.unwrap().contains_key(labels::ADDRESS));
        assert_eq!((body.host_config.unwrap().network_mode, body.network_disabled), (Some("host".into()), Some(false)));
    }

    #[test]
    fn an_image_cannot_ask_for_its_log_as_the_message() {
        assert_eq!(container("n", &pod(), &spec(), "s", vec![]).labels.unwrap()[labels::MESSAGE_FROM_LOG], "");
    }
}
