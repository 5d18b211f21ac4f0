//! Records of members on their way into the store: a slice a turn, so that nothing a peer sends holds up the loop;
//! and what is said of those that are refused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::gossip;
use crate::ids::NodeId;
use crate::node::host::Health;
use crate::node::ledger::Ledger;
use crate::object::{Key, Note, NoteType, kinds};
use crate::store::record::{Body, Record};
use crate::store::{Merged, Quarantined, Slot, Verified};
use crate::time::{Mono, Now};

use super::Cluster;
use super::conduct::{self, Verdict};

/// What one turn may take, in microseconds as [`crate::store::Store::cost`] reckons them. A record that takes longer
/// is a turn of its own.
const SLICE: u64 = 10_000;
/// How many refusals of one author are told as Events within [`WINDOW`]; the others are only counted.
const TOLD: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// How many authors that is watched for.
const AUTHORS: usize = 256;

/// What is on its way.
#[derive(Default)]
pub(super) struct Arrivals {
    queue: VecDeque<Arrival>,
    /// When each author's window began, and how many of its refusals were told since.
    told: BTreeMap<NodeId, (Mono, u32)>,
}

/// In the order in which the gossip hands them over.
enum Arrival {
    Record {
        from: NodeId,
        record: Box<Verified>,
    },
    /// All that `peer` held when an exchange began has come.
    Exchanged {
        peer: NodeId,
        began: Mono,
    },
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
    pub(super) fn arrived(&mut self, from: NodeId, records: Vec<Verified>) {
        let arrivals = records.into_iter().map(|record| Arrival::Record { from, record: Box::new(record) });
        self.queue.extend(arrivals);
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

impl Cluster {
    /// Merges what has come, as much as goes into one turn and as a disk in that `health` can take. Returns whether another
    /// node's state has taken the place of this one's.
    pub fn merge_arrivals(&mut self, now: Now, ledger: &mut Ledger, health: &mut Health) -> bool {
        let (mut spent, mut lacking, mut is_another) = (0, BTreeSet::new(), false);
        while spent < SLICE {
            match self.arrivals.queue.pop_front() {
                None => break,
                // Of what it brought, something was let go.
                Some(Arrival::Exchanged { .. }) if health.must_let_go(&ledger.store) => {}
                Some(Arrival::Exchanged { peer, began }) => {
                    is_another |= self.exchange_finished(now, ledger, peer, began);
                }
                Some(Arrival::Record { record, .. })
                    if waits_for_the_disk(&record) && health.must_let_go(&ledger.store) => {}
                Some(Arrival::Record { from, record }) => {
                    let cost = ledger.store.cost(&record);
                    if spent > 0 && spent + cost > SLICE {
                        self.arrivals.queue.push_front(Arrival::Record { from, record });
                        break;
                    }
                    spent += cost;
                    if self.merge_record(now, ledger, from, *record) {
                        lacking.insert(from);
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

    /// Merges one record. Returns whether it waits for another.
    fn merge_record(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, record: Verified) -> bool {
        let author = record.record().author;
        if !self.may_take(now, ledger, from, record.record()) {
            return false;
        }
        if let Some(shadow) = &mut self.horizons.shadow {
            shadow.take(record);
            return false;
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
                matches!(merged, Merged::Waiting { .. })
            }
            Err(error) => {
                tracing::debug!(from = self.peers.name_of(&from), %author, %error, "a record is refused");
                false
            }
        }
    }

    /// Tells whether the author of a record may have written it.
    fn may_take(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, record: &Record) -> bool {
        let (members, author) = (&self.peers.members, record.author);
        if let Some((_, removal)) = members.removal(&author) {
            if !removal.leaves(record.incarnation, record.seq) {
                ledger.store.refuse(record, "it is from after the machine was lost");
                return false;
            }
            return members.is_trusted(&from);
        }
        let Some(member) = members.get(&author) else {
            tracing::debug!(%author, "a record of no member");
            return false;
        };
        // A blank node has nothing to judge by, and takes its state from a trusted member.
        if members.is_trusted(&author) || self.horizons.shadow.is_some() && members.is_trusted(&from) {
            return true;
        }
        let verdict = conduct::judge(&ledger.store, member, record);
        if from == author {
            self.peers.conduct.charge(now.mono, author, 1);
        }
        match verdict {
            Verdict::Taken => return true,
            Verdict::Late => {}
            Verdict::Early => self.exchange_soon(now, ledger, from),
            Verdict::Misplaced(why) if from == author => self.blame(now, ledger, author, &why),
            Verdict::Misplaced(_) => {}
            Verdict::Forbidden => {
                self.peers.conduct.charge_misdeed(now.mono, author);
                ledger.store.refuse(record, "a worker signs nothing but Events and the status of its Node and pods");
            }
        }
        false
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
