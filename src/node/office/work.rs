//! The controllers' work: which keys to reconcile, when, and never before the last plan is shown. A view that lags would have the
//! same pods made twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::time::{Backoff, Mono, Now};
use skein_control::controllers::{self, Controller, Plan};
use skein_object::{Key, Note, write};
use skein_state::store::{Change, Rejected, Snapshot, Store};

use crate::cluster::{Office, signed};
use crate::io::{Effect, TICK};
use crate::ledger::Ledger;
use crate::{Node, slice};

use super::queue::Queue;
use super::securing::classified;
use super::sweep::Sweep;

/// One thing to reconcile.
pub(crate) type Work = (Controller, Key);

/// How long to wait after a failed change: at first, at most, and when failures are forgotten. Upstream's rate
/// limiter starts at 5 ms; ours need not, since a view that lags is waited for.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30), Duration::from_secs(120));

/// Keys that wait for their turn, and keys whose last changes are not shown yet.
#[derive(Default)]
pub(crate) struct WorkQueue {
    due: Queue,
    /// What is still to be looked at of all there is.
    sweep: Option<Sweep>,
    busy: BTreeMap<Work, Busy>,
    /// Keys that are due and wait for who comes back.
    parked: BTreeMap<Work, Mono>,
    failures: BTreeMap<Work, Backoff>,
    look_again: bool,
}

struct Busy {
    /// Changes that are not shown yet.
    changes: usize,
    /// Which objects they update.
    updates: BTreeSet<Key>,
    /// When to reconcile again once they are.
    again: Option<Mono>,
}

impl WorkQueue {
    /// Adds keys that are due now.
    pub fn add_all(&mut self, work: impl IntoIterator<Item = Work>, now: Mono) {
        for work in work {
            self.add(work, now);
        }
    }

    fn add(&mut self, work: Work, at: Mono) {
        match self.busy.get_mut(&work) {
            Some(busy) => busy.again = Some(busy.again.map_or(at, |known| known.min(at))),
            None => self.due.add(work, at),
        }
    }

    /// Has everything looked at, bit by bit.
    pub fn look_at_everything(&mut self) {
        self.sweep = Some(Sweep::default());
    }

    /// Forgets what is due: another node decides now. What is not shown yet stays known, should this one lead again.
    pub fn rest(&mut self) {
        self.due.clear();
        self.sweep = None;
        self.parked.clear();
        self.failures.clear();
        self.busy.values_mut().for_each(|busy| busy.again = None);
    }

    /// Asks for everything to be looked at again.
    pub fn look_again(&mut self) {
        self.look_again = true;
    }

    /// Tells, once, whether everything is to be looked at again.
    pub fn must_look_again(&mut self) -> bool {
        std::mem::take(&mut self.look_again)
    }

    /// A change that `work` made is shown now.
    pub fn change_shown(&mut self, work: &Work, now: Mono) {
        let Some(busy) = self.busy.get_mut(work) else { return };
        busy.changes -= 1;
        if busy.changes == 0 {
            let again = self.busy.remove(work).and_then(|b| b.again);
            // The changes woke the key while it was busy, or will not wake it at all.
            self.add(work.clone(), again.unwrap_or(now));
        }
    }

    /// A change that `work` made did not come about after all: it is tried again, not at once.
    pub fn change_failed(&mut self, work: &Work, now: Mono) {
        let again = self.failed(work, now);
        if let Some(busy) = self.busy.get_mut(work) {
            busy.again = Some(busy.again.map_or(again, |at| at.max(again)));
        }
        self.change_shown(work, now);
    }

    /// Tells whether nothing is due, and everything that was done is shown.
    pub fn is_done(&self, now: Mono) -> bool {
        self.busy.is_empty() && self.parked.is_empty() && !self.is_due(now)
    }

    /// Tells whether something is to be done now.
    pub fn is_due(&self, now: Mono) -> bool {
        self.sweep.is_some() || self.due.is_due(now)
    }

    /// Has more of what was put off done: more than a turn takes, so that the next one follows at once.
    fn go_on(&mut self, room: usize) {
        for _ in 0..=room {
            let Some((work, at)) = self.parked.pop_first() else { return };
            self.add(work, at);
        }
    }

    /// Tells whether `work` has changed an object and that is not shown yet.
    fn is_changing(&self, work: &Work, key: &Key) -> bool {
        self.busy.get(work).is_some_and(|busy| busy.updates.contains(key))
    }

    fn succeeded(&mut self, work: &Work) {
        self.failures.remove(work);
    }

    fn failed(&mut self, work: &Work, now: Mono) -> Mono {
        now + self.failures.entry(work.clone()).or_insert(RETRY).fail(now)
    }
}

impl Node {
    /// Reconciles what is due.
    pub(crate) fn run_work(&mut self, now: Now, office: Office) {
        let reconcile = match office {
            Office::Leader => controllers::reconcile,
            Office::Caretaker => controllers::look_after,
        };
        if !self.cluster.returns.waits_for_others() {
            self.desk.work.go_on(self.slice.room());
        }
        if self.slice.room() > 0 {
            self.desk.work.sweep(now, &self.ledger.store);
        }
        while self.slice.room() > 0 {
            let Some(work) = self.desk.work.due.next(now.mono) else { break };
            self.slice.spend(slice::LOOK);
            if !self.cluster.returns.may_decide_about(self.ledger.store.snapshot(), &work.1) {
                self.desk.work.parked.insert(work, now.mono);
                continue;
            }
            if let Some(deployment) = deployment_of(self.ledger.store.snapshot(), &work) {
                // Its size may be another side's after a merge, and pods would go that are wanted.
                if self.desk.work.due.has(&deployment, now.mono) {
                    self.desk.work.due.add(work, now.mono);
                    continue;
                }
                if self.desk.work.is_changing(&deployment, &work.1) {
                    // The change wakes it, when it is shown.
                    self.desk.work.due.add(work, now.mono + TICK);
                    continue;
                }
            }
            let view = self.ledger.store.snapshot();
            let plan = match (office, &work) {
                // Load is in no view.
                (Office::Leader, (Controller::HorizontalPodAutoscaler, key)) => self.desk.scaling.plan(now, view, key),
                (_, (controller, key)) => reconcile(*controller, view, key, now),
            };
            self.slice.spend(slice::CHANGE * plan.changes.len());
            self.carry_out(now, office, &work, plan);
        }
    }

