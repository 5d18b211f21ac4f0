//! Brings in order what a merge has left: two objects of one name, objects of a namespace that is gone, Services that
//! have one address.
//!
//! The leader alone calls this, once it knows what every member that answers holds: whoever acts on half of the records
//! takes for a second object what is only a later one. It makes a copy of what has to go, has its dependants let go of
//! (`controllers::garbage` does, and the survivor adopts those that it selects), and only then ends it. So nothing is
//! ever deleted because its owner lost its name, and what was asked for can be read and applied again.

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

/// How many names are looked at in one go.
const AT_ONCE: usize = 200;
/// Where copies are of what has no namespace any more: nobody but administrators looks there.
const LAST_RESORT: &str = "kube-system";
/// The ServiceAccount that every namespace is given.
const DEFAULT_ACCOUNT: &str = "default";

/// What is to be done besides what the store has done itself.
#[derive(Debug, Default)]
pub struct Orders {
    /// What to tell users.
    pub notes: Vec<Note>,
    /// Objects whose owner is gone or has lost its name: `controllers::garbage` sees to them.
    pub release: Vec<Key>,
}

/// What became of one object.
enum Step {
    /// Something has to be shown first.
    Wait,
    /// There is nothing (more) to do.
    Done,
}

/// What merges have left to bring in order.
#[derive(Debug)]
pub(in crate::store) struct Disorder {
    /// Names at which there may be something.
    unsettled: BTreeSet<Key>,
    /// What was owned by objects that went unseen.
    bereaved: BTreeSet<Key>,
    /// When the last of it came.
    last: Mono,
}

impl Disorder {
    pub(in crate::store) fn new(now: Mono) -> Self {
        Self { unsettled: BTreeSet::new(), bereaved: BTreeSet::new(), last: now }
    }

    /// Notes that more has come.
    pub(in crate::store) fn grows(&mut self, now: Mono) {
        self.last = now;
    }

    /// There is nothing at a name any more.
    fn forget(&mut self, key: &Key) {
        self.unsettled.remove(key);
        self.bereaved.remove(key);
    }
}

impl Store {
    /// Tells since when there is something to bring in order; `None` if there is nothing.
    pub fn in_disorder_since(&self) -> Option<Mono> {
        let Disorder { unsettled, bereaved, last } = &self.disorder;
        let any = !(unsettled.is_empty() && bereaved.is_empty()) || self.allocations.is_contested();
        any.then_some(*last)
    }

    /// Notes a name at which something may have to be brought in order.
    pub(in crate::store) fn unsettle(&mut self, key: &Key) {
        if self.disorder.unsettled.insert(key.clone()) {
            self.disorder.grows(self.now.mono);
        }
    }

    /// Notes what an object owned that nobody saw go: no event tells of it, so nobody else would look after that.
    pub(in crate::store) fn bereave(&mut self, uid: Uid) {
        for owned in self.snapshot.owned_by(uid) {
            if self.disorder.bereaved.insert(owned.key.clone()) {
                self.disorder.grows(self.now.mono);
            }
        }
    }

    /// Takes its name from an object. Where no other has it, nothing is left to bring in order.
    pub(in crate::store) fn take_name(&mut self, key: &Key, uid: Uid) {
        if self.names.remove(key, uid) {
            self.disorder.forget(key);
        }
    }

    /// Notes what the end of a namespace leaves.
    pub(in crate::store) fn unsettle_namespace(&mut self, namespace: &Key, uid: Uid) {
        if *namespace.kind != kinds::NAMESPACE {
            return;
        }
        let inside = |object: &Object| object.working.birth.namespace == Some(uid) && !object.working.gone;
        let is_left = |key: &&Key| self.names.of(key).any(|uid| self.objects.get(&uid).is_some_and(inside));
        let left: Vec<Key> = self.names.within(&namespace.name).filter(is_left).cloned().collect();
        left.iter().for_each(|key| self.unsettle(key));
    }

