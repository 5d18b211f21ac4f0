//! The controllers' work queue. A key is never reconciled before its last plan is visible, because a stale snapshot
//! would create the same pods twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::time::{Backoff, Mono, Now};
use skein_control::controllers::{self, Controller, Plan};
use skein_object::cause::Failure;
use skein_object::{Key, Note, write};
use skein_state::store::{Change, Rejected, Snapshot, Store};

use crate::cluster::{ActingAs, mark_caretaker_pod};
use crate::io::{Effect, TICK};
use crate::ledger::Ledger;
use crate::sleep::Deadline;
use crate::{Node, slice};

use super::first_status::PostponedStatuses;
use super::pod_security::apply_classes;
use super::queue::Queue;
use super::sweep::Sweep;

/// A controller and the key that it should reconcile.
pub(crate) type Work = (Controller, Key);

/// Backoff after a failed change: the initial delay, the maximum, and the time after which failures are forgotten.
/// Upstream's rate limiter starts at 5 ms; that is not needed here, because the queue waits for a stale snapshot to
/// catch up.
const RETRY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(30), Duration::from_secs(120));

/// The queued keys, and the keys whose last changes are not visible yet.
#[derive(Default)]
pub(crate) struct WorkQueue {
    due: Queue,
    /// The full resync in progress.
    sweep: Option<Sweep>,
    busy: BTreeMap<Work, Busy>,
    /// Due keys held back by the rejoin barrier.
    parked: BTreeMap<Work, Mono>,
    failures: BTreeMap<Work, Backoff>,
    postponed: PostponedStatuses,
    resync_requested: bool,
}

struct Busy {
    /// Number of changes that are not visible yet.
    changes: usize,
    /// The objects that those changes update.
    updates: BTreeSet<Key>,
    /// The time of the next reconcile, once they are visible.
    requeue_at: Option<Mono>,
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
            Some(busy) => busy.requeue_at = Some(busy.requeue_at.map_or(at, |known| known.min(at))),
            None => self.due.add(work, at),
        }
    }

    /// Starts an incremental resync of all objects.
    pub fn start_resync(&mut self) {
        self.sweep = Some(Sweep::default());
    }

    /// Clears the queue when this node steps down. Changes that are not visible yet stay tracked, in case it leads
    /// again.
    pub fn clear(&mut self) {
        self.due.clear();
        self.sweep = None;
        self.parked.clear();
        self.failures.clear();
        self.postponed = PostponedStatuses::default();
        self.busy.values_mut().for_each(|busy| busy.requeue_at = None);
    }

    /// Requests a full resync.
    pub fn request_resync(&mut self) {
        self.resync_requested = true;
    }

    /// Returns whether a full resync was requested, and clears the request.
    pub fn take_resync_request(&mut self) -> bool {
        std::mem::take(&mut self.resync_requested)
    }

    /// Records that a change made by `work` has become visible.
    pub fn on_change_visible(&mut self, work: &Work, now: Mono) {
        let Some(busy) = self.busy.get_mut(work) else { return };
        busy.changes -= 1;
        if busy.changes == 0 {
            let again = self.busy.remove(work).and_then(|b| b.requeue_at);
            // The changes either woke the key while it was busy or will not wake it at all.
            self.add(work.clone(), again.unwrap_or(now));
        }
    }

    /// Records that a change made by `work` failed, and schedules a retry with backoff.
    pub fn change_failed(&mut self, work: &Work, now: Mono) {
        let again = self.failed(work, now);
        if let Some(busy) = self.busy.get_mut(work) {
            busy.requeue_at = Some(busy.requeue_at.map_or(again, |at| at.max(again)));
        }
        self.on_change_visible(work, now);
    }

    /// Returns whether no key is due and all changes are visible.
    pub fn is_done(&self, now: Mono) -> bool {
        self.busy.is_empty() && self.parked.is_empty() && !self.is_due(now)
    }

    /// Returns whether any work is due now.
    pub fn is_due(&self, now: Mono) -> bool {
        self.sweep.is_some() || self.due.is_due(now)
    }

    /// Requeues parked keys: one more than fits into an iteration, so that the next iteration follows at once.
    fn unpark(&mut self, capacity: usize) {
        for _ in 0..=capacity {
            let Some((work, at)) = self.parked.pop_first() else { return };
            self.add(work, at);
        }
    }

    /// Returns whether `work` has updated `key` and the update is not visible yet.
    fn is_changing(&self, work: &Work, key: &Key) -> bool {
        self.busy.get(work).is_some_and(|busy| busy.updates.contains(key))
    }

    /// Leaves the status out of the plan that `work` is submitting. The next reconcile writes one.
    fn postpone_status(&mut self, work: &Work, now: Mono) {
        self.postponed.insert(work.clone(), now);
        self.add(work.clone(), now);
        self.on_change_visible(work, now);
    }

    fn succeeded(&mut self, work: &Work) {
        self.failures.remove(work);
    }

    fn failed(&mut self, work: &Work, now: Mono) -> Mono {
        now + self.failures.entry(work.clone()).or_insert(RETRY_BACKOFF).fail(now)
    }

    /// Returns the time of the next reconcile.
    pub fn deadline(&self) -> Deadline {
        self.due.deadline().or_now_if(self.sweep.is_some() || !self.parked.is_empty())
    }
}

