//! Resolves conflicts between objects: duplicate names, objects in a deleted namespace, and Services with the same
//! address.
//!
//! Only the leader runs this, and only after it has synced with every reachable member. With a partial set of records
//! it could mistake a re-created object for a duplicate. The leader saves a copy of the losing object, has its
//! dependents orphaned, and only then deletes it. `controllers::garbage` does the orphaning, and the surviving object
//! adopts the dependents that it selects. So nothing is deleted because its owner lost its name, and the lost intent
//! can be read and applied again.

use std::collections::BTreeSet;

use serde_json::Value;

use skein_base::ids::{Term, Uid};
use skein_base::time::{Mono, Now};
use skein_object::{Key, Note, NoteType, kinds, write};

use crate::store::change::{Author, Change, Rejected};
use crate::store::class;
use crate::store::parts::{Object, Parts, to_json};
use crate::store::state::Store;

use super::displaced::{copy, copy_key, of_intent};
use super::notices::COMPONENT;

/// Maximum number of names processed per call.
const MAX_NAMES_PER_PASS: usize = 200;
/// The namespace for copies whose own namespace is gone. Only administrators normally have access to it.
const FALLBACK_NAMESPACE: &str = "kube-system";
/// The ServiceAccount that every namespace is given.
const DEFAULT_ACCOUNT: &str = "default";

/// Follow-up work for the caller after a conflict resolution pass.
#[derive(Debug, Default)]
pub struct Resolution {
    /// Events to emit.
    pub notes: Vec<Note>,
    /// Objects whose owner is gone or was displaced, to be handled by `controllers::garbage`.
    pub release: Vec<Key>,
}

/// The state of conflict resolution for one object or name.
enum Progress {
    /// Another change must be published first.
    Wait,
    /// Nothing is left to do.
    Done,
}

/// Conflicts that are waiting for the leader to resolve them.
#[derive(Debug)]
pub(in crate::store) struct Unresolved {
    /// Keys that may have a conflict.
    keys: BTreeSet<Key>,
    /// Dependents of owners that were deleted without ever being published here.
    orphans: BTreeSet<Key>,
    /// The time at which the latest conflict was recorded.
    last: Mono,
}

impl Unresolved {
    pub(in crate::store) fn new(now: Mono) -> Self {
        Self { keys: BTreeSet::new(), orphans: BTreeSet::new(), last: now }
    }

    /// Records that a new conflict appeared at `now`.
    pub(in crate::store) fn touch(&mut self, now: Mono) {
        self.last = now;
    }

    /// Discards the entries for a key that no longer has an object.
    fn forget(&mut self, key: &Key) {
        self.keys.remove(key);
        self.orphans.remove(key);
    }
}

impl Store {
    /// Returns the time of the latest unresolved conflict, or `None` if there is none.
    pub fn unresolved_since(&self) -> Option<Mono> {
        let Unresolved { keys, orphans, last } = &self.unresolved;
        let any = !(keys.is_empty() && orphans.is_empty()) || self.allocations.is_contested();
        any.then_some(*last)
    }

    /// Marks a key as possibly having a conflict.
    pub(in crate::store) fn mark_unresolved(&mut self, key: &Key) {
        if self.unresolved.keys.insert(key.clone()) {
            self.unresolved.touch(self.now.mono);
        }
    }

    /// Queues the dependents of an owner that was deleted without being published. No watch event announces that
    /// deletion, so the garbage collector would otherwise miss them.
    pub(in crate::store) fn queue_orphans(&mut self, uid: Uid) {
        for owned in self.snapshot.owned_by(uid) {
            if self.unresolved.orphans.insert(owned.key.clone()) {
                self.unresolved.touch(self.now.mono);
            }
        }
    }

    /// Removes an object from the name index. If no other object has the name, its pending conflicts are discarded.
    pub(in crate::store) fn remove_name(&mut self, key: &Key, uid: Uid) {
        if self.names.remove(key, uid) {
            self.unresolved.forget(key);
        }
    }

    /// Marks the objects that remain in a deleted namespace as conflicts.
    pub(in crate::store) fn mark_namespace_unresolved(&mut self, namespace: &Key, uid: Uid) {
        if *namespace.kind != kinds::NAMESPACE {
            return;
        }
        let inside = |object: &Object| object.working.birth.namespace == Some(uid) && !object.working.gone;
        let is_left = |key: &&Key| self.names.of(key).any(|uid| self.object(uid).is_some_and(inside));
        let left: Vec<Key> = self.names.within(&namespace.name).filter(is_left).cloned().collect();
        left.iter().for_each(|key| self.mark_unresolved(key));
    }

