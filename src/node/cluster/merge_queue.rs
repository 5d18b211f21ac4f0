//! The merge queue for records received from peers.
//!
//! Records are merged into the store one time slice per iteration, so that no peer can stall the event loop. Rejected
//! records are reported as Events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skein_auth::trust::Role;
use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now, Wall};
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::gossip::{self, Relay, Source};
use skein_state::store::record::{Body, Record};
use skein_state::store::{Merged, Quarantined, RecordId, Slot, Store, Verified};

use crate::host::DiskHealth;
use crate::ledger::Ledger;

use super::worker_limits::{self, RecordVerdict};
use super::{Cluster, removals};

/// Merge budget of one iteration, in microseconds as estimated by [`skein_state::store::Store::cost`]. A more expensive
/// record gets an iteration of its own.
const MERGE_BUDGET_MICROS: u64 = 10_000;
/// Maximum number of rejections per author reported as Events within [`REPORT_WINDOW`]. The rest are only counted.
const MAX_REPORTS: u32 = 10;
const REPORT_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of authors that the rate limit tracks.
const MAX_TRACKED_AUTHORS: usize = 256;
/// Maximum age of an unknown object that is accepted from a worker. Exceeds the relay delay and typical clock skew.
const MAX_RELAYED_AGE: Duration = Duration::from_secs(120);

/// Received records that wait to be merged.
#[derive(Default)]
pub(super) struct MergeQueue {
    queue: VecDeque<QueueItem>,
    /// Whether any record of the current delivery was rejected.
    any_rejected: bool,
    /// The number of new records merged since the agent started.
    merged: u64,
    /// Start of each author's rate-limit window, and the number of rejections in it.
    reported: BTreeMap<NodeId, (Mono, u32)>,
}

/// An item of the merge queue, in the order in which gossip delivered it.
enum QueueItem {
    Record {
        from: NodeId,
        record: Box<Verified>,
        /// Whether the record came from an anti-entropy session, and thus from the sender's own store.
        is_from_session: bool,
    },
    /// The end of a delivery, with the batch to relay if none of its records was rejected.
    End(Option<Relay>),
    /// Everything that `peer` held when an anti-entropy session `began` has been received.
    Exchanged { peer: NodeId, began: Mono },
}

/// The result of checking and merging one record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The record was merged, was already known, or concerns a deleted object.
    Accepted,
    /// The record is valid but waits for one that it depends on.
    Waiting,
    /// The record is permanently rejected.
    Rejected,
}

