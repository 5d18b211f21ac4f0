//! CronJob controller: creates Jobs on schedule and enforces the history limits.
//!
//! A Job is named after its scheduled minute, so an existing run is never created again, even by a new leader.
//! `status.lastScheduleTime` is written as soon as the Job is visible, and no Job is deleted before that. If several
//! runs were missed (after downtime or with a wrong clock), only the latest is started.
//!
//! A Job started by hand (`kubectl create job --from`) is not a scheduled run. It does not count for the concurrency
//! policy, but the history limits apply once it has finished.

mod due;
mod runs;

use std::time::Duration;

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus};
use serde_json::{Value, json};

use skein_base::time::{Now, Wall};
use skein_object::cron::{SCHEDULED, Schedule, Zone};
use skein_object::time::KubeTime;
use skein_object::{Key, Note, NoteType};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Propagation, Snapshot};

use super::{Plan, dependent_note, edit, is_namespace_active, note, owner};

use runs::Run;

pub use runs::owner_of_run;

/// Source component of this controller's Events.
const COMPONENT: &str = "cronjob-controller";
/// Maximum interval between reconciles. A clock adjustment produces no watch event.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Delay of a run after its scheduled time, in microseconds. As upstream, this keeps it from being early by a slightly
/// slow clock.
const SCHEDULE_DELAY_MICROS: i64 = 100_000;

/// A CronJob under reconciliation.
struct Sync<'a> {
    view: &'a Snapshot,
    entry: &'a Entry,
    spec: &'a CronJobSpec,
    now: Now,
    runs: Vec<Run>,
    /// The new status.
    status: CronJobStatus,
    plan: Plan,
}

/// Reconciles the Jobs of the CronJob at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(cron) = entry.typed::<CronJob>() else { return Plan::default() };
    let spec = &cron.spec;
    let known = cron.status.clone().unwrap_or_default();
    let created = cron.metadata.creation_timestamp.as_ref().map_or(now.wall, Wall::of);
    let runs = runs::of(view, entry);
    let mut sync = Sync { view, entry, spec, now, runs, status: known.clone(), plan: Plan::default() };
    sync.sync_status();
    if sync.status.last_schedule_time == known.last_schedule_time {
        sync.clean_up();
        if !entry.terminating {
            sync.start(created);
        }
    }
    if sync.status != known {
        let status = serde_json::to_value(&sync.status).expect("a status serialises");
        sync.plan.changes.insert(0, Change::Status { key: key.clone(), status, when: Precondition::same(entry) });
    }
    sync.plan
}

/// Builds the Event for a Job that could not be created or deleted.
pub fn refused(cron: &Entry, change: &Change, why: &str) -> Option<Note> {
    let (reason, message) = match change {
        Change::Create { .. } => ("FailedCreate", format!("Error creating job: {why}")),
        Change::Delete { .. } => ("FailedDelete", format!("Deleted job: {why}")),
        _ => return None,
    };
    Some(note(cron, NoteType::Warning, COMPONENT, reason, message))
}

impl Sync<'_> {
    fn record_event(&mut self, kind: NoteType, reason: &'static str, message: String) {
        self.plan.notes.push(note(self.entry, kind, COMPONENT, reason, message));
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.record_event(NoteType::Warning, reason, message);
    }

    /// Returns whether `since` is recent enough that no Event has reported it yet.
    fn is_recent(&self, since: Wall) -> bool {
        self.now.wall < since + RESYNC_INTERVAL
    }

    /// Starts the run that is due, if any.
    fn start(&mut self, created: Wall) {
        let zone = match self.spec.time_zone.as_deref() {
            None => Zone::UTC,
            Some(name) => match Zone::find(name) {
                Some(zone) => zone,
                None => {
                    let why = format!("invalid timeZone: {name:?}: unknown time zone {name}");
                    return self.warn("UnknownTimeZone", why);
                }
            },
        };
        if self.spec.suspend == Some(true) {
            return;
        }
        let text = &self.spec.schedule;
        let schedule = match Schedule::parse(text) {
            Ok(schedule) => schedule,
            Err(why) => return self.warn("UnparseableSchedule", format!("unparseable schedule: {text:?} : {why}")),
        };
        let since = self.status.last_schedule_time.as_ref().map_or(created, Wall::of);
        let deadline = self.spec.starting_deadline_seconds;
        let now = Wall(self.now.wall.0 - SCHEDULE_DELAY_MICROS);
        match due::find(&schedule, &zone, since, deadline, now) {
            Err(why) => self.warn("InvalidSchedule", format!("invalid schedule: {text} : {why}")),
            Ok(found) => {
                self.plan.requeue_after(due::until_next(&schedule, &zone, since, now, RESYNC_INTERVAL));
                if let Some(due) = found {
                    self.run(&schedule, &due, &zone);
                }
            }
        }
    }

    fn run(&mut self, schedule: &Schedule, due: &due::DueRun, zone: &Zone) {
        let key = runs::key(self.entry, due.at);
        if self.view.get(&key).is_some() || !is_namespace_active(self.view, &key.namespace) {
            return;
        }
        let active: Vec<_> = self.runs.iter().filter(|run| run.is_active()).map(|run| run.entry.clone()).collect();
        match self.spec.concurrency_policy.as_deref() {
            Some("Forbid") if !active.is_empty() => {
                if self.is_recent(due.at) {
                    let why = "Not starting job because prior execution is running and concurrency policy is Forbid";
                    self.record_event(NoteType::Normal, "JobAlreadyActive", why.into());
                }
                return;
            }
            Some("Replace") => {
                active.iter().for_each(|job| self.delete(job));
                self.status.active = None;
            }
            _ => {}
        }
        if due.too_many_missed {
            let advice = "Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", format!("too many missed start times. {advice}"));
        }
        if matches!(schedule, Schedule::Every(..60)) {
            let why = "Jobs are named after their minute, so further runs in the same minute are skipped";
            self.warn("TooFrequent", format!("schedule {:?} asks for too many runs: {why}", self.spec.schedule));
        }
        let message = format!("Created job {}", key.name);
        self.plan.notes.push(dependent_note(self.entry, COMPONENT, "SuccessfulCreate", &key, message));
        let object = job(&self.entry.value()["spec"]["jobTemplate"], self.entry, &key, zone.format_time(due.at));
        self.plan.changes.push(Change::Create { key, object });
    }

    fn delete(&mut self, job: &Entry) {
        let propagation = Some(Propagation::Background);
        let options = DeleteOptions { when: Precondition::same(job), propagation, ..DeleteOptions::default() };
        self.plan.changes.push(Change::Delete { key: job.key.clone(), options });
        let message = format!("Deleted job {}", job.key.name);
        self.plan.notes.push(dependent_note(self.entry, COMPONENT, "SuccessfulDelete", &job.key, message));
    }
}

/// Builds the Job at `key` from the template, for the given scheduled time.
fn job(template: &Value, cron: &Entry, key: &Key, scheduled: String) -> Value {
    let mut metadata = json!({
        "name": key.name,
        "namespace": key.namespace,
        "labels": edit::map(&template["metadata"]["labels"]),
        "annotations": edit::map(&template["metadata"]["annotations"]),
        "ownerReferences": [owner::reference(cron)],
    });
    metadata["annotations"][SCHEDULED] = scheduled.into();
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": template["spec"]})
}
