//! Records of members on their way into the store: a slice a turn, so that nothing a peer sends holds up the loop;
//! and what is said of those that are refused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skein_auth::trust::Role;
use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now, Wall};
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::gossip::{self, Relay, Source};
use skein_state::store::record::{Body, Record};
use skein_state::store::{Merged, Quarantined, Slot, Store, Verified};

use crate::host::Health;
use crate::ledger::Ledger;

use super::conduct::{self, Verdict};
use super::{Cluster, removals};

/// What one turn may take, in microseconds as [`skein_state::store::Store::cost`] reckons them. A record that takes longer
/// is a turn of its own.
const SLICE: u64 = 10_000;
/// How many refusals of one author are told as Events within [`WINDOW`]; the others are only counted.
const TOLD: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// How many authors that is watched for.
const AUTHORS: usize = 256;
/// The age up to which an unknown object is accepted from a worker. Longer than a relay takes, and than clocks usually differ.
const MAX_RELAYED_AGE: Duration = Duration::from_secs(120);

/// What is on its way.
#[derive(Default)]
pub(super) struct Arrivals {
    queue: VecDeque<Arrival>,
    /// Whether a record of the delivery that is being merged was rejected.
    any_rejected: bool,
    /// When each author's window began, and how many of its refusals were told since.
    told: BTreeMap<NodeId, (Mono, u32)>,
}

/// In the order in which the gossip hands them over.
enum Arrival {
    Record {
        from: NodeId,
        record: Box<Verified>,
        /// Whether it came in an exchange, and so out of the sender's store.
        is_held: bool,
    },
    /// The end of one delivery, with the batch to pass on if none of its records was rejected.
    End(Option<Relay>),
    /// All that `peer` held when an exchange began has come.
    Exchanged { peer: NodeId, began: Mono },
}

/// The result of checking and merging one record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// It is merged, known, or about an object that has ended.
    Accepted,
    /// It is valid, and waits for a record that it builds on.
    Waiting,
    /// It is not taken, now or ever.
    Rejected,
}

impl Arrivals {
    /// Tells whether there is anything to merge.
    pub fn are_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn may_tell(&mut self, now: Mono, author: NodeId) -> bool {
        if self.told.len() >= AUTHORS {
            self.told.retain(|_, (began, _)| now.since(*began) < WINDOW);
        }
        if self.told.len() >= AUTHORS && !self.told.contains_key(&author) {
            return false;
        }
        let (began, told) = self.told.entry(author).or_insert((now, 0));
        if now.since(*began) >= WINDOW {
            (*began, *told) = (now, 0);
        }
        *told += 1;
        *told <= TOLD
    }

    /// Records of members have come.
    pub(super) fn arrived(&mut self, from: NodeId, records: Vec<Verified>, source: Source) {
        let (is_held, relay) = match source {
            Source::Exchange => (true, None),
            Source::Batch(relay) => (false, relay),
        };
        let arrivals = records.into_iter().map(|record| Arrival::Record { from, record: Box::new(record), is_held });
        self.queue.extend(arrivals.chain([Arrival::End(relay)]));
    }

    /// All that `peer` held when an exchange began has come, be it merged or not.
    pub(super) fn all_arrived(&mut self, peer: NodeId, began: Mono) {
        self.queue.push_back(Arrival::Exchanged { peer, began });
    }
}

/// Tells whether a record is shown only when it is durable.
fn waits_for_the_disk(record: &Verified) -> bool {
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
        && !store.has_ended(*uid)
}

impl Cluster {
    /// Merges what has come, as much as goes into one turn and as a disk in that `health` can take. Returns whether another
    /// node's state has taken the place of this one's.
    pub fn merge_arrivals(&mut self, now: Now, ledger: &mut Ledger, health: &mut Health) -> bool {
        let (mut spent, mut lacking, mut is_another) = (0, BTreeSet::new(), false);
        // The end of a delivery costs nothing, and must not wait for another turn.
        while spent < SLICE || matches!(self.arrivals.queue.front(), Some(Arrival::End(_))) {
            match self.arrivals.queue.pop_front() {
                None => break,
                // Of what it brought, something was let go.
                Some(Arrival::Exchanged { .. }) if health.must_let_go(&ledger.store) => {}
                Some(Arrival::Exchanged { peer, began }) => {
                    is_another |= self.exchange_finished(now, ledger, peer, began);
                }
                Some(Arrival::End(relay)) => {
                    if let (false, Some(relay)) = (std::mem::take(&mut self.arrivals.any_rejected), relay) {
                        self.gossip(now, ledger, gossip::Input::Accepted(relay));
                    }
                }
                Some(Arrival::Record { record, .. })
                    if waits_for_the_disk(&record) && health.must_drop(&ledger.store, record.record()) =>
                {
                    self.arrivals.any_rejected = true;
                }
                Some(Arrival::Record { from, record, is_held }) => {
                    let cost = ledger.store.cost(&record);
                    if spent > 0 && spent + cost > SLICE {
                        self.arrivals.queue.push_front(Arrival::Record { from, record, is_held });
                        break;
                    }
                    spent += cost;
                    let checked = self.check_author(now, ledger, from, record.record(), is_held);
                    match checked.unwrap_or_else(|| self.merge_record(now, ledger, from, *record)) {
                        Outcome::Accepted => {}
                        Outcome::Waiting => drop(lacking.insert(from)),
                        Outcome::Rejected => self.arrivals.any_rejected = true,
                    }
                }
            }
        }
        for refused in ledger.store.take_refused() {
            self.gossip(now, ledger, gossip::Input::Refused(refused.id));
            self.tell_refused(now, ledger, &refused);
        }
        if !self.arrivals.are_waiting() {
            self.learn_horizon(now, ledger);
        }
        for from in lacking {
            // What a record builds on was lost on the way: compare everything.
            self.gossip(now, ledger, gossip::Input::Exchange(from));
        }
        is_another
    }