impl MergeQueue {
    /// Returns whether there is anything to merge.
    pub fn has_pending(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the number of records merged so far, and the length of the queue.
    pub fn counts(&self) -> (u64, usize) {
        (self.merged, self.queue.len())
    }

    pub(super) fn may_report(&mut self, now: Mono, author: NodeId) -> bool {
        if self.reported.len() >= MAX_TRACKED_AUTHORS {
            self.reported.retain(|_, (began, _)| now.since(*began) < REPORT_WINDOW);
        }
        if self.reported.len() >= MAX_TRACKED_AUTHORS && !self.reported.contains_key(&author) {
            return false;
        }
        let (began, count) = self.reported.entry(author).or_insert((now, 0));
        if now.since(*began) >= REPORT_WINDOW {
            (*began, *count) = (now, 0);
        }
        *count += 1;
        *count <= MAX_REPORTS
    }

    /// Queues records received from a peer.
    pub(super) fn push_records(&mut self, from: NodeId, records: Vec<Verified>, source: Source) {
        let (is_from_session, relay) = match source {
            Source::Exchange => (true, None),
            Source::Batch(relay) => (false, relay),
        };
        let items =
            records.into_iter().map(|record| QueueItem::Record { from, record: Box::new(record), is_from_session });
        self.queue.extend(items.chain([QueueItem::End(relay)]));
    }

    /// Queues the end of an anti-entropy session with `peer`, whose records may not be merged yet.
    pub(super) fn push_session_end(&mut self, peer: NodeId, began: Mono) {
        self.queue.push_back(QueueItem::Exchanged { peer, began });
    }
}

/// Returns whether a record becomes visible only once it is durable.
fn needs_durability(record: &Verified) -> bool {
    !matches!(record.record().body, Body::Event { .. } | Body::Register { slot: Slot::Observation, .. })
}

/// Returns whether a record creates an unknown object that is so old that its tombstone may have been collected. A worker could
/// replay such a record to bring back a deleted role binding; if the object does exist, a trusted member sends it too.
fn may_be_deleted_long_ago(store: &Store, record: &Record, now: Wall) -> bool {
    let (Body::Change { uid, birth: Some(birth), .. } | Body::Epoch { uid, birth, .. }) = &record.body else {
        return false;
    };
    store.required_progress().floor > 0
        && birth.created + MAX_RELAYED_AGE < now
        && store.subject(*uid).is_none()
        && !store.is_deleted(*uid)
}

impl Cluster {
    /// Merges as many queued records as fit into one iteration and as the disk's `health` allows. Returns whether a
    /// peer's state has replaced this node's.
    pub fn merge_received(&mut self, now: Now, ledger: &mut Ledger, health: &mut DiskHealth) -> bool {
        let (mut spent, mut missing_dependencies, mut state_replaced) = (0, BTreeSet::new(), false);
        // The end of a delivery is free and must not wait for another iteration.
        while spent < MERGE_BUDGET_MICROS || matches!(self.merge_queue.queue.front(), Some(QueueItem::End(_))) {
            match self.merge_queue.queue.pop_front() {
                None => break,
                // Some records of this session were dropped, so it does not count as complete.
                Some(QueueItem::Exchanged { .. }) if health.must_shed(&ledger.store) => {}
                Some(QueueItem::Exchanged { peer, began }) => {
                    state_replaced |= self.exchange_finished(now, ledger, peer, began);
                }
                Some(QueueItem::End(relay)) => {
                    if let (false, Some(relay)) = (std::mem::take(&mut self.merge_queue.any_rejected), relay) {
                        self.gossip(now, ledger, gossip::Input::Accepted(relay));
                    }
                }
                Some(QueueItem::Record { record, .. })
                    if needs_durability(&record) && health.must_drop(&ledger.store, record.record()) =>
                {
                    self.merge_queue.any_rejected = true;
                }
                Some(QueueItem::Record { from, record, is_from_session }) => {
                    let cost = ledger.store.cost(&record);
                    if spent > 0 && spent + cost > MERGE_BUDGET_MICROS {
                        self.merge_queue.queue.push_front(QueueItem::Record { from, record, is_from_session });
                        break;
                    }
                    spent += cost;
                    let checked = self.check_author(now, ledger, from, record.record(), is_from_session);
                    if checked.is_none() {
                        self.note_rival(now, ledger, &record);
                    }
                    match checked.unwrap_or_else(|| self.merge_record(now, ledger, from, *record)) {
                        Outcome::Accepted => {}
                        Outcome::Waiting => drop(missing_dependencies.insert(from)),
                        Outcome::Rejected => self.merge_queue.any_rejected = true,
                    }
                }
            }
        }
        for refused in ledger.store.take_refused() {
            self.gossip(now, ledger, gossip::Input::Refused(refused.id));
            self.report_rejected(now, ledger, &refused);
        }
        if !self.merge_queue.has_pending() {
            self.reload_watermark(now, ledger);
        }
        for from in missing_dependencies {
            // A dependency was lost in transit: run anti-entropy.
            self.gossip(now, ledger, gossip::Input::Exchange(from));
        }
        state_replaced
    }

    /// Reports a new record from across a partition, if pods have written its object on both sides.
    fn note_rival(&mut self, now: Now, ledger: &mut Ledger, record: &Verified) {
        if let Some((key, written)) = self.conditional.hints.rival_of(&ledger.store, record.record())
            && record.record().author != ledger.store.node_id()
            && !self.peers.is_alive_since_before(&record.record().author, written)
            && !self.peers.is_back(&record.record().author)
            && ledger.store.held().get(&record.id()).is_none()
        {
            self.conditional.hints.on_rival(now, ledger, key);
        }
    }

    /// Merges a record from the log of conditional writes, which `leader` vouches for. Returns `false` while it waits
    /// for a dependency or for its author's membership record.
    pub(super) fn merge_committed(&mut self, now: Now, ledger: &mut Ledger, leader: NodeId, raw: &[u8]) -> bool {
        let is_new = ledger.store.held().get(&RecordId::of(raw)).is_none();
        let Some(Ok(record)) = is_new.then(|| Verified::read(raw)) else { return true };
        if self.peers.members.current_or_removed(&record.record().author).is_none() {
            return false;
        }
        let checked = self.check_author(now, ledger, leader, record.record(), true);
        // After a partition, the other side's last write may arrive through the log before gossip brings it.
        if checked.is_none() {
            self.note_rival(now, ledger, &record);
        }
        checked.unwrap_or_else(|| self.merge_record(now, ledger, leader, record)) != Outcome::Waiting
    }

