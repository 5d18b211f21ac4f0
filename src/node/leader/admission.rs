//! Admission for controllers: objects that controllers create pass webhooks and quotas just like those of clients.
//!
//! Webhooks are remote servers, so the API layer calls them. A controller's change goes out as [`Effect::Review`] and
//! comes back, mutated or denied, as `Input::Reviewed`. Until then its key counts as busy and its plan as unfinished,
//! so the plan's Events wait too. A change that matches no admission rule is committed directly.
//!
//! A response is valid only in the leadership period in which it was requested. The next leader starts from the state
//! at that time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::Revision;
use skein_base::time::{Mono, Now};
use skein_object::admission::{Operation, RequestMatcher, served_versions};
use skein_object::cause::Failure;
use skein_object::kinds::{
    LIMIT_RANGE, MUTATING_ADMISSION_POLICY, MUTATING_WEBHOOK_CONFIGURATION, NAMESPACE, VALIDATING_ADMISSION_POLICY,
    VALIDATING_WEBHOOK_CONFIGURATION,
};
use skein_object::{Key, Kind, Note, limits, quota};
use skein_state::store::{Change, Snapshot};

use crate::Node;
use crate::cluster::ActingAs;
use crate::io::{Effect, Review};
use crate::ledger::Ledger;

use super::LeaderTasks;
use super::work::Work;

/// Timeout for all webhooks together. The API layer times out earlier.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(65);

/// The kinds that configure admission.
const SOURCES: [&Kind; 4] = [
    &MUTATING_ADMISSION_POLICY,
    &MUTATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_ADMISSION_POLICY,
];

/// The admission reviews in flight.
#[derive(Default)]
pub(super) struct Reviews {
    /// The match rules of webhooks and policies, and the revisions of [`SOURCES`] at which they were read.
    matchers: Vec<RequestMatcher>,
    read_at: [Revision; 4],
    pending: BTreeMap<u64, PendingReview>,
    last_id: u64,
    plans: BTreeMap<Work, HeldPlan>,
}

/// A change under review.
struct PendingReview {
    work: Work,
    change: Change,
    acting_as: ActingAs,
    until: Mono,
}

/// A plan with changes under review.
struct HeldPlan {
    changes: usize,
    refused: bool,
    notes: Vec<Note>,
}

impl Reviews {
    /// Returns whether a webhook, a LimitRange or a quota applies to `change`.
    fn needs_review(&mut self, view: &Snapshot, change: &Change) -> bool {
        let Change::Create { key, object } = change else { return false };
        if is_limited(view, key) {
            return true;
        }
        let now = SOURCES.map(|kind| view.last_change(kind));
        if now != self.read_at {
            (self.read_at, self.matchers) = (now, read_matchers(view));
        }
        let namespace = || Some(Arc::clone(&view.get(&Key::cluster(&NAMESPACE, &*key.namespace))?.labels));
        let matches = |matcher: &RequestMatcher| {
            let version = matcher.matching_version(Operation::Create, key.kind, "", served_versions(key.kind));
            let selects =
                |version| matcher.selects(Operation::Create, version, "", &key.name, [object, &Value::Null], namespace);
            // The API applies the failure policy to a selector that cannot be evaluated.
            version.is_some_and(|version| selects(version).unwrap_or(true))
        };
        self.matchers.iter().any(matches)
    }

