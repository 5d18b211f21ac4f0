//! Publishes the Lease registers in the store. On the leader, also migrates Lease documents to registers and deletes
//! Leases whose namespace is gone.

use std::time::Duration;

use skein_base::features::Feature;
use skein_base::time::Now;
use skein_consensus::election::Registers;
use skein_object::kinds;
use skein_state::store::{Author, Change, Precondition};

use crate::Node;
use crate::cluster::Cluster;
use crate::ledger::Ledger;

use super::propose::LeaseRequester;
use super::record::{
    LeaseWrite, MAX_LEASE_BYTES, REGISTERS, Record, Version, key_of, register_of, split_register, uid_of, version_of,
};

/// Interval between the leader's maintenance passes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

impl Cluster {
    /// Publishes all Leases in the registers loaded from disk.
    pub fn publish_all_leases(&mut self, now: Now, ledger: &mut Ledger) {
        let all = self.leadership.registers().clone();
        self.publish_leases(now, ledger, &all);
        self.withhold_marked_leases(ledger);
    }

    /// Publishes the Leases in `registers` to the store.
    pub(in crate::cluster) fn publish_leases(&mut self, now: Now, ledger: &mut Ledger, registers: &Registers) {
        let leases = registers.range(REGISTERS.to_owned()..).take_while(|(key, _)| key.starts_with(REGISTERS));
        for (name, register) in leases {
            let read = Record::read(&register.value);
            self.leases.renewals.on_durable_write(
                now.mono,
                name,
                read.as_ref().filter(|_| self.leadership.is_leader()),
            );
            let found = read.as_ref().and_then(|(record, object)| Some((record, key_of(object)?, uid_of(object)?)));
            match found {
                Some((record, key, uid)) if register_of(&key) == *name => {
                    let version = Version { uid, number: record.version };
                    self.leases.published.insert(name.clone(), (key.clone(), version));
                    ledger.store.publish_decided(now, &key, read.as_ref().map(|(_, object)| object));
                }
                _ => {
                    if let Some((key, _)) = self.leases.published.remove(name) {
                        ledger.store.publish_decided(now, &key, None);
                    }
                }
            }
        }
    }
}

impl Node {
    /// Repeats unanswered messages, and runs the leader's maintenance if it is due.
    pub(crate) fn maintain_leases(&mut self, now: Now) {
        self.advance_renewals(now);
        self.refresh_outdated_leases(now);
        if !self.cluster.leadership.is_leader()
            || now.mono < self.cluster.leases.next_check
            || !self.may_use(Feature::Leases)
        {
            return;
        }
        self.cluster.leases.next_check = now.mono + MAINTENANCE_INTERVAL;
        self.maintain_renewals(now);
        self.migrate_leases(now);
        self.delete_orphaned_leases(now);
        self.compact_registers(now);
    }

    /// Migrates Lease documents to registers, and removes documents that already have one.
    fn migrate_leases(&mut self, now: Now) {
        let documents = self
            .ledger
            .store
            .snapshot()
            .list(&kinds::LEASE, None)
            .filter(|entry| self.ledger.store.has_document(&entry.key));
        let documents: Vec<_> = documents.cloned().collect();
        for entry in documents {
            let key = entry.key.clone();
            let register = register_of(&key);
            if self.cluster.leases.published.contains_key(&register) {
                // The register owns the name, whatever the document's UID.
                let change = Change::Remove { key: key.clone(), when: Precondition::default() };
                if let Err(rejected) = self.ledger.write(now, Author::Leader, change) {
                    tracing::debug!(%key, %rejected, "failed to remove a migrated Lease document; will retry");
                }
                continue;
            }
            let mut object = entry.value();
            if let Some(meta) = object["metadata"].as_object_mut() {
                meta.remove("resourceVersion");
            }
            let record = Record::new(&object, 1, self.ledger.store.namespace_uid(&key));
            if record.object.len() > MAX_LEASE_BYTES {
                tracing::warn!(%key, "failed to migrate a Lease of {} bytes to a register: the limit is {MAX_LEASE_BYTES}", record.object.len());
                continue;
            }
            let write = LeaseWrite { register, expected: None, record: Some(record.to_bytes()) };
            self.submit_lease_write(now, LeaseRequester::Internal, write);
        }
    }

    /// Deletes Leases that were created while their namespace was being deleted.
    fn delete_orphaned_leases(&mut self, now: Now) {
        let registers = self.cluster.leadership.registers().range(REGISTERS.to_owned()..);
        let leases = registers.take_while(|(key, _)| key.starts_with(REGISTERS));
        // `kube-system` is never deleted, and holds thousands of volume bindings.
        let leases = leases.filter(|(key, _)| split_register(key).0 != "kube-system");
        let orphaned = |value: &[u8]| {
            let namespace = Record::read(value).and_then(|(record, _)| record.namespace_uid());
            namespace.is_some_and(|namespace| self.ledger.store.snapshot().is_gone(namespace))
        };
        let orphaned = leases.filter(|(_, register)| orphaned(&register.value));
        let orphaned: Vec<_> = orphaned.map(|(key, _)| (key.clone(), version_of(self.current_lease(key)))).collect();
        for (register, expected) in orphaned {
            self.submit_lease_write(now, LeaseRequester::Internal, LeaseWrite { register, expected, record: None });
        }
    }
}
