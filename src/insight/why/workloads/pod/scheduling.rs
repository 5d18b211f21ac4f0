//! Pods without a node. The scheduler's own verdict, in the `PodScheduled` condition, decides the cause.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::cause::{Cause as Reported, legacy};
use skein_object::fit::Misfit;
use skein_object::keys;
use skein_object::kinds::{NODE, PERSISTENT_VOLUME_CLAIM};
use skein_object::text;
use skein_object::typed::{Container, Reference};
use skein_object::validation::names::is_extended_resource;
use skein_scheduler::Reason;
use skein_state::store::Entry;

use super::nodes;
use super::subject::Pod;
use crate::finding::Severity;
use crate::why::storage;
use crate::why::workloads::cause::{Cause, PENDING, STARTING, State, ask, has_any, kubectl, some_of};
use crate::why::workloads::owners;

/// Time that a scheduler gets to look at a new pod.
const SCHEDULING_GRACE: Duration = Duration::from_secs(30);
/// Time that gates, preemption and the provisioning of volumes may take.
const WAITING_GRACE: Duration = Duration::from_secs(120);
/// The start of the evidence that quotes the scheduler.
pub const SCHEDULER_PREFIX: &str = "The scheduler says: ";
/// The wording of a verdict about which nothing more is known.
const NO_NODE: &str = "no node can take the pod";

/// Explains why a pod has no node. `is_detailed` adds the figures of the nodes, which takes a pass over their pods.
pub fn explain(pod: &Pod<'_>, is_detailed: bool) -> Cause {
    let (since, now) = (pod.changed("PodScheduled"), pod.scope.now);
    if !pod.spec().scheduling_gates().is_empty() {
        return gated(pod).normal_for(WAITING_GRACE, since, now);
    }
    let message = pod.condition("PodScheduled").message();
    if message.is_empty() {
        return unexamined(pod).normal_for(SCHEDULING_GRACE, since, now);
    }
    let cause = if let Some(node) = pod.status().nominated_node_name() {
        let reason = format!("pods of lower priority must first stop on node {node}");
        Cause::new("WaitingForPreemption", STARTING, reason).command(pod.describe()).normal_for(
            WAITING_GRACE,
            since,
            now,
        )
    } else {
        claim_fault(pod, PENDING).unwrap_or_else(|| refused(pod, &reasons(pod), is_detailed))
    };
    // The remark on preemption repeats the reasons in other words.
    cause.evidence(format!("{SCHEDULER_PREFIX}{}", legacy::without_preemption(message))).since(since)
}