    /// Returns whether no review is pending.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Returns whether a LimitRange or a quota may apply to a new object.
fn is_limited(view: &Snapshot, key: &Key) -> bool {
    let has_range = || view.list(&LIMIT_RANGE, Some(&key.namespace)).next().is_some();
    quota::is_counted(key.kind) && view.tally(&key.namespace).is_some() || limits::applies_to(key.kind) && has_range()
}

fn read_matchers(view: &Snapshot) -> Vec<RequestMatcher> {
    let all = SOURCES.into_iter().flat_map(|kind| view.list(kind, None)).map(|entry| entry.value());
    let matchers = all.flat_map(|object| match object["webhooks"].as_array() {
        Some(hooks) => hooks.iter().map(RequestMatcher::of).collect(),
        None => vec![RequestMatcher::of(&object["spec"]["matchConstraints"])],
    });
    matchers.collect()
}

impl Reviews {
    /// Submits a controller's validated change for review if any admission rule applies. Otherwise returns it.
    pub(super) fn submit(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        acting_as: ActingAs,
        work: &Work,
        change: Change,
    ) -> Option<Change> {
        if !self.needs_review(ledger.store.snapshot(), &change) {
            return Some(change);
        }
        self.last_id += 1;
        let id = self.last_id;
        let by = skein_control::controllers::account(work.0);
        ledger.out.push(Effect::Review(Box::new(Review { id, by, change: change.clone() })));
        self.pending
            .insert(id, PendingReview { work: work.clone(), change, acting_as, until: now.mono + REVIEW_TIMEOUT });
        let held = HeldPlan { changes: 0, refused: false, notes: Vec::new() };
        self.plans.entry(work.clone()).or_insert(held).changes += 1;
        None
    }

    /// Returns whether a change of `work` is under review.
    pub(super) fn is_reviewing(&self, work: &Work) -> bool {
        self.plans.contains_key(work)
    }

    /// Holds back a plan's notes while its changes are under review. Returns them if none is.
    pub(super) fn hold_plan(&mut self, work: &Work, refused: bool, notes: Vec<Note>) -> Option<Vec<Note>> {
        let Some(held) = self.plans.get_mut(work) else { return Some(notes) };
        (held.refused, held.notes) = (refused, notes);
        None
    }
}

impl LeaderTasks {
    /// Drops all reviews in flight when this node becomes the leader or steps down.
    pub(super) fn forget_reviews(&mut self, now: Now, ledger: &mut Ledger) {
        for (_, PendingReview { work, .. }) in std::mem::take(&mut self.reviews.pending) {
            self.work.on_change_visible(&work, now.mono);
            self.reviews.plans.entry(work.clone()).and_modify(|held| held.notes.clear());
            self.finish_review(now, ledger, &work);
        }
    }

    /// Counts one finished review of a plan, and finishes the plan after the last.
    fn finish_review(&mut self, now: Now, ledger: &mut Ledger, work: &Work) {
        let Some(held) = self.reviews.plans.get_mut(work) else { return };
        held.changes -= 1;
        if held.changes == 0
            && let Some(HeldPlan { refused, notes, .. }) = self.reviews.plans.remove(work)
        {
            self.work.finish_plan(now, ledger, work, refused, notes, false);
        }
    }
}

impl Node {
    /// Handles the result of a review: commits the mutated change, or records the denial.
    pub(crate) fn reviewed(&mut self, now: Now, id: u64, result: Result<Change, Failure>) {
        // A review requested in an earlier leadership period is no longer known.
        let Some(PendingReview { work, change, acting_as, .. }) = self.leader_tasks.reviews.pending.remove(&id) else {
            return;
        };
        let committed = match result {
            Ok(change)
                if self.may_act(now) == Some(acting_as)
                    && self.cluster.rejoin_barrier.allows(self.ledger.store.snapshot(), &work.1) =>
            {
                self.commit_admitted(now, acting_as, &work, change)
            }
            Ok(_) => Err(None),
            Err(why) => Err(Some(why)),
        };
        if let Err(why) = committed {
            self.leader_tasks.work.refuse(now, &mut self.ledger, &work, &change, why);
            self.leader_tasks.reviews.plans.entry(work.clone()).and_modify(|held| held.refused = true);
        }
        self.leader_tasks.finish_review(now, &mut self.ledger, &work);
    }

    /// Fails the reviews that have timed out.
    pub(crate) fn expire_reviews(&mut self, now: Now) {
        let expired =
            self.leader_tasks.reviews.pending.iter().filter(|(_, review)| review.until <= now.mono).map(|(id, _)| *id);
        for id in expired.collect::<Vec<_>>() {
            let why = "Timeout: request did not complete within requested timeout - context deadline exceeded";
            self.reviewed(now, id, Err(why.into()));
        }
    }
}