impl Node {
    /// Reconciles the due keys.
    pub(crate) fn run_work(&mut self, now: Now, acting_as: ActingAs) {
        let reconcile = match acting_as {
            ActingAs::Leader => controllers::reconcile,
            ActingAs::Caretaker => controllers::reconcile_as_caretaker,
        };
        if !self.cluster.rejoin_barrier.is_paused() {
            self.leader_tasks.work.unpark(self.slice.remaining());
        }
        if self.slice.remaining() > 0 {
            self.leader_tasks.work.sweep(now, &self.ledger.store);
        }
        while self.slice.remaining() > 0 {
            let Some(work) = self.leader_tasks.work.due.next(now.mono) else { break };
            self.slice.spend(slice::RECONCILE_COST);
            if !self.cluster.rejoin_barrier.allows(self.ledger.store.snapshot(), &work.1) {
                self.leader_tasks.work.parked.insert(work, now.mono);
                continue;
            }
            if let Some(deployment) = deployment_of(self.ledger.store.snapshot(), &work) {
                // After a merge the ReplicaSet may have the other side's size, and reconciling it first would delete
                // needed pods.
                if self.leader_tasks.work.due.has(&deployment, now.mono) {
                    self.leader_tasks.work.due.add(work, now.mono);
                    continue;
                }
                if self.leader_tasks.work.is_changing(&deployment, &work.1) {
                    // The change wakes the key when it becomes visible.
                    self.leader_tasks.work.due.add(work, now.mono + TICK);
                    continue;
                }
            }
            let view = self.ledger.store.snapshot();
            if let Some(until) = self.leader_tasks.work.postponed.waits_until(view, &work, now.mono) {
                // The ReplicaSet's status wakes the key earlier.
                self.leader_tasks.work.due.add(work, until);
                continue;
            }
            let plan = match (acting_as, &work) {
                // Metrics are not part of the snapshot.
                (ActingAs::Leader, (Controller::HorizontalPodAutoscaler, key)) => {
                    self.leader_tasks.scaling.plan(now, view, key)
                }
                (_, (controller, key)) => reconcile(*controller, view, key, now),
            };
            self.slice.spend(slice::CHANGE_COST * plan.changes.len());
            self.apply_plan(now, acting_as, &work, plan);
        }
    }

    fn apply_plan(&mut self, now: Now, acting_as: ActingAs, work: &Work, plan: Plan) {
        let Plan { mut changes, notes, requeue, unsigned } = plan;
        if let Some(unsigned) = unsigned {
            // The key does not become busy: if the token is requested twice, the second write finds a changed Secret.
            self.ledger.out.push(Effect::Sign(unsigned));
        }
        // Busy until all changes are visible. The extra count keeps the key busy while they are being submitted.
        let updates = changes.iter().filter(|change| matches!(change, Change::Update { .. }));
        let updates = updates.map(|change| change.key().clone()).collect();
        let requeue = requeue.map(|wait| now.mono + wait);
        self.leader_tasks
            .work
            .busy
            .insert(work.clone(), Busy { changes: changes.len() + 1, updates, requeue_at: requeue });
        let revision = self.ledger.store.snapshot().revision();
        let first_status = self.leader_tasks.work.postponed.split_off(self.ledger.store.snapshot(), work, &mut changes);
        let mut refused = !self.apply_changes(now, acting_as, work, changes);
        if let Some(status) = first_status {
            if refused || self.leader_tasks.reviews.is_reviewing(work) {
                refused |= !self.apply_changes(now, acting_as, work, vec![status]);
            } else {
                self.leader_tasks.work.postpone_status(work, now.mono);
            }
        }
        // If the store found nothing to change, the same snapshot would give the same plan forever. That happens when a
        // client's status fields show through the controller's.
        let is_noop = self.leader_tasks.work.busy.get(work).is_some_and(|busy| busy.changes == 1)
            && self.ledger.store.snapshot().revision() == revision;
        if let Some(notes) = self.leader_tasks.reviews.hold_plan(work, refused, notes) {
            self.leader_tasks.work.finish_plan(now, &mut self.ledger, work, refused, notes, is_noop);
        }
    }

