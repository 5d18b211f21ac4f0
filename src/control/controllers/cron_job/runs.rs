//! The Jobs of a CronJob: identifies scheduled runs, tracks their outcome and enforces the history limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use skein_base::order::Order as _;
use skein_base::time::Wall;
use skein_object::cron::SCHEDULED;
use skein_object::time::KubeTime;
use skein_object::{Key, NoteType, kinds};
use skein_state::store::{Entry, Snapshot, WatchEvent};

use super::Sync;

/// A Job that a CronJob controls.
#[derive(Debug)]
pub struct Run {
    pub entry: Arc<Entry>,
    job: Job,
    /// The scheduled time, or `None` if the controller did not create the Job.
    scheduled: Option<Wall>,
    /// `Complete` or `Failed`, once the Job has finished.
    outcome: Option<&'static str>,
}

impl Run {
    /// Returns whether this is an unfinished scheduled run, which counts for the concurrency policy.
    pub fn is_active(&self) -> bool {
        self.scheduled.is_some() && self.outcome.is_none()
    }
}

/// Lists the Jobs that `cron` controls, earliest scheduled time first.
pub fn of(view: &Snapshot, cron: &Entry) -> Vec<Run> {
    let run = |entry: &Arc<Entry>| {
        let job: Job = entry.typed()?;
        let time = job.metadata.annotations.as_ref().and_then(|annotations| annotations.get(SCHEDULED));
        let time = time.and_then(|time| time.parse().ok()).map(|time| Wall::of(&Time(time)));
        let scheduled = time.filter(|time| key(cron, *time) == entry.key);
        Some(Run { entry: Arc::clone(entry), outcome: outcome(&job), job, scheduled })
    };
    let mut runs: Vec<Run> = view.controlled_by(cron.uid, &kinds::JOB).filter_map(run).collect();
    runs.order_by(|a, b| (a.scheduled, &a.entry.key).cmp(&(b.scheduled, &b.entry.key)));
    runs
}

/// Returns the key of the Job scheduled for `at`. Its name ends with the minute since the Unix epoch.
pub fn key(cron: &Entry, at: Wall) -> Key {
    let minute = at.0.div_euclid(60_000_000);
    Key::new(&kinds::JOB, cron.key.namespace.clone(), format!("{}-{minute}", cron.key.name))
}

fn outcome(job: &Job) -> Option<&'static str> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let is = |name: &&str| conditions.iter().any(|c| c.type_ == *name && c.status == "True");
    ["Complete", "Failed"].into_iter().find(is)
}

/// Returns the CronJob whose Job was created, finished or deleted. Other Job updates are frequent and irrelevant.
pub fn owner_of_run(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let sides = [&event.old, &event.new];
    let owner = |job: &Arc<Entry>| view.by_uid(job.controller?).filter(|owner| *owner.key.kind == kinds::CRON_JOB);
    let owners: BTreeSet<Key> = sides.into_iter().flatten().filter_map(owner).map(|owner| owner.key.clone()).collect();
    let state = |side: &Option<Arc<Entry>>| {
        side.as_ref().map(|job| (job.controller, job.terminating, job.typed().as_ref().and_then(outcome)))
    };
    if owners.is_empty() || state(&event.old) == state(&event.new) { Vec::new() } else { owners.into_iter().collect() }
}

impl Sync<'_> {
    /// Updates the status from the Jobs and records Events for the changes.
    pub(super) fn sync_status(&mut self) {
        let known = self.status.active.take().unwrap_or_default();
        let is_known = |run: &Run| known.iter().any(|job| job.uid.as_ref() == Some(&run.entry.uid.to_string()));
        let runs = std::mem::take(&mut self.runs);
        for run in &runs {
            let name = &run.entry.key.name;
            match run.outcome {
                Some(outcome) if is_known(run) => {
                    let message = format!("Saw completed job: {name}, condition: {outcome}");
                    self.record_event(NoteType::Normal, "SawCompletedJob", message);
                }
                None if run.scheduled.is_none() && self.is_recent(created(run)) => {
                    let message = format!("Saw a job that the controller did not create or forgot: {name}");
                    self.warn("UnexpectedJob", message);
                }
                _ => {}
            }
            if run.outcome == Some("Complete") {
                let end = run.job.status.as_ref().and_then(|status| status.completion_time.as_ref());
                advance(&mut self.status.last_successful_time, end.map(Wall::of));
            }
            advance(&mut self.status.last_schedule_time, run.scheduled);
        }
        for job in &known {
            if !runs.iter().any(|run| job.uid.as_ref() == Some(&run.entry.uid.to_string())) {
                let message = format!("Active job went missing: {}", job.name.as_deref().unwrap_or_default());
                self.record_event(NoteType::Normal, "MissingJob", message);
            }
        }
        let active: Vec<_> = runs.iter().filter(|run| run.is_active()).map(|run| reference(&run.entry)).collect();
        self.status.active = Some(active).filter(|active| !active.is_empty());
        self.runs = runs;
    }

    /// Deletes the oldest finished Jobs beyond the history limits.
    pub(super) fn clean_up(&mut self) {
        let limits =
            [("Complete", self.spec.successful_jobs_history_limit), ("Failed", self.spec.failed_jobs_history_limit)];
        for (outcome, limit) in limits {
            let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
            let mut finished: Vec<&Run> =
                self.runs.iter().filter(|run| run.outcome == Some(outcome) && !run.entry.terminating).collect();
            let start = |run: &Run| run.job.status.as_ref()?.start_time.as_ref().map(Wall::of);
            // Jobs that never started are deleted last.
            finished.sort_by_cached_key(|run| (start(run).is_none(), start(run), run.entry.key.name.clone()));
            let surplus = finished.len().saturating_sub(limit);
            let old: Vec<_> = finished[..surplus].iter().map(|run| Arc::clone(&run.entry)).collect();
            old.iter().for_each(|job| self.delete(job));
        }
    }
}

fn created(run: &Run) -> Wall {
    run.job.metadata.creation_timestamp.as_ref().map_or(Wall(0), Wall::of)
}

/// Advances `time` to `to`, never moving it back.
fn advance(time: &mut Option<Time>, to: Option<Wall>) {
    if to > time.as_ref().map(Wall::of) {
        *time = to.map(Wall::time);
    }
}

fn reference(job: &Entry) -> ObjectReference {
    ObjectReference {
        api_version: Some(job.key.kind.api_version()),
        kind: Some(job.key.kind.kind.into()),
        name: Some(job.key.name.clone()),
        namespace: Some(job.key.namespace.clone()),
        uid: Some(job.uid.to_string()),
        ..ObjectReference::default()
    }
}
