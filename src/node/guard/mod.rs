//! Trust management: member removal, the cluster's keys, certificate revocation and the authorization of workers.
//!
//! ```text
//! CLI, API, a worker's change -> Order -> the leader -> registers -> TrustState: mesh, API, certificates
//!                                             |                  `-> keys: the store
//!                                             `-> a worker's forwarded write: rights -> a change signed by the leader
//! ```
//!
//! `order` defines the commands and `forward` routes them to the leader, which commits one at a time (`execute`): a
//! `removal`, a `revocation`, or the next step of a key `rotation`, which `envelopes` distributes. `forwarded_writes`
//! carries a worker's changes to the leader, and `rights` authorizes them. Workers get their keys separately: see
//! `needs`, `granting`, `grant_log`, `grants`, and below feature level 8 `worker_registers`.
//!
//! Invariants:
//! - *Keys before members*: a trusted member's key envelope is written before its membership record, so every possible
//!   leader has the key ring.
//! - *Distributed before used*: a key is used for encryption only once every trusted member has synced since it was
//!   distributed, or immediately after a member is lost.
//! - *Logged before granted*: the grant log durably names a Secret before a worker gets its key.
//! - *Rewrapped before dropped*: a key is dropped only when no Secret held by any trusted member needs it.

mod envelopes;
mod execute;
mod forward;
mod forwarded_writes;
mod grant_log;
mod granting;
mod grants;
mod needs;
mod order;
mod removal;
mod revocation;
mod rights;
mod rotation;
mod worker_registers;

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::SigningKey;

use skein_auth::trust::credential::{self, Credentials};
use skein_auth::trust::ring::{self, KeyEnvelope, KeyRingSummary};
use skein_auth::trust::{KeyRing, TrustState};
use skein_base::crypto::EncryptionKey;
use skein_base::features::Feature;
use skein_base::ids::{NodeId, Uid};
use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_consensus::election::{RECOVERY, Registers};
use skein_state::store::SecretKeys;

use super::sleep::Deadline;
use super::{Effect, Node};

use execute::OrderExecutor;
use forward::OrderForwarder;
use granting::Granting;
use grants::OwnGrant;
use rotation::KeyRotation;

pub(super) use forwarded_writes::ForwardedWrites;
pub use grant_log::granted_report;
pub use order::{CaRotation, ForwardedWrite, Order, OrderResult};

/// The register that holds `slow` while the slow probe rate (`agent pace slow`) is on.
const PACE_REGISTER: &str = "pace";

/// Register writes, in order. An empty value deletes the register.
type Writes = Vec<(String, Vec<u8>)>;

/// This node's trust management state.
pub(super) struct Guard {
    key: SigningKey,
    /// Secret seed from which new keys are derived.
    key_seed: EncryptionKey,
    trust_state: Arc<TrustState>,
    /// The key ring as this node received it, or as it has just proposed it.
    ring: Option<Arc<KeyRing>>,
    /// Number of lost members whose records the store has been searched for.
    purged_lost_members: usize,
    forwarder: OrderForwarder,
    executor: OrderExecutor,
    rotation: KeyRotation,
    granting: Granting,
    /// The digests of the workers' envelopes that did not fit into the registers, so that each causes one Event.
    oversized_envelopes: BTreeMap<NodeId, String>,
    own_grant: OwnGrant,
}

impl Guard {
    /// Creates the state. `seed` must be secret and different in every run.
    pub fn new(key: SigningKey, seed: [u8; 32], run: u64) -> Self {
        let key_seed = EncryptionKey(seed).derive(&format!("keys of {:?} in {run}", key.verifying_key().as_bytes()));
        let (trust_state, executor, rotation, granting, oversized_envelopes, own_grant) = Default::default();
        let forwarder = OrderForwarder::new(run);
        Self {
            key,
            key_seed,
            trust_state,
            ring: None,
            purged_lost_members: 0,
            forwarder,
            executor,
            rotation,
            granting,
            oversized_envelopes,
            own_grant,
        }
    }
}

/// Decrypts the envelope of the member that owns `key`. Returns the key ring, if the member is trusted, and the keys
/// for Secrets.
pub fn keys_in(registers: &Registers, key: &SigningKey) -> (Option<KeyRing>, SecretKeys) {
    let key_envelope = own_key_envelope(registers, key).and_then(KeyEnvelope::read);
    let Some(key_envelope) = key_envelope else { return Default::default() };
    if !key_envelope.secrets.is_empty() {
        return (None, SecretKeys { named: key_envelope.decrypt(key).unwrap_or_default(), ..SecretKeys::default() });
    }
    let ring: Option<KeyRing> = key_envelope.decrypt(key);
    let keys = |ring: &KeyRing| SecretKeys {
        cluster: ring.secret_keys.clone(),
        current: ring.current.clone(),
        ..SecretKeys::default()
    };
    let keys = ring.as_ref().map(keys).unwrap_or_default();
    (ring, keys)
}

fn own_key_envelope<'a>(registers: &'a Registers, key: &SigningKey) -> Option<&'a [u8]> {
    Some(&registers.get(&KeyEnvelope::register(&NodeId(key.verifying_key().to_bytes())))?.value)
}

