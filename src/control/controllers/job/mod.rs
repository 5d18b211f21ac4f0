//! Job controller: runs up to `parallelism` pods until enough have succeeded or too many have failed.
//!
//! A finished pod must be counted exactly once, although it can be deleted at any time. As upstream, every pod
//! therefore has the finalizer [`TRACKING`] and is counted in three steps, each on a snapshot that shows the previous
//! one:
//!
//! 1. the pod's uid is added to `status.uncountedTerminatedPods`;
//! 2. the finalizer is removed;
//! 3. the status counter is incremented and the uid is removed.
//!
//! The outcome of a pod on a lost node is unknown. It is replaced, and counted if its node returns and reports the
//! outcome. `pod_garbage` removes the finalizer from pods that outlive their Job.

mod attempts;
mod backoff;
mod create;
mod indexes;
mod limits;
mod policy;
mod success;
mod verdict;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};

use skein_base::time::{Now, Wall};
use skein_object::time::KubeTime;
use skein_object::{Key, Note, NoteType, Selector, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Propagation, Snapshot};

use super::node::Nodes;
use super::{MAX_DEPENDENTS_PER_PLAN, Plan, dependent_note, edit, note, owner, pod};

use attempts::{Attempt, State};
use verdict::Verdict;

/// Source component of this controller's Events.
const COMPONENT: &str = "job-controller";
/// The finalizer of a pod that is not counted yet.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The value of `managedBy` that means this controller.
const CONTROLLER_NAME: &str = "kubernetes.io/job-controller";

/// A Job under reconciliation.
struct Sync<'a> {
    view: &'a Snapshot,
    entry: &'a Arc<Entry>,
    spec: &'a JobSpec,
    now: Now,
    attempts: Vec<Attempt>,
    /// The new status.
    status: JobStatus,
    /// Indexes that have succeeded; empty unless the Job is indexed.
    completed: BTreeSet<i32>,
    /// Indexes that exceeded `backoffLimitPerIndex`; empty unless that is set.
    failed_indexes: BTreeSet<i32>,
    plan: Plan,
}

/// Reconciles the pods of the Job at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(job) = entry.typed::<Job>() else { return Plan::default() };
    let Some(spec) = &job.spec else { return Plan::default() };
    let Some(selector) = spec.selector.as_ref().and_then(owner::selector) else { return Plan::default() };
    if spec.managed_by.as_ref().is_some_and(|by| by != CONTROLLER_NAME) {
        return Plan::default();
    }
    let claimed = owner::claim(view, entry, &selector, &kinds::POD, |_| true);
    let mut nodes = Nodes::new(view, now.wall);
    let mut plan = Plan { changes: claimed.changes, ..Plan::default() };
    let attempts = claimed.objects.into_iter().map(|pod| Attempt::of(pod, spec, &mut nodes, &mut plan)).collect();
    let status = job.status.clone().unwrap_or_default();
    let completed = indexes::read(status.completed_indexes.as_deref().unwrap_or_default());
    let failed_indexes = indexes::read(status.failed_indexes.as_deref().unwrap_or_default());
    let mut sync = Sync { view, entry, spec, now, attempts, status, completed, failed_indexes, plan };
    if verdict::is_finished(&sync.status) {
        sync.clean_up();
    } else if entry.terminating {
        sync.release_all();
    } else {
        sync.advance();
        sync.write_status(&job);
    }
    sync.plan
}

/// Returns the selector by which a Job adopts pods.
pub fn selector(job: &Entry) -> Option<Selector> {
    owner::selector(&job.typed::<Job>()?.spec?.selector?)
}

/// Builds the Event for a pod that could not be created or deleted.
pub fn refused(job: &Entry, change: &Change, why: &str) -> Option<Note> {
    pod::refused(job, COMPONENT, change, why)
}

