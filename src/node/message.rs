//! The node-to-node wire protocol. One frame carries all messages of one iteration for a peer.
//!
//! A frame is a version byte followed by a CBOR list of messages, each `[kind, bytes]`, so that a node can skip kinds
//! that only a newer build understands. Kind numbers are never reused. The module that owns a kind defines the format
//! of its bytes.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Decoder, Encode, Encoder};
use serde::Serialize;
use serde::de::DeserializeOwned;

use skein_auth::trust::grant::GrantMessage;
use skein_auth::trust::recovery::MAX_RECOVERY_BYTES;
use skein_auth::trust::{Admission, Declined, JoinRequest, SignedMember};
use skein_base::ids::Term;
use skein_base::time::Wall;
use skein_base::transport::Lane;
use skein_consensus::{election, membership};
use skein_state::gossip;
use skein_state::store::WatermarkProgress;

use super::cluster::leases::record;
use super::{Order, OrderResult, run_leases};

pub use super::cluster::conditional::{EntryId, WriteMessage, WriteRefusal, WriteRequest};
pub use super::cluster::leases::record::{LeaseWrite, Refusal};
pub use super::cluster::leases::renewal::RenewalMessage;
pub use super::run_leases::{RunLease, SlotReport};

/// A message to a peer.
#[derive(Clone, Debug)]
pub enum Message {
    /// A failure detector message, with the sender's gossip batch numbers piggybacked.
    Membership(membership::Message, gossip::VersionVector),
    /// An election message of the first cluster generation.
    Election(election::Message),
    /// An election message of a later cluster generation.
    ElectionOf(u64, election::Message),
    /// The proof of the sender's cluster generation: a signed [`skein_auth::trust::Recovery`], or empty for the first.
    Recovery(Vec<u8>),
    /// A gossip or anti-entropy message.
    Gossip(gossip::Message),
    /// The sender's GC watermark progress. Sent on the same lane as records, so that the receiver knows which records
    /// precede it.
    Progress {
        /// The report.
        report: ProgressReport,
        /// Whether the sender wants the receiver's report in return.
        ask: bool,
    },
    /// A request to the leader. Answered, if at all, by a [`Message::Response`] with the same ID.
    Request {
        /// The request ID.
        id: u64,
        /// The request.
        ask: LeaderRequest,
    },
    /// The response to a [`Message::Request`].
    Response {
        /// The request ID.
        id: u64,
        /// The response.
        answer: Result<Admission, Declined>,
    },
    /// A Lease write for the leader. Answered, if at all, by a [`Message::LeaseResponse`] with the same ID. Requires
    /// [`skein_base::features::Feature::Leases`].
    LeaseRequest {
        /// The request ID.
        id: u64,
        /// The write.
        write: LeaseWrite,
    },
    /// The response to a [`Message::LeaseRequest`].
    LeaseResponse {
        /// The request ID.
        id: u64,
        /// The stamp at which the write was committed, or the reason it was not.
        answer: Result<election::Stamp, Refusal>,
    },
    /// A message about Lease renewals that skip the disk.
    Renewal(RenewalMessage),
    /// A message about conditional writes. Sent on the bulk lane, behind the records that a write builds on.
    Write(WriteMessage),
    /// A command for the leader. Answered, if at all, by a [`Message::Done`] with the same ID.
    Order {
        /// The request ID.
        id: u64,
        /// The command.
        order: Box<Order>,
    },
    /// The response to a [`Message::Order`].
    Done {
        /// The request ID.
        id: u64,
        /// The result.
        done: OrderResult,
    },
    /// A worker's key grant or its acknowledgment. Requires [`skein_base::features::Feature::KeyGrants`]. Sent on the bulk
    /// lane because it can be large.
    Grant(GrantMessage),
    /// The sender's feature level. Accompanies every membership message.
    Level(u32),
    /// The newest leader heartbeat that the sender knows. Accompanies every membership message.
    Heartbeat(Heartbeat),
    /// The sender's wall time. Accompanies every membership message, except from builds that predate it.
    Clock(Wall),
    /// The committed membership records that the sender knows.
    Members(Vec<SignedMember>),
    /// The sender's exactly-one slots, as a request for run-leases.
    Held {
        /// The number of the sender's run.
        run: u64,
        /// The slots.
        held: SlotReport,
    },
    /// The run-leases that the leader grants in response to [`Message::Held`].
    Leased {
        /// The leader's term.
        term: Term,
        /// The number of the requester's run.
        run: u64,
        /// The sequence number of the request.
        number: u64,
        /// The leases.
        leased: Vec<RunLease>,
    },
    /// The leader's request that a voter confirm it has not voted in a newer term.
    Vouch {
        /// The leader's term.
        term: Term,
        /// The send time on the leader's monotonic clock, in microseconds.
        at: u64,
    },
    /// A voter's confirmation of a [`Message::Vouch`].
    Vouched {
        /// The leader's term.
        term: Term,
        /// The `at` of the request.
        at: u64,
    },
}

