//! What is taken from a worker, and what becomes of one that keeps sending more or other than it may.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_auth::trust::Member;
use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, Registers};
use skein_object::decode::{self, Target};
use skein_object::raw::Raw;
use skein_object::{Key, Kind, Note, NoteType, kinds};
use skein_state::store::record::{Body, Record};
use skein_state::store::{Slot, Store};

use crate::Node;
use crate::ledger::Ledger;
use crate::message::Message;

use super::Cluster;

/// A message or a record of its own costs a worker one point, and what it may not do [`MISDEED`]. It earns one a millisecond, and can
/// be so many behind.
const CREDIT: Duration = Duration::from_millis(20_000);
const MISDEED: u32 = 500;
/// For how long one is cut off that is further behind.
const SHUNNED: Duration = Duration::from_secs(60);

/// How workers stand.
#[derive(Default)]
pub(super) struct Conduct {
    /// When each will have earned what it has spent.
    even: BTreeMap<NodeId, Mono>,
    /// Who is cut off, and until when.
    shunned: BTreeMap<NodeId, Mono>,
}

impl Conduct {
    pub fn charge(&mut self, now: Mono, worker: NodeId, points: u32) {
        let even = self.even.entry(worker).or_default();
        *even = now.max(*even) + Duration::from_millis(points.into());
    }

    pub fn charge_misdeed(&mut self, now: Mono, worker: NodeId) {
        self.charge(now, worker, MISDEED);
    }

    pub fn shuns(&self, member: &NodeId) -> bool {
        self.shunned.contains_key(member)
    }
}

/// What is made of a record that a worker has signed.
pub(super) enum Verdict {
    Taken,
    /// It is about something that has ended.
    Late,
    /// It is about something that has not come here, or a pod whose binding has not.
    Early,
    /// It is about a pod of another node. That may change, so it is only passed over.
    Misplaced(String),
    /// No state of the cluster would allow it, for this reason.
    Forbidden(String),
}

/// The reason for refusing a record that no worker may sign.
pub(super) const NOT_A_WORKERS: &str = "a worker signs nothing but Events and the status of its Node and pods";

/// Tells whether a record is of a kind that workers sign.
pub(super) fn may_sign(body: &Body) -> bool {
    matches!(body, Body::Event { .. } | Body::Register { slot: Slot::Observation, .. })
}

pub(super) fn judge(store: &Store, worker: &Member, record: &Record) -> Verdict {
    let (uid, value) = match &record.body {
        Body::Event { object: None, .. } => return Verdict::Taken,
        Body::Event { object: Some(object), .. } => {
            return judge_types(&kinds::EVENT, None, &record.raw[object.clone()]);
        }
        Body::Register { uid, slot: Slot::Observation, value, .. } => (*uid, &record.raw[value.clone()]),
        _ => return Verdict::Forbidden(NOT_A_WORKERS.into()),
    };
    match store.subject(uid) {
        _ if store.has_ended(uid) => Verdict::Late,
        None => Verdict::Early,
        Some((key, _)) if *key.kind == kinds::NODE && key.name == worker.name => {
            judge_types(key.kind, Some("status"), value)
        }
        Some((key, _)) if *key.kind != kinds::POD => Verdict::Forbidden(NOT_A_WORKERS.into()),
        Some((_, None)) => Verdict::Early,
        Some((key, Some(node))) if node == worker.name => judge_types(key.kind, Some("status"), value),
        Some((key, Some(node))) => {
            Verdict::Misplaced(format!("a worker may not report on {key}, which is on node {node}"))
        }
    }
}

/// Checks the types in an object, or in one `field` of it. Typed clients fail on a whole list if one item does not decode,
/// so one bad status would stop every controller that lists pods.
///
/// # Errors
/// The field that has a wrong type.
pub(crate) fn check_types(kind: &Kind, field: Option<&str>, json: &[u8]) -> Result<(), String> {
    let raw = Raw::json(json)?;
    let object = match field {
        Some(field) => Raw::Object(vec![(field.to_owned(), raw)]),
        None => raw,
    };
    decode::typed(&Target::of(kind), object).map(drop)
}

fn judge_types(kind: &Kind, field: Option<&str>, json: &[u8]) -> Verdict {
    check_types(kind, field, json).map_or_else(Verdict::Forbidden, |()| Verdict::Taken)
}

