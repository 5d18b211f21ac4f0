//! Membership records, which form a chain of signatures back to the member that created the cluster (the founder).
//!
//! A record is committed as a quorum register and signed by the leader that admits the member. It is valid if its
//! signer's record is valid. The founder signs its own, and the cluster id is the hash of the founder's key. Anyone who
//! knows the id can therefore verify the whole table, wherever it came from. A worker's signature is never accepted. A
//! removed member's register holds a [`Removal`] that embeds the record, so the members it admitted still have a chain.
//!
//! On the wire, a record is a CBOR map with numbered fields, followed by a 64-byte signature over exactly those bytes.
//! Field numbers are never reused.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ed25519_dalek::SigningKey;
use ipnet::Ipv4Net;
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use skein_base::ids::{ClusterId, NodeId};
use skein_base::order::Order as _;
use skein_base::time::Wall;

use super::removal::Removal;
use super::role::Role;
use super::signed::{self, SIGNATURE_BYTES};
use super::token::TokenId;

pub use super::signed::MAX_MEMBER_BYTES;

/// Name prefix of the quorum registers that hold membership records. The member's id follows.
pub const REGISTERS: &str = "member/";

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"skein member 1\0";

/// The contents of a membership record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member's key.
    pub id: NodeId,
    /// The node name, unique among members.
    pub name: String,
    /// The low bits of this member's resourceVersions, unique among members and starting at 1.
    pub tag: u16,
    /// The member's subnet of the pod range, unique among members.
    pub pod_range: Ipv4Net,
    /// The time of admission.
    pub joined: Wall,
    /// The join token that the member used, which is thereby spent; `None` for the founder.
    pub token: Option<TokenId>,
    /// The member that signed this record.
    pub by: NodeId,
    /// The role it was admitted with.
    pub role: Role,
}

/// A signed membership record: CBOR followed by a 64-byte signature.
pub type SignedMember = Vec<u8>;

/// The settings shared by all members, sent to a joining machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// The range of all pods.
    pub pods: Ipv4Net,
    /// The range of all Services.
    pub services: Ipv4Net,
}

/// An error parsing a membership record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadMember {
    /// The record is too long or too short.
    #[error("invalid membership record size: {0} bytes")]
    Size(usize),
    /// The record cannot be decoded.
    #[error("malformed membership record: {0}")]
    Malformed(String),
    /// The signature is not that of the named signer.
    #[error("the membership record of {0:?} is not signed by {1:?}")]
    Signature(NodeId, NodeId),
}

/// A membership record or a removal with valid signatures. Its signer may not be a member.
#[derive(Clone, Debug)]
pub struct VerifiedMember {
    member: Member,
    record: SignedMember,
    removal: Option<Removal>,
}

impl VerifiedMember {
    /// Decodes a register's value and verifies its signatures.
    pub fn read(raw: &[u8]) -> Option<Self> {
        let (removal, record) = Removal::read(raw).map_or((None, raw), |(removal, record)| (Some(removal), record));
        Some(Self { member: Member::read(record).ok()?, record: record.to_vec(), removal })
    }

    /// Returns the signer of the removal, or else of the record.
    pub fn signer(&self) -> NodeId {
        self.removal.map_or(self.member.by, |removal| removal.by)
    }
}

/// The verified table of current and removed members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    by_id: BTreeMap<NodeId, Member>,
    removed: BTreeMap<NodeId, (Member, Removal)>,
}

impl Members {
    /// Builds the table from signed records, in any order. Records without a chain to the founder of `cluster` are
    /// ignored. If a member has several valid records, the oldest wins.
    pub fn of<'a>(cluster: ClusterId, records: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self::of_verified(cluster, &records.into_iter().filter_map(VerifiedMember::read).collect::<Vec<_>>())
    }

    /// Like [`Members::of`], for records whose signatures have been verified.
    pub fn of_verified<'a>(cluster: ClusterId, records: impl IntoIterator<Item = &'a VerifiedMember>) -> Self {
        let (mut waiting, mut removals) = (Vec::new(), Vec::new());
        for VerifiedMember { member, record, removal } in records.into_iter().filter(|it| it.member.cluster == cluster)
        {
            removals.extend(removal.map(|removal| (member.id, removal)));
            waiting.push((member.clone(), record));
        }
        waiting.order_by(|(a, a_raw), (b, b_raw)| (a.joined, a_raw).cmp(&(b.joined, b_raw)));
        let mut table = Self::default();
        // Each pass accepts the records whose signers were accepted in earlier passes.
        loop {
            let (valid, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(m, _)| table.vouches_for(m));
            if valid.is_empty() {
                break;
            }
            for (member, _) in valid {
                table.insert_oldest(member);
            }
            waiting = rest;
        }
        removals.retain(|(_, removal)| table.is_trusted(&removal.by));
        removals.sort();
        for (id, removal) in removals {
            table.removed.extend(table.by_id.remove(&id).map(|member| (id, (member, removal))));
        }
        table
    }

    fn vouches_for(&self, member: &Member) -> bool {
        member.is_founder() || self.is_trusted(&member.by) && member.by != member.id
    }

    fn insert_oldest(&mut self, member: Member) {
        let known = self.by_id.get(&member.id);
        // A later pass may find an older record for a known member, which then wins.
        if known.is_none_or(|known| !known.is_founder() && member.joined < known.joined) {
            self.by_id.insert(member.id, member);
        }
    }

    /// Finds a member.
    pub fn get(&self, id: &NodeId) -> Option<&Member> {
        self.by_id.get(id)
    }

    /// Returns whether `id` is a member and not a worker.
    pub fn is_trusted(&self, id: &NodeId) -> bool {
        self.get(id).is_some_and(|member| member.role != Role::Worker)
    }

    /// Returns the members that are not workers.
    pub fn trusted(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.role != Role::Worker)
    }

    /// Returns the workers.
    pub fn workers(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.role == Role::Worker)
    }

    /// Returns the record and removal of a removed member.
    pub fn removal(&self, id: &NodeId) -> Option<&(Member, Removal)> {
        self.removed.get(id)
    }

    /// Returns all removed members.
    pub fn removed(&self) -> impl Iterator<Item = &(Member, Removal)> {
        self.removed.values()
    }

    /// Finds a current or removed member.
    pub fn current_or_removed(&self, id: &NodeId) -> Option<&Member> {
        self.get(id).or_else(|| Some(&self.removal(id)?.0))
    }

    /// Finds a member by node name.
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.iter().find(|m| m.name == name)
    }

    /// Returns all current members, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }
}

