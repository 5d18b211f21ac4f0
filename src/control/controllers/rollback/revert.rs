//! The return to the good version: stops the pods, restores the checkpoints, and only then rewrites the spec.

use skein_object::NoteType;
use skein_object::typed::Event;
use skein_state::storage;
use skein_updates::checkpoint::{self, Outcome, Step};
use skein_updates::rollback::loss::{self, WayBack};
use skein_updates::rollback::{self, Failure, LAST_LOG, Phase, Policy, REQUEST, ROLLBACK, Record, claims};

use super::super::edit;
use super::hold::Until;
use super::verdict::TOO_LATE;
use super::{FAILED_GRACE, Update, health};

/// Maximum seconds from the verdict to the log of a pod that had to be stopped first.
const LOG_TIMEOUT: i64 = FAILED_GRACE + 3;
/// Maximum number of directories that the record names.
const MAX_KEPT: usize = 8;

impl Update<'_> {
    /// Carries out a user's request. Returns whether there is such a request.
    pub(super) fn follow_request(&mut self) -> bool {
        let Some(request) = edit::annotation(&self.object, REQUEST).map(str::to_owned) else { return false };
        if self.record.phase == Phase::Watching && request == self.record.request_to_keep() {
            self.accept();
            self.record.serial += 1;
            self.record_event(NoteType::Normal, "UpdateSucceeded", "A user has kept the new version".into());
            return true;
        }
        let with_data = request == self.record.request(true);
        let is_current = with_data || request == self.record.request(false);
        let Some(target) = self.record.target().filter(|_| is_current) else { return false };
        let cause = format!("a user asked for it (request {request})");
        let failure = Failure { cause, is_manual: true, at: self.now, ..Failure::default() };
        let checkpoints = target.checkpoints.clone().filter(|_| with_data);
        let rival = checkpoints.as_ref().and_then(|it| self.rival(&it.claims));
        let not_reverted = rollback::manual(self.view, self.entry, with_data).err().or(rival);
        if not_reverted.is_some() {
            self.record.failure = Some(Failure { not_reverted, ..failure });
            self.record.serial += 1;
            return true;
        }
        let record = &mut self.record;
        if record.phase == Phase::Idle {
            record.images.candidate = std::mem::replace(&mut record.images.good, target.images.clone());
        }
        record.candidate = record.running().to_owned();
        record.good.clone_from(&target.version);
        record.checkpoints = checkpoints;
        // If the old version cannot read the new data, the user can still ask for its own.
        record.previous = Some(target).filter(|it| !with_data && it.checkpoints.is_some());
        // A held template in the spec has to stay held.
        if self.record.candidate != self.record.good && self.held().is_none() {
            self.hold_candidate();
        }
        self.start_revert(failure);
        self.commit_to_restore();
        true
    }

    pub(super) fn hold_candidate(&mut self) {
        self.hold(self.record.candidate.clone(), "it was rolled back before".into(), Until::ConfigChange);
    }

    pub(super) fn start_revert(&mut self, failure: Failure) {
        let is_pointless = self.record.is_unproven && !failure.is_manual;
        self.record.failure = Some(Failure { version: self.record.candidate.clone(), at: self.now, ..failure });
        (self.record.phase, self.record.question) = (Phase::Reverting, None);
        let images = &mut self.record.images;
        if self.record.candidate != self.record.good {
            images.failed.clone_from(&images.candidate);
        }
        images.is_pinned = true;
        self.record.serial += 1;
        if is_pointless {
            self.give_up("no earlier revision has worked".into());
        } else if self.history.find(&self.record.good).is_none() && self.wanted != self.record.good {
            self.give_up("the last good revision was deleted".into());
        } else {
            self.note_other_users();
        }
    }

    pub(super) fn revert(&mut self) {
        if self.collect_log() || !self.restore_data() {
            return;
        }
        let Some(failure) = &self.record.failure else { return self.record.phase = Phase::Idle };
        let awaits_log = failure.awaited_log.is_some() && (0..LOG_TIMEOUT).contains(&(self.now - failure.at));
        if self.restore_spec() || awaits_log {
            return;
        }
        let bindings = self.bindings();
        if let (Some(saved), Some(failure)) = (self.record.checkpoints.take(), &mut self.record.failure) {
            let kept = bindings.iter().filter_map(|it| checkpoint::kept(it, &saved.id));
            failure.kept = kept.take(MAX_KEPT).map(|it| health::quote(&it)).collect();
            failure.kept.extend((bindings.len() > MAX_KEPT).then(|| "others that `agent volume ls` lists".into()));
        }
        (self.record.phase, self.record.watch.at) = (Phase::Idle, self.now);
    }

    /// Copies the log that the failed pod's node has reported into the record. Returns whether it did.
    fn collect_log(&mut self) -> bool {
        let Some(failure) = &mut self.record.failure else { return false };
        let events = failure.awaited_log.into_iter().flat_map(|pod| self.view.events_about(pod));
        let mut events = events.filter(|it| it.key.namespace == self.entry.key.namespace).map(|it| it.value());
        let Some(event) = events.find(|it| Event::of(it).reason() == LAST_LOG) else { return false };
        (failure.log, failure.awaited_log) = (health::quote(Event::of(&event).message()), None);
        true
    }

    /// Returns whether all checkpoints are restored.
    fn restore_data(&mut self) -> bool {
        if self.record.checkpoints.is_none() {
            return true;
        }
        let has_begun = self.outcomes(Step::Restore).iter().any(|it| matches!(it, Outcome::Pending | Outcome::Done));
        let conflict = claims::conflict(self.view, self.entry, self.record.claims());
        match (self.failure_of(Step::Restore), conflict) {
            (Some(why), _) if !has_begun => self.give_up(why),
            (Some(_), _) if self.has_opted_out() => {
                self.plan.changes.extend(self.view.get(&Record::key(self.entry.uid)).map(|it| storage::delete(it)));
            }
            (Some(why), _) => {
                self.blocked = Some(format!(
                    "No version is started, because only some volumes could be restored: {why}. Repair the data, \
                     choose the template, and set {ROLLBACK} to \"false\""
                ));
            }
            (None, Some(why)) => self.blocked = Some(format!("The rollback waits: {why}")),
            (None, None) => {
                self.blocked = self.missing_node(&self.bindings()).map(|why| format!("The rollback waits: {why}"));
                let grace = self.record.failure.as_ref().filter(|it| !it.is_manual).map(|_| FAILED_GRACE);
                if has_begun || self.record.failure.as_ref().is_none_or(|it| it.since.is_some()) {
                    return self.stop_pods(grace) && self.request(Step::Restore);
                }
                self.review(grace);
            }
        }
        false
    }

    /// Applies the rule again once the pods have stopped, since those on an unreachable node go on serving.
    fn review(&mut self, grace: Option<i64>) {
        let seen = self.observe();
        self.note_writes(&seen);
        match self.way_back() {
            Some(WayBack::WithoutData) => self.spare_data(),
            Some(WayBack::TooLate) => {
                let failure = self.record.failure.take().unwrap_or_default();
                (self.record.phase, self.record.hold) = (Phase::Watching, None);
                self.record.awaited.clear();
                self.record.serial += 1;
                self.ask(failure, TOO_LATE);
            }
            Some(WayBack::WithData) | None => {
                if self.stop_pods(grace) && self.blocked.is_none() {
                    self.commit_to_restore();
                }
            }
        }
    }

    /// Records which writes go. From here on the restore is carried out, however long it takes.
    fn commit_to_restore(&mut self) {
        let (Some(saved), Some(failure)) = (&self.record.checkpoints, &mut self.record.failure) else { return };
        failure.since = Some(loss::taken_at(self.view, saved).unwrap_or(self.record.watch.since));
        if let Some(failed) = self.history.find(&self.record.candidate) {
            failure.uncovered = loss::uncovered(self.view, self.entry, &failed.template, saved);
        }
    }

    /// Writes the good template if the spec has the failed one. Returns whether it did.
    fn restore_spec(&mut self) -> bool {
        let current = rollback::version(rollback::template_of(&self.object));
        let is_restart = self.record.phase == Phase::Reverting && self.is_restart_of_candidate();
        let is_failed = (current == self.record.candidate || is_restart) && current != self.record.good;
        let Some(good) = self.history.find(&self.record.good).filter(|_| is_failed) else { return false };
        // A tool that waits for its template is to see it fail, and would only apply it again.
        let is_strict = matches!(self.policy, Ok(Some(Policy { is_strict: true, .. })));
        let is_automatic = self.record.failure.as_ref().is_some_and(|it| !it.is_manual);
        if is_strict && is_automatic && !loss::is_same_manifest(&good.template, rollback::template_of(&self.object)) {
            return false;
        }
        let mut object = self.object.clone();
        rollback::restore_template(self.entry.key.kind, &mut object, &good.template);
        self.plan.changes.push(edit::update(self.entry, object));
        true
    }

    /// Restores the spec again if that write has not survived the leader that made it.
    pub(super) fn repeat_lost_revert(&mut self) {
        let has_failed = self.record.failure.as_ref().is_some_and(|it| it.version == self.record.candidate);
        if has_failed && self.generation() < self.record.generation {
            self.restore_spec();
        }
    }

    /// Leaves the failed version in place, since the data is its own.
    fn give_up(&mut self, why: String) {
        self.record.hold = None;
        if self.record.checkpoints.is_some() {
            self.hold(self.record.good.clone(), "a later version has written to its volumes".into(), Until::Retry);
        }
        self.accept();
        self.record.is_unproven = true;
        if let Some(failure) = &mut self.record.failure {
            failure.not_reverted = Some(why);
        }
    }
}
