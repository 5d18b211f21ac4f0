//! Finds the open operations on an app that the loss of a node would leave to a person.
//!
//! An update without checkpoints is none of them, since it is undone unasked. Nor is one that only prepares: it is
//! abandoned, and the old version goes on. A move or a conversion counts by [what it does to the replica](super::replica).

use skein_app::parts::Parts;
use skein_app::{Scope, service_name};
use skein_backup_policy::restore::staging;
use skein_object::{Key, Selector, keys, kinds};
use skein_state::storage::{Claim, Volume, replicas};
use skein_state::store::{Entry, Snapshot};
use skein_update_policy::checkpoint::replicas::is_only_on_primary;
use skein_update_policy::rollback::loss::{self, WayBack};
use skein_update_policy::rollback::{Checkpoints, History, Phase, Record, UnixTime};

use super::answer::in_progress;
use crate::{Finding, ObjectRef};

/// An operation that has to end before the app survives the loss of a node.
pub(super) struct Operation {
    /// The finding that describes it.
    pub cause: Finding,
    /// Whether it keeps pods from starting, so that a simulation would blame the wrong thing.
    pub holds_pods: bool,
}

/// Lists the updates and rollbacks that have checkpoints of the app's volumes.
pub(super) fn updates(scope: &Scope<'_>, parts: &Parts<'_>) -> Vec<Operation> {
    let leases = Record::active(scope.snapshot, &parts.app.namespace);
    leases.into_iter().filter_map(|lease| update(scope, parts, lease)).collect()
}

fn update(scope: &Scope<'_>, parts: &Parts<'_>, lease: &Entry) -> Option<Operation> {
    let workload = scope.snapshot.by_uid(Record::workload(&lease.key)?)?;
    let record = Record::read(lease)?;
    let saved = record.checkpoints()?;
    let is_own = parts.services.iter().any(|it| it.entry.uid == workload.uid);
    let has_volume = parts.volumes.iter().any(|it| saved.claims.iter().any(|claim| claim.uid == it.claim.entry.uid));
    if !is_own && !has_volume {
        return None;
    }
    // The members of a group then give one sentence.
    let name = if record.group.is_some() && is_own { parts.app.name.clone() } else { service_name(workload) };
    let summary = match record.phase() {
        Phase::Idle | Phase::Preparing => return None,
        Phase::Stopping => format!("An update of {name} is taking its checkpoint, and would wait for a lost node."),
        Phase::Reverting => format!("{name} is being rolled back with its data, and would wait for a lost node."),
        Phase::Watching if record.question().is_some() => format!("An update of {name} waits for your decision."),
        Phase::Watching if record.is_unproven || is_mere_restart(scope, workload, &record) => return None,
        Phase::Watching if has_uncopied(scope.snapshot, saved) => format!(
            "An update of {name} is in its watch period, and a replica has yet to get its checkpoint. After a failover \
             now, it could not be undone with its data."
        ),
        Phase::Watching => format!(
            "An update of {name} is in its watch period. If it failed just as a node is lost, it could wait for your \
             decision."
        ),
    };
    Some(Operation { cause: in_progress(&workload.key, summary), holds_pods: record.is_stopped() })
}

/// Returns whether a volume that could fail over would leave its checkpoint behind.
fn has_uncopied(view: &Snapshot, saved: &Checkpoints) -> bool {
    saved.bindings(view).iter().any(|binding| {
        let claim = binding.claim.and_then(|uid| Claim::by_uid(view, uid));
        claim.is_some_and(|it| !replicas::known(&it).is_empty()) && is_only_on_primary(binding, &saved.id)
    })
}

/// Returns whether the watched version is the good one again, so that a rollback would change nothing.
fn is_mere_restart(scope: &Scope<'_>, workload: &Entry, record: &Record) -> bool {
    let history = History::of(scope.snapshot, workload);
    let both = history.find(&record.good).zip(history.find(&record.candidate));
    both.is_some_and(|(good, candidate)| loss::is_restart(&good.template, &candidate.template))
        && loss::way_back(record, &history, UnixTime::of(scope.now)) == WayBack::WithoutData
}

/// Finds a restore into the app's volumes by its staging claims. The command that runs it leaves no other trace, so the
/// copies that a failed restore has left count too: they look like those of one that is about to stop the app.
pub(super) fn restore(scope: &Scope<'_>, parts: &Parts<'_>) -> Option<Operation> {
    let (view, namespace) = (scope.snapshot, &parts.app.namespace);
    let selector = Selector::of_labels([(keys::RESTORING, namespace.as_str())]);
    let staged = view.selected(&kinds::PERSISTENT_VOLUME_CLAIM, Some("kube-system"), &selector);
    staged.into_iter().find(|staged| is_for(view, parts, staged))?;
    let summary = format!(
        "A restore of {} is under way. If it was interrupted, run it again, or give it up with `kubectl delete pvc -n \
         kube-system -l {}={namespace}`.",
        parts.app.name,
        keys::RESTORING
    );
    let object = ObjectRef::from(&Key::cluster(&kinds::NAMESPACE, namespace));
    Some(Operation { cause: in_progress(object, summary), holds_pods: true })
}

fn is_for(view: &Snapshot, parts: &Parts<'_>, staged: &Entry) -> bool {
    if parts.volumes.iter().any(|it| staging::key(&it.claim.entry.key) == staged.key) {
        return true;
    }
    // Between the old claim and the new one, nothing but a template says which app it belongs to.
    let is_own = |key: &Key| parts.app.has_rest() || parts.services.iter().any(|it| it.mounts(&key.name));
    let copy = Claim::by_uid(view, staged.uid).and_then(|claim| Volume::named(view, claim.volume_name()?));
    let reserved_for = copy.map(|volume| staging::holder(&volume.object));
    reserved_for.is_some_and(|key| key.namespace == parts.app.namespace && view.get(&key).is_none() && is_own(&key))
}