    /// Submits changes in order. Returns whether all were accepted.
    fn apply_changes(&mut self, now: Now, acting_as: ActingAs, work: &Work, changes: Vec<Change>) -> bool {
        let mut are_accepted = true;
        for change in changes {
            if let Err((change, why)) = self.apply_change(now, acting_as, work, change) {
                are_accepted = false;
                self.leader_tasks.work.refuse(now, &mut self.ledger, work, &change, why);
            }
        }
        are_accepted
    }

    /// Submits one change. On failure, returns it with the reason if that is worth reporting, which a stale snapshot is
    /// not.
    fn apply_change(
        &mut self,
        now: Now,
        acting_as: ActingAs,
        work: &Work,
        change: Change,
    ) -> Result<(), (Change, Option<Failure>)> {
        let change = if acting_as == ActingAs::Caretaker { mark_caretaker_pod(change) } else { change };
        tracing::debug!(node = self.ledger.name, ?acting_as, controller = ?work.0, key = %work.1, about = %change.key(), "change");
        let view = self.ledger.store.snapshot();
        let complete = default_and_validate(change.clone()).and_then(|complete| apply_classes(view, complete));
        let complete = complete.map_err(|why| (change.clone(), Some(why)))?;
        let done = self.check_kind(&complete).map_err(reason);
        let done = done.and_then(|()| {
            match self.leader_tasks.reviews.submit(now, &mut self.ledger, acting_as, work, complete) {
                Some(complete) => self.commit_admitted(now, acting_as, work, complete),
                None => Ok(()),
            }
        });
        done.map_err(|why| (change, why))
    }
}

impl WorkQueue {
    /// Queues the next batch of the full resync, if one is in progress.
    fn sweep(&mut self, now: Now, store: &Store) {
        let Some(mut sweep) = self.sweep.take() else { return };
        if let Some(found) = sweep.next(store.snapshot()) {
            self.add_all(found, now.mono);
            self.sweep = Some(sweep);
        }
    }

    /// Records a rejected change. `why` is set if the reason is worth reporting.
    pub(super) fn refuse(&mut self, now: Now, ledger: &mut Ledger, work: &Work, change: &Change, why: Option<Failure>) {
        tracing::debug!(controller = ?work.0, key = %work.1, about = %change.key(), why = why.as_ref().map(|why| &why.message), "change refused");
        let view = ledger.store.snapshot();
        if let Some(Failure { message, cause }) = why
            && let Some(note) = controllers::refused(work.0, view, &work.1, change, &message)
        {
            ledger.note(now, &Note { cause, ..note });
        }
        self.on_change_visible(work, now.mono);
    }

    /// Finishes the submission of a plan. The key can be reconciled again once no change is outstanding.
    pub(super) fn finish_plan(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        work: &Work,
        refused: bool,
        notes: Vec<Note>,
        is_noop: bool,
    ) {
        let retry = refused.then(|| self.failed(work, now.mono));
        if !refused {
            self.succeeded(work);
            // Notes describe what was done, so they are recorded only for a successful plan.
            for note in notes {
                ledger.note(now, &note);
            }
        }
        let Some(busy) = self.busy.get_mut(work) else { return };
        busy.changes -= 1;
        busy.requeue_at = [busy.requeue_at, retry].into_iter().flatten().min();
        if busy.changes > 0 {
            return;
        }
        let again = self.busy.remove(work).and_then(|b| b.requeue_at);
        if let Some(at) = again.or((!is_noop).then_some(now.mono)) {
            self.add(work.clone(), at);
        }
    }
}

/// Returns the work item of the Deployment that sets a ReplicaSet's size.
fn deployment_of(view: &Snapshot, (controller, key): &Work) -> Option<Work> {
    if *controller != Controller::ReplicaSet {
        return None;
    }
    let owner = view.by_uid(view.get(key)?.controller?)?;
    Some((Controller::Deployment, owner.key.clone()))
}

/// Returns the reason for a rejection if it is worth reporting, which a stale snapshot is not.
pub(super) fn reason(rejected: Rejected) -> Option<Failure> {
    match rejected {
        Rejected::NotFound { .. } | Rejected::Stale { .. } => None,
        Rejected::Denied { key, why } => Some(why.context(&key.to_string())),
        rejected => Some(rejected.to_string().into()),
    }
}

/// Defaults and validates an object created by a controller, on the same write path as clients' objects.
fn default_and_validate(change: Change) -> Result<Change, Failure> {
    match change {
        Change::Create { key, object } => {
            let written = write::create_value(key.kind, &key.namespace, object).map_err(|e| e.to_string())?;
            Ok(Change::Create { key, object: written.object })
        }
        other => Ok(other),
    }
}
