//! The node's identity and vote, stored in small checksummed files. Backups never include them, because restoring a
//! stale vote could make a node vote twice.

use std::net::SocketAddrV4;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_base::ids::Term;
use skein_consensus::election::{Ballot, Registers, Voters};

/// The name of the identity file.
pub const IDENTITY: &str = "identity";
/// The name of the vote file.
pub const VOTE: &str = "vote";
/// The name of the file with the quorum registers.
pub const REGISTERS: &str = "registers";
/// The name of the redundant copy of [`REGISTERS`], written second. The registers are small, and a single-node cluster
/// has no other source for them.
pub const REGISTERS_COPY: &str = "registers-copy";
/// The name of the journal of register changes; see [`super::registry`].
pub const REGISTERS_LOG: &str = "registers-log";
/// The name of the redundant copy of [`REGISTERS_LOG`].
pub const REGISTERS_LOG_COPY: &str = "registers-log-copy";
/// The name of the file that holds a joining machine's key.
pub const JOINING: &str = "joining";

/// The contents of the identity file. Holds secrets, so it must not be logged and does not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    /// The node's Ed25519 seed, in hexadecimal or locked in a systemd credential.
    pub key: String,
    /// The node's name in the cluster.
    pub name: String,
    /// The cluster's id: the hash of its first node's key, in hexadecimal.
    pub cluster: String,
    /// This member's tag in the low bits of resourceVersions.
    pub tag: u16,
    /// The node's pod range.
    pub pod_range: Ipv4Net,
    /// The cluster's service range.
    pub service_range: Ipv4Net,
    /// The cluster's pod range; `None` in files from the single-node release.
    #[serde(default)]
    pub pods: Option<Ipv4Net>,
    /// The CA key in PEM, on members that sign for others, until it moves into the key envelope.
    #[serde(default)]
    #[serde(rename = "authority_key")]
    pub ca_key: Option<String>,
    /// The CA certificate, in PEM.
    #[serde(rename = "authority")]
    pub ca_cert: String,
    /// The chain of signed membership records from this member up to the cluster's first node, in hexadecimal. Empty in
    /// files from the single-node release.
    #[serde(default)]
    pub chain: Vec<String>,
    /// Whether the node is a witness, which votes but runs no pods.
    #[serde(default)]
    pub witness: bool,
    /// A copy of this member's key envelope. Without it, losing the registers would lose all Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "parcel")]
    pub key_envelope: Option<String>,
    /// The member addresses known when this node joined.
    #[serde(default)]
    pub seeds: Vec<SocketAddrV4>,
    /// The join token's names and IPv6 addresses, each `HOST:PORT`. Older builds could not read them in `seeds`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertised_seeds: Vec<String>,
}

/// The contents of the vote file: the state that a voter must persist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// A number that grows with every start. It stamps the node's observations and names its Automerge actors.
    pub incarnation: u64,
    /// The election's hard state (term and vote); `None` in files from the single-node release.
    #[serde(default)]
    pub ballot: Option<Ballot>,
    /// The latest term, in files from the single-node release.
    #[serde(default, skip_serializing)]
    pub term: Term,
}

/// The contents of the register file: the decisions of the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "super::packed::StoredRegistry", try_from = "super::packed::StoredRegistry")]
pub struct Registry {
    /// A copy of the ballot's voters. If the vote file is lost, it shows whether this node was the only voter.
    pub voters: Voters,
    /// The quorum registers.
    pub registers: Registers,
}

/// The key of a joining machine. It is stored before the token is presented, so that a retry after a partial failure
/// uses the same identity. Holds a secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct Joining {
    /// The node's Ed25519 seed, hexadecimal.
    pub key: String,
    /// The cluster's id, hexadecimal.
    pub cluster: String,
}