    /// Goes one step further in bringing things in order.
    pub fn put_in_order(&mut self, now: Now, term: Term) -> Orders {
        self.advance(now);
        let release = std::mem::take(&mut self.disorder.bereaved).into_iter().collect();
        let mut orders = Orders { notes: Vec::new(), release };
        let keys: Vec<Key> = self.disorder.unsettled.iter().take(AT_ONCE).cloned().collect();
        for key in keys {
            if let Step::Done = self.settle_name(term, &key, &mut orders) {
                self.disorder.unsettled.remove(&key);
            }
        }
        self.settle_allocations(&mut orders);
        orders
    }

    fn settle_name(&mut self, term: Term, key: &Key, orders: &mut Orders) -> Step {
        let uids = self.names.of(key);
        let mut alive: Vec<(Uid, &Object)> = uids.filter_map(|uid| Some((uid, self.objects.get(&uid)?))).collect();
        alive.retain(|(_, object)| !object.working.gone);
        if alive.iter().any(|(_, object)| object.shown.is_none() || object.pending > 0) {
            return Step::Wait;
        }
        let homeless = |object: &Object| object.working.birth.namespace.is_some_and(|ns| self.tombstones.has(ns));
        let (dead, mut live): (Vec<_>, Vec<_>) = alive.into_iter().partition(|(_, object)| homeless(object));
        live.sort_by_key(|(uid, object)| object.seniority(*uid));
        let survivor = live.first().map(|(uid, _)| *uid);
        let ended: Vec<Uid> =
            dead.iter().chain(&live).filter(|(_, o)| self.is_finished(&o.working)).map(|(uid, _)| *uid).collect();
        if !ended.is_empty() {
            ended.into_iter().for_each(|uid| self.end(uid));
            return Step::Wait;
        }
        let dead: Vec<Uid> = dead.into_iter().map(|(uid, _)| uid).collect();
        let losers: Vec<Uid> = live.into_iter().skip(1).map(|(uid, _)| uid).collect();
        let mut done = true;
        for (uid, by) in dead.into_iter().map(|uid| (uid, None)).chain(losers.into_iter().map(|uid| (uid, survivor))) {
            done &= matches!(self.displace(term, key, uid, by, orders), Step::Done);
        }
        if done { Step::Done } else { Step::Wait }
    }

