//! Asks for a local volume to get another home: because its pod has another node, or because its node is lost and a copy is to take its
//! place. Ends the pods that are where it is not.

use std::time::Duration;

use crate::object::NoteType::{Normal, Warning};
use crate::object::kinds;
use crate::storage::copies::{self, Copy, DAMAGED};
use crate::storage::disk::{self, Disk};
use crate::storage::{Claim, Deed, PROMOTE};
use crate::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};
use crate::time::Wall;

use super::super::volumes::{doing, telling};
use super::super::{Plan, edit};

/// Takes the next step for a local volume that is bound.
pub fn next(view: &Snapshot, deed: &Deed, claim: &Claim, now: Wall) -> Plan {
    let home = Disk::of(view, &deed.home);
    if copies::has(claim, DAMAGED) && !is_fresh(claim, deed) || !home.as_ref().is_some_and(Disk::answers) {
        return rescue(view, deed, claim, home.as_ref(), now);
    }
    let mut object = claim.object.clone();
    if edit::annotation(&object, PROMOTE).is_some() {
        // Left there, it would be taken for the word when this home is next away for a moment.
        edit::unannotate(&mut object, PROMOTE);
        let message = format!("The volume is on node {}, which answers: {PROMOTE} is taken off", deed.home);
        return Plan {
            changes: vec![edit::update(&claim.entry, object)],
            ..telling(&claim.entry, Normal, "AtHome", message)
        };
    }
    let to = destination(view, deed, claim);
    if to != deed.to.as_deref() || deed.forced {
        return doing([ask(deed, to, false)]);
    }
    let strays = claim.users(view).filter(|(_, node)| *node != deed.home && Some(*node) != to);
    doing(strays.filter_map(|(pod, node)| end_stray(view, pod, node)))
}

/// Tells whether the home has only just become that, and the claim still tells of the time before.
fn is_fresh(claim: &Claim, deed: &Deed) -> bool {
    copies::known(claim).iter().any(|copy| copy.node == deed.home)
}

fn ask(deed: &Deed, to: Option<&str>, forced: bool) -> Change {
    Deed { to: to.map(str::to_owned), forced, ..deed.clone() }.write()
}

/// Names the node on which a pod waits for the volume, if that may move.
fn destination<'a>(view: &'a Snapshot, deed: &Deed, claim: &'a Claim) -> Option<&'a str> {
    if claim.users(view).any(|(_, node)| node == deed.home) || claim.wish(view).copies == 0 {
        return None;
    }
    let waiting = claim.users(view).filter(|(pod, _)| !pod.terminating && !has_begun(pod)).map(|(_, node)| node);
    waiting.filter(|node| disk::answers(view, node)).min_by_key(|node| Some(*node) != deed.to.as_deref())
}

/// Tells whether a container of a pod has run.
fn has_begun(pod: &Entry) -> bool {
    pod.phase.as_deref() != Some("Pending")
        || pod.value()["status"]["initContainerStatuses"][0]["containerID"].is_string()
}

/// Deletes a pod that is on a former home, or whose substitute would get the right node. Others are told by their nodes why they wait.
fn end_stray(view: &Snapshot, pod: &Entry, node: &str) -> Option<Change> {
    let is_placed_anew = pod.controller.and_then(|uid| view.by_uid(uid)).is_some_and(|owner| {
        [&kinds::REPLICA_SET, &kinds::STATEFUL_SET].contains(&owner.key.kind)
            && owner.value()["spec"]["template"]["spec"]["nodeName"].is_null()
    });
    // A node that does not answer would never say that it has ended the pod.
    let grace_seconds = (!disk::answers(view, node)).then_some(0);
    let is_done =
        pod.terminating && (grace_seconds.is_none() || pod.value()["metadata"]["deletionGracePeriodSeconds"] == 0);
    let options = DeleteOptions { when: Precondition::same(pod), grace_seconds, propagation: None };
    (!is_done && (has_begun(pod) || is_placed_anew)).then(|| Change::Delete { key: pod.key.clone(), options })
}

/// Has a copy promoted if the user wants that, and else tells what could be done.
fn rescue(view: &Snapshot, deed: &Deed, claim: &Claim, home: Option<&Disk>, now: Wall) -> Plan {
    let word = edit::annotation(&claim.object, PROMOTE).filter(|word| *word != "false");
    let lost_since = home.map_or(Some(Wall::default()), Disk::lost_since);
    let due = lost_since.zip(claim.wish(view).promote_after).map(|(since, after)| since + after);
    let is_meant = |copy: &Copy| word.is_none_or(|word| word == "true" || word == copy.node);
    let usable = |copy: &Copy| copy.node != deed.home && is_meant(copy) && disk::answers(view, &copy.node);
    let mut known = copies::known(claim);
    known.sort_by_key(|copy| copy.is_missing);
    let best = known.into_iter().filter(usable).find_map(|copy| Some((copy.node, copy.of?)));
    if let Some((node, _)) = best.as_ref().filter(|_| word.is_some() || due.is_some_and(|due| due <= now)) {
        return doing((!deed.forced || deed.to.as_ref() != Some(node)).then(|| ask(deed, Some(node), true)));
    }
    if deed.forced {
        return doing([ask(deed, None, false)]);
    }
    let state = match lost_since {
        Some(_) => "is lost",
        None if home.is_some_and(Disk::answers) => "cannot use it",
        None => return Plan::default(),
    };
    let key = &claim.entry.key;
    let way = match (best, word.filter(|word| *word != "true")) {
        (Some((node, of)), _) => format!(
            "Node {node} has a copy of {of}. To go on with that and give up what was written since: \
             kubectl annotate -n {} pvc {} {PROMOTE}=true",
            key.namespace, key.name
        ),
        (None, Some(node)) => format!("Node {node:?} does not answer or has no copy"),
        (None, None) => "No node that answers has a copy".into(),
    };
    let message = format!("The volume is on node {}, which {state}. {way}", deed.home);
    let mut plan = telling(&claim.entry, Warning, "VolumeUnavailable", message);
    if let Some(due) = due.filter(|due| *due > now) {
        plan.look_again(Duration::from_micros(due.0.abs_diff(now.0)));
    }
    plan
}
