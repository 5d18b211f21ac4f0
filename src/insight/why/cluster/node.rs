//! Nodes: reachability, the kubelet's conditions, and cordons.

use std::time::Duration;

use skein_app::Scope;
use skein_app::quorum::lacks_leader;
use skein_kubelet::node_status::{CLOCK_SKEWED, DATA_LOST};
use skein_object::text;
use skein_object::typed::{Node, Taint};
use skein_object::{Key, kinds};
use skein_state::storage::disk::{StorageNode, WAL_UNWRITABLE};
use skein_state::storage::{Claim, VolumeBinding};
use skein_state::store::{Entry, UNREACHABLE};

use crate::finding::Finding;
use crate::why::{storage, support};

use super::{drain, members, tie_breaker};

/// Maximum age of a firewall failure that is shown. Events are kept for as long.
const MAX_EVENT_AGE: Duration = Duration::from_secs(3_600);

/// A condition that is a fault while true.
struct Fault {
    condition: &'static str,
    cause: &'static str,
    /// Completes "Node NAME".
    effect: &'static str,
    /// The command to run on that machine.
    command: &'static str,
}

const FAULTS: [Fault; 5] = [
    Fault {
        condition: "DiskPressure",
        cause: "NodeDiskPressure",
        effect: "is short of disk space, so it takes no new pods, and may evict any that are no Compose service",
        command: "df -h; sudo docker system df",
    },
    Fault {
        condition: "MemoryPressure",
        cause: "NodeMemoryPressure",
        effect: "is short of memory, so it takes no new pods without reservations, and may evict all but Compose services",
        command: "ps -eo rss,comm --sort=-rss | head",
    },
    Fault {
        condition: CLOCK_SKEWED,
        cause: "NodeClockSkewed",
        effect: "has a clock that disagrees with the other nodes",
        command: "sudo timedatectl set-ntp true",
    },
    Fault {
        condition: DATA_LOST,
        cause: "NodeDataLost",
        effect: "has lost records from its disk, so objects may be missing",
        command: "sudo agent status",
    },
    Fault {
        condition: "NetworkUnavailable",
        cause: "NodeNetworkUnavailable",
        effect: "has no free address for new pods",
        command: "sudo agent doctor",
    },
];

/// Explains a node.
pub fn explain(scope: &Scope<'_>, node: &Entry) -> Vec<Finding> {
    let (key, object) = (&node.key, node.value());
    let mut findings = faults(scope, key, Node::of(&object));
    if let Some(message) = support::recent_warning(scope, node, "FirewallFailed", MAX_EVENT_AGE) {
        let summary = format!(
            "{} failed to set up its firewall within the last hour, which Services and policies need.",
            text::name(key)
        );
        findings.push(on_machine(
            Finding::warning("NodeFirewallFailed", key, summary).evidence(message),
            key,
            "sudo agent doctor",
        ));
    }
    if Node::of(&object).spec().unschedulable() {
        findings.extend(drain::blockers(scope, key));
        findings.extend(drain::without_place(scope, key));
        findings.push(cordoned(scope, key));
    }
    if findings.is_empty() {
        findings.push(healthy(scope, key, Node::of(&object)));
    }
    findings
}

/// Lists a node's problems. A cordon need not be a drain, so what would block one is only evidence.
pub fn problems(scope: &Scope<'_>, node: &Entry) -> Vec<Finding> {
    let (key, object) = (&node.key, node.value());
    let mut findings = faults(scope, key, Node::of(&object));
    if Node::of(&object).spec().unschedulable() {
        let blockers = drain::blockers(scope, key).into_iter().map(|blocker| blocker.summary);
        findings.push(support::with_evidence(cordoned(scope, key), blockers));
    }
    findings
}

fn faults(scope: &Scope<'_>, key: &Key, node: Node<'_>) -> Vec<Finding> {
    // The other conditions of an unreachable node are out of date.
    if let Some(finding) = unreachable(scope, key, node) {
        return vec![finding];
    }
    let of_fault = |fault: &Fault| {
        let condition = node.condition(fault.condition).filter(|it| it.is_true())?;
        let (cause, effect) = if condition.reason() == WAL_UNWRITABLE {
            ("NodeDiskUnwritable", "cannot write to its data directory, so it rejects changes")
        } else {
            (fault.cause, fault.effect)
        };
        let make = if fault.condition == CLOCK_SKEWED { Finding::warning } else { Finding::problem };
        let finding = make(cause, key, format!("{} {effect}.", text::name(key))).evidence(condition.message());
        Some(on_machine(finding, key, fault.command).since(condition.last_transition_time()))
    };
    not_ready(scope, key, node).into_iter().chain(FAULTS.iter().filter_map(of_fault)).collect()
}

fn on_machine(finding: Finding, node: &Key, command: &str) -> Finding {
    finding.evidence(format!("Run the command on {}.", node.name)).command(command)
}