    fn carry_out(&mut self, now: Now, office: Office, work: &Work, plan: Plan) {
        let Plan { changes, notes, again, unsigned } = plan;
        if let Some(unsigned) = unsigned {
            // The key is not busy with it: should it be asked for twice, the second token finds a Secret that has changed.
            self.ledger.out.push(Effect::Sign(unsigned));
        }
        // Busy until all changes are shown, and one more so that it stays busy while they are handed in.
        let updates = changes.iter().filter(|change| matches!(change, Change::Update { .. }));
        let updates = updates.map(|change| change.key().clone()).collect();
        let again = again.map(|wait| now.mono + wait);
        self.desk.work.busy.insert(work.clone(), Busy { changes: changes.len() + 1, updates, again });
        let quiet = changes.is_empty();
        let mut refused = false;
        for change in changes {
            if let Err((change, why)) = self.carry_out_change(now, office, work, change) {
                refused = true;
                self.desk.work.refuse(now, &mut self.ledger, work, &change, why);
            }
        }
        if let Some(notes) = self.desk.reviews.hold_plan(work, refused, notes) {
            self.desk.work.handed_in(now, &mut self.ledger, work, refused, notes, quiet);
        }
    }

    /// Hands in one change. Refused, it comes back with the reason, if that is worth telling: a view that lags is not.
    fn carry_out_change(
        &mut self,
        now: Now,
        office: Office,
        work: &Work,
        change: Change,
    ) -> Result<(), (Change, Option<String>)> {
        let change = if office == Office::Caretaker { signed(change) } else { change };
        tracing::debug!(node = self.ledger.name, ?office, controller = ?work.0, key = %work.1, about = %change.key(), "change");
        let view = self.ledger.store.snapshot();
        let complete = complete(change.clone()).and_then(|complete| classified(view, complete));
        let complete = complete.map_err(|why| (change.clone(), Some(why)))?;
        let done = self.check_kind(&complete).map_err(reason);
        let done =
            done.and_then(|()| match self.desk.reviews.have_reviewed(now, &mut self.ledger, office, work, complete) {
                Some(complete) => self.make(now, office, work, complete),
                None => Ok(()),
            });
        done.map_err(|why| (change, why))
    }
}

impl WorkQueue {
    /// Wakes controllers with some more of all there is, while that is to be gone through.
    fn sweep(&mut self, now: Now, store: &Store) {
        let Some(mut sweep) = self.sweep.take() else { return };
        if let Some(found) = sweep.next(store.snapshot()) {
            self.add_all(found, now.mono);
            self.sweep = Some(sweep);
        }
    }

    /// A change is not made. `why`: if it is worth telling.
    pub(super) fn refuse(&mut self, now: Now, ledger: &mut Ledger, work: &Work, change: &Change, why: Option<String>) {
        tracing::debug!(controller = ?work.0, key = %work.1, about = %change.key(), why, "change refused");
        let view = ledger.store.snapshot();
        if let Some(note) = why.and_then(|why| controllers::refused(work.0, view, &work.1, change, &why)) {
            ledger.note(now, &note);
        }
        self.change_shown(work, now.mono);
    }

    /// Ends the hand-in of a plan: what is not waited for any more may be reconciled again.
    pub(super) fn handed_in(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        work: &Work,
        refused: bool,
        notes: Vec<Note>,
        quiet: bool,
    ) {
        let retry = refused.then(|| self.failed(work, now.mono));
        if !refused {
            self.succeeded(work);
            // Notes tell what was done, so they wait for a plan that went through.
            for note in notes {
                ledger.note(now, &note);
            }
        }
        let Some(busy) = self.busy.get_mut(work) else { return };
        busy.changes -= 1;
        busy.again = [busy.again, retry].into_iter().flatten().min();
        if busy.changes > 0 {
            return;
        }
        let again = self.busy.remove(work).and_then(|b| b.again);
        if let Some(at) = again.or((!quiet).then_some(now.mono)) {
            self.add(work.clone(), at);
        }
    }
}

/// Returns the work on the Deployment that says how large a ReplicaSet is.
fn deployment_of(view: &Snapshot, (controller, key): &Work) -> Option<Work> {
    if *controller != Controller::ReplicaSet {
        return None;
    }
    let owner = view.by_uid(view.get(key)?.controller?)?;
    Some((Controller::Deployment, owner.key.clone()))
}

/// Returns why a change is not made, if that is worth telling: a view that lags is not.
pub(super) fn reason(rejected: Rejected) -> Option<String> {
    match rejected {
        Rejected::NotFound { .. } | Rejected::Stale { .. } => None,
        rejected => Some(rejected.to_string()),
    }
}

/// Sends an object that a controller makes down the one write path, as clients' are.
fn complete(change: Change) -> Result<Change, String> {
    match change {
        Change::Create { key, object } => {
            let written = write::create_value(key.kind, &key.namespace, object).map_err(|e| e.to_string())?;
            Ok(Change::Create { key, object: written.object })
        }
        other => Ok(other),
    }
}
