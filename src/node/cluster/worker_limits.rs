//! Validation and rate limiting of what workers send. A worker that keeps sending too much, or forbidden messages, is
//! banned for a minute.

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
use crate::message::{Message, RenewalMessage};

use super::Cluster;

/// Burst allowance of a worker. A message or a record of its own costs one point and a violation costs
/// [`VIOLATION_COST`]. Points are repaid at one per millisecond.
const MAX_DEBT: Duration = Duration::from_millis(20_000);
const VIOLATION_COST: u32 = 500;
/// Duration of the ban for a worker that exceeds [`MAX_DEBT`].
const BAN_DURATION: Duration = Duration::from_secs(60);

/// Leaky-bucket rate limiter for workers.
#[derive(Default)]
pub(super) struct WorkerLimiter {
    /// The time at which each worker's debt is repaid.
    repaid_at: BTreeMap<NodeId, Mono>,
    /// Banned workers, and the end of each ban.
    banned: BTreeMap<NodeId, Mono>,
}

impl WorkerLimiter {
    pub fn charge(&mut self, now: Mono, worker: NodeId, points: u32) {
        let repaid_at = self.repaid_at.entry(worker).or_default();
        *repaid_at = now.max(*repaid_at) + Duration::from_millis(points.into());
    }

    pub fn charge_violation(&mut self, now: Mono, worker: NodeId) {
        self.charge(now, worker, VIOLATION_COST);
    }

    pub fn is_banned(&self, member: &NodeId) -> bool {
        self.banned.contains_key(member)
    }

    /// Returns whether any worker is banned.
    pub fn has_bans(&self) -> bool {
        !self.banned.is_empty()
    }

    /// Returns whether `worker` is about to be banned.
    pub fn is_over_limit(&self, now: Mono, worker: &NodeId) -> bool {
        self.repaid_at.get(worker).is_some_and(|repaid_at| exceeds_max_debt(now, *repaid_at))
    }
}

fn exceeds_max_debt(now: Mono, repaid_at: Mono) -> bool {
    repaid_at.since(now) > MAX_DEBT
}

/// The result of validating a record signed by a worker.
pub(super) enum RecordVerdict {
    Accepted,
    /// The record concerns a deleted object.
    Late,
    /// The object, or the pod's binding, has not reached this node yet.
    Early,
    /// The record concerns a pod on another node. That may change, so it is only skipped.
    Misplaced(String),
    /// The record is invalid in any cluster state, for the given reason.
    Forbidden(String),
}

/// The reason for rejecting a record of a kind that workers may not sign.
pub(super) const FORBIDDEN_FOR_WORKERS: &str = "a worker signs nothing but Events and the status of its Node and pods";

/// Returns whether workers may sign this kind of record.
pub(super) fn may_sign(body: &Body) -> bool {
    matches!(body, Body::Event { .. } | Body::Register { slot: Slot::Observation, .. })
}

