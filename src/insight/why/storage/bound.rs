//! Claims that have a volume: the state of its primary node, and a resize.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use skein_app::candidates::{Candidate, candidates};
use skein_app::members::SelfManaged;
use skein_app::quorum::lacks_leader;
use skein_app::{Scope, explain_pin, join_names};
use skein_base::time::Now;
use skein_control::controllers::{self, Controller};
use skein_object::keys::PROMOTE;
use skein_object::text;
use skein_object::typed::{self, Condition, Object};
use skein_object::{Key, Quantity, keys, kinds};
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::disk::StorageNode;
use skein_state::storage::growth::{self, Growth};
use skein_state::storage::requests::Promotion;
use skein_state::storage::{Claim, Volume, VolumeBinding, VolumeKind, replicas as model};

use crate::finding::Finding;
use crate::why::{VOLUME_DAMAGED, support};

use super::{file_system, replicas, synchronous};

/// A cache of parsed Nodes, since many volumes share one.
#[derive(Default)]
pub struct Hosts(RefCell<BTreeMap<String, Option<Rc<StorageNode>>>>);

impl Hosts {
    fn get(&self, scope: &Scope<'_>, node: &str) -> Option<Rc<StorageNode>> {
        let read = || StorageNode::of(scope.snapshot, node).map(Rc::new);
        self.0.borrow_mut().entry(node.to_owned()).or_insert_with(read).clone()
    }
}

/// Explains a bound claim.
pub fn explain(scope: &Scope<'_>, hosts: &Hosts, claim: &Claim, volume: &Volume) -> Vec<Finding> {
    let key = &claim.entry.key;
    let binding = VolumeBinding::of(scope.snapshot, volume.name()).filter(|it| it.kind == VolumeKind::Local);
    let mut findings = Vec::from_iter(resize(scope, claim, volume, binding.as_ref()));
    if let Some(binding) = &binding {
        let host = hosts.get(scope, &binding.primary);
        match outage(scope, claim, binding, host.as_deref()) {
            Some(outage) => findings.push(outage),
            None => {
                findings.extend(host.and_then(|host| full_disk(scope, key, &host)));
                findings.extend(synchronous::exhausted_inodes(claim));
                findings.extend(replicas::problems(scope, claim, binding));
                findings.extend(synchronous::problem(scope, claim, binding));
                findings.extend(synchronous::mixed_pair(scope, claim, binding));
            }
        }
    }
    if findings.is_empty() {
        findings.push(healthy(scope, claim, volume, binding.as_ref()));
    }
    findings
}

fn healthy(scope: &Scope<'_>, claim: &Claim, volume: &Volume, binding: Option<&VolumeBinding>) -> Finding {
    let key = &claim.entry.key;
    let node = binding.filter(|_| scope.may_get(&volume.entry.key)).map(|it| format!(" on node {}", it.primary));
    let size = typed::Claim::of(&claim.object).status().capacity().get("storage").unwrap_or_default();
    let summary = format!("{} is bound to the volume {}{}.", text::name(key), volume.name(), node.unwrap_or_default());
    let users: Vec<_> =
        scope.visible(claim.users(scope.snapshot).map(|(pod, _)| pod)).iter().map(|it| text::name(&it.key)).collect();
    let finding = Finding::info("Healthy", key, summary)
        .evidence(if size.is_empty() { String::new() } else { format!("Its size is {size}.") })
        .evidence(if users.is_empty() { String::new() } else { format!("It is used by {}.", join_names(&users)) });
    let known = replicas::lines(scope, claim);
    let lacks_replica = binding.is_some() && known.is_empty();
    let finding = support::with_evidence(finding, known);
    if !lacks_replica {
        return finding;
    }
    finding.evidence("It has no replica on another node.").evidence(self_managed(scope, claim))
}

/// Says why the claim may need no replica; empty if nothing is known of that.
fn self_managed(scope: &Scope<'_>, claim: &Claim) -> String {
    SelfManaged::of(scope, &claim.entry).map(|it| it.sentence()).unwrap_or_default()
}

