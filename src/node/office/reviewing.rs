//! Has admission webhooks look at what controllers make, as at what clients make, and quotas count it.
//!
//! Webhooks are servers somewhere, so the API's side asks them. What a controller wants to make goes out as [`Effect::Review`] and comes
//! back as [`Input::Reviewed`], changed or refused; until then the key it was made for counts as busy, and its plan as not
//! handed in: what the plan has to tell waits too. Where nobody wants to hear of it, nothing goes out.
//!
//! An answer counts only in the term of office in which it was asked for. Who decides in the next one starts from what there is then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::Revision;
use skein_base::time::{Mono, Now};
use skein_object::admission::{Operation, Reach, forms};
use skein_object::kinds::{
    LIMIT_RANGE, MUTATING_WEBHOOK_CONFIGURATION, NAMESPACE, VALIDATING_ADMISSION_POLICY,
    VALIDATING_WEBHOOK_CONFIGURATION,
};
use skein_object::{Key, Kind, Note, limits, quota};
use skein_state::store::{Change, Snapshot};

use crate::Node;
use crate::cluster::Office;
use crate::io::{Effect, Review};
use crate::ledger::Ledger;

use super::Desk;
use super::work::Work;

/// How long webhooks may take all together. The API's side gives up before.
const PATIENCE: Duration = Duration::from_secs(65);

/// The kinds that say who has a say.
const SOURCES: [&Kind; 3] =
    [&MUTATING_WEBHOOK_CONFIGURATION, &VALIDATING_WEBHOOK_CONFIGURATION, &VALIDATING_ADMISSION_POLICY];

/// What webhooks are looking at.
#[derive(Default)]
pub(super) struct Reviews {
    /// What webhooks and policies are about, and at which revisions of [`SOURCES`] that was read.
    reaches: Vec<Reach>,
    read: [Revision; 3],
    asked: BTreeMap<u64, Asked>,
    asks: u64,
    plans: BTreeMap<Work, Held>,
}

/// A change that is being looked at.
struct Asked {
    work: Work,
    change: Change,
    office: Office,
    until: Mono,
}

/// A plan of which some changes are being looked at.
struct Held {
    changes: usize,
    refused: bool,
    notes: Vec<Note>,
}

impl Reviews {
    /// Tells whether a webhook, a LimitRange or a quota wants to hear of a change.
    fn want(&mut self, view: &Snapshot, change: &Change) -> bool {
        let Change::Create { key, object } = change else { return false };
        if is_limited(view, key) {
            return true;
        }
        let now = SOURCES.map(|kind| view.last_change(kind));
        if now != self.read {
            (self.read, self.reaches) = (now, read(view));
        }
        let namespace = || Some(Arc::clone(&view.get(&Key::cluster(&NAMESPACE, &*key.namespace))?.labels));
        let wants = |reach: &Reach| {
            let form = reach.form(Operation::Create, key.kind, "", forms(key.kind));
            let selects =
                |form| reach.selects(Operation::Create, form, "", &key.name, [object, &Value::Null], namespace);
            // The API applies the failure policy to a selector that cannot be evaluated.
            form.is_some_and(|form| selects(form).unwrap_or(true))
        };
        self.reaches.iter().any(wants)
    }
}

/// Tells whether a LimitRange or a quota may have a say in a new object.
fn is_limited(view: &Snapshot, key: &Key) -> bool {
    let has_range = || view.list(&LIMIT_RANGE, Some(&key.namespace)).next().is_some();
    quota::is_counted(key.kind) && view.tally(&key.namespace).is_some() || limits::concern(key.kind) && has_range()
}

fn read(view: &Snapshot) -> Vec<Reach> {
    let all = SOURCES.into_iter().flat_map(|kind| view.list(kind, None)).map(|entry| entry.value());
    let reaches = all.flat_map(|object| match object["webhooks"].as_array() {
        Some(hooks) => hooks.iter().map(Reach::of).collect(),
        None => vec![Reach::of(&object["spec"]["matchConstraints"])],
    });
    reaches.collect()
}

impl Reviews {
    /// Gives a complete change of a controller out to webhooks, if there are any that want to hear of it. Else returns it.
    pub(super) fn have_reviewed(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        office: Office,
        work: &Work,
        change: Change,
    ) -> Option<Change> {
        if !self.want(ledger.store.snapshot(), &change) {
            return Some(change);
        }
        self.asks += 1;
        let id = self.asks;
        let by = skein_control::controllers::account(work.0);
        ledger.out.push(Effect::Review(Box::new(Review { id, by, change: change.clone() })));
        self.asked.insert(id, Asked { work: work.clone(), change, office, until: now.mono + PATIENCE });
        let held = Held { changes: 0, refused: false, notes: Vec::new() };
        self.plans.entry(work.clone()).or_insert(held).changes += 1;
        None
    }

    /// Keeps what a plan has to tell while webhooks look at its changes. Returns it if they do not.
    pub(super) fn hold_plan(&mut self, work: &Work, refused: bool, notes: Vec<Note>) -> Option<Vec<Note>> {
        let Some(held) = self.plans.get_mut(work) else { return Some(notes) };
        (held.refused, held.notes) = (refused, notes);
        None
    }
}

impl Desk {
    /// Forgets all that webhooks are looking at: a term of office begins or ends.
    pub(super) fn forget_reviews(&mut self, now: Now, ledger: &mut Ledger) {
        for (_, Asked { work, .. }) in std::mem::take(&mut self.reviews.asked) {
            self.work.change_shown(&work, now.mono);
            self.reviews.plans.entry(work.clone()).and_modify(|held| held.notes.clear());
            self.answered_for(now, ledger, &work);
        }
    }

    /// One change fewer of a plan is being looked at; after the last the plan is handed in.
    fn answered_for(&mut self, now: Now, ledger: &mut Ledger, work: &Work) {
        let Some(held) = self.reviews.plans.get_mut(work) else { return };
        held.changes -= 1;
        if held.changes == 0
            && let Some(Held { refused, notes, .. }) = self.reviews.plans.remove(work)
        {
            self.work.handed_in(now, ledger, work, refused, notes, false);
        }
    }
}

impl Node {
    /// Webhooks have looked at a change: it is made as they want it, or refused.
    pub(crate) fn reviewed(&mut self, now: Now, id: u64, result: Result<Change, String>) {
        // One that was asked for in an earlier term of office is not known any more.
        let Some(Asked { work, change, office, .. }) = self.desk.reviews.asked.remove(&id) else { return };
        let made = match result {
            Ok(change)
                if self.may_act(now) == Some(office)
                    && self.cluster.returns.may_decide_about(self.ledger.store.snapshot(), &work.1) =>
            {
                self.make(now, office, &work, change)
            }
            Ok(_) => Err(None),
            Err(why) => Err(Some(why)),
        };
        if let Err(why) = made {
            self.desk.work.refuse(now, &mut self.ledger, &work, &change, why);
            self.desk.reviews.plans.entry(work.clone()).and_modify(|held| held.refused = true);
        }
        self.desk.answered_for(now, &mut self.ledger, &work);
    }

    /// Ends the wait for answers that have not come.
    pub(crate) fn give_up_on_reviews(&mut self, now: Now) {
        let late = self.desk.reviews.asked.iter().filter(|(_, asked)| asked.until <= now.mono).map(|(id, _)| *id);
        for id in late.collect::<Vec<_>>() {
            let why = "Timeout: request did not complete within requested timeout - context deadline exceeded";
            self.reviewed(now, id, Err(why.into()));
        }
    }
}
