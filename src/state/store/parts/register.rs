//! Last-writer-wins registers: values that are replaced as a whole. The highest stamp wins on every node.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use skein_base::ids::NodeId;
use skein_packed::Packed;

/// The logical timestamp that orders the writes to a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The leader's term, a caretaker's round, an observer's incarnation, or a client's hybrid time.
    pub major: u64,
    /// The sequence number within `major`.
    pub minor: u64,
    /// The writer, which breaks ties.
    pub author: NodeId,
}

/// Identifies one of an object's registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// A pod's node, set by an elected leader: `{"node": name, "at": time, "id": node id}`.
    Binding,
    /// The status written by an elected leader.
    Status,
    /// A pod's node, set by a caretaker. Has the same format as [`Slot::Binding`], which overrides it.
    CaretakerBinding,
    /// The status written by a caretaker, or by a client overriding a controller: `{"over": stamp, "status": ...}`.
    /// `over` is the stamp of the leader's register that it overrides.
    CaretakerStatus,
    /// The status observed by the author's kubelet. There is one per author.
    Observation,
    /// The spec, for kinds whose spec is a decision.
    Spec,
}

impl Slot {
    /// Returns the slot's wire number.
    pub fn number(self) -> u8 {
        match self {
            Self::Binding => 1,
            Self::Status => 2,
            Self::CaretakerBinding => 3,
            Self::CaretakerStatus => 4,
            Self::Observation => 5,
            Self::Spec => 6,
        }
    }

    /// Returns the slot with this wire number.
    pub fn of(number: u8) -> Option<Self> {
        let decided = [Self::Binding, Self::Status, Self::CaretakerBinding, Self::CaretakerStatus, Self::Spec];
        decided.into_iter().chain([Self::Observation]).find(|slot| slot.number() == number)
    }
}

/// A register's value and stamp.
#[derive(Clone, Debug)]
pub struct Register {
    /// The stamp of the write.
    pub stamp: Stamp,
    /// The signed record, or only the value if it is not signed yet.
    bytes: Packed,
    value: Range<usize>,
}

impl Register {
    /// Creates an unsigned register.
    pub fn draft(stamp: Stamp, value: Vec<u8>) -> Self {
        Self { stamp, value: 0..value.len(), bytes: value.into() }
    }

    /// Creates a register from a signed record and the byte range of the value in it.
    pub fn signed(stamp: Stamp, record: Packed, value: Range<usize>) -> Self {
        Self { stamp, bytes: record, value }
    }

    /// Returns the value as JSON.
    pub fn value(&self) -> Cow<'_, [u8]> {
        self.bytes.slice(self.value.clone())
    }

    /// Returns the signed record, or `None` if the value is not signed yet.
    pub fn record(&self) -> Option<&Packed> {
        (self.value.len() < self.bytes.len()).then_some(&self.bytes)
    }

    /// Returns whether this value replaces `other`. Stamps should never be equal; if they are, the value and the record
    /// break the tie, so that every node keeps the same record.
    pub fn wins_over(&self, other: Option<&Self>) -> bool {
        let Some(other) = other else { return true };
        let by_value = || self.value().cmp(&other.value());
        let by_record = || self.record().map(Packed::get).cmp(&other.record().map(Packed::get));
        self.stamp.cmp(&other.stamp).then_with(by_value).then_with(by_record).is_gt()
    }
}

/// One status field or condition written by a client.
#[derive(Clone, Debug)]
pub struct ClientField {
    /// The stamp of the write.
    pub stamp: Stamp,
    /// The value as JSON, or `None` if it was cleared.
    pub value: Option<Arc<[u8]>>,
    /// The signed record, which may hold other fields too.
    pub record: Option<Arc<[u8]>>,
}

impl ClientField {
    /// Returns whether this value replaces `other`.
    pub fn wins_over(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| (self.stamp, &self.value, &self.record) > (other.stamp, &other.value, &other.record))
    }
}
