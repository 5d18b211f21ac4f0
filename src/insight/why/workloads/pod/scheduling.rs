//! Pods without a node. The scheduler's own verdict, in the `PodScheduled` condition, decides the cause.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::kinds::{NODE, PERSISTENT_VOLUME_CLAIM};
use skein_object::validation::names::is_extended_resource;
use skein_state::store::Entry;

use super::nodes;
use super::subject::Pod;
use crate::finding::Severity;
use crate::text::{self, items, string};
use crate::why::storage;
use crate::why::workloads::cause::{Cause, PENDING, STARTING, State, ask, between, has_any, kubectl, some_of};
use crate::why::workloads::owners;

/// Time that a scheduler gets to look at a new pod.
const SCHEDULING_GRACE: Duration = Duration::from_secs(30);
/// Time that gates, preemption and the provisioning of volumes may take.
const WAITING_GRACE: Duration = Duration::from_secs(120);

/// The scheduler's reasons, in reverse order of its filters. A node that fails only a late filter is nearest to taking
/// the pod, so the first match is the cause. Each row has a part of the message, the cause and its wording.
const REASONS: &[(&str, &str, &str)] = &[
    (
        "existing pods anti-affinity",
        "PodAntiAffinity",
        "the anti-affinity of running pods rules out every suitable node",
    ),
    ("pod anti-affinity", "PodAntiAffinity", "every suitable node has a pod that the anti-affinity rules avoid"),
    ("pod affinity", "PodAffinity", "no suitable node has the pods that the pod affinity rules ask for"),
    ("missing required label", "TopologySpread", "no suitable node has the label of the topology spread constraint"),
    ("topology spread", "TopologySpread", "every suitable node would break the topology spread constraints"),
    ("ReadWriteOncePod", "ClaimInUse", "another pod uses a claim that only one pod may use"),
    ("volume node affinity", "VolumeNodeConflict", "a volume is on a node that cannot take the pod"),
    ("enough free storage", "InsufficientStorage", "no suitable node has enough disk space for a new volume"),
    ("available persistent volumes", "ClaimNotBound", "no volume matches a claim"),
    ("unbound immediate", "ClaimNotBound", "a claim has no volume yet"),
    ("persistentvolumeclaim", "ClaimNotBound", "a claim cannot be used"),
    ("were workers", "WorkersNotAllowed", "only workers have room, and pods with cluster-wide rights avoid them"),
    ("Insufficient ", "InsufficientResource", ""),
    ("Too many pods", "TooManyPods", "every suitable node already runs as many pods as it may"),
    ("free ports", "HostPortInUse", "a host port is taken on every suitable node"),
    ("were unschedulable", "NodesCordoned", "every suitable node is cordoned"),
    ("untolerated taint", "UntoleratedTaint", ""),
    ("node affinity/selector", "NodeSelectorMismatch", ""),
    ("no nodes available", "NoNodes", "the cluster has no node that runs pods"),
];

/// Explains why a pod has no node. `is_detailed` adds the figures of the nodes, which takes a pass over their pods.
pub fn explain(pod: &Pod<'_>, is_detailed: bool) -> Cause {
    let (since, now) = (pod.changed("PodScheduled"), pod.scope.now);
    if !items(&pod.spec()["schedulingGates"]).is_empty() {
        return gated(pod).normal_for(WAITING_GRACE, since, now);
    }
    let message = string(&pod.condition("PodScheduled")["message"]);
    if message.is_empty() {
        return unexamined(pod).normal_for(SCHEDULING_GRACE, since, now);
    }
    let cause = if let Some(node) = pod.object["status"]["nominatedNodeName"].as_str() {
        let reason = format!("pods of lower priority must first stop on node {node}");
        Cause::new("WaitingForPreemption", STARTING, reason).command(pod.describe()).normal_for(
            WAITING_GRACE,
            since,
            now,
        )
    } else {
        claim_fault(pod, PENDING).unwrap_or_else(|| refused(pod, message, is_detailed))
    };
    cause.evidence(format!("The scheduler says: {}", verdict(message))).since(since)
}

/// Returns the fault of the first claim that the pod cannot use.
pub fn claim_fault(pod: &Pod<'_>, state: State) -> Option<Cause> {
    pod.entry.ties.iter().find_map(|name| {
        let key = pod.sibling(&PERSISTENT_VOLUME_CLAIM, name);
        let message = string(&pod.condition("PodScheduled")["message"]);
        let is_named = |volume: &Value| volume["persistentVolumeClaim"]["claimName"] == **name;
        if (pod.scope.get(&key).is_absent() && items(&pod.spec()["volumes"]).iter().any(is_named))
            || message.contains(&format!("persistentvolumeclaim {name:?} not found"))
        {
            let list = format!("kubectl get persistentvolumeclaims -n {}", text::quote(&key.namespace));
            return Some(Cause::new("ClaimMissing", state, format!("the claim {name} does not exist")).command(list));
        }
        let findings = storage::explain(pod.scope, pod.scope.get(&key).found()?)?;
        let found = findings.into_iter().find(|finding| finding.severity == Severity::Problem)?;
        let cause = Cause::new(&found.cause, state, found.summary.trim_end_matches('.').replace(" because ", ": "));
        let command = found.command.or_else(|| Some(ask(&key)));
        Some(Cause { evidence: found.evidence, command, is_listed_elsewhere: true, ..cause })
    })
}