    /// Runs one conflict resolution pass.
    pub fn resolve_conflicts(&mut self, now: Now, term: Term) -> Resolution {
        self.advance(now);
        let release = std::mem::take(&mut self.unresolved.orphans).into_iter().collect();
        let mut resolution = Resolution { notes: Vec::new(), release };
        let keys: Vec<Key> = self.unresolved.keys.iter().take(MAX_NAMES_PER_PASS).cloned().collect();
        for key in keys {
            if let Progress::Done = self.resolve_name(term, &key, &mut resolution) {
                self.unresolved.keys.remove(&key);
            }
        }
        self.resolve_allocations(&mut resolution);
        resolution
    }

    fn resolve_name(&mut self, term: Term, key: &Key, resolution: &mut Resolution) -> Progress {
        let uids = self.names.of(key);
        let mut alive: Vec<(Uid, &Object)> = uids.filter_map(|uid| Some((uid, self.object(uid)?))).collect();
        alive.retain(|(_, object)| !object.working.gone);
        if alive.iter().any(|(_, object)| object.published.is_none() || object.pending > 0) {
            return Progress::Wait;
        }
        let in_deleted_namespace =
            |object: &Object| object.working.birth.namespace.is_some_and(|ns| self.tombstones.has(ns));
        let (dead, mut live): (Vec<_>, Vec<_>) =
            alive.into_iter().partition(|(_, object)| in_deleted_namespace(object));
        live.sort_by_key(|(uid, object)| object.seniority(*uid));
        let survivor = live.first().map(|(uid, _)| *uid);
        let finished: Vec<Uid> =
            dead.iter().chain(&live).filter(|(_, o)| self.is_finished(&o.working)).map(|(uid, _)| *uid).collect();
        if !finished.is_empty() {
            finished.into_iter().for_each(|uid| self.finish_deletion(uid));
            return Progress::Wait;
        }
        let dead: Vec<Uid> = dead.into_iter().map(|(uid, _)| uid).collect();
        let losers: Vec<Uid> = live.into_iter().skip(1).map(|(uid, _)| uid).collect();
        let mut done = true;
        for (uid, by) in dead.into_iter().map(|uid| (uid, None)).chain(losers.into_iter().map(|uid| (uid, survivor))) {
            done &= matches!(self.displace(term, key, uid, by, resolution), Progress::Done);
        }
        if done { Progress::Done } else { Progress::Wait }
    }

