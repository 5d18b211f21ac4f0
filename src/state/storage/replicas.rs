//! Replica placement and status.
//!
//! A volume's primary node reports each replica in a claim condition. `CopyOn-n2` is true once the replica on `n2` is
//! complete, and its `lastProbeTime` is the point in time that the replica reflects.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_object::time::KubeTime;
use skein_object::{Key, kinds};

use crate::store::{Change, Entry, Snapshot, WatchEvent};

use super::disk::{self, StorageNode};
use super::{Claim, VolumeBinding, items, text, update_status};

/// The start of the message of a sync that failed because the pod could not be frozen, which is no fault of the replica.
pub const FREEZE_FAILED: &str = "failed to freeze the pod";
/// The condition reason of a replica whose syncs fail.
pub const BEHIND: &str = "Behind";
/// The Node label that names its site.
pub const SITE: &str = "skein.dev/site";
/// A label that only `copies-on` sees. A node has it if it is known to be at another site than the volume's primary.
const OTHER_SITE: &str = "skein.dev/other-site";
const REPLICA_CONDITION_PREFIX: &str = "CopyOn-";
const MISSING: &str = "Missing";
/// Time to wait for a lost node before its replica is recreated elsewhere.
const LOST_NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// The reported status of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The node that holds the replica.
    pub node: String,
    /// The point in time that the replica reflects; `None` until it is complete.
    pub as_of: Option<Wall>,
    /// Whether the last sync succeeded.
    pub is_healthy: bool,
    /// Whether its node was asked to promote the replica and did not find it.
    pub is_missing: bool,
    /// Whether its syncs fail for a cause that would also fail a final sync.
    pub is_failing: bool,
}

/// Lists the replicas in a claim's conditions, newest first.
pub fn known(claim: &Claim) -> Vec<ReplicaStatus> {
    from_json(&claim.object)
}

/// Lists the replicas of a claim given as JSON, newest first.
pub fn from_json(claim: &Value) -> Vec<ReplicaStatus> {
    let read = |condition: &Value| {
        let node = text(&condition["type"]).strip_prefix(REPLICA_CONDITION_PREFIX)?.to_owned();
        let as_of = serde_json::from_value(condition["lastProbeTime"].clone()).ok().map(|time| Wall::of(&time));
        let reason = text(&condition["reason"]);
        let is_failing = reason == BEHIND && !text(&condition["message"]).contains(FREEZE_FAILED);
        Some(ReplicaStatus { node, as_of, is_healthy: reason == "Copied", is_missing: reason == MISSING, is_failing })
    };
    let mut all: Vec<ReplicaStatus> = items(&claim["status"]["conditions"]).filter_map(read).collect();
    all.sort_by_key(|replica| std::cmp::Reverse(replica.as_of));
    all
}

/// Returns the nodes that should hold a replica: current holders first, then new ones. Volumes with the same namespace
/// and primary prefer the same nodes, so that a pod with several finds them together.
pub fn wanted(view: &Snapshot, claim: &Claim, binding: &VolumeBinding, now: Wall) -> Vec<String> {
    let (policy, primary) = (claim.replica_policy(view), binding.primary.as_str());
    let home = site_of(view, primary);
    let is_eligible = |host: &StorageNode| {
        let is_away = home.zip(site_of(view, host.name())).is_some_and(|(home, site)| home != site);
        host.name() != primary && policy.node_selector.matches(&selectable_labels(&host.entry, is_away))
    };
    let mut holders = Vec::from_iter(known(claim).into_iter().map(|replica| replica.node));
    // The previous primary has a replica too, even if it has not reported it yet.
    holders.extend(binding.handed_over_by.clone().filter(|former| !holders.contains(former)));
    let holders = holders.iter().filter_map(|node| StorageNode::of(view, node));
    let holders = holders
        .filter(|host| is_eligible(host) && host.lost_since().is_none_or(|since| now < since + LOST_NODE_TIMEOUT));
    let mut holders: Vec<StorageNode> = holders.collect();
    holders.sort_by_key(|host| !host.is_reachable());
    if holders.len() < policy.replicas {
        let is_new = |host: &StorageNode| holders.iter().all(|has| has.name() != host.name());
        let mut others: Vec<StorageNode> =
            StorageNode::eligible(view).filter(|host| is_eligible(host) && is_new(host)).collect();
        others.sort_by_cached_key(|host| {
            Uid::derived(&[&claim.entry.key.namespace, primary, host.name()].map(str::as_bytes))
        });
        holders.extend(
            others.into_iter().filter(|host| disk::free(view, &host.node) >= claim.size()).take(policy.replicas),
        );
    }
    holders.iter().take(policy.replicas).map(|host| host.name().to_owned()).collect()
}

/// Explains a shortage of replicas if the claim asks for them at another site than that of `primary`.
pub fn site_shortage(view: &Snapshot, claim: &Claim, primary: &str) -> Option<String> {
    let selector = claim.replica_policy(view).node_selector;
    let selects = |node: &Entry, is_away| selector.matches(&selectable_labels(node, is_away));
    view.list(&kinds::NODE, None).find(|node| selects(node, true) && !selects(node, false))?;
    let cause = match site_of(view, primary) {
        Some(home) => format!("too few nodes outside {home:?} are reachable, schedulable and have enough capacity"),
        None => "the cluster has only one".to_owned(),
    };
    Some(format!("copies-on asks for another site, but {cause}"))
}