/// Drops the remark on preemption, which repeats the reasons in other words.
fn verdict(message: &str) -> &str {
    message.split_once(" preemption: ").map_or(message, |(verdict, _)| verdict)
}

fn gated(pod: &Pod<'_>) -> Cause {
    let gates = some_of(items(&pod.spec()["schedulingGates"]).iter().map(|gate| string(&gate["name"])));
    let patch = text::quote(&json!({"spec": {"schedulingGates": null}}).to_string());
    Cause::new("SchedulingGated", PENDING, format!("nothing has removed the scheduling gate {gates}"))
        .severity(Severity::Warning)
        .evidence("The controller that set a gate, such as a job queue, removes it when the pod may run.")
        .command(format!("{} --type=merge -p {patch}", kubectl("patch", &pod.entry.key)))
}

fn unexamined(pod: &Pod<'_>) -> Cause {
    let scheduler = string(&pod.spec()["schedulerName"]);
    if !["", "default-scheduler"].contains(&scheduler) {
        return Cause::new("OtherScheduler", PENDING, format!("the scheduler {scheduler} has not chosen a node"))
            .evidence("The built-in scheduler ignores pods with another spec.schedulerName. Check that this one runs.")
            .command(pod.edit());
    }
    if owners::is_leaderless(pod.scope) {
        return Cause::new("NoLeader", PENDING, "the cluster has no leader, which runs the scheduler")
            .evidence("A leader needs a majority of the voters.")
            .command("agent why".into());
    }
    Cause::new("NotScheduledYet", STARTING, "the scheduler has not chosen a node yet")
        .evidence("The scheduler runs on the cluster's leader, and normally takes less than a second.")
        .command(pod.describe())
}

fn refused(pod: &Pod<'_>, message: &str, is_detailed: bool) -> Cause {
    let message = verdict(message);
    // A witness refuses every pod, so its taint is the cause only if there is no other.
    let of_others = message.replace(&format!("untolerated taint {{{}:", nodes::WITNESS), "");
    let reason_in = |message: &str| REASONS.iter().find(|(part, ..)| message.contains(part));
    let Some((_, name, reason)) = reason_in(&of_others).or_else(|| reason_in(message)) else {
        return Cause::new("Unschedulable", PENDING, "no node can take the pod").command(pod.describe());
    };
    let cause = Cause::new(name, PENDING, *reason).command(pod.edit());
    match *name {
        "InsufficientResource" => shortage(pod, message, is_detailed),
        "TooManyPods" => cause.evidence(nearest(pod, "pods", is_detailed)).command("kubectl get nodes".into()),
        "HostPortInUse" => cause.evidence(format!("The pod asks for the host port {}.", host_ports(pod))),
        "NodesCordoned" | "UntoleratedTaint" | "NodeSelectorMismatch" => closed(pod, &of_others, cause),
        "WorkersNotAllowed" => cause.evidence("A toleration of skein.dev/worker lets such a pod run on a worker."),
        "NoNodes" => cause.command("kubectl get nodes".into()),
        "ClaimNotBound" => claims(pod, cause).normal_for(WAITING_GRACE, pod.changed("PodScheduled"), pod.scope.now),
        "ClaimInUse" | "VolumeNodeConflict" | "InsufficientStorage" => claims(pod, cause),
        _ => cause.evidence(pod_rules(pod, name)),
    }
}

fn nearest(pod: &Pod<'_>, resource: &str, is_detailed: bool) -> String {
    is_detailed.then(|| nodes::nearest(pod, resource)).flatten().unwrap_or_default()
}

fn shortage(pod: &Pod<'_>, message: &str, is_detailed: bool) -> Cause {
    let resource = between(message, "Insufficient ", ",").unwrap_or_default().trim_end_matches('.');
    let name = match resource {
        "cpu" => "InsufficientCpu",
        "memory" => "InsufficientMemory",
        _ => "InsufficientResource",
    };
    let reason = format!("no suitable node has the requested {} {resource} free", nodes::request(pod.spec(), resource));
    let advice = if is_extended_resource(resource) {
        "A node offers this resource through a device plugin or `--devices`. Check that the plugin runs on the node with \
         the device, or remove a pod that holds one."
    } else {
        "Requests count, not actual use. Lower the request, remove other pods or add a node."
    };
    Cause::new(name, PENDING, reason).evidence(nearest(pod, resource, is_detailed)).evidence(advice).command(pod.edit())
}