impl Sync<'_> {
    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Returns whether `index` has succeeded or failed permanently.
    fn is_done(&self, index: i32) -> bool {
        self.completed.contains(&index) || self.failed_indexes.contains(&index)
    }

    fn advance(&mut self) {
        limits::mark_failed_indexes(self);
        let failed_before = self.count();
        let verdict = verdict::of(self, failed_before);
        match &verdict {
            Verdict::Undecided => {
                self.sync_suspension();
                if self.is_suspended() {
                    self.stop_all();
                } else {
                    create::manage(self);
                }
            }
            Verdict::Succeeded { .. } | Verdict::Failed { .. } => self.delete_running(),
        }
        self.update_counts(&verdict);
        verdict::conclude(self, &verdict);
    }

    /// Counts finished pods. Returns the number of failures, including those not yet in `status.failed`.
    fn count(&mut self) -> i32 {
        let known = self.status.uncounted_terminated_pods.take().unwrap_or_default();
        let tracked: BTreeSet<String> =
            self.attempts.iter().filter(|a| a.tracked).map(|a| a.entry.uid.to_string()).collect();
        let (succeeded, done) = split_tracked(known.succeeded, &tracked);
        *self.status.succeeded.get_or_insert_default() += number(done);
        let (failed, done) = split_tracked(known.failed, &tracked);
        *self.status.failed.get_or_insert_default() += number(done);
        let (mut succeeded, mut failed) = (succeeded, failed);
        let (indexed, before) = (self.is_indexed(), self.completed.clone());
        let (retained, mut carried) = (limits::awaiting_replacement(self), 0);
        let mut free = Vec::new();
        for attempt in self.attempts.iter().filter(|a| a.tracked) {
            if retained.contains(&attempt.entry.uid) {
                carried += usize::from(!policy::is_ignored(self.spec, attempt));
                continue;
            }
            let uid = attempt.entry.uid.to_string();
            if succeeded.contains(&uid) || failed.contains(&uid) {
                free.push(Arc::clone(&attempt.entry));
                continue;
            }
            match attempt.state {
                State::Succeeded if indexed => match attempt.index_of(self.spec) {
                    Some(index) if !before.contains(&index) && !self.failed_indexes.contains(&index) => {
                        self.completed.insert(index);
                    }
                    _ => free.push(Arc::clone(&attempt.entry)),
                },
                State::Succeeded if succeeded.len() < MAX_DEPENDENTS_PER_PLAN => succeeded.push(uid),
                State::Failed if policy::is_ignored(self.spec, attempt) => free.push(Arc::clone(&attempt.entry)),
                State::Failed if failed.len() < MAX_DEPENDENTS_PER_PLAN => failed.push(uid),
                _ => {}
            }
        }
        free.iter().for_each(|pod| self.release(pod));
        let failures = self.status.failed.unwrap_or_default() + number(failed.len() + carried);
        let some = |uids: Vec<String>| Some(uids).filter(|uids| !uids.is_empty());
        let uncounted = UncountedTerminatedPods { succeeded: some(succeeded), failed: some(failed) };
        self.status.uncounted_terminated_pods = Some(uncounted);
        failures
    }

    /// Returns the number of successes, including those not yet in `status.succeeded`.
    fn succeeded(&self) -> i32 {
        if self.is_indexed() {
            return number(self.completed.len());
        }
        let uncounted = self.status.uncounted_terminated_pods.as_ref().and_then(|u| u.succeeded.as_ref());
        self.status.succeeded.unwrap_or_default() + number(uncounted.map_or(0, Vec::len))
    }

    fn is_all_counted(&self) -> bool {
        let uncounted = self.status.uncounted_terminated_pods.as_ref();
        uncounted.is_none_or(|u| u.succeeded.is_none() && u.failed.is_none())
            && !self.attempts.iter().any(|a| a.tracked && matches!(a.state, State::Succeeded | State::Failed))
    }

    /// Removes the finalizer from a pod that is counted or need not be counted.
    fn release(&mut self, pod: &Entry) {
        if self.plan.changes.len() < MAX_DEPENDENTS_PER_PLAN {
            self.plan.changes.push(remove_tracking(pod));
        }
    }

    fn release_all(&mut self) {
        let tracked: Vec<_> = self.attempts.iter().filter(|a| a.tracked).map(|a| Arc::clone(&a.entry)).collect();
        tracked.iter().for_each(|pod| self.release(pod));
    }

    /// Deletes the running pods once the outcome is decided. They count as failed unless they still succeed.
    fn delete_running(&mut self) {
        let running: Vec<_> = self.attempts.iter().filter(|a| a.is_running()).map(|a| Arc::clone(&a.entry)).collect();
        running.iter().take(MAX_DEPENDENTS_PER_PLAN).for_each(|pod| self.delete(pod));
    }

    /// Deletes the running pods of a suspended Job without counting them.
    fn stop_all(&mut self) {
        let running: Vec<_> = self.attempts.iter().filter(|a| a.is_running()).map(|a| Arc::clone(&a.entry)).collect();
        running.iter().take(MAX_DEPENDENTS_PER_PLAN).for_each(|pod| self.stop(pod));
    }

    /// Deletes a pod without counting it, because the controller stopped it and it did not fail.
    fn stop(&mut self, pod: &Entry) {
        if edit::has_finalizer(&pod.value(), TRACKING) {
            self.plan.changes.push(remove_tracking(pod));
        }
        self.delete(pod);
    }

    fn delete(&mut self, pod: &Entry) {
        let options = DeleteOptions { when: Precondition::same(pod), ..DeleteOptions::default() };
        self.plan.changes.push(Change::Delete { key: pod.key.clone(), options });
        let message = format!("Deleted pod: {}", pod.key.name);
        self.plan.notes.push(dependent_note(self.entry, COMPONENT, "SuccessfulDelete", &pod.key, message));
    }

    fn record_event(&mut self, kind: NoteType, reason: &'static str, message: String) {
        self.plan.notes.push(note(self.entry, kind, COMPONENT, reason, message));
    }

    /// Handles suspend and resume. `startTime` is reset on resume.
    fn sync_suspension(&mut self) {
        let was = verdict::is_true(&self.status, verdict::SUSPENDED);
        match (self.is_suspended(), was) {
            (true, false) => {
                verdict::set(&mut self.status, verdict::SUSPENDED, "True", "JobSuspended", "Job suspended", self.now);
                self.record_event(NoteType::Normal, "Suspended", "Job suspended".into());
            }
            (false, true) => {
                verdict::set(&mut self.status, verdict::SUSPENDED, "False", "JobResumed", "Job resumed", self.now);
                self.status.start_time = Some(self.now.wall.time());
                self.record_event(NoteType::Normal, "Resumed", "Job resumed".into());
            }
            (false, false) if self.status.start_time.is_none() => {
                self.status.start_time = Some(self.now.wall.time());
                if let Some(seconds) = self.spec.active_deadline_seconds.and_then(|s| u64::try_from(s).ok()) {
                    self.plan.requeue_after(Duration::from_secs(seconds));
                }
            }
            _ => {}
        }
    }

    fn update_counts(&mut self, verdict: &Verdict) {
        let count = |of: &dyn Fn(&&Attempt) -> bool| number(self.attempts.iter().filter(of).count());
        let is_undecided = *verdict == Verdict::Undecided;
        let active = if is_undecided { count(&|a| a.state == State::Active) } else { 0 };
        let ready = if is_undecided { count(&|a| a.state == State::Active && a.is_ready()) } else { 0 };
        let terminating = count(&|a| a.is_terminating());
        self.status.active = Some(active).filter(|n| *n > 0);
        (self.status.ready, self.status.terminating) = (Some(ready), Some(terminating));
        if self.is_indexed() {
            self.status.succeeded = Some(number(self.completed.len()));
            self.status.completed_indexes = Some(indexes::write(&self.completed)).filter(|text| !text.is_empty());
            self.status.failed_indexes = limits::is_per_index(self).then(|| indexes::write(&self.failed_indexes));
        }
        for total in [&mut self.status.succeeded, &mut self.status.failed] {
            *total = total.filter(|n| *n > 0);
        }
    }

    fn write_status(&mut self, job: &Job) {
        if job.status.as_ref() != Some(&self.status) {
            let status = serde_json::to_value(&self.status).expect("a status serialises");
            let when = Precondition::same(self.entry);
            self.plan.changes.push(Change::Status { key: self.entry.key.clone(), status, when });
        }
    }

    /// Removes the finalizers from a finished Job's pods, and deletes the Job after `ttlSecondsAfterFinished`.
    fn clean_up(&mut self) {
        self.release_all();
        let Some(ttl) = self.spec.ttl_seconds_after_finished.and_then(|s| u64::try_from(s).ok()) else { return };
        if self.entry.terminating {
            return;
        }
        let Some(end) = verdict::finish_time(&self.status) else { return };
        match left(end + Duration::from_secs(ttl), self.now.wall) {
            Some(left) => self.plan.requeue_after(left),
            None => {
                let when = Precondition::same(self.entry);
                let propagation = Some(Propagation::Foreground);
                let options = DeleteOptions { when, propagation, ..DeleteOptions::default() };
                self.plan.changes.push(Change::Delete { key: self.entry.key.clone(), options });
            }
        }
    }
}

