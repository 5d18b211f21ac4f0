//! Encoding of a Lease in its quorum register, and of the write requests to the leader.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use serde_json::Value;
use sha2::{Digest, Sha256};

use skein_base::ids::{Term, Uid};
use skein_consensus::election::{MAX_KEY, REGISTER_OVERHEAD_BYTES, Stamp};
use skein_object::{Key, json, kinds};

/// Name prefix of the Lease registers.
pub const REGISTERS: &str = "lease/";
/// Maximum size of a Lease's JSON, in bytes.
pub const MAX_LEASE_BYTES: usize = 16 * 1024;
/// Bytes that all Leases, volume bindings included, may take below [`skein_base::features::Feature::VolumeBindings`].
pub const MAX_TOTAL_LEASE_BYTES: usize = skein_consensus::election::MAX_ALL / 2;
/// Maximum bytes of a record in addition to the object.
const MAX_RECORD_OVERHEAD: usize = 128;

/// The value of a Lease's register. The fields that a renewal changes are adjacent, which keeps the journal's deltas
/// small.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Record {
    /// The object as JSON, without a `resourceVersion`.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub object: Vec<u8>,
    /// A counter that each write raises, starting at 1. With the UID it identifies the version that a node has seen. The
    /// register's own stamp would change with each new leader.
    #[n(1)]
    pub version: u64,
    /// The UID of the Lease's namespace.
    #[n(2)]
    pub namespace_uid: Option<ByteVec>,
    /// The mark that later renewals may exist only in memory. Absent if false, as in the records of older builds.
    #[n(3)]
    pub volatile: Option<bool>,
}

/// Identifies one version of one Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The Lease's UID.
    pub uid: Uid,
    /// The write counter.
    pub number: u64,
}

/// A compare-and-swap request for a Lease's register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseWrite {
    /// The register's name.
    pub register: String,
    /// The version that the register must hold, or `None` if it must be empty.
    pub expected: Option<Version>,
    /// The new encoded record, or `None` to delete the Lease.
    pub record: Option<Vec<u8>>,
}

/// The reason why the leader did not commit a Lease write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The register holds a different version.
    Stale,
    /// The recipient is not the leader, or is overloaded. Nothing was written.
    NotLeader,
    /// The registers are full.
    RegistersFull,
    /// The write exceeds the limit named in the message. An older build reads this as [`Refusal::RegistersFull`].
    OverBudget(String),
    /// The write must wait for the reason in the message. An older build reads this as [`Refusal::NotLeader`].
    TryLater(String),
    /// The write may or may not have been committed.
    Unknown,
    /// The request is invalid.
    Malformed,
}

impl Record {
    /// Creates the record for `object`.
    pub fn new(object: &Value, version: u64, namespace_uid: Option<Uid>) -> Self {
        Self {
            object: json::write(object),
            version,
            namespace_uid: namespace_uid.map(|uid| uid.0.to_vec().into()),
            volatile: None,
        }
    }

    /// Returns whether later renewals may exist only in memory.
    pub fn is_marked(&self) -> bool {
        self.volatile == Some(true)
    }

    pub(super) fn with_mark(self, is_marked: bool) -> Self {
        Self { volatile: is_marked.then_some(true), ..self }
    }

    /// Encodes the record as CBOR.
    pub fn to_bytes(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("writing to a Vec cannot fail")
    }

    /// Decodes a record and the object in it. Returns `None` if either is invalid.
    pub fn read(bytes: &[u8]) -> Option<(Self, Value)> {
        let record: Self = minicbor::decode(bytes).ok()?;
        let object: Value = serde_json::from_slice(&record.object).ok()?;
        uid_of(&object)?;
        key_of(&object)?;
        Some((record, object))
    }

    /// Returns the UID of the Lease's namespace.
    pub fn namespace_uid(&self) -> Option<Uid> {
        Some(Uid(self.namespace_uid.as_ref()?.as_slice().try_into().ok()?))
    }
}

/// Returns the uid of an object.
pub fn uid_of(object: &Value) -> Option<Uid> {
    object["metadata"]["uid"].as_str()?.parse().ok()
}

/// Returns the key of a Lease object.
pub fn key_of(object: &Value) -> Option<Key> {
    let text = |field: &str| object["metadata"][field].as_str().filter(|text| !text.is_empty());
    Some(Key::new(&kinds::LEASE, text("namespace")?, text("name")?))
}

/// Returns the register name of a Lease. A name that is too long is replaced by `~` and its hash; no valid name
/// contains `~`.
pub fn register_of(key: &Key) -> String {
    let plain = format!("{REGISTERS}{}/{}", key.namespace, key.name);
    if plain.len() <= MAX_KEY {
        return plain;
    }
    format!("{REGISTERS}{}/~{}", key.namespace, hex::encode(Sha256::digest(&key.name)))
}