    /// Merges one record whose author has been authorized.
    fn merge_record(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, record: Verified) -> Outcome {
        let (author, id) = (record.record().author, record.id());
        if let Some(shadow) = &mut self.watermarks.shadow {
            shadow.insert(record.clone());
            // A manifest is needed to check other records, so it also goes into the store.
            if !matches!(record.record().body, Body::Manifest { .. }) {
                return Outcome::Accepted;
            }
        }
        let effect = self.partitions.effect_of(record.record());
        let is_durable = needs_durability(&record);
        match ledger.store.merge(now, record) {
            Ok(merged) => {
                self.merge_queue.merged += u64::from(merged != Merged::Known);
                let is_away = author != ledger.store.node_id() && !self.peers.is_alive(&author);
                if is_durable && is_away && merged != Merged::Known {
                    self.rejoin_barrier.note_return(now.mono);
                }
                if let (Some(effect), true) = (effect, merged != Merged::Known) {
                    self.partitions.note_effect(&ledger.store, effect);
                }
                match merged {
                    Merged::Waiting { .. } => Outcome::Waiting,
                    _ if ledger.store.is_refused(id) => Outcome::Rejected,
                    _ => Outcome::Accepted,
                }
            }
            Err(error) => {
                tracing::debug!(from = self.peers.name_of(&from), %author, %error, "rejected a record");
                Outcome::Rejected
            }
        }
    }

    /// Checks that the author was allowed to write `record`. Returns `None` if it should be merged, otherwise its
    /// outcome. `is_from_session` is true if it came from an anti-entropy session.
    fn check_author(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        record: &Record,
        is_held: bool,
    ) -> Option<Outcome> {
        let (members, author) = (&self.peers.members, record.author);
        let Some(member) = members.current_or_removed(&author) else {
            tracing::debug!(%author, "rejected a record from a non-member");
            return Some(Outcome::Rejected);
        };
        if let Some(why) = removals::void_reason(members, |id| ledger.store.manifest(id), record) {
            // A manifest left over from a retried removal is not misbehavior.
            if !matches!(record.body, Body::Manifest { .. }) {
                ledger.store.refuse(record, why);
            }
            return Some(Outcome::Rejected);
        }
        // A removed member's key may be compromised, so its records are accepted only from a trusted member's own
        // store.
        let (is_removed, is_from_trusted) = (members.get(&author).is_none(), members.is_trusted(&from));
        if is_removed && !(is_held && is_from_trusted) {
            if is_from_trusted {
                self.exchange_soon(now, ledger, from);
            }
            return Some(Outcome::Rejected);
        }
        if !is_from_trusted && may_be_deleted_long_ago(&ledger.store, record, now.wall) {
            return Some(Outcome::Rejected);
        }
        // A node in a full resync has no state to validate against, and takes its state from a trusted member.
        let is_resyncing = self.watermarks.shadow.is_some() && is_from_trusted && worker_limits::may_sign(&record.body);
        if member.role != Role::Worker || is_resyncing {
            return None;
        }
        let verdict = match worker_limits::validate(&ledger.store, member, record) {
            RecordVerdict::Accepted if is_removed && members.named(&member.name).is_some() => {
                RecordVerdict::Forbidden("another member has its author's name now".into())
            }
            verdict => verdict,
        };
        if from == author {
            self.peers.limiter.charge(now.mono, author, 1);
        }
        match verdict {
            RecordVerdict::Accepted => return None,
            RecordVerdict::Late => return Some(Outcome::Accepted),
            RecordVerdict::Early => self.exchange_soon(now, ledger, from),
            RecordVerdict::Misplaced(why) if from == author => self.penalize(now, ledger, author, &why),
            RecordVerdict::Misplaced(_) => {}
            RecordVerdict::Forbidden(why) => {
                self.peers.limiter.charge_violation(now.mono, author);
                ledger.store.refuse(record, &why);
            }
        }
        Some(Outcome::Rejected)
    }

    /// Records an Event about a rejected record, on the object or, if that is unknown, on the author's Node.
    fn report_rejected(&mut self, now: Now, ledger: &mut Ledger, refused: &Quarantined) {
        if !self.merge_queue.may_report(now.mono, refused.author) {
            return;
        }
        let author = self.peers.name_of(&refused.author);
        tracing::warn!(author, reason = refused.reason, "rejected a member's record");
        let node = || {
            let key = Key::cluster(&kinds::NODE, author.clone());
            let uid = ledger.store.snapshot().get(&key)?.uid;
            Some((key, uid))
        };
        let Some((regarding, uid)) = refused.key.clone().zip(refused.uid).or_else(node) else { return };
        let message = format!("A record of node {author} is refused: {}", refused.reason);
        let (kind, field_path) = (NoteType::Warning, String::new());
        ledger.note(
            now,
            &Note {
                regarding,
                uid,
                field_path,
                kind,
                reason: "RecordRefused",
                message,
                component: "agent",
                cause: None,
            },
        );
    }
}
