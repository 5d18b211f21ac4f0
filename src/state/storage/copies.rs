//! Where the copies of a volume are and are to be. Its home says so in conditions of the claim, one a node: `CopyOn-n2` is true once
//! that copy is whole, and its `lastProbeTime` is a moment of which it has all.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_object::time::KubeTime;

use crate::store::{Change, Entry, Snapshot, WatchEvent};

use super::disk::{self, Disk};
use super::{Claim, Deed, items, report, text};

/// The start of the message of a sync that failed because the pod could not be frozen, which is no fault of the replica.
pub const FREEZE_FAILED: &str = "failed to freeze the pod";
/// The reason of a replica whose syncs fail.
pub const BEHIND: &str = "Behind";
const COPY_ON: &str = "CopyOn-";
const MISSING: &str = "Missing";
/// How long a lost node is waited for before its copy is made anew elsewhere.
const PATIENCE: Duration = Duration::from_secs(600);

/// One copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// Where it is.
    pub node: String,
    /// The moment of which it is; `None` until it is whole.
    pub of: Option<Wall>,
    /// Whether its last round went well.
    pub is_sound: bool,
    /// Whether its node, asked to promote it, has not found it.
    pub is_missing: bool,
    /// Whether its syncs fail for a cause that a last sync would meet too.
    pub is_failing: bool,
}

/// Lists the copies that a claim tells of, the newest first.
pub fn known(claim: &Claim) -> Vec<Copy> {
    told(&claim.object)
}

/// The same of a claim as the API shows it.
pub fn told(claim: &Value) -> Vec<Copy> {
    let read = |condition: &Value| {
        let node = text(&condition["type"]).strip_prefix(COPY_ON)?.to_owned();
        let of = serde_json::from_value(condition["lastProbeTime"].clone()).ok().map(|time| Wall::of(&time));
        let reason = text(&condition["reason"]);
        let is_failing = reason == BEHIND && !text(&condition["message"]).contains(FREEZE_FAILED);
        Some(Copy { node, of, is_sound: reason == "Copied", is_missing: reason == MISSING, is_failing })
    };
    let mut all: Vec<Copy> = items(&claim["status"]["conditions"]).filter_map(read).collect();
    all.sort_by_key(|copy| std::cmp::Reverse(copy.of));
    all
}

/// Names the nodes that are to have a copy: those that have one, then others. Volumes of one namespace and home prefer the same, so that
/// a pod with several finds them together.
pub fn wanted(view: &Snapshot, claim: &Claim, deed: &Deed, now: Wall) -> Vec<String> {
    let (wish, home) = (claim.wish(view), deed.home.as_str());
    let suits = |disk: &Disk| disk.name() != home && wish.on.matches(&disk.entry.labels);
    let mut have = Vec::from_iter(known(claim).into_iter().map(|copy| copy.node));
    // The home before has one too, though it may not have said so yet.
    have.extend(deed.given_by.clone().filter(|former| !have.contains(former)));
    let have = have.iter().filter_map(|node| Disk::of(view, node));
    let have = have.filter(|disk| suits(disk) && disk.lost_since().is_none_or(|since| now < since + PATIENCE));
    let mut have: Vec<Disk> = have.collect();
    have.sort_by_key(|disk| !disk.answers());
    if have.len() < wish.copies {
        let is_new = |disk: &Disk| have.iter().all(|has| has.name() != disk.name());
        let mut others: Vec<Disk> = Disk::open(view).filter(|disk| suits(disk) && is_new(disk)).collect();
        others.sort_by_cached_key(|disk| {
            Uid::derived(&[&claim.entry.key.namespace, home, disk.name()].map(str::as_bytes))
        });
        have.extend(others.into_iter().filter(|disk| disk::free(view, &disk.node) >= claim.size()).take(wish.copies));
    }
    have.iter().take(wish.copies).map(|disk| disk.name().to_owned()).collect()
}