/// Returns the change that removes the tracking finalizer from `pod`.
pub fn remove_tracking(pod: &Entry) -> Change {
    let mut object = pod.value();
    edit::remove_finalizer(&mut object, TRACKING);
    edit::update(pod, object)
}

/// Returns whether `pod` still has the tracking finalizer although its Job is permanently gone.
pub fn is_orphaned(view: &Snapshot, pod: &Entry) -> bool {
    // Every Job pod has this label. Checking it first avoids parsing most pods.
    pod.labels.contains_key(skein_object::defaults::JOB_NAME)
        && pod.controller.is_none_or(|uid| view.by_uid(uid).is_none() && (view.is_gone(uid) || view.is_complete()))
        && edit::has_finalizer(&pod.value(), TRACKING)
}

/// Returns the time until `then`, or `None` if it has passed.
fn left(then: Wall, now: Wall) -> Option<Duration> {
    u64::try_from(then.0.saturating_sub(now.0)).ok().filter(|left| *left > 0).map(Duration::from_micros)
}

/// Splits `uids` into those whose pods still have the finalizer and the number of the others.
fn split_tracked(uids: Option<Vec<String>>, tracked: &BTreeSet<String>) -> (Vec<String>, usize) {
    let uids = uids.unwrap_or_default();
    let all = uids.len();
    let retained: Vec<String> = uids.into_iter().filter(|uid| tracked.contains(uid)).collect();
    let done = all - retained.len();
    (retained, done)
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
