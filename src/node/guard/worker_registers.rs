//! Workers' key envelopes in quorum registers: written below [`Feature::KeyGrants`], deleted from that level on.
//!
//! Tenants control the size of these envelopes. So they never take the last of the capacity, one that does not fit
//! fails alone, and they are evicted when a removal, a rotation or a revocation needs the space.

use std::collections::{BTreeMap, BTreeSet};

use skein_auth::trust::ring::{KeyEnvelope, json};
use skein_auth::trust::{KeyRing, Member, grant};
use skein_base::features::Feature;
use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_consensus::election::{MAX_ALL, MAX_VALUE, REGISTER_OVERHEAD_BYTES, Registers};
use skein_object::{Key, kinds};

use crate::Node;

use super::Writes;
use super::granting::warning;

/// Capacity that workers' envelopes leave free for all other registers.
const RESERVE_BYTES: usize = 128 << 10;
/// Allowance for Lease writes that are proposed but not yet committed.
const IN_FLIGHT_BYTES: usize = 32 << 10;
/// Lower bound for a Secret's size in an envelope. Lets an oversized list be rejected without encrypting it.
const MIN_BYTES_PER_SECRET: usize = 64;

impl Node {
    /// Returns the writes that bring workers' registers up to date. Each may fail without affecting the others.
    pub(super) fn worker_registers(&mut self, now: Now, ring: &KeyRing) -> Writes {
        let (trust_state, registers, granting) =
            (self.trust_state(), self.cluster.leadership.registers(), &self.guard.granting);
        let (key_ids, mut used) = (ring.summary().key_ids, used(registers));
        let (mut writes, mut too_large) = (Writes::new(), Vec::new());
        for worker in trust_state.members.workers() {
            let name = KeyEnvelope::register(&worker.id);
            let old = registers.get(&name).map_or(&[][..], |register| register.value.as_slice());
            let wanted = if self.may_use(Feature::KeyGrants) {
                granting.has_migrated(&worker.id).then_some(const { &BTreeSet::new() })
            } else {
                granting.selection(&worker.id, &key_ids)
            };
            let Some(secrets) = wanted else { continue };
            if secrets.is_empty() {
                writes.extend((!old.is_empty()).then(|| (name, Vec::new())));
                continue;
            }
            // Leaders of older builds compute the same digest, and read the oldest key from its start.
            let digest =
                format!("{}{}", key_ids.first().map_or("", String::as_str), grant::digest_of(&key_ids, secrets));
            if KeyEnvelope::read(old).is_some_and(|old| old.digest == digest) {
                continue;
            }
            let value = (secrets.len() * MIN_BYTES_PER_SECRET <= MAX_VALUE)
                .then(|| KeyEnvelope::encrypt(&ring.grant(secrets), digest.clone(), &self.guard.key, &worker.id))
                .flatten()
                .map(|envelope| json(&envelope.with_secrets(secrets.clone())));
            let fits = |value: &Vec<u8>| {
                let reserve = if value.len() > old.len() { RESERVE_BYTES } else { 0 };
                value.len() <= MAX_VALUE && used + size(&name, value) + reserve <= MAX_ALL
            };
            match value.filter(fits) {
                Some(value) => {
                    used += size(&name, &value).saturating_sub(old.len());
                    writes.push((name, value));
                }
                None => too_large.push((worker, digest, secrets.len())),
            }
        }
        let warned = std::mem::take(&mut self.guard.oversized_envelopes);
        for (worker, digest, count) in too_large {
            if warned.get(&worker.id) != Some(&digest) {
                self.warn_registers_full(now, worker, &format!("the keys of the {count} Secrets"));
            }
            self.guard.oversized_envelopes.insert(worker.id, digest);
        }
        writes
    }

