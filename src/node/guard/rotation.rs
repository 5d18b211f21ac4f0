//! Rotation of the encryption key for Secrets, and encryption of Secrets stored before the first key existed.
//!
//! ```text
//! distribute a new key -> encrypt with it -> each Secret carries its former key -> drop that key and rewrite the WALs
//! ```
//!
//! Each step waits until every trusted member has synced since the previous one. An absent member may have written
//! Secrets under the former key, and may one day be the only member left. The new key is used immediately only after a
//! member is lost (`Node::replace_key_now`).

use std::time::Duration;

use skein_auth::trust::KeyRing;
use skein_base::crypto::{EncryptionKey, KeyId};
use skein_base::features::Feature;
use skein_base::ids::{NodeId, Uid};
use skein_base::time::{Mono, Now};
use skein_state::store::SecretTask;

use crate::Node;
use crate::sleep::Deadline;

use super::Guard;

/// Age at which a key is rotated.
const KEY_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Interval between passes over all Secrets when no work is known to be due.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// Number of Secrets processed per tick. One Secret may be a megabyte.
const SECRETS_PER_TICK: usize = 8;

/// Progress of the key rotation.
#[derive(Default)]
pub(super) struct KeyRotation {
    /// The time after which members must have synced. `None` means the time of the next check.
    since: Option<Mono>,
    /// The Secrets remaining in this pass, and whether none so far needed work.
    pass: Option<(Vec<Uid>, bool)>,
    /// Start time of the next pass, and the number of consecutive passes that found work.
    next: Mono,
    passes: u32,
    /// Whether the last pass looked for plaintext annotations.
    with_annotations: bool,
    /// The newest key and its ID, which is a hash and is needed on every tick.
    newest: Option<(EncryptionKey, KeyId)>,
}

impl KeyRotation {
    pub fn restart(&mut self, now: Mono) {
        *self = Self { next: now, ..Self::default() };
    }

    /// Resets the progress after the ring has changed.
    pub fn changed(&mut self) {
        *self = Self::default();
    }

    fn id_of(&mut self, newest: &EncryptionKey) -> &KeyId {
        self.newest.take_if(|(key, _)| key != newest);
        &self.newest.get_or_insert_with(|| (*newest, newest.id())).1
    }

    /// Returns the time of the next pass, or at which the key or a former CA expires.
    pub fn deadline(&self, now: Now, ring: &KeyRing) -> Deadline {
        let former = ring.ca.iter().flat_map(|(ca_bundle, _)| &ca_bundle.former);
        let expiry = former.map(|(_, until)| *until).fold(ring.since + KEY_LIFETIME, Ord::min);
        let is_rotating =
            ring.secret_keys.len() != 1 || ring.current.as_ref() != self.newest.as_ref().map(|(_, id)| id);
        Deadline(self.next.min(now.mono + expiry.since(now.wall))).or_now_if(is_rotating || self.pass.is_some())
    }
}

impl Guard {
    /// Adds a new key to `ring`.
    pub(super) fn add_key(&mut self, ring: &mut KeyRing, now: Now) {
        ring.secret_keys.push(self.key_seed.derive("a key"));
        ring.since = now.wall;
        // Ratchet the seed, so that later memory contents cannot reveal this key.
        self.key_seed = self.key_seed.derive("the next");
    }
}

impl Node {
    /// Runs the next step of the rotation. Returns the new ring if it should change.
    pub(super) fn next_rotation_step(&mut self, now: Now, ring: &KeyRing) -> Option<KeyRing> {
        let is_expired = |(_, until): &(String, _)| *until <= now.wall;
        if ring.ca.as_ref().is_some_and(|(ca_bundle, _)| ca_bundle.former.iter().any(is_expired)) {
            let mut ring = ring.clone();
            ring.ca.as_mut()?.0.former.retain(|former| !is_expired(former));
            return Some(ring);
        }
        let is_due = ring.secret_keys.len() == 1 && now.wall >= ring.since + KEY_LIFETIME;
        let Some(newest) = ring.secret_keys.last().filter(|_| !is_due) else {
            let mut ring = ring.clone();
            self.guard.add_key(&mut ring, now);
            return Some(ring);
        };
        if ring.current.as_ref() == Some(self.guard.rotation.id_of(newest)) {
            return self.scan_secrets(now, ring);
        }
        self.all_trusted_synced(now).then(|| KeyRing { current: Some(newest.id()), ..ring.clone() })
    }

    fn scan_secrets(&mut self, now: Now, ring: &KeyRing) -> Option<KeyRing> {
        if self.may_use(Feature::PaddedSecrets) && !self.guard.rotation.with_annotations {
            self.guard.rotation = KeyRotation { with_annotations: true, ..KeyRotation::default() };
        }
        if self.guard.rotation.pass.is_none() && now.mono < self.guard.rotation.next {
            return None;
        }
        // With a single key, only plaintext Secrets need work, and looking for them involves no other member.
        let is_rotating = ring.secret_keys.len() > 1;
        if is_rotating && (!self.all_trusted_synced(now) || self.has_writes_under_former_key(ring.current.as_ref())) {
            return None;
        }
        let mut ring = ring.clone();
        let (mut remaining, mut is_clean) =
            self.guard.rotation.pass.take().unwrap_or_else(|| (self.ledger.store.secrets(), true));
        for uid in remaining.split_off(remaining.len().saturating_sub(SECRETS_PER_TICK)) {
            match self.ledger.store.secret_task(uid) {
                None => continue,
                // The write-ahead logs are rewritten only when a key is dropped.
                Some(SecretTask::Encrypt | SecretTask::Compact) if !is_rotating => {
                    self.guard.add_key(&mut ring, now);
                    return Some(ring);
                }
                Some(_) => self.ledger.store.maintain_secret(now, self.ledger.term, uid),
            }
            is_clean = false;
        }
        let rotation = &mut self.guard.rotation;
        if !remaining.is_empty() {
            rotation.pass = Some((remaining, is_clean));
            return None;
        }
        rotation.passes = if is_clean { 0 } else { rotation.passes + 1 };
        let backoff = Duration::from_millis(100 << rotation.passes.min(16));
        (rotation.since, rotation.next) =
            (None, now.mono + if is_clean { SCAN_INTERVAL } else { backoff.min(SCAN_INTERVAL) });
        ring.secret_keys.drain(..ring.secret_keys.len() - 1);
        (is_clean && is_rotating).then_some(ring)
    }

    /// Returns whether this node has everything that each trusted member held after the last step. Requests
    /// anti-entropy with those that are behind.
    fn all_trusted_synced(&mut self, now: Now) -> bool {
        let (me, since) = (self.ledger.store.node_id(), *self.guard.rotation.since.get_or_insert(now.mono));
        let peers = &self.cluster.peers;
        let others: Vec<NodeId> = peers.members.trusted().map(|member| member.id).filter(|id| *id != me).collect();
        if !others.iter().all(|id| peers.is_alive(id)) || !self.is_complete() {
            return false;
        }
        let unsynced = peers.unsynced_since(since);
        let behind: Vec<_> = others.into_iter().filter(|id| unsynced.contains(id) || !peers.is_synced(id)).collect();
        behind.iter().for_each(|peer| self.cluster.exchange_soon(now, &mut self.ledger, *peer));
        behind.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_id_follows_the_key() {
        let mut rotation = KeyRotation::default();
        for key in [1, 1, 2, 1].map(|byte| EncryptionKey([byte; 32])) {
            assert_eq!(*rotation.id_of(&key), key.id());
        }
    }
}
