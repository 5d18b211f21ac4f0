//! Wire format of the run-lease messages: CBOR maps with numbered fields. Fields added by a newer build are ignored.

use minicbor::{Decode, Encode};

use skein_base::ids::{Term, Uid};
use skein_object::hold::{MAX_SLOT_BYTES, Slot};

/// Maximum number of slots in a message. More than a node can have pods.
const MAX_SLOTS: usize = 4_096;

/// A node's report of the exactly-one slots that it holds or wants to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotReport {
    /// Sequence number of the report within one run of the agent.
    pub number: u64,
    /// Whether it is certain that no unlisted exactly-one pod runs on the node.
    pub complete: bool,
    /// The slots, each with the pod that requests it.
    pub slots: Vec<(Slot, Uid)>,
}

impl SlotReport {
    /// Returns whether the report lists `pod` for `slot`.
    pub fn contains(&self, slot: &Slot, pod: Uid) -> bool {
        self.slots.iter().any(|(s, p)| s == slot && *p == pod)
    }
}

/// A run-lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunLease {
    /// The slot.
    pub slot: Slot,
    /// The pod.
    pub pod: Uid,
    /// The duration in milliseconds, measured from the time of the request.
    pub millis: u64,
}

type DecodeError = minicbor::decode::Error;

#[derive(Encode, Decode)]
#[cbor(map)]
struct HeldBody {
    #[n(0)]
    run: u64,
    #[n(1)]
    number: u64,
    #[n(2)]
    complete: bool,
    #[n(3)]
    slots: Vec<ClaimBody>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct LeasedBody {
    #[n(0)]
    term: u64,
    #[n(1)]
    run: u64,
    #[n(2)]
    number: u64,
    #[n(3)]
    slots: Vec<ClaimBody>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ClaimBody {
    #[n(0)]
    slot: String,
    #[cbor(n(1), with = "minicbor::bytes")]
    pod: [u8; 16],
    #[cbor(n(2), default)]
    millis: u64,
}

fn write(body: impl Encode<()>) -> Vec<u8> {
    minicbor::to_vec(body).expect("writing to a Vec cannot fail")
}

fn check_limits(slots: &[ClaimBody]) -> Result<(), DecodeError> {
    if slots.len() > MAX_SLOTS || slots.iter().any(|slot| slot.slot.len() > MAX_SLOT_BYTES) {
        return Err(DecodeError::message("too many slots, or a slot name is too long"));
    }
    Ok(())
}

pub(super) fn encode_report(run: u64, report: &SlotReport) -> Vec<u8> {
    let slots = report.slots.iter().map(|(slot, pod)| ClaimBody { slot: slot.0.clone(), pod: pod.0, millis: 0 });
    write(HeldBody { run, number: report.number, complete: report.complete, slots: slots.collect() })
}

pub(super) fn decode_report(bytes: &[u8]) -> Result<(u64, SlotReport), DecodeError> {
    let HeldBody { run, number, complete, slots } = minicbor::decode(bytes)?;
    check_limits(&slots)?;
    let slots = slots.into_iter().map(|slot| (Slot(slot.slot), Uid(slot.pod))).collect();
    Ok((run, SlotReport { number, complete, slots }))
}

pub(super) fn encode_leases(term: Term, run: u64, number: u64, leased: &[RunLease]) -> Vec<u8> {
    let slots = leased.iter().map(|l| ClaimBody { slot: l.slot.0.clone(), pod: l.pod.0, millis: l.millis });
    write(LeasedBody { term: term.0, run, number, slots: slots.collect() })
}

pub(super) fn decode_leases(bytes: &[u8]) -> Result<(Term, u64, u64, Vec<RunLease>), DecodeError> {
    let LeasedBody { term, run, number, slots } = minicbor::decode(bytes)?;
    check_limits(&slots)?;
    let leased = |slot: ClaimBody| RunLease { slot: Slot(slot.slot), pod: Uid(slot.pod), millis: slot.millis };
    Ok((Term(term), run, number, slots.into_iter().map(leased).collect()))
}

pub(super) fn encode_vouch(term: Term, at: u64) -> Vec<u8> {
    write((term.0, at))
}

pub(super) fn decode_vouch(bytes: &[u8]) -> Result<(Term, u64), DecodeError> {
    let (term, at): (u64, u64) = minicbor::decode(bytes)?;
    Ok((Term(term), at))
}