/// Explains why the primary node cannot serve the volume.
fn outage(scope: &Scope<'_>, claim: &Claim, binding: &VolumeBinding, host: Option<&StorageNode>) -> Option<Finding> {
    let (key, name, node) = (&claim.entry.key, text::name(&claim.entry.key), &binding.primary);
    let Some(host) = host.filter(|host| host.is_reachable()) else {
        // The leader says as much in an Event, once the node is lost.
        let is_in_event = support::may_read_events(scope, key) && host.is_none_or(|host| host.lost_since().is_some());
        let state = if host.is_some() { "is unreachable" } else { "has left the cluster" };
        let summary = format!("{name} cannot be used because its data is on node {node}, which {state}.");
        let finding =
            Finding::problem("VolumeNodeUnreachable", key, summary).since(host.and_then(StorageNode::lost_since));
        let may_tell = is_in_event || scope.may_get(&Key::cluster(&kinds::NODE, node));
        return may_tell.then(|| with_remedy(scope, finding, claim, binding));
    };
    let found = damage::of(claim, host, &binding.volume)?;
    let message = Object::of(&claim.object).condition(damage::DAMAGED).map_or("", Condition::message);
    let finding = if found.cause == Cause::Runtime {
        Finding::problem(
            "VolumeRuntimeDown",
            key,
            format!("{name} cannot be mounted because Docker is down on node {node}."),
        )
        .evidence(message)
        .evidence("The data is intact. Start Docker there, or drain the node.")
        .command(support::ask_why(&host.entry.key))
    } else if found.cause == Cause::FileSystem {
        let summary = format!("{name} cannot be used because its file system on node {node} is damaged.");
        file_system::with_remedy(
            scope,
            Finding::problem(VOLUME_DAMAGED, key, summary).evidence(message),
            claim,
            binding,
        )
    } else {
        let summary = format!("{name} cannot be used because its volume on node {node} is damaged.");
        let finding =
            with_remedy(scope, Finding::problem(VOLUME_DAMAGED, key, summary).evidence(message), claim, binding);
        if model::known(claim).is_empty() && !is_replaced(scope, claim) { with_restore(finding, key) } else { finding }
    };
    Some(finding.since(Some(found.since)))
}

/// Returns whether a claim only keeps the data that a restore has replaced.
fn is_replaced(scope: &Scope<'_>, claim: &Claim) -> bool {
    claim.entry.labels.contains_key(keys::REPLACED) && claim.users(scope.snapshot).next().is_none()
}

/// Adds the ways out for a claim whose only copy is damaged.
fn with_restore(finding: Finding, key: &Key) -> Finding {
    let delete = format!("kubectl delete {}", text::arguments(key));
    finding
        .evidence(format!("To give up its data, stop the app, run `{delete}`, and deploy it again."))
        .command(format!("agent restore pvc/{} -n {}", text::quote(&key.name), text::quote(&key.namespace)))
}

/// Returns whether a node that can take volumes has a complete replica of a claim.
pub fn has_usable_replica(scope: &Scope<'_>, claim: &Claim) -> bool {
    model::known(claim).iter().any(|it| it.has_data() && can_take(scope, &it.node))
}

pub(super) fn can_take(scope: &Scope<'_>, node: &str) -> bool {
    StorageNode::of(scope.snapshot, node).is_some_and(|host| host.can_take_volumes())
}