impl Member {
    /// Returns whether this member created its cluster.
    pub fn is_founder(&self) -> bool {
        self.by == self.id && self.cluster == ClusterId::created_by(self.id)
    }

    /// Returns the name of the quorum register that holds the record of `id`.
    pub fn register(id: &NodeId) -> String {
        format!("{REGISTERS}{id}")
    }

    /// Encodes and signs the record. `key` must be that of [`Member::by`].
    pub fn sign(&self, key: &SigningKey) -> SignedMember {
        let wire = Wire {
            version: VERSION,
            cluster: self.cluster.0,
            id: self.id.0,
            name: &self.name,
            tag: self.tag,
            range: u32::from(self.pod_range.addr()),
            prefix: self.pod_range.prefix_len(),
            joined: self.joined.0,
            token: self.token.map(|t| t.0.into()),
            by: self.by.0,
            role: (self.role != Role::Voter).then(|| self.role.number()),
        };
        signed::sign(CONTEXT, minicbor::to_vec(&wire).expect("encoding into a Vec cannot fail"), key)
    }

    /// Decodes a record and verifies its signature. [`Members::of`] checks whether the signer is a member.
    ///
    /// # Errors
    /// Fails if the record has the wrong size, is malformed, or has an invalid signature.
    pub fn read(raw: &[u8]) -> Result<Self, BadMember> {
        if raw.len() > MAX_MEMBER_BYTES || raw.len() <= SIGNATURE_BYTES {
            return Err(BadMember::Size(raw.len()));
        }
        let member = Self::of_wire(&raw[..raw.len() - SIGNATURE_BYTES])?;
        if signed::is_by(CONTEXT, raw, &member.by) {
            Ok(member)
        } else {
            Err(BadMember::Signature(member.id, member.by))
        }
    }

    /// Returns the membership record in a register's value, which is either the record itself or a removal.
    pub fn record_in(raw: &[u8]) -> &[u8] {
        Removal::read(raw).map_or(raw, |(_, record)| record)
    }

    fn of_wire(bytes: &[u8]) -> Result<Self, BadMember> {
        let wire: Wire<'_> = minicbor::decode(bytes).map_err(|e| BadMember::Malformed(e.to_string()))?;
        if wire.version != VERSION {
            return Err(BadMember::Malformed(format!("version {}", wire.version)));
        }
        let pod_range = Ipv4Net::new(Ipv4Addr::from(wire.range), wire.prefix);
        Ok(Self {
            cluster: ClusterId(wire.cluster),
            id: NodeId(wire.id),
            name: wire.name.to_owned(),
            tag: wire.tag,
            pod_range: pod_range.map_err(|e| BadMember::Malformed(e.to_string()))?,
            joined: Wall(wire.joined),
            token: wire.token.map(|bytes| TokenId(*bytes)),
            by: NodeId(wire.by),
            role: Role::of(wire.role.unwrap_or_default()),
        })
    }
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Wire<'a> {
    #[n(0)]
    version: u8,
    #[cbor(n(1), with = "minicbor::bytes")]
    cluster: [u8; 32],
    #[cbor(n(2), with = "minicbor::bytes")]
    id: [u8; 32],
    #[b(3)]
    name: &'a str,
    #[n(4)]
    tag: u16,
    #[n(5)]
    range: u32,
    #[n(6)]
    prefix: u8,
    #[n(7)]
    joined: i64,
    #[n(8)]
    token: Option<minicbor::bytes::ByteArray<16>>,
    #[cbor(n(9), with = "minicbor::bytes")]
    by: [u8; 32],
    #[n(10)]
    role: Option<u8>,
}

#[cfg(test)]
#[path = "member_tests.rs"]
mod tests;