/// A member's report of its own watermark progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProgressReport {
    /// The member's progress.
    pub progress: WatermarkProgress,
    /// Whether the member is in a full resync and offers no records of its own.
    pub blank: bool,
}

/// A request that only the leader can serve.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaderRequest {
    /// Admits a new member.
    Join(JoinRequest),
}

/// A leader heartbeat: a counter that the established leader increments. The greatest value is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Heartbeat {
    /// The leader's term.
    pub term: Term,
    /// The number of heartbeats in that term.
    pub count: u64,
}

impl Message {
    /// Returns the lane on which the message is sent.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Gossip(_) | Self::Progress { .. } | Self::Grant(_) | Self::Write(_) => Lane::Bulk,
            _ => Lane::Control,
        }
    }
}

/// Maximum frame size in bytes: one record of `store::MAX_RECORD_BYTES` plus framing.
pub const MAX_FRAME_BYTES: usize = 5 << 20;
/// Size in bytes beyond which a frame takes no further message.
const TARGET_FRAME_BYTES: usize = 512 << 10;
/// Maximum number of messages in a frame.
pub const MAX_MESSAGES: usize = 1_024;
/// Maximum size of a JSON request or response, in bytes.
const MAX_JSON_BYTES: usize = 1 << 20;
/// Room to reserve for the header of a frame, a message or a pair.
const HEADER_BYTES: usize = 8;
const VERSION: u8 = 1;

const MEMBERSHIP: u8 = 1;
const ELECTION: u8 = 2;
const GOSSIP: u8 = 3;
const JOIN_REQUEST: u8 = 4;
const JOIN_ADMITTED: u8 = 5;
const JOIN_DECLINED: u8 = 6;
const LEVEL: u8 = 20;
const MEMBERS: u8 = 21;
const HEARTBEAT: u8 = 22;
const PROGRESS: u8 = 16;
const ELECTION_OF: u8 = 40;
const RECOVERY: u8 = 41;
const LEASE_REQUEST: u8 = 32;
const LEASE_RESPONSE: u8 = 33;
const HELD: u8 = 30;
const LEASED: u8 = 31;
const VOUCH: u8 = 34;
const VOUCHED: u8 = 35;
const CLOCK: u8 = 42;
const GRANT: u8 = 45;
const WRITE: u8 = 46;
const RENEWAL: u8 = 47;
const ORDER: u8 = 50;
const DONE: u8 = 51;

/// An error in decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame: {0}")]
pub struct BadFrame(pub String);

/// Encodes messages, in order, into as many frames as needed, each of about half a mebibyte at most. A larger message
/// gets a frame of its own.
pub fn frames(messages: &[Message]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let mut open: Vec<(u8, Vec<u8>)> = Vec::new();
    let mut bytes = 0;
    for (kind, body) in messages.iter().map(Message::to_bytes) {
        if !open.is_empty() && (bytes + body.len() > TARGET_FRAME_BYTES || open.len() == MAX_MESSAGES) {
            frames.push(frame(&std::mem::take(&mut open)));
            bytes = 0;
        }
        bytes += body.len();
        open.push((kind, body));
    }
    if !open.is_empty() {
        frames.push(frame(&open));
    }
    frames
}

/// Encodes messages into one frame of any size. Use [`frames`] to stay within the size that peers accept.
pub fn encode(messages: &[Message]) -> Vec<u8> {
    frame(&messages.iter().map(Message::to_bytes).collect::<Vec<_>>())
}

fn frame(messages: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let length: usize = messages.iter().map(|(_, body)| HEADER_BYTES + body.len()).sum();
    let mut encoder = Encoder::new(Vec::with_capacity(HEADER_BYTES + length));
    encoder.writer_mut().push(VERSION);
    list(&mut encoder, messages).expect("writing to a Vec cannot fail");
    encoder.into_writer()
}