fn site_of<'a>(view: &'a Snapshot, node: &str) -> Option<&'a String> {
    view.get(&Key::cluster(&kinds::NODE, node))?.labels.get(SITE).filter(|site| !site.is_empty())
}

fn selectable_labels(node: &Entry, is_away: bool) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::clone(&node.labels);
    labels.extend(is_away.then(|| (OTHER_SITE.to_owned(), "true".to_owned())));
    labels
}

/// Returns the nodes whose replicas can be deleted. None is deleted until the desired number of other replicas is
/// healthy.
pub fn surplus(view: &Snapshot, claim: &Claim, primary: &str, wanted: &[String]) -> Vec<String> {
    let (wanted_replicas, others): (Vec<_>, Vec<_>) =
        known(claim).into_iter().partition(|replica| wanted.contains(&replica.node));
    let enough =
        wanted_replicas.iter().filter(|replica| replica.is_healthy).count() >= claim.replica_policy(view).replicas;
    others.into_iter().map(|replica| replica.node).filter(|node| enough || node == primary).collect()
}

/// Returns the change that reports a successful sync and the point in time that it reflects.
pub fn synced(claim: &Claim, node: &str, as_of: Wall, message: &str) -> Option<Change> {
    set_replica_condition(claim, node, Some(as_of), "Copied", message, as_of)
}

/// Returns the change that reports why a replica is not being updated.
pub fn behind(claim: &Claim, node: &str, reason: &str, message: &str, now: Wall) -> Option<Change> {
    let as_of = known(claim).into_iter().find(|replica| replica.node == node).and_then(|replica| replica.as_of);
    set_replica_condition(claim, node, as_of, reason, message, now)
}

/// Returns the change that reports that a node's replica is in its first sync and not yet usable.
pub fn syncing(claim: &Claim, node: &str, now: Wall) -> Option<Change> {
    set_replica_condition(claim, node, None, "Copying", "the first sync is in progress", now)
}

/// Returns the change that reports that a node cannot find the replica it should promote. The timestamp is kept, since
/// the disk may just not be mounted yet.
pub fn missing(claim: &Claim, node: &str, now: Wall) -> Option<Change> {
    behind(claim, node, MISSING, &format!("node {node} finds no complete replica on its disk"), now)
}

/// Returns the change that removes a node's replica condition.
pub fn dropped(claim: &Claim, node: &str) -> Option<Change> {
    set(claim, &format!("{REPLICA_CONDITION_PREFIX}{node}"), None, Wall::default())
}

/// Returns the change that removes all replica conditions. Those of a restored claim describe the old cluster.
pub fn all_dropped(claim: &Claim) -> Option<Change> {
    let mut status = claim.object["status"].clone();
    status
        .get_mut("conditions")?
        .as_array_mut()?
        .retain(|condition| !text(&condition["type"]).starts_with(REPLICA_CONDITION_PREFIX));
    (status != claim.object["status"]).then(|| update_status(&claim.entry, status))
}

/// Returns whether a claim has the named condition.
pub fn has(claim: &Claim, name: &str) -> bool {
    items(&claim.object["status"]["conditions"]).any(|condition| condition["type"] == name)
}

/// Returns whether a claim update only reports another sync. Each replicated volume causes two of those a minute, which
/// should not wake every node.
pub(super) fn is_routine_sync(event: &WatchEvent) -> bool {
    let normalize = |entry: &Entry| {
        let mut claim = entry.value();
        (claim["metadata"]["resourceVersion"], claim["metadata"]["managedFields"]) = (Value::Null, Value::Null);
        let condense = |one: &Value| {
            if text(&one["type"]).starts_with(REPLICA_CONDITION_PREFIX) { &one["status"] } else { one }.clone()
        };
        let conditions =
            items(&claim["status"]["conditions"]).map(|one| (text(&one["type"]).to_owned(), condense(one)));
        claim["status"]["conditions"] = Value::Object(conditions.collect());
        claim
    };
    event.old.as_deref().zip(event.new.as_deref()).is_some_and(|(old, new)| normalize(old) == normalize(new))
}

fn set_replica_condition(
    claim: &Claim,
    node: &str,
    as_of: Option<Wall>,
    reason: &str,
    message: &str,
    now: Wall,
) -> Option<Change> {
    let mut condition = json!({"status": "False", "reason": reason, "message": message});
    if let Some(as_of) = as_of {
        (condition["status"], condition["lastProbeTime"]) = ("True".into(), as_of.to_string().into());
    }
    set(claim, &format!("{REPLICA_CONDITION_PREFIX}{node}"), Some(condition), now)
}

/// Returns the change that sets or removes a claim condition; `None` if nothing changes.
pub(super) fn set(claim: &Claim, name: &str, mut new: Option<Value>, now: Wall) -> Option<Change> {
    let mut status = claim.object["status"].clone();
    let (old, others): (Vec<_>, Vec<_>) = items(&status["conditions"]).cloned().partition(|c| c["type"] == name);
    if let Some(new) = &mut new {
        let since =
            old.first().filter(|old| old["status"] == new["status"]).map(|old| old["lastTransitionTime"].clone());
        if new["lastTransitionTime"].is_null() {
            new["lastTransitionTime"] = since.unwrap_or_else(|| now.to_string().into());
        }
        new["type"] = name.into();
    }
    if old.first() == new.as_ref() {
        return None;
    }
    status.as_object_mut()?.remove("conditions");
    if new.is_some() || !others.is_empty() {
        status["conditions"] = others.into_iter().chain(new).collect();
    }
    Some(update_status(&claim.entry, status))
}
