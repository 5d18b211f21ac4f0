//! Distributes the key ring to every trusted member, in one encrypted envelope each.

use std::collections::BTreeMap;

use skein_auth::trust::ring::{self, KeyEnvelope, digest, json};
use skein_auth::trust::{KeyRing, Member, Role};
use skein_base::crypto::EncryptionKey;
use skein_base::ids::NodeId;
use skein_base::time::Now;
use skein_consensus::election;

use crate::Node;

use super::{Writes, with_prefix};

/// A register written after the summary is committed. Members persist a commit only with the next write, and until then
/// their disks hold the previous envelopes.
const ECHO_REGISTER: &str = "keys-echo";

impl Node {
    /// Returns the writes that distribute a changed ring to all trusted members except `without`.
    pub(super) fn distribute(&mut self, mut ring: KeyRing, without: Option<NodeId>) -> Writes {
        ring.serial += 1;
        let writes = self.envelope_writes(&ring, without);
        self.guard.ring = Some(ring.into());
        self.guard.rotation.changed();
        writes
    }

    /// Returns the writes that add a key to the ring and make it the encryption key, without waiting for unreachable
    /// members, because the old key is compromised.
    ///
    /// This takes two steps, because any prefix of the writes may be all that is committed. No member encrypts with the
    /// key before it is in the register of every member that could lead next.
    pub(super) fn replace_key_now(&mut self, now: Now, mut ring: KeyRing, without: Option<NodeId>) -> Writes {
        self.guard.add_key(&mut ring, now);
        let mut writes = self.distribute(ring.clone(), without);
        (ring.serial, ring.current) = (ring.serial + 1, ring.secret_keys.last().map(EncryptionKey::id));
        writes.extend(self.distribute(ring, without));
        writes
    }

    /// Returns the writes that bring the trusted members' envelopes in line with `ring`. The summary comes last.
    pub(super) fn envelope_writes(&self, ring: &KeyRing, without: Option<NodeId>) -> Writes {
        if ring.serial == 0 {
            return Writes::new();
        }
        let (registers, members, key) =
            (self.cluster.leadership.registers(), &self.cluster.peers.members, &self.guard.key);
        let mut stored: BTreeMap<_, _> = with_prefix(registers, ring::REGISTERS).collect();
        let (summary, ring_digest, mut writes) = (ring.summary(), digest(ring), Writes::new());
        for member in members.iter().filter(|member| Some(member.id) != without) {
            let name = KeyEnvelope::register(&member.id);
            let existing = stored.remove(&name);
            if member.role != Role::Worker
                && existing.and_then(KeyEnvelope::read).is_none_or(|existing| existing.digest != ring_digest)
            {
                let key_envelope = KeyEnvelope::encrypt(ring, ring_digest.clone(), key, &member.id);
                writes.push((name, key_envelope.map(|key_envelope| json(&key_envelope)).unwrap_or_default()));
            }
        }
        writes.extend(stored.into_keys().map(|name| (name.clone(), Vec::new())));
        let holds = |name: &str, value: &[u8]| registers.get(name).is_some_and(|register| register.value == value);
        let (echo, summary) = (summary.serial.to_string().into_bytes(), json(&summary));
        if !holds(ring::SUMMARY, &summary) {
            writes.push((ring::SUMMARY.into(), summary));
        } else if !holds(ECHO_REGISTER, &echo) {
            writes.push((ECHO_REGISTER.into(), echo));
        }
        writes
    }

    /// Proposes the key envelope for a new member, ahead of its membership record.
    pub(crate) fn propose_joiner_keys(&mut self, now: Now, record: &[u8]) {
        let (Ok(member), Some(ring)) = (Member::read(record), self.guard.ring.as_deref()) else { return };
        let key_envelope = KeyEnvelope::encrypt(ring, digest(ring), &self.guard.key, &member.id);
        if let Some(key_envelope) = key_envelope.filter(|_| member.role != Role::Worker) {
            let (id, key) = (self.cluster.leadership.next_proposal_id(), KeyEnvelope::register(&member.id));
            self.elect(now, election::Input::Propose { id, key, value: json(&key_envelope) });
        }
    }
}