    /// Prepends as many deletions of workers' envelopes to `writes` as these need to fit.
    pub(super) fn with_evictions(&mut self, now: Now, writes: Writes) -> Writes {
        if writes.is_empty() {
            return writes;
        }
        let trust_state = self.trust_state();
        let workers: BTreeMap<String, &Member> =
            trust_state.members.workers().map(|worker| (KeyEnvelope::register(&worker.id), worker)).into_map();
        let evicted = evictions(self.cluster.leadership.registers(), workers.keys(), &writes);
        for worker in evicted.iter().filter_map(|name| workers.get(name)) {
            self.log_register(now, worker);
            self.warn_registers_full(now, worker, "the keys of the Secrets");
        }
        evicted.into_iter().map(|name| (name, Vec::new())).chain(writes).collect()
    }

    fn warn_registers_full(&mut self, now: Now, worker: &Member, keys: &str) {
        let (name, level) = (&worker.name, Feature::KeyGrants.level());
        let message = format!(
            "{keys} that worker {name} needs do not fit into the quorum registers, so its pods may wait for them: \
             use fewer Secrets there, or upgrade all members to feature level {level}"
        );
        tracing::warn!("{message}");
        let node = Key::cluster(&kinds::NODE, name);
        if let Some(uid) = self.ledger.store.snapshot().get(&node).map(|node| node.uid) {
            self.ledger.note(now, &warning(node, uid, message));
        }
    }
}

/// Chooses the `envelopes` to delete so that `writes` fit: the largest first, and none if that would not be enough.
fn evictions<'a>(registers: &Registers, envelopes: impl Iterator<Item = &'a String>, writes: &Writes) -> Vec<String> {
    let mut sizes: BTreeMap<&String, usize> = BTreeMap::new();
    let (mut used, mut peak) = (used(registers), 0);
    for (name, value) in writes {
        // The election counts a new value in addition to the one that it replaces.
        used += size(name, value);
        peak = peak.max(used);
        let old = sizes.insert(name, size(name, value));
        used -= old.or_else(|| registers.get(name).map(|old| size(name, &old.value))).unwrap_or(0);
    }
    let mut envelopes: Vec<(usize, &String)> =
        envelopes.filter_map(|name| Some((registers.get(name)?.value.len(), name))).filter(|it| it.0 > 0).collect();
    if peak > MAX_ALL + envelopes.iter().map(|(bytes, _)| bytes).sum::<usize>() {
        return Vec::new();
    }
    envelopes.sort();
    let (mut missing, mut evicted) = ((peak + IN_FLIGHT_BYTES).saturating_sub(MAX_ALL), Vec::new());
    while missing > 0
        && let Some((bytes, name)) = envelopes.pop()
    {
        missing = missing.saturating_sub(bytes);
        evicted.push(name.clone());
    }
    evicted
}

fn used(registers: &Registers) -> usize {
    registers.iter().map(|(name, register)| size(name, &register.value)).sum()
}

fn size(name: &str, value: &[u8]) -> usize {
    REGISTER_OVERHEAD_BYTES + name.len() + value.len()
}

#[cfg(test)]
mod tests {
    use skein_consensus::election::{Register, Stamp};

    use super::*;

    #[test]
    fn largest_envelopes_are_evicted_only_when_needed() {
        let register = |bytes| Register { stamp: Stamp::default(), value: vec![0; bytes] };
        let mut registers: Registers = (0..20).map(|n| (format!("keys/{n}"), register(20_000 + n))).collect();
        let envelopes: Vec<String> = registers.keys().cloned().collect();
        let writes = vec![("keys".to_owned(), vec![0; 2_000]), ("member/a".to_owned(), vec![0; 500])];
        assert_eq!(evictions(&registers, envelopes.iter(), &writes), [""; 0]);

        registers.insert("other".into(), register(MAX_ALL - used(&registers) - 1_000));
        assert_eq!(evictions(&registers, envelopes.iter(), &writes), ["keys/19", "keys/18"]);
        assert_eq!(evictions(&registers, envelopes.iter(), &vec![("a".into(), vec![0; MAX_ALL])]), [""; 0]);
    }
}