    /// Removes an object in favor of the survivor `by`. `by` is `None` if the object's namespace was deleted.
    fn displace(&mut self, term: Term, key: &Key, uid: Uid, by: Option<Uid>, resolution: &mut Resolution) -> Progress {
        let Some(parts) = self.objects.get(&uid).map(|object| object.working.clone()) else { return Progress::Done };
        let mut warn = |about: &Key, uid: Uid, reason: &'static str, message: String| {
            let (regarding, kind) = (about.clone(), NoteType::Warning);
            let field_path = String::new();
            resolution.notes.push(Note {
                regarding,
                uid,
                field_path,
                kind,
                reason,
                message,
                component: COMPONENT,
                cause: None,
            });
        };
        let (kind, name, created) = (key.kind.singular, &key.name, parts.birth.created);
        if let (true, Some(by)) = (class::represents_data(key.kind), by) {
            let message = format!(
                "another {kind} {name:?} was created at {created} during a partition: this one is older and keeps the \
                 name; the other one and its data are kept, and become visible once this one is deleted"
            );
            warn(key, by, "NameTaken", message);
            return Progress::Done;
        }
        let mut saved_copy = None;
        if wants_copy(key, &parts) {
            match self.ensure_copy(term, key, uid, &parts) {
                Ok(Some(found)) => saved_copy = Some(found),
                Ok(None) => return Progress::Wait,
                Err(error) => {
                    let about = by.unwrap_or(uid);
                    warn(
                        key,
                        about,
                        "NameTaken",
                        format!("another {kind} {name:?} stays hidden: failed to copy it: {error}"),
                    );
                    return Progress::Done;
                }
            }
        }
        if by.is_some() {
            let held: Vec<Key> =
                self.snapshot.owned_by(uid).filter(|e| !e.terminating).map(|e| e.key.clone()).collect();
            if !held.is_empty() {
                resolution.release.extend(held);
                return Progress::Wait;
            }
        }
        if let Some((copy, copy_uid)) = saved_copy {
            let saved_copy = format!("a copy is kept in {} {}/{}", copy.kind.singular, copy.namespace, copy.name);
            let (about, about_uid, message) = match by {
                Some(by) => (
                    key,
                    by,
                    format!(
                        "another {kind} {name:?} was created at {created} during a partition: this one is older and \
                         stays; {saved_copy}"
                    ),
                ),
                None => (
                    &copy,
                    copy_uid,
                    format!(
                        "{kind} {name:?} was created in namespace {:?}, which the other side of a partition \
                         deleted; {saved_copy}",
                        key.namespace
                    ),
                ),
            };
            warn(about, about_uid, "Displaced", message);
        }
        self.delete_displaced(uid, by.is_some());
        Progress::Done
    }

    /// Creates or finds the copy of an object. Returns the copy's key and uid once it is published.
    fn ensure_copy(&mut self, term: Term, key: &Key, uid: Uid, parts: &Parts) -> Result<Option<(Key, Uid)>, String> {
        let own = copy_key(key, uid, &key.namespace);
        let at = if key.kind.namespaced && self.namespace_for(&own).is_ok() {
            own
        } else {
            copy_key(key, uid, FALLBACK_NAMESPACE)
        };
        if let Some((copy_uid, found)) = self.holder(&at) {
            return match of_intent(&found.working.intent()) {
                Some(of) if of == uid => Ok(found.published.is_some().then_some((at, copy_uid))),
                _ => Err(format!("{at} already exists and is not its copy")),
            };
        }
        let Some(original) = self.try_decrypt(parts, crate::store::parts::render(uid, parts, None)) else {
            return Ok(None);
        };
        let object = copy(key, uid, original, &at);
        let written = write::create_value(at.kind, &at.namespace, object).map_err(|e| e.to_string())?;
        let change = Change::Create { key: at, object: written.object };
        match self.commit(self.now, Author::Leader, term, change) {
            Err(rejected @ Rejected::Invalid { .. }) => Err(rejected.to_string()),
            // The namespace may be terminating. In that case the next pass uses the fallback namespace.
            _ => Ok(None),
        }
    }

    /// Writes an object's tombstone. If `displaced` is set, its dependents are not garbage collected.
    fn delete_displaced(&mut self, uid: Uid, displaced: bool) {
        let Some(object) = self.objects.get(&uid) else { return };
        let mut plan = self.plan_for(object.working.birth.key.clone(), uid, object);
        plan.delete_as(displaced);
        self.perform_detached(plan);
    }

    /// Reallocates the address or port of the younger Service in each collision.
    fn resolve_allocations(&mut self, resolution: &mut Resolution) {
        for uid in self.allocations.take_contested() {
            let Some(object) = self.objects.get(&uid).filter(|object| !object.working.gone) else { continue };
            let (key, seniority) = (object.working.birth.key.clone(), object.seniority(uid));
            let is_older = |other: &Uid| {
                let other = self.objects.get(other).filter(|o| !o.working.gone).map(|o| (o, o.seniority(*other)));
                other.is_some_and(|(object, rank)| {
                    let key = &object.working.birth.key;
                    rank < seniority && self.holder(key).is_some_and(|(holder, _)| holder == rank.1)
                })
            };
            if self.holder(&key).is_none_or(|(holder, _)| holder != uid) {
                // This Service is about to be displaced.
                continue;
            }
            let mut intent = object.working.intent();
            let Ok(moves) = self.allocations.resolve_collisions(&key, uid, &mut intent, is_older) else { continue };
            if moves.is_empty() {
                continue;
            }
            let intent = Value::Object(intent);
            let Ok(leaves) = self.leaves_of(&key, &intent) else { continue };
            let mut plan = self.plan_for(key.clone(), uid, object);
            plan.set_intent(to_json(&intent), leaves, true);
            if self.check_history(&plan).is_err() {
                continue;
            }
            self.perform_detached(plan);
            let (kind, reason, field_path) = (NoteType::Warning, "AllocationMoved", String::new());
            let message = format!(
                "reallocated after a conflict with an older Service from the other side of a partition: {}",
                moves.join(", ")
            );
            resolution.notes.push(Note {
                regarding: key,
                uid,
                field_path,
                kind,
                reason,
                message,
                component: COMPONENT,
                cause: None,
            });
        }
    }
}

/// Returns whether a displaced object is worth copying. It is not if it is re-created automatically or was already
/// being deleted.
fn wants_copy(key: &Key, parts: &Parts) -> bool {
    let intent = parts.intent();
    let owners = intent.get("metadata").and_then(|meta| meta["ownerReferences"].as_array());
    let controlled = owners.into_iter().flatten().any(|owner| owner["controller"] == true);
    let auto_created = *key.kind == kinds::SERVICE_ACCOUNT && key.name == DEFAULT_ACCOUNT || *key.kind == kinds::LEASE;
    parts.mark.is_none() && !controlled && !auto_created
}
