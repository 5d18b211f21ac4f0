//! Pods that have a node, but whose containers do not start.

use std::time::Duration;

use serde_json::Value;

use skein_object::container_options::{DEPENDENCY_FAILED, WAITING};
use skein_object::kinds::{CONFIG_MAP, SECRET};
use skein_object::{Key, Kind};

use super::scheduling::claim_fault;
use super::subject::{Container, Pod};
use crate::text::{self, items, string};
use crate::why::workloads::cause::{BLOCKED, Cause, STARTING, ask, between, has_any, kubectl, some_of};
use crate::why::workloads::owners;

/// Time that a node gets to create a pod's network, volumes and containers.
const START_GRACE: Duration = Duration::from_secs(120);
/// Time that an image pull or an init container may take.
pub const WORK_GRACE: Duration = Duration::from_secs(300);
/// Time that the leader gets to grant a run-lease, which includes the expiry of an earlier one.
const LEASE_GRACE: Duration = Duration::from_secs(45);
/// Time that a volume gets to be created, moved or attached.
const MOUNT_GRACE: Duration = Duration::from_secs(30);

/// Explains a container that the kubelet or the runtime refuses to create.
pub fn refused(pod: &Pod<'_>, container: &Container<'_>) -> Option<Cause> {
    let (waiting, message) = container.waiting();
    let cause = match waiting {
        "CreateContainerConfigError" => {
            missing_source(pod, message).unwrap_or_else(|| bad_config(pod, container, message))
        }
        "CreateContainerError" | "RunContainerError" => runtime_error(pod, container, message),
        "WaitingForDevice" => return Some(missing_device(pod, container)),
        "WaitingForRunLease" => return Some(unleased(pod)),
        WAITING | DEPENDENCY_FAILED => return Some(dependency(pod, container)),
        _ => return None,
    };
    Some(cause.evidence(format!("The kubelet says of container {}: {message}", container.name)))
}

/// Explains the runtime's failure to start a container's process.
pub fn runtime_error(pod: &Pod<'_>, container: &Container<'_>, message: &str) -> Cause {
    let named = between(message, "exec: \"", "\"").or(container.spec["command"][0].as_str());
    let program =
        named.map_or_else(|| format!("the command of {}", container.title()), |it| format!("the command {it}"));
    let image = string(&container.spec["image"]);
    let is_exec = has_any(message, &["exec:", "exec "]);
    let (name, reason) = if message.contains("exec format error") {
        ("ImageWrongArchitecture", format!("{program} in the image {image} is not built for the node's processor"))
    } else if is_exec && has_any(message, &["executable file not found", "no such file or directory"]) {
        ("CommandNotFound", format!("{program} does not exist in the image {image}"))
    } else if is_exec && has_any(message, &["permission denied", "is a directory"]) {
        ("CommandNotExecutable", format!("{program} in the image {image} is not executable"))
    } else if message.to_lowercase().contains("no command specified") {
        ("CommandNotFound", format!("neither {} nor the image {image} has a command", container.title()))
    } else if has_any(message, &["error mounting", "mount source path", "invalid mount", "subPath", "hostPath"]) {
        ("MountFailed", format!("a volume cannot be mounted in {}", container.title()))
    } else {
        ("ContainerStartFailed", format!("Docker cannot start {}", container.title()))
    };
    Cause::new(name, BLOCKED, reason).command(pod.edit())
}

fn bad_config(pod: &Pod<'_>, container: &Container<'_>, message: &str) -> Cause {
    let cause = if has_any(message, &["runAsNonRoot", "non-root policy"]) {
        let reason = format!("runAsNonRoot is set, but {} has no numeric user other than root", container.title());
        Cause::new("RunsAsRoot", BLOCKED, reason).evidence("Set securityContext.runAsUser to a number other than 0.")
    } else {
        Cause::new(
            "ContainerConfigInvalid",
            BLOCKED,
            format!("the settings of {} cannot be applied", container.title()),
        )
    };
    cause.command(pod.edit())
}