fn list(
    encoder: &mut Encoder<Vec<u8>>,
    messages: &[(u8, Vec<u8>)],
) -> Result<(), minicbor::encode::Error<std::convert::Infallible>> {
    encoder.array(messages.len() as u64)?;
    for (kind, bytes) in messages {
        encoder.array(2)?.u8(*kind)?.bytes(bytes)?;
    }
    Ok(())
}

/// Decodes a frame received on `lane`. Verifies the signature of every record in it (about 50 us each), so it must not
/// run on the event loop.
///
/// A message is skipped if its kind is unknown to this build, if it cannot be decoded, or if it does not belong on this
/// lane. The other messages are returned.
///
/// # Errors
/// [`BadFrame`] if the frame is too long, has another version, or is not a list of at most [`MAX_MESSAGES`] messages.
pub fn decode_on(lane: Lane, frame: &[u8]) -> Result<Vec<Message>, BadFrame> {
    let is_bulk = |kind| [GOSSIP, PROGRESS, GRANT, WRITE].map(u64::from).contains(&kind);
    // A large register state uses the bulk lane, so that heartbeats can overtake it.
    let is_state = |kind, length| {
        (kind == u64::from(ELECTION) || kind == u64::from(ELECTION_OF)) && length > election::LARGE_PAYLOAD
    };
    read(frame, |kind, length| is_state(kind, length) || is_bulk(kind) == (lane == Lane::Bulk))
}

/// Like [`decode_on`], but accepts messages from any lane.
///
/// # Errors
/// See [`decode_on`].
pub fn decode(frame: &[u8]) -> Result<Vec<Message>, BadFrame> {
    read(frame, |_, _| true)
}

fn read(frame: &[u8], wanted: impl Fn(u64, usize) -> bool) -> Result<Vec<Message>, BadFrame> {
    if frame.len() > MAX_FRAME_BYTES {
        return Err(BadFrame(format!("{} bytes", frame.len())));
    }
    let Some((version, list)) = frame.split_first() else { return Err(BadFrame("it is empty".into())) };
    if *version != VERSION {
        return Err(BadFrame(format!("version {version}, this node speaks version {VERSION}")));
    }
    let parts = parts(list).map_err(|e| BadFrame(e.to_string()))?;
    let message = |(kind, bytes)| match Message::of_bytes(kind, bytes) {
        Ok(message) => Some(message),
        Err(error) => {
            tracing::debug!(kind, %error, "skipped a peer's message");
            None
        }
    };
    Ok(parts.into_iter().filter(|(kind, bytes)| wanted(*kind, bytes.len())).filter_map(message).collect())
}

fn parts(list: &[u8]) -> Result<Vec<(u64, &[u8])>, minicbor::decode::Error> {
    let mut decoder = Decoder::new(list);
    let count = decoder.array()?.ok_or_else(|| minicbor::decode::Error::message("a list without a length"))?;
    if count > MAX_MESSAGES as u64 {
        return Err(minicbor::decode::Error::message("too many messages"));
    }
    let mut parts = Vec::new();
    for _ in 0..count {
        if decoder.array()? != Some(2) {
            return Err(minicbor::decode::Error::message("expected a pair of kind and bytes"));
        }
        parts.push((decoder.u64()?, decoder.bytes()?));
    }
    Ok(parts)
}

