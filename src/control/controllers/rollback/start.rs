//! The steps before a new version runs. Any of them can be abandoned, because the data is still untouched.

use std::time::Duration;

use skein_object::typed::{Pod, Workload};
use skein_object::{NoteType, kinds};
use skein_state::storage;
use skein_state::storage::kept::{self, Share};
use skein_updates::checkpoint::{self, Step};
use skein_updates::rollback::images::Ids;
use skein_updates::rollback::{
    self, Checkpoints, DEADLINE, Phase, Policy, ROLLBACK, Record, SavedClaim, UPDATE_BLOCKED, Watch, claims, loss,
};

use super::hold::Until;
use super::{BLOCKED_POLL_INTERVAL, POLL_INTERVAL, Update};

/// Seconds after which a copy that failed is tried again.
const PREPARE_RETRY: i64 = 60;
/// Maximum seconds that the workload's pods wait for the other users of its claims, which may in turn need them.
const OTHER_USERS_TIMEOUT: i64 = 120;
/// Time that the pods and the checkpoints get to stop and complete, unless the workload's deadline is longer.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
/// Maximum number of claims of one workload. Two lists of them must fit into a Lease.
const MAX_CLAIMS: usize = 32;

impl Update<'_> {
    /// Creates the record. The good version is the last one rolled out, so the write that opts in may also update.
    pub(super) fn enroll(&mut self) {
        self.record.good = self.history.latest(&[]).map_or(&self.wanted, |it| &it.version).clone();
        let is_first = self.record.good == self.wanted && self.history.0.len() <= 1;
        // A workload that is scaled to zero cannot show that it works.
        self.record.is_unproven = is_first && self.workload().spec().replicas() != Some(0);
        self.record.serial = self.now;
    }

    /// Cleans up after the last update, and starts the next.
    pub(super) fn idle(&mut self) {
        if !self.settle_checkpoints() || self.follow_request() {
            return;
        }
        if self.has_opted_out() {
            return self.plan.changes.extend(self.view.get(&Record::key(self.entry.uid)).map(|it| storage::delete(it)));
        }
        if self.record.is_unproven {
            let pods = rollback::pods(self.view, self.entry);
            self.record.is_unproven = !pods.iter().any(|pod| Pod::of(&pod.value()).is_ready());
        }
        self.repeat_lost_revert();
        self.note_good_images();
        if self.wanted == self.record.good || self.is_paused() {
            return;
        }
        self.blocked = self.held();
        if self.blocked.is_none()
            && !self.yields_to_dependency()
            && let Err(why) = self.start()
        {
            self.blocked = Some(format!("The update has not started: {why}"));
            self.plan.requeue_after(BLOCKED_POLL_INTERVAL);
        }
    }

    /// Follows the images of the good version's pods until an update is asked for, which may have moved their names.
    fn note_good_images(&mut self) {
        if !self.record.images.is_pinned || self.record.images.good.is_empty() {
            let (mut ids, mut pods) = (Ids::default(), rollback::pods(self.view, self.entry));
            pods.retain(|pod| !pod.terminating && self.history.version_of(pod) == Some(&self.record.good));
            pods.iter().for_each(|pod| self.add_images(&mut ids, pod));
            if !ids.is_empty() {
                self.record.images.good = ids;
            }
        }
        self.record.images.is_pinned |= self.wanted != self.record.good;
    }

    /// Returns whether the update of a dependency goes first. The new pods would wait for its new version with the old
    /// ones stopped, while it waits for this verdict if the two share a claim.
    fn yields_to_dependency(&mut self) -> bool {
        let Ok(Some(Policy { with_data: true, claims: shared, .. })) = &self.policy else { return false };
        let mut needed = loss::dependencies(self.view, &self.entry.key.namespace, rollback::template_of(&self.object));
        needed.retain(|other| {
            Record::of(self.view, other.uid).is_some_and(|record| {
                let is_due = record.running() != rollback::version(rollback::template_of(&other.value()));
                is_due || record.phase != Phase::Idle && record.claims().iter().any(|it| shared.contains(&it.name))
            })
        });
        let Some(other) = needed.first() else { return false };
        if Workload::of(&other.value()).condition(UPDATE_BLOCKED).is_some() {
            let (kind, name) = (other.key.kind.singular, &other.key.name);
            self.blocked = Some(format!("The update waits for that of {kind} {name}, which is blocked"));
        }
        self.plan.requeue_after(POLL_INTERVAL);
        true
    }

    /// Discards the checkpoints of an abandoned update and releases those of a good one. Returns whether that is done.
    fn settle_checkpoints(&mut self) -> bool {
        let mut changes = Vec::new();
        if let Some(saved) = &self.record.checkpoints {
            changes.extend(self.bindings().iter().filter_map(|it| checkpoint::discard(it, &saved.id)));
            self.record.checkpoints.take_if(|_| changes.is_empty());
            self.blocked = self.held();
        } else if let Some(saved) = self.record.previous.as_ref().and_then(|it| it.checkpoints.as_ref()) {
            let bindings = saved.bindings(self.view);
            changes.extend(bindings.iter().filter_map(|it| checkpoint::release(it, &saved.id, self.wall)));
        }
        let is_done = changes.is_empty();
        self.plan.changes.extend(changes);
        is_done
    }

    /// Makes the wanted version the candidate.
    pub(super) fn start(&mut self) -> Result<(), String> {
        let Some(policy) = self.policy.clone().map_err(|invalid| invalid.to_string())? else { return Ok(()) };
        let checkpoints = self.plan_checkpoints(&policy)?;
        self.record.serial += 1;
        self.record.candidate.clone_from(&self.wanted);
        self.record.checkpoints = checkpoints;
        if self.record.checkpoints.is_some() {
            self.record.phase = Phase::Preparing;
        } else {
            self.start_watch();
        }
        Ok(())
    }

    /// Chooses the claims to save for an update to the spec's template.
    pub(super) fn plan_checkpoints(&self, policy: &Policy) -> Result<Option<Checkpoints>, String> {
        if !policy.with_data {
            return Ok(None);
        }
        let claims = claims::of(self.view, self.entry, rollback::template_of(&self.object), &policy.claims)?;
        if claims.is_empty() {
            return Ok(None);
        }
        let remedy = format!("set {ROLLBACK} to \"spec\"");
        if claims.len() > MAX_CLAIMS {
            return Err(format!("it has {} claims, and at most {MAX_CLAIMS} roll back; {remedy}", claims.len()));
        }
        if self.workload().spec().update_strategy().rolling_update().partition() > Some(0) {
            return Err(format!("all pods must stop for a checkpoint; set the partition to 0, or {remedy}"));
        }
        if let Some(why) = self.exceeded_quota() {
            return Err(format!("{why}, raise the quota, or {remedy} to update without a checkpoint"));
        }
        let id = format!("{:.8}-{}", self.entry.uid.to_string(), self.record.serial);
        let saved = Checkpoints { id, replicas: claims::covered_replicas(self.view, &self.object, &claims), claims };
        self.obstacle(&saved).map_or(Ok(Some(saved)), Err)
    }

    /// Describes a quota that is exceeded with the data of earlier rollbacks. A rollback must never wait for a quota, so
    /// the update that might need one does.
    fn exceeded_quota(&self) -> Option<String> {
        let namespace = self.entry.key.namespace.as_str();
        self.view.list(&kinds::RESOURCE_QUOTA, Some(namespace)).find_map(|quota| {
            let shares = kept::shares(self.view, quota, self.wall);
            let Share { resource, kept, used, hard } = shares.into_iter().find(|it| it.used > it.hard)?;
            Some(format!(
                "quota {} is exceeded ({resource}: {used} of {hard}), and {kept} of that is data that rollbacks have \
                 kept; free it on a node with `agent volume ls -n {namespace}` and `agent volume purge NAME`",
                quota.key.name
            ))
        })
    }

    /// Returns the reason why the pods should not be stopped for `saved` now.
    fn obstacle(&self, saved: &Checkpoints) -> Option<String> {
        let conflict = claims::conflict(self.view, self.entry, &saved.claims);
        conflict.or_else(|| self.missing_node(&saved.bindings(self.view))).or_else(|| self.rival(&saved.claims))
    }

    /// Describes another workload's update of one of `claims`. Of two that start at once, the lower uid continues.
    pub(super) fn rival(&self, claims: &[SavedClaim]) -> Option<String> {
        Record::active(self.view, &self.entry.key.namespace).into_iter().find_map(|lease| {
            let uid = Record::workload(&lease.key).filter(|uid| *uid != self.entry.uid)?;
            let other = Record::read(lease).filter(|it| it.phase != Phase::Idle)?;
            let claim = claims.iter().find(|claim| other.claims().iter().any(|it| it.uid == claim.uid))?;
            let is_first = other.phase != self.record.phase || uid < self.entry.uid;
            is_first.then(|| format!("claim {} is part of another workload's update", claim.name))
        })
    }

    /// Prepares the checkpoints, or stops the pods and takes them.
    pub(super) fn take_checkpoints(&mut self) {
        let is_preparing = self.record.phase == Phase::Preparing;
        let with_data = matches!(self.policy, Ok(Some(Policy { with_data: true, .. })));
        let is_wanted = self.wanted == self.record.candidate
            && with_data
            && !self.is_paused()
            && !(is_preparing && self.yields_to_dependency());
        let limit = self.policy.iter().flatten().fold(STOP_TIMEOUT, |limit, policy| limit.max(policy.deadline));
        // A released build does not record when the pods began to stop.
        let began = Some(self.record.watch.since).filter(|it| *it > 0 && !is_preparing);
        if let Some(why) = self.failure_of(if is_preparing { Step::Prepare } else { Step::Take }) {
            // Each attempt to take one stops the pods, so only a preparation is repeated unasked.
            let until = if is_preparing { Until::Time(self.now + PREPARE_RETRY) } else { Until::Retry };
            self.hold(self.record.candidate.clone(), format!("of {why}"), until);
            self.record.phase = Phase::Idle;
        } else if !is_wanted || self.record.checkpoints.as_ref().is_some_and(|it| self.obstacle(it).is_some()) {
            self.record.phase = Phase::Idle;
        } else if began.is_some_and(|it| self.now.abs_diff(it) > limit.as_secs()) {
            let reason = format!("stopping the pods and taking the checkpoints took over {limit:?} (see {DEADLINE})");
            self.hold(self.record.candidate.clone(), reason, Until::Retry);
            self.record.phase = Phase::Idle;
        } else if !is_preparing {
            if self.stop_pods(None) && self.request(Step::Take) {
                self.start_watch();
            }
        } else if self.request(Step::Prepare) {
            (self.record.phase, self.record.watch.since) = (Phase::Stopping, self.now);
            self.note_other_users();
        } else {
            self.blocked = self.retried();
        }
        if self.record.phase == Phase::Idle {
            // The wait for the other users starts now.
            self.record.watch.at = self.now;
        }
    }

    fn start_watch(&mut self) {
        let idle_services = self.idle_services();
        let record = &mut self.record;
        record.phase = Phase::Watching;
        record.is_exclusive = record.checkpoints.is_some();
        record.watch = Watch { at: self.now, since: self.now, idle_services, ..Watch::default() };
        (record.hold, record.question, record.images.candidate) = (None, None, Ids::default());
        record.superseded =
            record.failure.take().filter(|it| !it.is_manual || it.is_announced).or(record.superseded.take());
        let message = match record.claims().len() {
            0 => "Watching the new version".to_owned(),
            count => format!("Watching the new version, with a checkpoint of {count} volume(s)"),
        };
        self.record_event(NoteType::Normal, "UpdateWatched", message);
    }

    /// Records the claims whose other users are about to be stopped.
    pub(super) fn note_other_users(&mut self) {
        let shared = self.record.claims().iter().filter(|it| it.is_shared).map(|it| it.name.clone());
        self.record.awaited = shared.filter(|it| !claims::other_users(self.view, self.entry, it).is_empty()).collect();
    }

    /// Lets the workload's pods start once those users are back: an application may crash without its database.
    pub(super) fn await_other_users(&mut self) {
        if self.record.awaited.is_empty() {
            return;
        }
        let is_served = |claim: &String| {
            let users = claims::other_users(self.view, self.entry, claim);
            users.iter().any(|pod| !pod.terminating && Pod::of(&pod.value()).is_ready())
        };
        if self.record.awaited.iter().all(is_served) || self.now - self.record.watch.at > OTHER_USERS_TIMEOUT {
            self.record.awaited.clear();
            // The wait does not count against the deadline.
            self.record.watch.at = self.now;
        }
        self.plan.requeue_after(POLL_INTERVAL);
    }
}