/// Explains a container that its option `waitFor` holds back.
fn dependency(pod: &Pod<'_>, container: &Container<'_>) -> Cause {
    let (reason, message) = container.waiting();
    let cause = Cause::new(reason, BLOCKED, format!("{} is {message}", container.title()))
        .command(format!("kubectl get pods -n {}", text::quote(&pod.entry.key.namespace)));
    if reason == WAITING { cause.normal_for(WORK_GRACE, pod.changed("PodScheduled"), pod.scope.now) } else { cause }
}

/// Explains a container whose device plugin is absent or has no device for it.
fn missing_device(pod: &Pod<'_>, container: &Container<'_>) -> Cause {
    let name = text::quote(pod.entry.node.as_deref().unwrap_or_default());
    Cause::new("WaitingForDevice", BLOCKED, format!("{} is {}", container.title(), container.waiting().1))
        .evidence("The node's Events show when its device plugins disconnected and which devices failed.")
        .command(format!("kubectl describe node {name}"))
}

fn unleased(pod: &Pod<'_>) -> Cause {
    let is_leaderless = owners::is_leaderless(pod.scope);
    Cause::new("WaitingForRunLease", BLOCKED, "no leader has confirmed that the pod runs nowhere else")
        .evidence("The pod must never run twice (skein.dev/partition: hold), so its node needs a run-lease.")
        .evidence(if is_leaderless { "The cluster has no leader." } else { "" })
        .evidence(format!("Node {} gets one while it reaches a majority of the voters.", pod.node_name()))
        .command("agent why".into())
        .normal_for(LEASE_GRACE, pod.changed("Ready"), pod.scope.now)
}

/// Recognizes the kubelet's messages about a missing ConfigMap, Secret or key.
fn missing_source(pod: &Pod<'_>, message: &str) -> Option<Cause> {
    [&CONFIG_MAP, &SECRET].into_iter().find_map(|kind| {
        let name = between(message, &format!("{} \"", kind.singular), "\"");
        if let Some(name) = name.filter(|_| message.ends_with("not found")) {
            return Some(missing_object(&pod.sibling(kind, name)));
        }
        let (key, source) = message.strip_prefix("couldn't find key ")?.split_once(&format!(" in {} ", kind.kind))?;
        Some(missing_key(pod, &pod.sibling(kind, source.rsplit('/').next()?), key))
    })
}

fn missing_object(key: &Key) -> Cause {
    let what = if *key.kind == SECRET { "secret generic" } else { "configmap" };
    let (kind, name) = (key.kind.kind, &key.name);
    Cause::new(&format!("{kind}Missing"), BLOCKED, format!("the {kind} {name} does not exist"))
        .evidence(
            "The pod starts by itself once it exists. Give the command its data with --from-literal or --from-file.",
        )
        .command(format!("kubectl create {what} {} -n {}", text::quote(name), text::quote(&key.namespace)))
}

fn missing_key(pod: &Pod<'_>, source: &Key, key: &str) -> Cause {
    let object = pod.scope.get(source).found().map(|entry| entry.value()).unwrap_or_default();
    let keys =
        ["data", "binaryData"].into_iter().filter_map(|part| object[part].as_object()).flat_map(|map| map.keys());
    let keys = some_of(keys.map(String::as_str));
    let kind = source.kind.kind;
    Cause::new(&format!("{kind}KeyMissing"), BLOCKED, format!("the {kind} {} has no key {key}", source.name))
        .evidence(if keys.is_empty() { keys } else { format!("Its keys: {keys}.") })
        .command(kubectl("edit", source))
}