pub(super) fn validate(store: &Store, worker: &Member, record: &Record) -> RecordVerdict {
    let (uid, value) = match &record.body {
        Body::Event { object: None, .. } => return RecordVerdict::Accepted,
        Body::Event { object: Some(object), .. } => {
            return validate_types(&kinds::EVENT, None, &record.raw[object.clone()]);
        }
        Body::Register { uid, slot: Slot::Observation, value, .. } => (*uid, &record.raw[value.clone()]),
        _ => return RecordVerdict::Forbidden(FORBIDDEN_FOR_WORKERS.into()),
    };
    match store.subject(uid) {
        _ if store.is_deleted(uid) => RecordVerdict::Late,
        None => RecordVerdict::Early,
        Some((key, _)) if *key.kind == kinds::NODE && key.name == worker.name => {
            validate_types(key.kind, Some("status"), value)
        }
        Some((key, _)) if *key.kind != kinds::POD => RecordVerdict::Forbidden(FORBIDDEN_FOR_WORKERS.into()),
        Some((_, None)) => RecordVerdict::Early,
        Some((key, Some(node))) if node == worker.name => validate_types(key.kind, Some("status"), value),
        Some((key, Some(node))) => {
            RecordVerdict::Misplaced(format!("a worker may not report on {key}, which is on node {node}"))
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

fn validate_types(kind: &Kind, field: Option<&str>, json: &[u8]) -> RecordVerdict {
    check_types(kind, field, json).map_or_else(RecordVerdict::Forbidden, |()| RecordVerdict::Accepted)
}

impl Cluster {
    /// Filters a message from a worker. Returns the part that may be processed.
    pub(super) fn filter_worker_message(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        message: Message,
    ) -> Option<Message> {
        self.peers.limiter.charge(now.mono, from, 1);
        let why = match message {
            // Membership treats a worker's rumors only as a reason to probe, and records are validated one by one.
            Message::Membership(..) | Message::Level(_) | Message::Gossip(_) | Message::Progress { .. } => {
                return Some(message);
            }
            // These are authorized by their handlers.
            Message::Held { .. } | Message::LeaseRequest { .. } | Message::Order { .. } | Message::Recovery(_) => {
                return Some(message);
            }
            Message::Grant(_) | Message::Renewal(RenewalMessage::Query { .. }) => return Some(message),
            // Every member sends these, but they are only as trustworthy as their sender.
            Message::Heartbeat(_) | Message::Clock(_) | Message::Members(_) => return None,
            Message::Election(inner) => {
                return self.filter_election_message(now, ledger, from, inner).map(Message::Election);
            }
            Message::ElectionOf(generation, inner) => {
                return self
                    .filter_election_message(now, ledger, from, inner)
                    .map(|inner| Message::ElectionOf(generation, inner));
            }
            Message::Renewal(_) => "a worker may not commit or confirm renewals",
            Message::Write(_) => "a worker takes no part in conditional writes",
            Message::Request { .. } => "a worker may not forward join requests",
            Message::Response { .. } | Message::LeaseResponse { .. } | Message::Done { .. } => {
                "a worker may not answer for the leader"
            }
            Message::Leased { .. } | Message::Vouch { .. } | Message::Vouched { .. } => {
                "a worker may not grant or confirm run-leases"
            }
        };
        self.penalize(now, ledger, from, why);
        None
    }

    fn filter_election_message(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        from: NodeId,
        message: election::Message,
    ) -> Option<election::Message> {
        use election::Message::{Ack, Newer, Recall, Recalled};
        // Any newer term would depose the leader.
        let own = self.leadership.term();
        match message {
            Ack { term, .. } => (term <= own).then_some(message),
            Recall { .. } => Some(message),
            Recalled { .. } => Some(Recalled { term: own, acked: None, registers: Registers::new() }),
            Newer { .. } => None,
            _ => {
                self.penalize(now, ledger, from, "a worker may not vote or lead");
                None
            }
        }
    }

    /// Charges a member for a violation and records an Event on its Node.
    pub fn penalize(&mut self, now: Now, ledger: &mut Ledger, member: NodeId, why: &str) {
        self.peers.limiter.charge_violation(now.mono, member);
        self.report_refusal(now, ledger, member, why);
    }

    /// Reports a denied call from a worker. It costs only as much as a message, because an honest worker keeps calling
    /// for its volumes until it learns that they have moved.
    pub fn on_denied_call(&mut self, now: Now, ledger: &mut Ledger, worker: NodeId, what: &str) {
        self.peers.limiter.charge(now.mono, worker, 1);
        self.report_refusal(now, ledger, worker, &format!("a worker may not {what}"));
    }

    fn report_refusal(&mut self, now: Now, ledger: &mut Ledger, member: NodeId, why: &str) {
        if self.merge_queue.may_report(now.mono, member) {
            self.warn_about(now, ledger, member, "MemberRefused", &format!("is refused: {why}"));
        }
    }

    fn warn_about(&self, now: Now, ledger: &mut Ledger, member: NodeId, reason: &'static str, what: &str) {
        let name = self.peers.name_of(&member);
        let (regarding, message) = (Key::cluster(&kinds::NODE, &name), format!("Node {name} {what}"));
        tracing::warn!(inner = ?message, "member misbehaved");
        if let Some(uid) = ledger.store.snapshot().get(&regarding).map(|node| node.uid) {
            let (kind, field_path) = (NoteType::Warning, String::new());
            ledger.note(
                now,
                &Note { regarding, uid, field_path, kind, reason, message, component: "agent", cause: None },
            );
        }
    }
}

impl Node {
    /// Bans workers that exceed their rate limit, and lifts expired bans.
    pub(crate) fn update_bans(&mut self, now: Now) {
        let WorkerLimiter { repaid_at, banned } = &mut self.cluster.peers.limiter;
        let over_limit: Vec<_> =
            repaid_at.extract_if(.., |_, repaid_at| exceeds_max_debt(now.mono, *repaid_at)).map(|(id, _)| id).collect();
        let unbanned = banned.extract_if(.., |_, until| *until <= now.mono).count();
        banned.extend(over_limit.iter().map(|id| (*id, now.mono + BAN_DURATION)));
        for member in &over_limit {
            let what =
                format!("sends too many or forbidden messages: node {} cuts it off for a minute", self.ledger.name);
            self.cluster.warn_about(now, &mut self.ledger, *member, "MemberCutOff", &what);
        }
        if unbanned + over_limit.len() > 0 {
            self.refresh_directory();
        }
    }
}
