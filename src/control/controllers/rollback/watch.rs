//! The watch period: counts a candidate's time up and down, and reaches the verdict.

use std::time::Duration;

use serde_json::Value;

use skein_object::NoteType;
use skein_state::store::{Change, Precondition};
use skein_updates::rollback::{self, Failure, Health, Phase, Policy, Previous, REPORT_LOG, WATCH, Watch};

use super::super::edit;
use super::Update;
use super::health::{Observation, Symptom};

/// Seconds between writes of the counted time. A gap of more than two of these means that there was no leader or that
/// the clock jumped, and is not counted.
const COUNT_INTERVAL: i64 = 15;
/// Seconds after a node's outage in which pods may fail, since what they depend on is starting too.
const RECOVERY_PERIOD: i64 = 30;
/// Seconds for which a pod must stay unready. A node reports its pods unready for a moment when its agent restarts.
const UNREADY_GRACE: i64 = 5;
/// Seconds for which pulls may fail while a checkpoint keeps all old pods stopped.
const PULL_GRACE: i64 = 30;
/// The template annotation that `kubectl rollout restart` sets.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

impl Update<'_> {
    pub(super) fn watch(&mut self) {
        if self.follow_request() {
            return;
        }
        if self.wanted == self.record.good && !(self.record.checkpoints.is_some() && self.is_restart()) {
            return self.withdraw("the template was changed back during the watch period");
        }
        let policy = match self.policy.clone() {
            Ok(Some(policy)) => policy,
            Ok(None) if self.has_opted_out() => return self.accept(),
            Ok(None) => return,
            Err(invalid) => return self.blocked = Some(format!("The new version is not judged: {invalid}")),
        };
        let seen = self.observe();
        if self.wanted != self.record.candidate && !self.is_paused() {
            if self.record.checkpoints.is_none() && self.plan_checkpoints(&policy) == Ok(None) {
                return self.blocked = self.start().err();
            }
            // The next template may be the old code, and writes of a version that works must not be given up.
            if self.record.watch.peak == 0 && seen.ready == 0 && seen.health != Health::Unknown {
                return self.withdraw("the template was replaced before any of its pods was ready");
            }
            self.blocked = Some(format!("The update waits for the end of the previous one's watch period ({WATCH})"));
        }
        if self.record.awaited.is_empty() {
            self.judge(&policy, seen);
        } else if seen.health == Health::Unknown {
            self.record.watch.health = Health::Unknown;
        }
    }

    /// Returns whether the candidate differs from the spec only by a restart. A tool that replaces the manifest drops
    /// that annotation, and does not mean to give up any writes.
    fn is_restart(&self) -> bool {
        let version = |template: &Value| {
            let mut template = template.clone();
            edit::annotate(&mut template, RESTARTED_AT, "any");
            edit::annotate(&mut template, skein_updates::reload::RELOADED, "any");
            rollback::version(&template)
        };
        let candidate = self.history.find(&self.record.candidate);
        candidate.is_some_and(|it| version(&it.template) == version(rollback::template_of(&self.object)))
    }

    fn judge(&mut self, policy: &Policy, seen: Observation) {
        let (before, watch) = (&self.record.watch, count(&self.record.watch, &seen, self.now));
        let is_due = matches!(watch.health, Health::Up | Health::Down) && watch.at - before.at >= COUNT_INTERVAL;
        let has_changed = (watch.health, watch.peak, watch.excused) != (before.health, before.peak, before.excused);
        if is_due || has_changed {
            self.record.watch = watch.clone();
        }
        if watch.health == Health::Unknown || self.now <= watch.excused || self.is_paused() {
            return;
        }
        let has_passed = |seconds: i64, limit: Duration| seconds.unsigned_abs() >= limit.as_secs();
        let lapse = seen.lapse.filter(|it| watch.down >= UNREADY_GRACE && self.now - it.at >= UNREADY_GRACE);
        let is_outage = self.record.checkpoints.is_some() && watch.peak == 0 && watch.down >= PULL_GRACE;
        let unexcused = [seen.crash, lapse].into_iter().flatten().find(|it| it.at > watch.excused);
        if let Some(symptom) = unexcused.or(seen.failed_pull.filter(|_| is_outage)) {
            self.fail(symptom.text.clone(), Some(symptom));
        } else if watch.health == Health::Down && has_passed(watch.down, policy.deadline) {
            let detail = seen.unready.as_ref().map_or("its pods were not all created", |it| &it.text);
            self.fail(format!("the rollout missed its deadline of {:?}: {detail}", policy.deadline), seen.unready);
        } else if watch.health == Health::Up && has_passed(watch.up, policy.watch) {
            self.accept();
            self.record_event(NoteType::Normal, "UpdateSucceeded", "The new version passed its watch period".into());
        }
    }

    /// Makes the candidate the good version.
    pub(super) fn accept(&mut self) {
        let record = &mut self.record;
        let version = std::mem::replace(&mut record.good, std::mem::take(&mut record.candidate));
        record.previous = Some(Previous { version, checkpoints: record.checkpoints.take() });
        (record.phase, record.is_unproven) = (Phase::Idle, false);
    }

    /// Drops a candidate that the user no longer wants.
    fn withdraw(&mut self, cause: &str) {
        if self.record.checkpoints.is_some() {
            self.start_revert(Failure { cause: cause.into(), is_manual: true, ..Failure::default() });
        } else {
            self.record.phase = Phase::Idle;
            self.record.serial += 1;
        }
    }

    fn fail(&mut self, cause: String, symptom: Option<Symptom>) {
        let mut failure = Failure { cause, ..Failure::default() };
        if let Some(Symptom { pod, log, running, .. }) = symptom {
            (failure.pod, failure.log) = (Some(pod.key.name.clone()), log);
            if let Some(container) = running {
                let (key, mut object) = (pod.key.clone(), pod.value());
                edit::annotate(&mut object, REPORT_LOG, &container);
                self.plan.changes.push(Change::Update { key, object, when: Precondition::same(&pod) });
                failure.awaited_log = Some(pod.uid);
            }
        }
        self.hold_candidate();
        self.start_revert(failure);
    }
}

/// Brings the counts up to `now`.
fn count(before: &Watch, seen: &Observation, now: i64) -> Watch {
    let mut watch = Watch { health: seen.health, at: now, peak: before.peak.max(seen.ready), ..before.clone() };
    let has_gap = (now - before.at).abs() > 2 * COUNT_INTERVAL;
    let passed = (now - before.at.max(before.excused)).max(0);
    let had_outage = match before.health {
        Health::Unknown => seen.health != Health::Unknown,
        Health::Up | Health::Down => has_gap,
        Health::Suspended => false,
    };
    match before.health {
        _ if had_outage || seen.rebooted > before.excused && now > before.excused => {
            (watch.excused, watch.down) = (now + RECOVERY_PERIOD, 0);
        }
        Health::Up => watch.up += passed,
        Health::Down => watch.down += passed,
        Health::Suspended | Health::Unknown => {}
    }
    if watch.peak > before.peak || watch.health != Health::Down {
        watch.down = 0;
    }
    watch
}