/// Explains a node that does not respond.
pub fn unreachable(scope: &Scope<'_>, key: &Key, node: Node<'_>) -> Option<Finding> {
    let since = node.taint(UNREACHABLE)?.time_added();
    let summary =
        format!("{} does not respond: its machine or agent is down, or the network is partitioned.", text::name(key));
    let pods = text::count(pod_count(scope, key), "pod");
    let fate = if node.spec().taints().any(|taint| taint.key() == UNREACHABLE && taint.effect() == "NoExecute") {
        format!(
            "It counts as lost. It had {pods}: those of Deployments are replaced, and those of StatefulSets wait for it."
        )
    } else {
        format!("It has {pods}, to be replaced if it stays away.")
    };
    let sides = members::partition(scope).and_then(|partition| partition.lines().into_iter().next());
    // A question about one app gets no finding about the cluster.
    let tie = tie_breaker::without_leader(scope).filter(|_| lacks_leader(scope));
    let finding = support::with_evidence(Finding::problem("NodeUnreachable", key, summary), tie.into_iter().flatten())
        .evidence(if scope.may_list(&kinds::POD, None) { fate } else { String::new() })
        .evidence(sides.unwrap_or_default())
        .evidence(format!("If it is gone for good, run `agent remove {} --lost` on another node.", key.name));
    if lacks_leader(scope) || !has_replicated_volume(scope, &key.name) {
        let place = format!("If it is switched on, run the command below on {}.", key.name);
        return Some(finding.evidence(place).command("sudo agent doctor").since(since));
    }
    let cost = "Bring it back, or fail over: that gives up the writes that its replicas lack, and says which first.";
    Some(finding.evidence(cost).command(format!("agent failover --node {}", text::quote(&key.name))).since(since))
}

fn has_replicated_volume(scope: &Scope<'_>, node: &str) -> bool {
    let bindings = VolumeBinding::of_node(scope.snapshot, node).filter(|binding| binding.primary == node);
    let mut claims = bindings.filter_map(|binding| Claim::by_uid(scope.snapshot, binding.claim?));
    claims.any(|claim| scope.may_get(&claim.entry.key) && storage::has_usable_replica(scope, &claim))
}

fn not_ready(scope: &Scope<'_>, key: &Key, node: Node<'_>) -> Option<Finding> {
    let name = text::name(key);
    let Some(ready) = node.condition("Ready") else {
        let finding = Finding::problem(
            "NodeNotReady",
            key,
            format!("{name} is not ready because no agent has reported for it yet."),
        );
        return Some(on_machine(finding, key, "systemctl status skein").since(node.metadata().creation_timestamp()));
    };
    let message = (!ready.is_true()).then(|| ready.message())?;
    let host = StorageNode::of(scope.snapshot, &key.name);
    let (cause, why, command) = if host.is_some_and(|host| host.runtime_failure().is_some()) {
        ("ContainerRuntimeDown", "Docker does not answer there", "sudo systemctl start docker")
    } else {
        ("NodeNotReady", "its agent says so", "systemctl status skein")
    };
    let finding = Finding::problem(cause, key, format!("{name} is not ready and starts no pods, because {why}."))
        .evidence(message);
    Some(on_machine(finding, key, command).since(ready.last_transition_time()))
}

fn pod_count(scope: &Scope<'_>, node: &Key) -> usize {
    let pods = scope.visible(scope.snapshot.on_node(&node.name));
    pods.iter().filter(|pod| !pod.is_finished()).count()
}

fn cordoned(scope: &Scope<'_>, key: &Key) -> Finding {
    let left = format!("A drain would still have to evict {}.", text::count(drain::remaining(scope, key).len(), "pod"));
    Finding::warning("NodeCordoned", key, format!("{} is cordoned, so it gets no new pods.", text::name(key)))
        .evidence(if scope.may_list(&kinds::POD, None) { left } else { String::new() })
        .command(format!("kubectl uncordon {}", text::quote(&key.name)))
}

fn healthy(scope: &Scope<'_>, key: &Key, node: Node<'_>) -> Finding {
    let info = node.status().node_info();
    let pods =
        scope.may_list(&kinds::POD, None).then(|| format!(" and runs {}", text::count(pod_count(scope, key), "pod")));
    let taint = |it: Taint<'_>| {
        format!("Only pods that tolerate its taint {}:{} are meant to run on it.", it.key(), it.effect())
    };
    let finding = Finding::info("Healthy", key, format!("{} is ready{}.", text::name(key), pods.unwrap_or_default()))
        .evidence(format!("It runs {} with {}.", info.kubelet_version(), info.container_runtime_version()))
        .evidence(members::role(scope, &key.name));
    support::with_evidence(finding, node.spec().taints().map(taint))
}