/// Lists the ConfigMaps and Secrets that the pod's volumes require, each with the keys that they select.
fn mounted_sources<'p>(pod: &'p Pod<'_>) -> Vec<(Key, &'p [Value])> {
    let volumes = items(&pod.spec()["volumes"]).iter();
    let holders = volumes.flat_map(|volume| items(&volume["projected"]["sources"]).iter().chain([volume]));
    let fields: [(&str, &'static Kind); 2] = [("configMap", &CONFIG_MAP), ("secret", &SECRET)];
    let sources = holders.flat_map(|holder| fields.map(|(field, kind)| (&holder[field], kind)));
    let required = sources.filter(|(source, _)| source["optional"] != true).filter_map(|(source, kind)| {
        let name = source["name"].as_str().or(source["secretName"].as_str())?;
        Some((pod.sibling(kind, name), items(&source["items"])))
    });
    required.collect()
}

/// Explains a pod whose containers wait without an error of their own.
pub fn creating(pod: &Pod<'_>) -> Cause {
    let (since, now) = (pod.changed("PodScheduled"), pod.scope.now);
    // Only the newest Event tells the step at which the pod is now.
    let event = pod.events().first();
    let (step, message) = event.map_or(("", ""), |event| (&event.reason, &event.message));
    let cause = match step {
        "FailedMount" | "FailedAttachVolume" => unmounted(pod, message),
        "FailedCreatePodSandBox" => no_sandbox(pod, message),
        "Pulling" => {
            let image = between(message, "\"", "\"").unwrap_or_default();
            let cause = Cause::new("PullingImage", STARTING, format!("the node is still pulling the image {image}"));
            cause.command(pod.describe()).normal_for(WORK_GRACE, since, now)
        }
        _ => absent_source(pod).unwrap_or_else(|| {
            let reason = format!("node {} has not started the containers yet", pod.node_name());
            Cause::new("ContainerCreating", STARTING, reason).command(pod.describe()).normal_for(
                START_GRACE,
                since,
                now,
            )
        }),
    };
    cause.evidence(pod.cite(event)).since(since)
}

/// Finds a missing volume source without the help of Events, which the user may not be allowed to read.
fn absent_source(pod: &Pod<'_>) -> Option<Cause> {
    let sources = mounted_sources(pod);
    // Every namespace gets this ConfigMap a moment after its creation.
    let keys = sources.iter().map(|(key, _)| key).filter(|key| key.name != "kube-root-ca.crt");
    keys.into_iter().find(|key| pod.scope.get(key).is_absent()).map(missing_object)
}

fn unmounted(pod: &Pod<'_>, message: &str) -> Cause {
    let lacking = message.split_once(" key: ").and_then(|(before, key)| {
        let selects = |(source, keys): &(Key, &[Value])| {
            (*source.kind == SECRET) == before.ends_with("secret") && keys.iter().any(|item| item["key"] == key)
        };
        Some(missing_key(pod, &mounted_sources(pod).into_iter().find(selects)?.0, key))
    });
    lacking.or_else(|| missing_source(pod, message)).or_else(|| claim_fault(pod, BLOCKED)).unwrap_or_else(|| {
        let volume = between(message, "volume \"", "\"").map_or("a volume".into(), |name| format!("the volume {name}"));
        let cause = Cause::new("MountFailed", BLOCKED, format!("{volume} cannot be mounted"));
        if pod.entry.ties.is_empty() {
            return cause.command(pod.edit());
        }
        cause.command(pod.describe()).normal_for(MOUNT_GRACE, pod.changed("PodScheduled"), pod.scope.now)
    })
}

fn no_sandbox(pod: &Pod<'_>, message: &str) -> Cause {
    let node = pod.node_name();
    let cause = if message.contains("no free address") {
        Cause::new("NoPodAddress", BLOCKED, format!("node {node} has no free pod address"))
    } else {
        Cause::new("SandboxFailed", BLOCKED, format!("node {node} cannot set up the pod's sandbox and network"))
    };
    cause.command(if pod.scope.may_get(&pod.node()) { ask(&pod.node()) } else { pod.describe() })
}