/// Names the nodes whose copies may go. None does before as many others are whole as are wished for.
pub fn surplus(view: &Snapshot, claim: &Claim, home: &str, wanted: &[String]) -> Vec<String> {
    let (kept, others): (Vec<_>, Vec<_>) = known(claim).into_iter().partition(|copy| wanted.contains(&copy.node));
    let enough = kept.iter().filter(|copy| copy.is_sound).count() >= claim.wish(view).copies;
    others.into_iter().map(|copy| copy.node).filter(|node| enough || node == home).collect()
}

/// Returns the change that tells of a round that has made a copy as of a moment.
pub fn copied(claim: &Claim, node: &str, of: Wall, message: &str) -> Option<Change> {
    tell(claim, node, Some(of), "Copied", message, of)
}

/// Returns the change that tells why a copy stays as old as it is.
pub fn behind(claim: &Claim, node: &str, reason: &str, message: &str, now: Wall) -> Option<Change> {
    let of = known(claim).into_iter().find(|copy| copy.node == node).and_then(|copy| copy.of);
    tell(claim, node, of, reason, message, now)
}

/// Returns the change that tells that a node's copy is being made, and is of no use until then.
pub fn begun(claim: &Claim, node: &str, now: Wall) -> Option<Change> {
    tell(claim, node, None, "Copying", "the first round is under way", now)
}

/// Returns the change by which a node tells that it does not find the copy that it is to promote. The moment stays: its disk may only not
/// be mounted yet.
pub fn missing(claim: &Claim, node: &str, now: Wall) -> Option<Change> {
    behind(claim, node, MISSING, &format!("node {node} finds no whole copy on its disk"), now)
}

/// Returns the change that tells that a node has no copy.
pub fn dropped(claim: &Claim, node: &str) -> Option<Change> {
    set(claim, &format!("{COPY_ON}{node}"), None, Wall::default())
}

/// Returns the change that reports that no node has a replica: those that a restored claim names belong to the old cluster.
pub fn all_dropped(claim: &Claim) -> Option<Change> {
    let mut status = claim.object["status"].clone();
    status.get_mut("conditions")?.as_array_mut()?.retain(|condition| !text(&condition["type"]).starts_with(COPY_ON));
    (status != claim.object["status"]).then(|| report(&claim.entry, status))
}

/// Tells whether a claim has a condition.
pub fn has(claim: &Claim, name: &str) -> bool {
    items(&claim.object["status"]["conditions"]).any(|condition| condition["type"] == name)
}

/// Tells whether a change of a claim only says how another round has gone. Each volume with copies has those twice a minute, and
/// they are nothing to wake every node for.
pub(super) fn is_routine(event: &WatchEvent) -> bool {
    let gist = |entry: &Entry| {
        let mut claim = entry.value();
        (claim["metadata"]["resourceVersion"], claim["metadata"]["managedFields"]) = (Value::Null, Value::Null);
        let brief = |one: &Value| if text(&one["type"]).starts_with(COPY_ON) { &one["status"] } else { one }.clone();
        let conditions = items(&claim["status"]["conditions"]).map(|one| (text(&one["type"]).to_owned(), brief(one)));
        claim["status"]["conditions"] = Value::Object(conditions.collect());
        claim
    };
    event.old.as_deref().zip(event.new.as_deref()).is_some_and(|(old, new)| gist(old) == gist(new))
}

fn tell(claim: &Claim, node: &str, of: Option<Wall>, reason: &str, message: &str, now: Wall) -> Option<Change> {
    let mut condition = json!({"status": "False", "reason": reason, "message": message});
    if let Some(of) = of {
        (condition["status"], condition["lastProbeTime"]) = ("True".into(), of.to_string().into());
    }
    set(claim, &format!("{COPY_ON}{node}"), Some(condition), now)
}

/// `None` if the claim says so already.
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
    Some(report(&claim.entry, status))
}