/// Tells cordons, taints and selectors apart. The scheduler checks the selector last, so its message also blames
/// cordons and taints of nodes that the pod would not accept anyway.
fn closed(pod: &Pod<'_>, message: &str, by_message: Cause) -> Cause {
    let is_witness = |node: &Value| nodes::untolerated(pod, node).iter().any(|taint| taint["key"] == nodes::WITNESS);
    let (witnesses, others): (Vec<_>, Vec<_>) = nodes::candidates(pod).into_iter().partition(|(_, it)| is_witness(it));
    let only_witnesses = others.is_empty() && !witnesses.is_empty();
    let candidates = if only_witnesses { witnesses } else { others };
    let selection = nodes::selection(pod.spec());
    let none_match = candidates.is_empty() && pod.scope.may_list(&NODE, None) && !selection.is_empty();
    if none_match || (by_message.name == "NodeSelectorMismatch" && !only_witnesses) {
        let command = if none_match { "kubectl get nodes --show-labels".into() } else { pod.edit() };
        return Cause::new("NodeSelectorMismatch", PENDING, format!("no node has {selection}")).command(command);
    }
    let is_only_cordoned = |node: &Value| nodes::is_cordoned(node) && nodes::untolerated(pod, node).is_empty();
    if let Some((node, _)) = candidates.iter().find(|(_, node)| is_only_cordoned(node)) {
        return Cause::new("NodesCordoned", PENDING, format!("node {} is cordoned and no other fits", node.key.name))
            .command(format!("kubectl uncordon {}", text::quote(&node.key.name)));
    }
    by_taint(pod, message, &candidates).unwrap_or_else(|| {
        let reason = if by_message.reason.is_empty() { "no node can take the pod".into() } else { by_message.reason };
        Cause { reason, ..by_message }.command(pod.describe())
    })
}

/// Blames a taint of the candidates, or else one in the scheduler's message. An outage comes before a deliberate taint.
fn by_taint(pod: &Pod<'_>, message: &str, candidates: &[(&Entry, Value)]) -> Option<Cause> {
    let seen = candidates
        .iter()
        .flat_map(|(entry, node)| nodes::untolerated(pod, node).into_iter().map(move |it| (*entry, it)));
    let seen = seen.min_by_key(|(_, taint)| !is_outage(string(&taint["key"])));
    let told = message.split("untolerated taint {").skip(1).filter_map(|rest| rest.split_once('}')?.0.split_once(':'));
    let told = told.min_by_key(|(key, _)| !is_outage(key));
    let (key, value) = seen.as_ref().map(|(_, taint)| (string(&taint["key"]), string(&taint["value"]))).or(told)?;
    let taint = format!("{key}={}", value.trim());
    let cause = tainted(pod, taint.trim_end_matches('='));
    let Some((node, _)) = &seen else { return Some(cause) };
    let cause = cause.evidence(format!(
        "Node {} {}.",
        node.key.name,
        if is_outage(key) { "is in that state" } else { "has that taint" }
    ));
    Some(if is_outage(key) { cause.command(ask(&node.key)) } else { cause })
}

fn is_outage(taint: &str) -> bool {
    has_any(taint, &["node.kubernetes.io/", "skein.dev/returning"])
}

fn tainted(pod: &Pod<'_>, taint: &str) -> Cause {
    if is_outage(taint) {
        let state = taint.rsplit('/').next().unwrap_or_default();
        let reason = format!("the nodes that could take the pod are unavailable ({state})");
        return Cause::new("NodesUnavailable", PENDING, reason).command(pod.describe());
    }
    Cause::new("UntoleratedTaint", PENDING, format!("there is no toleration for the node taint {taint}"))
        .evidence("Add a toleration to the pod, or remove the taint from the node.")
        .command(pod.edit())
}

fn claims(pod: &Pod<'_>, cause: Cause) -> Cause {
    let Some(first) = pod.entry.ties.first() else { return cause };
    let names = some_of(pod.entry.ties.iter().map(String::as_str));
    cause.evidence(format!("The pod's claims: {names}.")).command(ask(&pod.sibling(&PERSISTENT_VOLUME_CLAIM, first)))
}

fn host_ports(pod: &Pod<'_>) -> String {
    let containers = pod.containers();
    let ports = containers.iter().flat_map(|container| items(&container.spec["ports"]));
    let ports: Vec<_> = ports.filter_map(|port| Some(port["hostPort"].as_u64()?.to_string())).collect();
    some_of(ports.iter().map(String::as_str))
}

/// Quotes the pod's first rule of the kind that the cause `name` blames.
fn pod_rules(pod: &Pod<'_>, name: &str) -> String {
    let required = |kind: &str| &pod.spec()["affinity"][kind]["requiredDuringSchedulingIgnoredDuringExecution"][0];
    let rule = match name {
        "PodAffinity" => required("podAffinity"),
        "PodAntiAffinity" => required("podAntiAffinity"),
        _ => &pod.spec()["topologySpreadConstraints"][0],
    };
    if rule.is_null() { String::new() } else { format!("The pod's first such rule: {rule}") }
}