/// Adds the way out of an outage: promoting a replica, if there is one.
fn with_remedy(scope: &Scope<'_>, finding: Finding, claim: &Claim, binding: &VolumeBinding) -> Finding {
    let key = &claim.entry.key;
    let needs = if lacks_leader(scope) { "A promotion needs a leader, and there is none." } else { "" };
    let mut usable = model::known(claim);
    usable.retain(|it| it.node != binding.primary && !it.is_missing && can_take(scope, &it.node));
    if let Some(replica) = usable.iter().find(|it| scope.is_in_sync(binding, &it.node)) {
        let pin = synchronous::pin(scope, claim, &replica.node);
        let effect = if pin.is_some() { "once the pods may run there" } else { "by itself" };
        let state = format!("Node {} has a replica with every synced write, which takes over {effect}.", replica.node);
        return finding.evidence(state).evidence(pin.unwrap_or_default()).evidence(needs);
    }
    let Some((as_of, replica)) = usable.iter().find_map(|it| Some((it.as_of?, it))) else {
        // Another restore would take the app's live data back.
        if is_replaced(scope, claim) {
            return finding
                .evidence("A restore has replaced this data, and no pod uses it. Delete the claim to give it up.")
                .command(format!("kubectl delete {}", text::arguments(key)));
        }
        let advice = format!("No reachable node has a replica: repair node {}, or restore a backup.", binding.primary);
        let finding = finding.evidence(advice).evidence(self_managed(scope, claim));
        return finding.command(support::ask_why(&Key::cluster(&kinds::NODE, &binding.primary)));
    };
    let request = Promotion { node: None, ignores_pins: false };
    let best = candidates(scope.snapshot, binding, claim, Some(request)).into_iter().next();
    if let Some(Candidate { node, follows: Err(pin), .. }) = best {
        let why = explain_pin(scope, &pin, &node);
        return finding
            .evidence(format!("The replica on node {node} is not promoted: {why}."))
            .command(format!("agent failover --node {} --dry-run", text::quote(&binding.primary)));
    }
    let node = &replica.node;
    let is_automatic = || !replica.is_synchronous && synchronous::pin(scope, claim, node).is_none();
    let automatic = claim.replica_policy(scope.snapshot).promote_after.filter(|_| is_automatic());
    let automatic = automatic.map(|after| format!("The leader promotes it by itself after {}.", text::duration(after)));
    finding
        .evidence(format!(
            "Node {node} has a replica from {}. Promoting it discards later writes.",
            as_of.whole_seconds()
        ))
        .evidence(automatic.unwrap_or_default())
        .evidence(if replica.is_synchronous { "It may be stale, so only you can promote it." } else { "" })
        .evidence(needs)
        .command(match scope.may_list(&kinds::PERSISTENT_VOLUME, None) {
            true => format!("agent volume promote {} -n {}", text::quote(&key.name), text::quote(&key.namespace)),
            // That command reads the volumes, which a namespace's users may not.
            false => format!("kubectl annotate {} {PROMOTE}=true --overwrite", text::arguments(key)),
        })
}

fn full_disk(scope: &Scope<'_>, key: &Key, host: &StorageNode) -> Option<Finding> {
    let mut conditions = host.node.status.as_ref()?.conditions.iter().flatten();
    conditions
        .find(|it| it.type_ == "DiskPressure" && it.status == "True")
        .filter(|_| scope.may_get(&host.entry.key))?;
    let summary = format!(
        "Writes to {} may fail because the disk of node {} is full or nearly so.",
        text::name(key),
        host.name()
    );
    let finding = Finding::warning("VolumeDiskFull", key, summary).evidence(host.wal_failure().unwrap_or_default());
    Some(finding.command(support::ask_why(&host.entry.key)))
}

/// Explains a file system that is smaller than its volume.
fn failed_growth(scope: &Scope<'_>, claim: &Claim, binding: &VolumeBinding) -> Option<Finding> {
    let key = &claim.entry.key;
    // A node of a released build writes no condition.
    let event = |max_age| {
        let is_synchronous = model::known(claim).iter().any(|it| it.is_synchronous);
        let is_relevant = is_synchronous && support::may_read_events(scope, key);
        is_relevant.then(|| support::recent_warning(scope, &claim.entry, growth::FAILED, max_age))?
    };
    let failure = match growth::reported(claim, &binding.primary) {
        Some(Growth::Failed(message)) => message,
        // Both times are whole seconds.
        Some(Growth::Succeeded(at)) => event(scope.now.since(at + Duration::from_secs(1)))?,
        None => event(Duration::MAX)?,
    };
    let size = match claim.is_size_enforced(scope.snapshot) {
        true => Quantity::binary(claim.size()).to_string(),
        false => "the size of its disk".into(),
    };
    let summary = format!("The file system of {} has not grown to {size}.", text::name(key));
    Some(Finding::warning("VolumeResizeFailed", key, summary).evidence(failure))
}

fn resize(scope: &Scope<'_>, claim: &Claim, volume: &Volume, binding: Option<&VolumeBinding>) -> Option<Finding> {
    let key = &claim.entry.key;
    if claim.size() <= volume.size() {
        return failed_growth(scope, claim, binding?);
    }
    if !support::may_read_events(scope, key) {
        return None;
    }
    let plan =
        controllers::reconcile(Controller::Claim, scope.snapshot, key, Now { wall: scope.now, ..Now::default() });
    let note = plan.notes.into_iter().find(|note| note.reason == "VolumeResizeFailed")?;
    let summary =
        format!("{} cannot grow to {} because its node has no room.", text::name(key), Quantity::binary(claim.size()));
    Some(
        Finding::warning("VolumeResizeFailed", key, summary)
            .evidence(note.message)
            .command("kubectl get persistentvolumes"),
    )
}
