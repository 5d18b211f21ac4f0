//! Membership records: who belongs to the cluster, signed and chained to the member that founded it.
//!
//! A record is decided as a quorum register and signed by the leader that admits. It is valid if its signer's
//! own record is; the founder signs its own, and the cluster's id is the hash of its key. So whoever knows the id
//! can check the whole table, whoever hands it over. A worker's signature counts for nothing. The register of a member
//! that was removed holds a [`Removal`], with the record in it: whom that member has admitted still has a chain.
//!
//! On the wire a record is CBOR, a map of numbered fields, and behind it 64 bytes of signature over exactly these bytes.
//! Numbers are never used again for something else.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ed25519_dalek::SigningKey;
use ipnet::Ipv4Net;
use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;

use super::removal::Removal;
use super::signed::{self, SIGNATURE_BYTES};
use super::token::TokenId;

/// The most bytes of a signed record.
pub const MAX_MEMBER_BYTES: usize = 1024;

/// Names of quorum registers that hold membership records begin so; the member's id follows.
pub const REGISTERS: &str = "member/";

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"skein member 1\0";

/// What a membership record says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member's key.
    pub id: NodeId,
    /// Its node's name, unlike any other member's.
    pub name: String,
    /// The low bits of its resourceVersions, unlike any other member's; from 1.
    pub tag: u16,
    /// Its share of the pods' range, unlike any other member's.
    pub pod_range: Ipv4Net,
    /// When it was admitted.
    pub joined: Wall,
    /// The token that it came with, which nobody can use again; `None` for the founder.
    pub token: Option<TokenId>,
    /// Who signed.
    pub by: NodeId,
    /// What it was let in for.
    pub role: Role,
}

/// What a member is let in for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It is trusted with the whole cluster, and may be chosen to vote and to lead.
    #[default]
    Voter,
    /// The same, and it runs no pods.
    Witness,
    /// It runs the pods that it is given, and is trusted with nothing else.
    Worker,
}

impl Role {
    pub(super) fn number(self) -> u8 {
        self as u8
    }

    /// A role that this build does not know gets the fewest rights.
    pub(super) fn of(number: u8) -> Self {
        [Self::Voter, Self::Witness].into_iter().find(|role| role.number() == number).unwrap_or(Self::Worker)
    }
}

/// The signed form: CBOR and 64 bytes of signature.
pub type SignedMember = Vec<u8>;

/// What is the same for all members, told to one that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// The range of all pods.
    pub pods: Ipv4Net,
    /// The range of all Services.
    pub services: Ipv4Net,
}

/// Why bytes are no membership record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadMember {
    /// Too long or too short.
    #[error("a membership record of {0} bytes")]
    Size(usize),
    /// It cannot be read.
    #[error("malformed membership record: {0}")]
    Malformed(String),
    /// The signature is not that of whom it names.
    #[error("the membership record of {0:?} is not signed by {1:?}")]
    Signature(NodeId, NodeId),
}

/// All members whose records are valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    by_id: BTreeMap<NodeId, Member>,
    removed: BTreeMap<NodeId, (Member, Removal)>,
}

impl Members {
    /// Reads a table of records: those with a chain to the founder of `cluster` count, the others are left out. Of
    /// several valid ones about one member the oldest counts. The order does not matter.
    pub fn of<'a>(cluster: ClusterId, records: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let (mut waiting, mut removals) = (Vec::new(), Vec::new());
        for raw in records {
            let (removal, raw) = Removal::read(raw).map_or((None, raw), |(removal, record)| (Some(removal), record));
            if let Some(member) = Member::read(raw).ok().filter(|member| member.cluster == cluster) {
                removals.extend(removal.map(|removal| (member.id, removal)));
                waiting.push((member, raw));
            }
        }
        waiting.sort_by(|(a, a_raw), (b, b_raw)| (a.joined, a_raw).cmp(&(b.joined, b_raw)));
        let mut table = Self::default();
        // Each round admits those whose signers the rounds before have admitted, as deep as the chain goes.
        loop {
            let (valid, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(m, _)| table.vouches_for(m));
            if valid.is_empty() {
                break;
            }
            for (member, _) in valid {
                table.keep(member);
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

    fn keep(&mut self, member: Member) {
        let known = self.by_id.get(&member.id);
        // A later round may bring an older record of a member that is there: that one counts then.
        if known.is_none_or(|known| !known.is_founder() && member.joined < known.joined) {
            self.by_id.insert(member.id, member);
        }
    }

    /// Finds a member.
    pub fn get(&self, id: &NodeId) -> Option<&Member> {
        self.by_id.get(id)
    }

    /// Tells whether somebody is a member, and no worker.
    pub fn is_trusted(&self, id: &NodeId) -> bool {
        self.get(id).is_some_and(|member| member.role != Role::Worker)
    }

    /// Lists those that are.
    pub fn trusted(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.role != Role::Worker)
    }

    /// Lists the other members.
    pub fn workers(&self) -> impl Iterator<Item = &Member> {
        self.iter().filter(|member| member.role == Role::Worker)
    }

    /// Finds one that is a member no more.
    pub fn removal(&self, id: &NodeId) -> Option<&(Member, Removal)> {
        self.removed.get(id)
    }

    /// Lists those.
    pub fn removed(&self) -> impl Iterator<Item = &(Member, Removal)> {
        self.removed.values()
    }

    /// Finds one that is a member or has been.
    pub fn ever(&self, id: &NodeId) -> Option<&Member> {
        self.get(id).or_else(|| Some(&self.removal(id)?.0))
    }

    /// Finds a member by its node's name.
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.iter().find(|m| m.name == name)
    }

    /// Lists all, by key.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }
}

impl Member {
    /// Tells whether this is the record of the member that founded its cluster.
    pub fn is_founder(&self) -> bool {
        self.by == self.id && self.cluster == ClusterId::founded_by(self.id)
    }

    /// Returns the name of the quorum register that holds the record of `id`.
    pub fn register(id: &NodeId) -> String {
        format!("{REGISTERS}{id}")
    }

    /// Writes and signs it. The key is that of [`Member::by`].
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
        signed::sign(CONTEXT, minicbor::to_vec(&wire).expect("a vector takes any number of bytes"), key)
    }

    /// Reads a record and checks its signature. Whether the signer is a member, [`Members::of`] says.
    ///
    /// # Errors
    /// [`BadMember`].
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

    /// Returns the record in what a register holds, be that a removal or the record itself.
    pub fn record_in(raw: &[u8]) -> &[u8] {
        Removal::read(raw).map_or(raw, |(_, record)| record)
    }

    /// Returns who has signed either.
    pub fn signer_of(raw: &[u8]) -> Option<NodeId> {
        Removal::read(raw).map(|(removal, _)| removal.by).or_else(|| Some(Self::read(raw).ok()?.by))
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