impl Message {
    /// Returns the message's kind number and encoded body.
    fn to_bytes(&self) -> (u8, Vec<u8>) {
        match self {
            Self::Membership(message, numbers) => {
                (MEMBERSHIP, pair(&message.to_bytes(), &gossip::encode_version_vector(numbers)))
            }
            Self::Election(message) => (ELECTION, election::Message::to_bytes(message)),
            Self::ElectionOf(generation, message) => {
                let message = ByteVec::from(election::Message::to_bytes(message));
                (ELECTION_OF, minicbor::to_vec((generation, message)).expect("writing to a Vec cannot fail"))
            }
            Self::Recovery(proof) => (RECOVERY, proof.clone()),
            Self::Gossip(message) => (GOSSIP, message.to_bytes()),
            Self::Members(records) => {
                let records: Vec<ByteVec> = records.iter().cloned().map(ByteVec::from).collect();
                (MEMBERS, minicbor::to_vec(records).expect("writing to a Vec cannot fail"))
            }
            Self::Level(level) => (LEVEL, minicbor::to_vec(level).expect("writing to a Vec cannot fail")),
            Self::Heartbeat(Heartbeat { term, count }) => {
                (HEARTBEAT, minicbor::to_vec((term.0, count)).expect("writing to a Vec cannot fail"))
            }
            Self::Clock(wall) => (CLOCK, minicbor::to_vec(wall.0).expect("writing to a Vec cannot fail")),
            Self::Held { run, held } => (HELD, run_leases::encode_report(*run, held)),
            Self::Leased { term, run, number, leased } => {
                (LEASED, run_leases::encode_leases(*term, *run, *number, leased))
            }
            Self::Vouch { term, at } => (VOUCH, run_leases::encode_vouch(*term, *at)),
            Self::Vouched { term, at } => (VOUCHED, run_leases::encode_vouch(*term, *at)),
            Self::Progress { report, ask } => (PROGRESS, encode_progress(*report, *ask)),
            Self::LeaseRequest { id, write } => (LEASE_REQUEST, record::encode_request(*id, write)),
            Self::LeaseResponse { id, answer } => (LEASE_RESPONSE, record::encode_response(*id, answer)),
            Self::Renewal(message) => (RENEWAL, minicbor::to_vec(message).expect("writing to a Vec cannot fail")),
            Self::Write(message) => (WRITE, minicbor::to_vec(message).expect("writing to a Vec cannot fail")),
            Self::Order { id, order } => (ORDER, numbered(*id, order)),
            Self::Done { id, done } => (DONE, numbered(*id, done)),
            Self::Grant(message) => (GRANT, skein_auth::trust::ring::json(message)),
            Self::Request { id, ask: LeaderRequest::Join(request) } => (JOIN_REQUEST, numbered(*id, request)),
            Self::Response { id, answer: Ok(admission) } => (JOIN_ADMITTED, numbered(*id, admission)),
            Self::Response { id, answer: Err(declined) } => (JOIN_DECLINED, numbered(*id, declined)),
        }
    }