/// Lists the registers whose name starts with `prefix`, skipping deleted ones.
fn with_prefix<'a>(registers: &'a Registers, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a [u8])> {
    let found = registers.range(prefix.to_owned()..).take_while(move |(name, _)| name.starts_with(prefix));
    found.map(|(name, register)| (name, register.value.as_slice())).filter(|(_, value)| !value.is_empty())
}

impl Node {
    /// Returns the current trust state.
    pub fn trust_state(&self) -> Arc<TrustState> {
        Arc::clone(&self.guard.trust_state)
    }

    /// Rebuilds the trust state from the members and the registers. Returns whether it has changed.
    pub(super) fn reload_trust_state(&mut self, now: Now) -> bool {
        let (registers, guard) = (self.cluster.leadership.registers(), &mut self.guard);
        let summary = registers.get(ring::SUMMARY).and_then(|register| serde_json::from_slice(&register.value).ok());
        let summary: KeyRingSummary = summary.unwrap_or_default();
        let (ring, mut keys) = keys_in(registers, &guard.key);
        keys.is_partial = self.ledger.forwarded_writes.is_some();
        keys.pads = self.cluster.leadership.may_use(Feature::PaddedSecrets);
        if let Some(granted) = &guard.own_grant.keys {
            keys.named.clone_from(granted);
        }
        let current_ring = ring.clone().filter(|ring| ring.summary() == summary);
        let current_ring = current_ring.zip(own_key_envelope(registers, &guard.key).map(<[u8]>::to_vec));
        let entries = with_prefix(registers, credential::REGISTERS);
        let entries = entries.filter_map(|(name, value)| Some((name.clone(), serde_json::from_slice(value).ok()?)));
        let trust_state = TrustState {
            members: self.cluster.peers.members.clone(),
            records: self.cluster.leadership.member_records().cloned().collect(),
            summary,
            ring: current_ring.or_else(|| guard.trust_state.ring.clone()),
            credentials: Credentials(entries.into_map()),
            slow: registers.get(PACE_REGISTER).is_some_and(|register| !register.value.is_empty()),
            level: self.cluster.leadership.level(),
            recovery: registers.get(RECOVERY).map(|register| Uid::derived(&[&register.value])),
        };
        if guard.executor.is_idle() {
            guard.ring = ring.map(Arc::new);
        }
        guard.executor.request_reconcile();
        self.ledger.store.set_keys(now, keys);
        self.cluster.set_pace(trust_state.slow);
        let is_new = trust_state != *guard.trust_state;
        guard.trust_state = Arc::new(trust_state);
        is_new
    }

    /// Reloads the trust state after a change of members or registers, and applies the result.
    pub(super) fn update_trust_state(&mut self, now: Now) {
        let before = self.trust_state();
        if !self.reload_trust_state(now) {
            return;
        }
        let (old_keys, new_keys) = (&before.summary.key_ids, &self.guard.trust_state.summary.key_ids);
        // Secrets deleted before the first key existed are still in the write-ahead log in plaintext.
        let is_first = old_keys.is_empty() && !new_keys.is_empty() && self.ledger.store.tombstones() > 0;
        if is_first || old_keys.iter().any(|key_id| !new_keys.contains(key_id)) {
            self.ledger.out.push(Effect::Scrub);
        }
        self.publish_trust_state(now);
    }

    /// Publishes the trust state to all modules.
    pub(super) fn publish_trust_state(&mut self, now: Now) {
        let trust_state = self.trust_state();
        if let Some(ca_bundle) = trust_state.ca_bundle() {
            self.host.set_ca_certificate(now, &mut self.ledger, ca_bundle.trusted_pem(now.wall));
        }
        let lost = trust_state.members.removed().filter(|(_, removal)| removal.lost.is_some()).count();
        if self.is_removed() {
            self.host.retire(now, &mut self.ledger);
        } else if lost != std::mem::replace(&mut self.guard.purged_lost_members, lost) {
            self.cluster.discard_lost_records(now, &mut self.ledger);
        }
        self.ledger.out.push(Effect::TrustState(trust_state));
    }

    /// Returns whether this node has been removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.guard.trust_state.members.removal(&self.ledger.store.node_id()).is_some()
    }

    /// Runs the periodic work on orders and keys.
    pub(super) fn poll_guard(&mut self, now: Now) {
        self.expire_orders(now);
        self.send_forwarded_writes(now);
        self.poll_own_grant(now);
        self.execute_next(now);
    }

    /// Returns the time at which [`Node::poll_guard`] has work.
    pub(super) fn guard_deadline(&self, now: Now) -> Deadline {
        let Guard { forwarder, executor, rotation, granting, own_grant, ring, .. } = &self.guard;
        let of_role = if self.cluster.leadership.is_leader() {
            let rotation = ring.as_ref().map_or(Deadline::NOW, |ring| rotation.deadline(now, ring));
            executor.deadline(now.mono).min(rotation).or_now_if(!granting.is_idle(now.mono))
        } else if let Some(writes) = &self.ledger.forwarded_writes {
            own_grant.deadline().or_now_if(!writes.is_idle())
        } else {
            Deadline::NEVER
        };
        of_role.or_now_if(!forwarder.is_idle())
    }
}