/// Returns the version in a register value, or `None` if the value is empty or invalid.
pub fn version_of(value: &[u8]) -> Option<Version> {
    let (record, object) = Record::read(value)?;
    Some(Version { uid: uid_of(&object)?, number: record.version })
}

/// Splits the name of a Lease's register into the namespace and the Lease's name, or the hash of a long name.
pub fn split_register(register: &str) -> (&str, &str) {
    register.strip_prefix(REGISTERS).and_then(|rest| rest.split_once('/')).unwrap_or_default()
}

/// Returns the bytes that a Lease occupies in the registers.
pub fn size(register: &str, record: usize) -> usize {
    REGISTER_OVERHEAD_BYTES + register.len() + record
}

impl LeaseWrite {
    /// Returns whether a request received from a peer is well-formed.
    pub fn is_valid(&self) -> bool {
        let Some(bytes) = &self.record else { return self.expected.is_some() && self.register.starts_with(REGISTERS) };
        if bytes.len() > MAX_LEASE_BYTES + MAX_RECORD_OVERHEAD {
            return false;
        }
        let Some((record, object)) = Record::read(bytes) else { return false };
        let is_named_correctly = key_of(&object).map(|key| register_of(&key)) == Some(self.register.clone());
        let is_next_version = match self.expected {
            None => record.version == 1,
            Some(version) => Some(version.uid) == uid_of(&object) && record.version == version.number.saturating_add(1),
        };
        is_named_correctly && is_next_version
    }
}

/// Wire format of a request. Field numbers are never reused.
#[derive(Encode, Decode)]
#[cbor(map)]
struct WireRequest {
    #[n(0)]
    id: u64,
    #[n(1)]
    register: String,
    #[n(2)]
    uid: Option<ByteVec>,
    #[n(3)]
    number: u64,
    #[n(4)]
    record: Option<ByteVec>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct WireResponse {
    #[n(0)]
    id: u64,
    /// 0 if the write was committed, otherwise the refusal code.
    #[n(1)]
    refusal: u8,
    #[n(2)]
    term: u64,
    #[n(3)]
    seq: u64,
    /// Description of the limit that caused the refusal.
    #[n(4)]
    message: Option<String>,
}

/// Encodes a write request.
pub fn encode_request(id: u64, write: &LeaseWrite) -> Vec<u8> {
    let request = WireRequest {
        id,
        register: write.register.clone(),
        uid: write.expected.map(|version| version.uid.0.to_vec().into()),
        number: write.expected.map_or(0, |version| version.number),
        record: write.record.clone().map(ByteVec::from),
    };
    minicbor::to_vec(request).expect("writing to a Vec cannot fail")
}

/// Decodes a write request.
///
/// # Errors
/// If `bytes` is not a valid request.
pub fn decode_request(bytes: &[u8]) -> Result<(u64, LeaseWrite), minicbor::decode::Error> {
    let request: WireRequest = minicbor::decode(bytes)?;
    let uid = request.uid.map(|uid| uid.as_slice().try_into().map(Uid)).transpose();
    let uid = uid.map_err(|_| minicbor::decode::Error::message("a uid has 16 bytes"))?;
    let expected = uid.map(|uid| Version { uid, number: request.number });
    Ok((request.id, LeaseWrite { register: request.register, expected, record: request.record.map(Vec::from) }))
}

/// Encodes the leader's response.
pub fn encode_response(id: u64, result: &Result<Stamp, Refusal>) -> Vec<u8> {
    let refusal = match result {
        Ok(_) => 0,
        Err(Refusal::Stale) => 1,
        Err(Refusal::NotLeader | Refusal::TryLater(_)) => 2,
        Err(Refusal::RegistersFull | Refusal::OverBudget(_)) => 3,
        Err(Refusal::Unknown) => 4,
        Err(Refusal::Malformed) => 5,
    };
    let message = match result {
        Err(Refusal::OverBudget(message) | Refusal::TryLater(message)) => Some(message.clone()),
        _ => None,
    };
    let Stamp { term, seq } = result.as_ref().copied().unwrap_or_default();
    minicbor::to_vec(WireResponse { id, refusal, term: term.0, seq, message }).expect("writing to a Vec cannot fail")
}

/// Decodes the leader's response.
///
/// # Errors
/// If `bytes` is not a valid response.
pub fn decode_response(bytes: &[u8]) -> Result<(u64, Result<Stamp, Refusal>), minicbor::decode::Error> {
    let WireResponse { id, refusal, term, seq, message } = minicbor::decode(bytes)?;
    let result = match refusal {
        0 => Ok(Stamp { term: Term(term), seq }),
        1 => Err(Refusal::Stale),
        2 => Err(message.map_or(Refusal::NotLeader, Refusal::TryLater)),
        3 => Err(message.map_or(Refusal::RegistersFull, Refusal::OverBudget)),
        5 => Err(Refusal::Malformed),
        // An unknown code from a newer leader could mean anything.
        _ => Err(Refusal::Unknown),
    };
    Ok((id, result))
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
