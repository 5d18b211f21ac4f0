//! What a node has to do next for one volume: what the view says of it x what the node's disk holds of it.

use std::collections::BTreeSet;

use skein_base::ids::{Revision, Uid};

use crate::store::{Change, Snapshot};

use super::{Claim, Deed, Sort, VOLUME_PROTECTION, Volume, delete, items, snapshots, update};

/// What a node's disk holds of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// The tenures of which it has the volume itself.
    pub tenures: BTreeSet<u32>,
    /// Its copy.
    pub copy: Option<HeldCopy>,
    /// Whether it has a directory that was being filled for a new volume.
    pub has_draft: bool,
    /// Whether the directories may come from another cluster, as on a machine that joins after a restore.
    pub may_be_foreign: bool,
}

/// A copy on a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldCopy {
    /// The uid of the volume.
    pub of: Option<Uid>,
    /// Whether a round has ever ended.
    pub is_whole: bool,
    /// Whether it came out of a backup, to be the volume of a new cluster.
    pub is_restored: bool,
}

/// What to do.
#[derive(Clone, Debug)]
pub enum Chore {
    /// Make the folder, then say so with [`Volume::made`].
    Make(Deed, Claim),
    /// It is here: see to its limit, snapshots and copies.
    Tend(Deed, Volume),
    /// It should be here, and is not.
    Miss(Deed),
    /// Once no container has it, send a last round to a node, then [`Deed::give`] it.
    Give(Deed, String),
    /// [`Deed::take`] it.
    Take(Deed),
    /// It is to be taken, and there is no whole copy here: say so with [`copies::missing`](super::copies::missing).
    Decline,
    /// Make the copy the volume of this tenure.
    Promote(u32),
    /// All of this tenure was passed on: make it a copy.
    Demote(u32),
    /// This tenure ended without a last round: once no container has its folder, keep that aside.
    SetAside(u32),
    /// Once no container has it, delete the data, then the volume: [`erased`].
    Erase(Deed, Volume),
    /// Delete the copy, and the draft of a new volume.
    Discard,
}

/// Returns what node `me` has to do for a volume, if anything.
pub fn next(view: &Snapshot, me: &str, name: &str, held: &Held) -> Option<Chore> {
    if is_garbage(view, name, held) {
        return Some(Chore::Discard);
    }
    if let Some(chore) = view.with_unsaved().and_then(|unsaved| reclaim_early(&unsaved, me, name, held)) {
        return Some(chore);
    }
    let deed = Deed::of(view, name)?;
    if let Some(&old) = held.tenures.first().filter(|tenure| **tenure < deed.tenure) {
        let was_given = old + 1 == deed.tenure && deed.given_by.as_deref() == Some(me);
        return Some(if was_given { Chore::Demote(old) } else { Chore::SetAside(old) });
    }
    // Data of this cluster is never ahead of the binding, though the view of a node that has just restarted may be.
    let may_be_stale = !held.may_be_foreign || deed.to.as_deref() == Some(me);
    if let Some(&other) = held.tenures.iter().find(|it| !may_be_stale && (deed.home != me || **it != deed.tenure)) {
        return Some(Chore::SetAside(other));
    }
    let copy = held.copy.filter(|copy| copy.is_whole);
    if deed.home != me {
        let is_asked = deed.forced && deed.to.as_deref() == Some(me);
        let taken = copy.filter(|copy| is_asked || copy.is_restored).map(|_| Chore::Take(deed));
        return taken.or(is_asked.then_some(Chore::Decline));
    }
    let claim = deed.claim.and_then(|uid| Claim::with(view, uid));
    let Some(volume) = Volume::named(view, name) else {
        let waits = |claim: &Claim| deed.tenure == 0 && claim.volume_name().is_none() && !claim.entry.terminating;
        return claim.filter(waits).map(|claim| Chore::Make(deed, claim));
    };
    if deed.claim.is_none() && volume.is_doomed(view) {
        return Some(Chore::Erase(deed, volume));
    }
    if deed.sort != Sort::Local {
        return None;
    }
    if !held.tenures.contains(&deed.tenure) {
        return Some(if copy.is_some() { Chore::Promote(deed.tenure) } else { Chore::Miss(deed) });
    }
    let is_idle = claim.is_some_and(|claim| claim.users(view).all(|(_, node)| node != me));
    Some(match deed.to.clone().filter(|_| is_idle && !deed.forced) {
        Some(to) => Chore::Give(deed, to),
        None => Chore::Tend(deed, volume),
    })
}

/// Returns whether the disk holds the replica of a deleted volume, or the draft of a volume whose claim was deleted.
fn is_garbage(view: &Snapshot, name: &str, held: &Held) -> bool {
    let is_deleted = |uid: Uid| view.is_gone(uid) && !view.is_displaced(uid);
    let claim = name.strip_prefix("pvc-").and_then(|uid| uid.parse().ok());
    held.copy.and_then(|copy| copy.of).is_some_and(is_deleted)
        || held.has_draft && held.copy.is_none() && claim.is_some_and(is_deleted)
}

/// Finds data to delete in a view with unsaved changes, on a node whose log waits for the room that this frees. Such a node may not
/// learn that the binding was released, so the volume's phase stands in for that.
fn reclaim_early(view: &Snapshot, me: &str, name: &str, held: &Held) -> Option<Chore> {
    if is_garbage(view, name, held) {
        return Some(Chore::Discard);
    }
    let deed = Deed::of(view, name).filter(|deed| deed.home == me && deed.sort == Sort::Local)?;
    let volume = Volume::named(view, name).filter(|volume| volume.entry.phase.as_deref() == Some("Released"))?;
    volume.is_doomed(view).then_some(Chore::Erase(deed, volume))
}

/// Returns the revisions of a volume's own objects. While they stay the same, news of storage are about other volumes.
pub fn grounds(view: &Snapshot, name: &str) -> Vec<Revision> {
    let deed = Deed::of(view, name);
    let claim = deed.as_ref().and_then(|deed| Claim::with(view, deed.claim?));
    let snapshots = claim.as_ref().map(|claim| snapshots::wanted(view, claim)).unwrap_or_default();
    let own = [deed.and_then(|deed| deed.entry), claim.map(|c| c.entry), Volume::named(view, name).map(|v| v.entry)];
    own.into_iter().flatten().chain(snapshots).map(|entry| entry.revision).collect()
}

/// Returns the next change that ends a volume whose data is deleted.
pub fn erased(volume: &Volume) -> Option<Change> {
    if !volume.entry.terminating {
        return Some(delete(&volume.entry));
    }
    let (mut object, finalizers) = (volume.object.clone(), &volume.object["metadata"]["finalizers"]);
    object["metadata"]["finalizers"] = items(finalizers).filter(|name| *name != VOLUME_PROTECTION).cloned().collect();
    (object != volume.object).then(|| update(&volume.entry, object))
}

/// Tells whether a node takes a round for its copy from a home of that tenure.
///
/// # Errors
/// Why not.
pub fn accepts(view: &Snapshot, name: &str, held: &Held, from: &str, tenure: u32) -> Result<(), &'static str> {
    if Deed::of(view, name).is_none_or(|deed| deed.home != from || deed.tenure != tenure || deed.forced) {
        return Err("it knows of another home of the volume");
    }
    if !held.tenures.is_empty() || held.copy.is_some_and(|copy| copy.is_restored) {
        return Err("it has not put away yet what it has of the volume");
    }
    Ok(())
}
