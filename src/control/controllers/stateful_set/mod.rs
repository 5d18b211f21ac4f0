//! Gives each of a StatefulSet's pods a name that it keeps: an ordinal's pod is made anew only when the object of the one before is gone.
//!
//! Upstream's algorithm, one step a reconcile (`step`): first each ordinal gets its pod, then those beyond the last go, then pods
//! of an older template are replaced from the top. With `OrderedReady` a pod that is not available holds up all that comes after it.
//! So does one that a broken template made, even once the template is mended: somebody has to delete it, as upstream.
//!
//! A pod whose node does not answer may still run, and so keeps its name. It ends that wait if its node comes back, if the Node or
//! the pod is deleted by a user, or if the pod holds a run-lease (`object::hold`): then nothing of it can run when the next one of its
//! name starts, and it is deleted here.

mod claims;
mod create;
mod member;
mod status;
mod step;
mod wanted;

use k8s_openapi::api::apps::v1::StatefulSet;

use skein_base::time::Now;
use skein_object::{Key, Note, NoteType, Selector, kinds};
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::node::Nodes;
use super::revisions::Revisions;
use super::{Plan, note, owner};

use claims::Claims;
pub use claims::sets_of_claim;
use member::{Members, ordinal};
use step::Step;
use wanted::Wanted;

/// Who says what this controller has to say.
const COMPONENT: &str = "statefulset-controller";
/// The label by which revisions tell their hash. Pods name theirs in full.
const HASH: &str = "controller.kubernetes.io/hash";

/// Brings the pods of the StatefulSet at `key` one step closer to what it asks for.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// As [`reconcile`], on a side that hears no leader: it counts, and ends what is too much on nodes of this side. It makes no pod, since
/// another side may have one of that name, and so ends none that needs a successor.
pub fn look_after(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, true)
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(set) = entry.typed::<StatefulSet>() else { return Plan::default() };
    let Some(spec) = &set.spec else { return Plan::default() };
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };
    let wanted = Wanted::of(set.metadata.generation, spec);

    let is_member = |pod: &Entry| ordinal(&key.name, &pod.key.name).is_some();
    let claimed = owner::claim(view, entry, &selector, &kinds::POD, is_member);
    let mut plan = Plan { changes: claimed.changes, ..Plan::default() };
    let mut nodes = Nodes::new(view, now.wall);
    let members = Members::of(&mut plan, &mut nodes, &key.name, claimed.objects, wanted.min_ready, now);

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
        Step {
            view,
            entry,
            claims,
            wanted: &wanted,
            members: &members,
            current,
            update,
            leaderless,
            nodes,
            plan: &mut plan,
        }
        .run();
        if !leaderless && let Some(limit) = wanted.history {
            let live = |name: &str| name == current.name || members.all().any(|member| member.revision() == name);
            plan.changes.extend(revisions.surplus(limit, |revision| live(&revision.name)));
        }
    }
    status::count(&mut plan, entry, &wanted, &before, &members, &revisions, current);
    plan
}

/// Reads which pods and revisions a StatefulSet adopts.
pub fn selector(set: &Entry) -> Option<Selector> {
    owner::selector(&set.typed::<StatefulSet>()?.spec?.selector)
}

/// Names the StatefulSet that may have waited for the name of a pod that is gone, whoever that belonged to.
pub fn heir_of_name(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let pod = event.key();
    let Some((set, _)) = pod.name.rsplit_once('-').filter(|_| event.new.is_none()) else { return Vec::new() };
    let set = Key::new(&kinds::STATEFUL_SET, pod.namespace.clone(), set);
    view.get(&set).map(|_| set).into_iter().collect()
}

/// Words why a pod could not be made or deleted.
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