    /// Takes an object out of the way of `by`; of nobody, if its namespace is gone.
    fn displace(&mut self, term: Term, key: &Key, uid: Uid, by: Option<Uid>, orders: &mut Orders) -> Step {
        let Some(parts) = self.objects.get(&uid).map(|object| object.working.clone()) else { return Step::Done };
        let mut say = |about: &Key, uid: Uid, reason: &'static str, message: String| {
            let (regarding, kind) = (about.clone(), NoteType::Warning);
            let field_path = String::new();
            orders.notes.push(Note { regarding, uid, field_path, kind, reason, message, component: COMPONENT });
        };
        let (kind, name, made) = (key.kind.singular, &key.name, parts.birth.created);
        if let (true, Some(by)) = (class::is_kept_whole(key.kind), by) {
            let message = format!(
                "another {kind} {name:?} was made at {made} by a side that was cut off: this one is older and has the \
                 name; the other and its data are kept, and shown once this one is deleted"
            );
            say(key, by, "NameTaken", message);
            return Step::Done;
        }
        let mut kept = None;
        if wants_copy(key, &parts) {
            match self.copy_out(term, key, uid, &parts) {
                Ok(Some(found)) => kept = Some(found),
                Ok(None) => return Step::Wait,
                Err(why) => {
                    let about = by.unwrap_or(uid);
                    say(
                        key,
                        about,
                        "NameTaken",
                        format!("another {kind} {name:?} stays hidden, no copy of it can be made: {why}"),
                    );
                    return Step::Done;
                }
            }
        }
        if by.is_some() {
            let held: Vec<Key> =
                self.snapshot.owned_by(uid).filter(|e| !e.terminating).map(|e| e.key.clone()).collect();
            if !held.is_empty() {
                orders.release.extend(held);
                return Step::Wait;
            }
        }
        if let Some((copy, copy_uid)) = kept {
            let kept =
                format!("what was asked of it is kept in {} {}/{}", copy.kind.singular, copy.namespace, copy.name);
            let (about, about_uid, message) = match by {
                Some(by) => (
                    key,
                    by,
                    format!(
                        "another {kind} {name:?} was made at {made} by a side that was cut off: this one is older and stays; {kept}"
                    ),
                ),
                None => (
                    &copy,
                    copy_uid,
                    format!(
                        "{kind} {name:?} was made in namespace {:?} while another side of a cut deleted that; {kept}",
                        key.namespace
                    ),
                ),
            };
            say(about, about_uid, "Displaced", message);
        }
        self.end_displaced(uid, by.is_some());
        Step::Done
    }

    /// Makes the copy of an object, or finds it: its key and uid, once it is shown.
    fn copy_out(&mut self, term: Term, key: &Key, uid: Uid, parts: &Parts) -> Result<Option<(Key, Uid)>, String> {
        let own = copy_key(key, uid, &key.namespace);
        let at = if key.kind.namespaced && self.home(&own).is_ok() { own } else { copy_key(key, uid, LAST_RESORT) };
        if let Some((copy_uid, found)) = self.holder(&at) {
            return match of_intent(&found.working.intent()) {
                Some(of) if of == uid => Ok(found.shown.is_some().then_some((at, copy_uid))),
                _ => Err(format!("{at} is something else")),
            };
        }
        let Some(original) = self.try_open(parts, crate::store::parts::render(uid, parts, None)) else {
            return Ok(None);
        };
        let object = copy(key, uid, original, &at);
        let written = write::create_value(at.kind, &at.namespace, object).map_err(|e| e.to_string())?;
        let change = Change::Create { key: at, object: written.object };
        match self.commit(self.now, Author::Leader, term, change) {
            Err(rejected @ Rejected::Invalid { .. }) => Err(rejected.to_string()),
            // Its namespace may be just going: then there will be another place.
            _ => Ok(None),
        }
    }

    /// Lets go of an object for good. `displaced`: those that it owned are not deleted for it.
    fn end_displaced(&mut self, uid: Uid, displaced: bool) {
        let Some(object) = self.objects.get(&uid) else { return };
        let mut plan = self.plan_for(object.working.birth.key.clone(), uid, object);
        plan.end_as(displaced);
        self.perform_unasked(plan);
    }

    /// Moves the younger of Services that have the same address or port.
    fn settle_allocations(&mut self, orders: &mut Orders) {
        for uid in self.allocations.take_contested() {
            let Some(object) = self.objects.get(&uid).filter(|object| !object.working.gone) else { continue };
            let (key, seniority) = (object.working.birth.key.clone(), object.seniority(uid));
            let elder = |other: &Uid| {
                let other = self.objects.get(other).filter(|o| !o.working.gone).map(|o| (o, o.seniority(*other)));
                other.is_some_and(|(object, rank)| {
                    let key = &object.working.birth.key;
                    rank < seniority && self.holder(key).is_some_and(|(holder, _)| holder == rank.1)
                })
            };
            if self.holder(&key).is_none_or(|(holder, _)| holder != uid) {
                // It is on its way out.
                continue;
            }
            let mut intent = object.working.intent();
            let Ok(moves) = self.allocations.give_way(&key, uid, &mut intent, elder) else { continue };
            if moves.is_empty() {
                continue;
            }
            let intent = Value::Object(intent);
            let Ok(leaves) = self.leaves_of(&key, &intent) else { continue };
            let mut plan = self.plan_for(key.clone(), uid, object);
            plan.set_intent(to_json(&intent), leaves, true);
            self.perform_unasked(plan);
            let (kind, reason, field_path) = (NoteType::Warning, "AllocationMoved", String::new());
            let message = format!("an older Service of another side of a cut has the same: {}", moves.join(", "));
            orders.notes.push(Note { regarding: key, uid, field_path, kind, reason, message, component: COMPONENT });
        }
    }
}

/// Tells whether anybody would miss what was asked of an object: not if a controller makes it again, or it was on its
/// way out.
fn wants_copy(key: &Key, parts: &Parts) -> bool {
    let intent = parts.intent();
    let owners = intent.get("metadata").and_then(|meta| meta["ownerReferences"].as_array());
    let controlled = owners.into_iter().flatten().any(|owner| owner["controller"] == true);
    let given = *key.kind == kinds::SERVICE_ACCOUNT && key.name == DEFAULT_ACCOUNT || *key.kind == kinds::LEASE;
    parts.mark.is_none() && !controlled && !given
}