    fn of_bytes(kind: u64, bytes: &[u8]) -> Result<Self, BadFrame> {
        fn bad(error: impl std::fmt::Display) -> BadFrame {
            BadFrame(error.to_string())
        }
        Ok(match u8::try_from(kind).unwrap_or(0) {
            MEMBERSHIP => {
                let (message, numbers) = read_pair(bytes).map_err(bad)?;
                let message = membership::Message::of_bytes(message).map_err(bad)?;
                Self::Membership(message, gossip::decode_version_vector(numbers).map_err(bad)?)
            }
            ELECTION => Self::Election(election::Message::of_bytes(bytes).map_err(bad)?),
            ELECTION_OF => {
                let (generation, message): (u64, &minicbor::bytes::ByteSlice) = minicbor::decode(bytes).map_err(bad)?;
                Self::ElectionOf(generation, election::Message::of_bytes(message).map_err(bad)?)
            }
            RECOVERY if bytes.len() > MAX_RECOVERY_BYTES => return Err(BadFrame(format!("{} bytes", bytes.len()))),
            RECOVERY => Self::Recovery(bytes.to_vec()),
            GOSSIP => Self::Gossip(gossip::Message::of_bytes(bytes).map_err(bad)?),
            LEVEL => Self::Level(minicbor::decode(bytes).map_err(|e| BadFrame(e.to_string()))?),
            HEARTBEAT => {
                let (term, count) = minicbor::decode(bytes).map_err(|e| BadFrame(e.to_string()))?;
                Self::Heartbeat(Heartbeat { term: Term(term), count })
            }
            CLOCK => Self::Clock(Wall(minicbor::decode(bytes).map_err(|e| BadFrame(e.to_string()))?)),
            MEMBERS => {
                let records: Vec<ByteVec> = minicbor::decode(bytes).map_err(|e| BadFrame(e.to_string()))?;
                Self::Members(records.into_iter().map(Vec::from).collect())
            }
            PROGRESS => {
                let (report, ask) = decode_progress(bytes).map_err(bad)?;
                Self::Progress { report, ask }
            }
            LEASE_REQUEST => {
                let (id, write) = record::decode_request(bytes).map_err(bad)?;
                Self::LeaseRequest { id, write }
            }
            LEASE_RESPONSE => {
                let (id, answer) = record::decode_response(bytes).map_err(bad)?;
                Self::LeaseResponse { id, answer }
            }
            HELD => {
                let (run, held) = run_leases::decode_report(bytes).map_err(bad)?;
                Self::Held { run, held }
            }
            LEASED => {
                let (term, run, number, leased) = run_leases::decode_leases(bytes).map_err(bad)?;
                Self::Leased { term, run, number, leased }
            }
            VOUCH => {
                let (term, at) = run_leases::decode_vouch(bytes).map_err(bad)?;
                Self::Vouch { term, at }
            }
            VOUCHED => {
                let (term, at) = run_leases::decode_vouch(bytes).map_err(bad)?;
                Self::Vouched { term, at }
            }
            RENEWAL => Self::Renewal(minicbor::decode(bytes).map_err(bad)?),
            WRITE => Self::Write(minicbor::decode(bytes).map_err(bad)?),
            ORDER => read_numbered(bytes).map(|(id, order)| Self::Order { id, order })?,
            DONE => read_numbered(bytes).map(|(id, done)| Self::Done { id, done })?,
            GRANT => Self::Grant(serde_json::from_slice(bytes).map_err(bad)?),
            JOIN_REQUEST => {
                let (id, request) = read_numbered(bytes)?;
                Self::Request { id, ask: LeaderRequest::Join(request) }
            }
            JOIN_ADMITTED => {
                let (id, admission) = read_numbered(bytes)?;
                Self::Response { id, answer: Ok(admission) }
            }
            JOIN_DECLINED => {
                let (id, declined) = read_numbered(bytes)?;
                Self::Response { id, answer: Err(declined) }
            }
            _ => return Err(BadFrame(format!("message of unknown kind {kind}"))),
        })
    }
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ProgressBody {
    #[n(0)]
    acked: u64,
    #[n(1)]
    floor: u64,
    #[n(2)]
    cleared: u64,
    #[n(3)]
    blank: bool,
    #[n(4)]
    ask: bool,
}

fn encode_progress(report: ProgressReport, ask: bool) -> Vec<u8> {
    let ProgressReport { progress: WatermarkProgress { acked, floor, cleared }, blank } = report;
    let body = ProgressBody { acked, floor, cleared, blank, ask };
    minicbor::to_vec(body).expect("writing to a Vec cannot fail")
}

fn decode_progress(bytes: &[u8]) -> Result<(ProgressReport, bool), minicbor::decode::Error> {
    let ProgressBody { acked, floor, cleared, blank, ask } = minicbor::decode(bytes)?;
    Ok((ProgressReport { progress: WatermarkProgress { acked, floor, cleared }, blank }, ask))
}

/// Encodes the CBOR array `[bytes, bytes]`.
fn pair(one: &[u8], other: &[u8]) -> Vec<u8> {
    let pair: (&minicbor::bytes::ByteSlice, &minicbor::bytes::ByteSlice) = (one.into(), other.into());
    let mut bytes = Vec::with_capacity(HEADER_BYTES + one.len() + other.len());
    minicbor::encode(pair, &mut bytes).expect("writing to a Vec cannot fail");
    bytes
}

fn read_pair(bytes: &[u8]) -> Result<(&[u8], &[u8]), minicbor::decode::Error> {
    let mut decoder = Decoder::new(bytes);
    match decoder.array()? {
        Some(2) => Ok((decoder.bytes()?, decoder.bytes()?)),
        _ => Err(minicbor::decode::Error::message("not a pair")),
    }
}

/// Encodes an eight-byte ID followed by JSON. These messages are rare, and their fields grow over time.
fn numbered(id: u64, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend(serde_json::to_vec(value).expect("all map keys are strings"));
    bytes
}

fn read_numbered<T: DeserializeOwned>(bytes: &[u8]) -> Result<(u64, T), BadFrame> {
    let Some((id, json)) = bytes.split_first_chunk() else { return Err(BadFrame("missing request ID".into())) };
    if json.len() > MAX_JSON_BYTES {
        return Err(BadFrame(format!("{} bytes of JSON", json.len())));
    }
    let value = serde_json::from_slice(json).map_err(|e| BadFrame(e.to_string()))?;
    Ok((u64::from_be_bytes(*id), value))
}

#[cfg(test)]
#[path = "message_tests.rs"]
mod tests;