/// Returns the fault of the first claim that the pod cannot use.
pub fn claim_fault(pod: &Pod<'_>, state: State) -> Option<Cause> {
    let reasons = reasons(pod);
    pod.entry.ties.iter().find_map(|name| {
        let key = pod.sibling(&PERSISTENT_VOLUME_CLAIM, name);
        if (pod.scope.get(&key).is_absent() && pod.spec().claims().any(|claim| claim.claim_name() == &**name))
            || reasons.iter().any(|reason| matches!(reason, Reason::ClaimMissing(missing) if **missing == **name))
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

fn reasons(pod: &Pod<'_>) -> Vec<Reason> {
    match pod.cause_of("FailedScheduling", pod.condition("PodScheduled").message()) {
        Some(Reported::Unschedulable(reasons)) => reasons,
        _ => Vec::new(),
    }
}

fn gated(pod: &Pod<'_>) -> Cause {
    let gates = some_of(pod.spec().scheduling_gates().map(Reference::name));
    let patch = text::quote(&json!({"spec": {"schedulingGates": null}}).to_string());
    Cause::new("SchedulingGated", PENDING, format!("nothing has removed the scheduling gate {gates}"))
        .severity(Severity::Warning)
        .evidence("The controller that set a gate, such as a job queue, removes it when the pod may run.")
        .command(format!("{} --type=merge -p {patch}", kubectl("patch", &pod.entry.key)))
}

fn unexamined(pod: &Pod<'_>) -> Cause {
    if let Some(scheduler) = pod.spec().scheduler_name().filter(|name| !["", skein_scheduler::NAME].contains(name)) {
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

/// Returns how far a node with this `reason` is from taking the pod.
pub fn distance(reason: &Reason) -> u8 {
    ranked(reason).0
}

/// Returns whether a node refuses a pod because it is a witness.
pub fn is_witness(reason: &Reason) -> bool {
    matches!(reason, Reason::Node(Misfit::Taint { key, .. }) if key == keys::WITNESS)
}

/// Ranks a reason in reverse order of the scheduler's filters, and gives its cause and wording. A node that fails only
/// a late filter is nearest to taking the pod, so the lowest rank is the cause.
fn ranked(reason: &Reason) -> (u8, &'static str, &'static str) {
    match reason {
        Reason::ExistingAntiAffinity => {
            (0, "PodAntiAffinity", "the anti-affinity of running pods rules out every suitable node")
        }
        Reason::AntiAffinity => {
            (1, "PodAntiAffinity", "every suitable node has a pod that the anti-affinity rules avoid")
        }
        Reason::Affinity => (2, "PodAffinity", "no suitable node has the pods that the pod affinity rules ask for"),
        Reason::NoDomain => (3, "TopologySpread", "no suitable node has the label of the topology spread constraint"),
        Reason::Skew => (4, "TopologySpread", "every suitable node would break the topology spread constraints"),
        Reason::ClaimInUse => (5, "ClaimInUse", "another pod uses a claim that only one pod may use"),
        Reason::VolumeNodeConflict => (6, "VolumeNodeConflict", "a volume is on a node that cannot take the pod"),
        Reason::NotEnoughSpace => (7, "InsufficientStorage", "no suitable node has enough disk space for a new volume"),
        Reason::NoVolume => (8, "ClaimNotBound", "no volume matches a claim"),
        Reason::ClaimUnbound => (9, "ClaimNotBound", "a claim has no volume yet"),
        Reason::ClaimMissing(_) | Reason::ClaimUnusable(_) => (10, "ClaimNotBound", "a claim cannot be used"),
        Reason::Worker => {
            (11, "WorkersNotAllowed", "only workers have room, and pods with cluster-wide rights avoid them")
        }
        Reason::Node(Misfit::Insufficient(_)) => (12, "InsufficientResource", ""),
        Reason::Node(Misfit::TooManyPods) => {
            (13, "TooManyPods", "every suitable node already runs as many pods as it may")
        }
        Reason::Node(Misfit::HostPorts) => (14, "HostPortInUse", "a host port is taken on every suitable node"),
        Reason::Node(Misfit::Unschedulable) => (15, "NodesCordoned", "every suitable node is cordoned"),
        // A witness refuses every pod, so its taint is the cause only if there is no other.
        Reason::Node(Misfit::Taint { key, .. }) if key == keys::WITNESS => (18, "UntoleratedTaint", NO_NODE),
        Reason::Node(Misfit::Taint { .. }) => (16, "UntoleratedTaint", NO_NODE),
        Reason::Node(Misfit::Affinity) => (17, "NodeSelectorMismatch", NO_NODE),
        Reason::NoNodes => (19, "NoNodes", "the cluster has no node that runs pods"),
        Reason::NoVictims | Reason::PreemptionUseless => (20, "Unschedulable", NO_NODE),
    }
}

fn refused(pod: &Pod<'_>, reasons: &[Reason], is_detailed: bool) -> Cause {
    let Some(reason) = reasons.iter().min_by_key(|reason| ranked(reason).0) else {
        return Cause::new("Unschedulable", PENDING, NO_NODE).command(pod.describe());
    };
    let (_, name, words) = ranked(reason);
    let cause = Cause::new(name, PENDING, words).command(pod.edit());
    let affinity = pod.spec().affinity();
    match reason {
        Reason::Node(Misfit::Insufficient(resource)) => shortage(pod, resource, is_detailed),
        Reason::Node(Misfit::TooManyPods) => {
            cause.evidence(nearest(pod, "pods", is_detailed)).command("kubectl get nodes".into())
        }
        Reason::Node(Misfit::HostPorts) => {
            cause.evidence(format!("The pod asks for the host port {}.", host_ports(pod)))
        }
        Reason::Node(misfit) => closed(pod, reasons, misfit, cause),
        Reason::Worker => cause.evidence("A toleration of skein.dev/worker lets such a pod run on a worker."),
        Reason::NoNodes => cause.command("kubectl get nodes".into()),
        Reason::NoVolume | Reason::ClaimUnbound | Reason::ClaimMissing(_) | Reason::ClaimUnusable(_) => {
            claims(pod, cause).normal_for(WAITING_GRACE, pod.changed("PodScheduled"), pod.scope.now)
        }
        Reason::ClaimInUse | Reason::VolumeNodeConflict | Reason::NotEnoughSpace => claims(pod, cause),
        Reason::Affinity => cause.evidence(first_rule(affinity.pod_affinity().required().json())),
        Reason::AntiAffinity | Reason::ExistingAntiAffinity => {
            cause.evidence(first_rule(affinity.pod_anti_affinity().required().json()))
        }
        Reason::NoDomain | Reason::Skew => cause.evidence(first_rule(pod.spec().topology_spread_constraints().json())),
        Reason::NoVictims | Reason::PreemptionUseless => cause.command(pod.describe()),
    }
}

fn nearest(pod: &Pod<'_>, resource: &str, is_detailed: bool) -> String {
    is_detailed.then(|| nodes::nearest(pod, resource)).flatten().unwrap_or_default()
}

fn shortage(pod: &Pod<'_>, resource: &str, is_detailed: bool) -> Cause {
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
fn closed(pod: &Pod<'_>, reasons: &[Reason], blamed: &Misfit, by_reason: Cause) -> Cause {
    let only_votes = |node: &Value| nodes::untolerated(pod, node).iter().any(|(key, _)| *key == keys::WITNESS);
    let (witnesses, others): (Vec<_>, Vec<_>) = nodes::candidates(pod).into_iter().partition(|(_, it)| only_votes(it));
    let only_witnesses = others.is_empty() && !witnesses.is_empty();
    let candidates = if only_witnesses { witnesses } else { others };
    let selection = nodes::selection(pod.spec());
    let none_match = candidates.is_empty() && pod.scope.may_list(&NODE, None) && !selection.is_empty();
    if none_match || (*blamed == Misfit::Affinity && !only_witnesses) {
        let command = if none_match { "kubectl get nodes --show-labels".into() } else { pod.edit() };
        return Cause::new("NodeSelectorMismatch", PENDING, format!("no node has {selection}")).command(command);
    }
    let is_only_cordoned = |node: &Value| nodes::is_cordoned(node) && nodes::untolerated(pod, node).is_empty();
    if let Some((node, _)) = candidates.iter().find(|(_, node)| is_only_cordoned(node)) {
        return Cause::new("NodesCordoned", PENDING, format!("node {} is cordoned and no other fits", node.key.name))
            .command(format!("kubectl uncordon {}", text::quote(&node.key.name)));
    }
    by_taint(pod, reasons, &candidates).unwrap_or_else(|| by_reason.command(pod.describe()))
}

/// Blames a taint of the candidates, or else one that the scheduler names. An outage comes before a deliberate taint.
fn by_taint(pod: &Pod<'_>, reasons: &[Reason], candidates: &[(&Entry, Value)]) -> Option<Cause> {
    let seen = candidates
        .iter()
        .flat_map(|(entry, node)| nodes::untolerated(pod, node).into_iter().map(move |it| (*entry, it)));
    let seen = seen.min_by_key(|(_, (key, _))| !is_outage(key));
    let told = reasons.iter().filter_map(|reason| match reason {
        Reason::Node(Misfit::Taint { key, value }) if key != keys::WITNESS => Some((key.as_str(), value.as_str())),
        _ => None,
    });
    let (key, value) = seen.map(|(_, taint)| taint).or_else(|| told.min_by_key(|(key, _)| !is_outage(key)))?;
    let taint = format!("{key}={value}");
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
    has_any(taint, &["node.kubernetes.io/", keys::RETURNING])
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
    let ports = pod.spec().all_containers().flat_map(Container::ports);
    let ports: Vec<_> = ports.filter_map(|port| Some(port.host_port()?.to_string())).collect();
    some_of(ports.iter().map(String::as_str))
}

/// Quotes the first of the pod's rules of one kind.
fn first_rule(rules: &[Value]) -> String {
    rules.first().map(|rule| format!("The pod's first such rule: {rule}")).unwrap_or_default()
}