impl Cluster {
    /// Returns what counts of something that a worker says.
    pub(super) fn sift(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, message: Message) -> Option<Message> {
        self.peers.conduct.charge(now.mono, from, 1);
        let why = match message {
            // Membership takes a worker's rumours only as a reason to probe, and records are judged one by one.
            Message::Membership(..) | Message::Level(_) | Message::Gossip(_) | Message::Standing { .. } => {
                return Some(message);
            }
            // These are judged where they arrive.
            Message::Held { .. } | Message::LeaseAsk { .. } | Message::Order { .. } | Message::Recovery(_) => {
                return Some(message);
            }
            Message::Grant(_) => return Some(message),
            // Every member says these; they are worth what the one is that does.
            Message::Beat(_) | Message::Clock(_) | Message::Members(_) => return None,
            Message::Election(said) => return self.sift_election(now, ledger, from, said).map(Message::Election),
            Message::ElectionOf(generation, said) => {
                return self.sift_election(now, ledger, from, said).map(|said| Message::ElectionOf(generation, said));
            }
            Message::Ask { .. } => "a worker may not have members admitted",
            Message::Answer { .. } | Message::LeaseAnswer { .. } | Message::Done { .. } => {
                "a worker may not answer for the leader"
            }
            Message::Leased { .. } | Message::Vouch { .. } | Message::Vouched { .. } => {
                "a worker has no say in run-leases"
            }
        };
        self.blame(now, ledger, from, why);
        None
    }

    fn sift_election(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        said: election::Message,
    ) -> Option<election::Message> {
        use election::Message::{Ack, Newer, Recall, Recalled};
        // Any newer term would depose the leader.
        let own = self.leading.term();
        match said {
            Ack { term, .. } => (term <= own).then_some(said),
            Recall { .. } => Some(said),
            Recalled { .. } => Some(Recalled { term: own, told: None, registers: Registers::new() }),
            Newer { .. } => None,
            _ => {
                self.blame(now, ledger, from, "a worker may not vote or lead");
                None
            }
        }
    }

    /// Holds against a member what it has tried, and says so on its Node.
    pub fn blame(&mut self, now: Now, ledger: &mut Ledger, member: NodeId, why: &str) {
        self.peers.conduct.charge_misdeed(now.mono, member);
        self.tell_refusal(now, ledger, member, why);
    }

    /// The same for a call, at the price of a message: an honest worker calls for its volumes until it hears that they have moved.
    pub fn overstepped(&mut self, now: Now, ledger: &mut Ledger, worker: NodeId, what: &str) {
        self.peers.conduct.charge(now.mono, worker, 1);
        self.tell_refusal(now, ledger, worker, &format!("a worker may not {what}"));
    }

    fn tell_refusal(&mut self, now: Now, ledger: &mut Ledger, member: NodeId, why: &str) {
        if self.arrivals.may_tell(now.mono, member) {
            self.warn_of(now, ledger, member, "MemberRefused", &format!("is refused: {why}"));
        }
    }

    fn warn_of(&self, now: Now, ledger: &mut Ledger, member: NodeId, reason: &'static str, what: &str) {
        let name = self.peers.name_of(&member);
        let (regarding, message) = (Key::cluster(&kinds::NODE, &name), format!("Node {name} {what}"));
        tracing::warn!(said = ?message, "a member");
        if let Some(uid) = ledger.store.snapshot().get(&regarding).map(|node| node.uid) {
            let (kind, field_path) = (NoteType::Warning, String::new());
            ledger.note(now, &Note { regarding, uid, field_path, kind, reason, message, component: "agent" });
        }
    }
}

impl Node {
    /// Cuts off who has spent too much, and lets in again who has been cut off long enough.
    pub(crate) fn judge_conduct(&mut self, now: Now) {
        let Conduct { even, shunned } = &mut self.cluster.peers.conduct;
        let behind: Vec<_> = even.extract_if(.., |_, even| even.since(now.mono) > CREDIT).map(|(id, _)| id).collect();
        let pardoned = shunned.extract_if(.., |_, until| *until <= now.mono).count();
        shunned.extend(behind.iter().map(|id| (*id, now.mono + SHUNNED)));
        for member in &behind {
            let what = format!("sends more or other than it may: node {} cuts it off for a minute", self.ledger.name);
            self.cluster.warn_of(now, &mut self.ledger, *member, "MemberCutOff", &what);
        }
        if pardoned + behind.len() > 0 {
            self.refresh_directory();
        }
    }
}
