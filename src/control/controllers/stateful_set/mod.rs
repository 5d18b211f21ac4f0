//! StatefulSet controller: runs pods with stable names. An ordinal's pod is recreated only after the previous pod
//! object is gone.
//!
//! This is upstream's algorithm, one step per reconcile (`step`): create a pod for each ordinal, delete pods outside
//! the range, then replace outdated pods from the highest ordinal down. With `OrderedReady`, an unavailable pod blocks
//! all later ones. As upstream, a pod from a broken template keeps blocking after the template is fixed, until a user
//! deletes it.
//!
//! A pod on an unreachable node may still be running, so it keeps its name. The wait ends if the node returns or a user
//! deletes the Node or the pod. If the pod holds a run-lease (`object::hold`), it cannot still be running when its
//! replacement starts, so this controller deletes it.

mod claims;
mod create;
mod member;
mod params;
mod status;
mod step;

use k8s_openapi::api::apps::v1::StatefulSet;

use skein_base::time::Now;
use skein_object::{Key, Note, NoteType, Selector, kinds};
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::node::Nodes;
use super::revisions::Revisions;
use super::rollback::gate;
use super::{Plan, note, owner};

use claims::Claims;
pub use claims::sets_of_claim;
use member::{Members, ordinal};
use params::StatefulSetParams;
use step::StatefulSetSync;

/// Source component of this controller's Events.
const COMPONENT: &str = "statefulset-controller";
/// Label with a revision's hash. Pods carry the full revision name instead.
const HASH: &str = "controller.kubernetes.io/hash";

/// Reconciles the pods of the StatefulSet at `key` by one step.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// Like [`reconcile`], but without a leader. Updates the status and deletes surplus pods on reachable nodes. It creates
/// no pods, since the other side of a partition may have one of the same name, and so deletes none that need a
/// replacement.
pub fn reconcile_as_caretaker(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, true)
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(pinned) = gate::pinned(view, key) else { return Plan::default() };
    let entry = &pinned.entry;
    let Some(set) = entry.typed::<StatefulSet>() else { return Plan::default() };
    let spec = &set.spec;
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };
    let params = StatefulSetParams::of(set.metadata.generation, spec);

    let is_member = |pod: &Entry| ordinal(&key.name, &pod.key.name).is_some();
    let claimed = owner::claim(view, entry, &selector, &kinds::POD, is_member);
    let mut plan = Plan { changes: claimed.changes, ..Plan::default() };
    let mut nodes = Nodes::new(view, now.wall);
    let members = Members::of(&mut plan, &mut nodes, &key.name, claimed.objects, params.min_ready, now);

    let before = set.status.unwrap_or_default();
    let revisions = Revisions::of(view, entry, &selector, HASH, before.collision_count.unwrap_or(0));
    let current = before.current_revision.as_deref().and_then(|name| revisions.named(name));
    let current = current.unwrap_or(revisions.current());
    if !entry.terminating {
        if !leaderless {
            plan.changes.extend(revisions.changes.iter().cloned());
        }
        let update = revisions.current();
        let claims = Claims::of(view, entry);
        StatefulSetSync {
            view,
            entry,
            claims,
            params: &params,
            members: &members,
            current,
            update,
            leaderless,
            nodes,
            plan: &mut plan,
        }
        .run();
        if !leaderless && let Some(limit) = params.history {
            let live = |name: &str| name == current.name || members.all().any(|member| member.revision() == name);
            plan.changes.extend(revisions.surplus(limit, |revision| live(&revision.name)));
        }
    }
    status::update_status(&mut plan, entry, &params, &before, &members, &revisions, current);
    plan
}

/// Returns the selector by which a StatefulSet adopts pods and revisions.
pub fn selector(set: &Entry) -> Option<Selector> {
    owner::selector(&set.typed::<StatefulSet>()?.spec.selector)
}

/// Returns the StatefulSet that may have been waiting for the name of a deleted pod, whichever owner that pod had.
pub fn set_awaiting_name(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let pod = event.key();
    let Some((set, _)) = pod.name.rsplit_once('-').filter(|_| event.new.is_none()) else { return Vec::new() };
    let set = Key::new(&kinds::STATEFUL_SET, pod.namespace.clone(), set);
    view.get(&set).map(|_| set).into_iter().collect()
}

/// Builds the Event for a pod or claim that could not be created or deleted.
pub fn refused(set: &Entry, change: &Change, why: &str) -> Option<Note> {
    let (reason, verb) = match change {
        Change::Create { .. } => ("FailedCreate", "create"),
        Change::Delete { .. } => ("FailedDelete", "delete"),
        _ => return None,
    };
    let Key { kind, name, .. } = change.key();
    let message = format!("{verb} {} {name} in StatefulSet {} failed error: {why}", kind.kind, set.key.name);
    Some(note(set, NoteType::Warning, COMPONENT, reason, message))
}
