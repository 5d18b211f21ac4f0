//! Replaces the scheduler's tally of all nodes by one sentence about the node that comes nearest to taking the pod.

use skein_app::{Scope, join_names, pods_of};
use skein_object::fit::Misfit;
use skein_object::kinds::NODE;
use skein_object::typed::Pod;
use skein_object::{Key, text};
use skein_scheduler::{Reason, Replacement};

use super::entry;
use crate::finding::Finding;
use crate::why::workloads::{self, SCHEDULER_PREFIX};
use crate::{origin, preflight};

/// Maximum number of pods for which the scheduler's filters are run.
const MAX_REFUSALS: usize = 50;

/// The causes of a pod that the nodes themselves refuse.
pub const REFUSALS: [&str; 12] = [
    "InsufficientCpu",
    "InsufficientMemory",
    "InsufficientResource",
    "InsufficientStorage",
    "TooManyPods",
    "NodeSelectorMismatch",
    "UntoleratedTaint",
    "HostPortInUse",
    "NodesCordoned",
    "NodesUnavailable",
    "VolumeNodeConflict",
    "NoNodes",
];

/// A node that would take a pod, if it were not closed to all.
pub struct Closed {
    /// Its name.
    pub node: String,
    /// The causes that the node's own finding may have.
    pub causes: &'static [&'static str],
}

/// Rewords the refusals. Returns for each finding the node whose state explains it, if there is one.
pub fn reword(scope: &Scope<'_>, findings: &mut [Finding]) -> Vec<Option<Closed>> {
    let mut scheduler = None;
    let mut budget = if scope.may_list(&NODE, None) { MAX_REFUSALS } else { 0 };
    let mut all = Vec::new();
    for finding in findings {
        // Of a reason that this build does not know, there is nothing else to say.
        if finding.cause != "Unschedulable" {
            finding.evidence.retain(|line| !line.starts_with(SCHEDULER_PREFIX));
        }
        let is_due = budget > 0 && finding.caused_by.is_none() && REFUSALS.contains(&finding.cause.as_str());
        if is_due {
            budget -= 1;
            let scheduler = scheduler.get_or_insert_with(|| Replacement::new(scope.snapshot, &[]));
            all.push(name_node(scope, scheduler, finding));
        } else {
            all.push(None);
        }
    }
    all
}

fn name_node(scope: &Scope<'_>, scheduler: &mut Replacement, finding: &mut Finding) -> Option<Closed> {
    let workload = entry(scope, finding)?;
    let mut pods = pods_of(scope, workload);
    pods.retain(|pod| !pod.terminating && !pod.is_finished());
    let object = pods.iter().find(|pod| pod.node.is_none())?.value();
    let pod = Pod::of(&object);
    // Unlike the scheduler's message, this leaves out the nodes that the pod's constraints or its data rule out.
    let mut misfits = scheduler.place(&workload.key.namespace, pod, None, 1).err()?;
    misfits.retain(|(_, reason)| !workloads::is_witness(reason));
    let (node, reason) = misfits.iter().min_by_key(|(_, it)| (workloads::distance(it), faults(it).is_empty()))?;
    let predicate = match reason {
        Reason::Node(Misfit::Insufficient(resource)) => {
            format!("has less than the requested {} {resource} free", workloads::request(pod.spec(), resource))
        }
        Reason::Node(_) | Reason::NotEnoughSpace => preflight::predicate(reason),
        // The finding says more about a rule between pods.
        _ => return None,
    };
    let because = match (misfits.len(), scope.list(&NODE, None).len()) {
        (_, 1) => format!("node {node} {predicate}"),
        (1, _) => format!("it can run only on node {node}, which {predicate}"),
        _ => format!("node {node} {predicate}, and no other node can take it"),
    };
    let extent = if pods.iter().all(|pod| pod.node.is_none()) { "" } else { " all its pods" };
    finding.summary = format!("{} cannot start{extent} because {because}.", text::name(&workload.key));
    let causes = faults(reason);
    if causes.is_empty() {
        return None;
    }
    // The evidence so far may be about another node.
    let pin =
        origin::pin(workload).map(|(_, paths)| format!("The bind mount of {} pins it there.", join_names(&paths)));
    finding.evidence = pin.into_iter().collect();
    finding.command = Some(workloads::ask(&Key::cluster(&NODE, node.as_str())));
    Some(Closed { node: node.clone(), causes })
}

/// Lists the causes for which a node refuses every pod with `reason`.
fn faults(reason: &Reason) -> &'static [&'static str] {
    match reason {
        Reason::Node(Misfit::Unschedulable) => &["NodeCordoned"],
        Reason::Node(Misfit::Taint { key, .. }) => match key.strip_prefix("node.kubernetes.io/") {
            Some("disk-pressure") => &["NodeDiskPressure", "NodeDiskUnwritable"],
            Some("memory-pressure") => &["NodeMemoryPressure"],
            Some("network-unavailable") => &["NodeNetworkUnavailable"],
            Some("not-ready") => &["ContainerRuntimeDown", "NodeNotReady"],
            Some("unreachable") => &["NodeUnreachable"],
            Some("unschedulable") => &["NodeCordoned"],
            _ => &[],
        },
        _ => &[],
    }
}