    /// Merges one record whose author may have written it.
    fn merge_record(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, record: Verified) -> Outcome {
        let (author, id) = (record.record().author, record.id());
        if let Some(shadow) = &mut self.horizons.shadow {
            shadow.take(record.clone());
            // A manifest is needed to check the others, so it goes into the store as well.
            if !matches!(record.record().body, Body::Manifest { .. }) {
                return Outcome::Accepted;
            }
        }
        let act = self.partings.read(record.record());
        let lasts = waits_for_the_disk(&record);
        match ledger.store.merge(now, record) {
            Ok(merged) => {
                let is_away = author != ledger.store.node_id() && !self.peers.answers(&author);
                if lasts && is_away && merged != Merged::Known {
                    self.returns.sign(now.mono);
                }
                if let (Some(act), true) = (act, merged != Merged::Known) {
                    self.partings.note_act(&ledger.store, act);
                }
                match merged {
                    Merged::Waiting { .. } => Outcome::Waiting,
                    _ if ledger.store.is_refused(id) => Outcome::Rejected,
                    _ => Outcome::Accepted,
                }
            }
            Err(error) => {
                tracing::debug!(from = self.peers.name_of(&from), %author, %error, "a record is refused");
                Outcome::Rejected
            }
        }
    }

    /// Checks that the author of a record may have written it. Returns `None` if it is to be merged, else its outcome.
    /// `is_held`: whether it came in an exchange.
    fn check_author(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        record: &Record,
        is_held: bool,
    ) -> Option<Outcome> {
        let (members, author) = (&self.peers.members, record.author);
        let Some(member) = members.ever(&author) else {
            tracing::debug!(%author, "a record of no member");
            return Some(Outcome::Rejected);
        };
        if let Some(why) = removals::void_because(members, |id| ledger.store.manifest(id), record) {
            // The manifest of a removal that was tried again is nobody's fault.
            if !matches!(record.body, Body::Manifest { .. }) {
                ledger.store.refuse(record, why);
            }
            return Some(Outcome::Rejected);
        }
        // A removed member's key may be in any hands, so only what a trusted member has in its own store is believed.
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
        // A blank node has nothing to judge by, and takes its state from a trusted member.
        let is_blank = self.horizons.shadow.is_some() && is_from_trusted && conduct::may_sign(&record.body);
        if member.role != Role::Worker || is_blank {
            return None;
        }
        let verdict = match conduct::judge(&ledger.store, member, record) {
            Verdict::Taken if is_removed && members.named(&member.name).is_some() => {
                Verdict::Forbidden("another member has its author's name now".into())
            }
            verdict => verdict,
        };
        if from == author {
            self.peers.conduct.charge(now.mono, author, 1);
        }
        match verdict {
            Verdict::Taken => return None,
            Verdict::Late => return Some(Outcome::Accepted),
            Verdict::Early => self.exchange_soon(now, ledger, from),
            Verdict::Misplaced(why) if from == author => self.blame(now, ledger, author, &why),
            Verdict::Misplaced(_) => {}
            Verdict::Forbidden(why) => {
                self.peers.conduct.charge_misdeed(now.mono, author);
                ledger.store.refuse(record, &why);
            }
        }
        Some(Outcome::Rejected)
    }

    /// Says on the object, or if it is not known on its author's Node, that a record is refused.
    fn tell_refused(&mut self, now: Now, ledger: &mut Ledger, refused: &Quarantined) {
        if !self.arrivals.may_tell(now.mono, refused.author) {
            return;
        }
        let author = self.peers.name_of(&refused.author);
        tracing::warn!(author, reason = refused.reason, "a member's record is refused");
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
            &Note { regarding, uid, field_path, kind, reason: "RecordRefused", message, component: "agent" },
        );
    }
}
