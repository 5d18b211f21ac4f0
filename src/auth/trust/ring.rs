//! The cluster's keys, as the leader gives them to each member by name: in a quorum register that only that member opens.
//!
//! A trusted member gets the whole [`Ring`]. A worker gets a [`Grant`]: what follows from the ring for the Secrets of its pods.
//! From feature level 8 on that is [no register](super::grant). Everybody sees the [`Summary`].

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::SigningKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use skein_base::crypto::{Seal, SealId};
use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::{Authorities, Authority};

/// Begins the names of the registers with members' parcels.
pub const REGISTERS: &str = "keys/";
/// The register with the summary. It is written when all parcels are.
pub const SUMMARY: &str = "keys";

/// All that the cluster keeps secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// Counts its changes.
    pub serial: u64,
    /// The keys of Secrets, the oldest first.
    pub seals: Vec<Seal>,
    /// The one that seals: the newest, once every trusted member has it.
    pub current: Option<SealId>,
    /// When the newest was made.
    pub since: Wall,
    /// The authority, once a member that had its key has handed that in.
    pub authority: Option<(Authorities, Private)>,
}

/// A private key in PEM, which is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Private(pub String);

impl std::fmt::Debug for Private {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Private(..)")
    }
}

/// What everybody may know of the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Which of its changes.
    pub serial: u64,
    /// The names of its keys.
    pub seals: Vec<SealId>,
    /// The one that seals.
    pub current: Option<SealId>,
    /// When the newest was made.
    pub since: Wall,
    /// The authority's certificates.
    pub authorities: Option<Authorities>,
}

/// A worker's keys: by the key that they follow from, and by `namespace/name` of the Secret.
pub type Grant = BTreeMap<SealId, BTreeMap<String, Seal>>;

impl Ring {
    /// Returns what everybody may know.
    pub fn summary(&self) -> Summary {
        Summary {
            serial: self.serial,
            seals: self.seals.iter().map(Seal::id).collect(),
            current: self.current.clone(),
            since: self.since,
            authorities: self.authority.as_ref().map(|(authorities, _)| authorities.clone()),
        }
    }

    /// Returns the keys of some Secrets.
    pub fn grant(&self, secrets: &BTreeSet<String>) -> Grant {
        let keys = |seal: &Seal| secrets.iter().map(|name| (name.clone(), seal.of(name))).collect();
        self.seals.iter().map(|seal| (seal.id(), keys(seal))).collect()
    }

    /// Returns the authority, ready to sign.
    pub fn signer(&self) -> Option<Authority> {
        let (authorities, key) = self.authority.as_ref()?;
        Some(Authority::of_pem(&authorities.current, &key.0).ok()?.with_bridges(&authorities.bridges))
    }
}

/// What a member's register holds: JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parcel {
    /// The leader that has sealed it.
    from: NodeId,
    /// Tells the next leader whether it is still what it should be.
    pub digest: String,
    /// The Secrets that a worker's is for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    sealed: String,
}

impl Parcel {
    /// Returns the name of a member's register.
    pub fn register(id: &NodeId) -> String {
        format!("{REGISTERS}{id}")
    }

    /// Seals something for a member. `None` if that has no proper key.
    pub fn close(content: &impl Serialize, digest: String, key: &SigningKey, to: &NodeId) -> Option<Self> {
        let sealed = Seal::between(key, to)?.close(&Self::register(to), &json(content));
        let from = NodeId(key.verifying_key().to_bytes());
        Some(Self { from, digest, secrets: BTreeSet::new(), sealed: STANDARD.encode(sealed) })
    }

    /// Says which Secrets it is for.
    #[must_use]
    pub fn naming(self, secrets: BTreeSet<String>) -> Self {
        Self { secrets, ..self }
    }

    /// Reads a register.
    pub fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Opens it, as the member that it is for.
    pub fn open<T: DeserializeOwned>(&self, key: &SigningKey) -> Option<T> {
        let label = Self::register(&NodeId(key.verifying_key().to_bytes()));
        let text = Seal::between(key, &self.from)?.open(&label, &STANDARD.decode(&self.sealed).ok()?)?;
        serde_json::from_slice(&text).ok()
    }
}

/// Writes what a register holds.
pub fn json(content: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(content).expect("it has string keys only")
}

/// Returns what tells two contents apart.
pub fn digest(content: &impl Serialize) -> String {
    hex::encode(&blake3::hash(&json(content)).as_bytes()[..12])
}
