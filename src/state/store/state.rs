//! The [`Store`] struct, its configuration and its basic lookups.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use ipnet::Ipv4Net;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use sha2::{Digest, Sha256};

use skein_base::ids::{NodeId, PersistId, Revision, Uid};
use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_packed::Packed;

use super::change::{Allocations, Committed, Precondition, PreparedWrites, QuorumObjects, Rejected};
use super::conflicts::{Notices, Unresolved};
use super::document::{Actor, Cache, ListKeys, Shape};
use super::epoch::EpochState;
use super::intake::{Quarantine, WaitQueue};
use super::parts::{HybridClock, NameIndex, Object, ObjectPacker, Register, observation, render};
use super::peers::{Index, PendingNews};
use super::record::{Draft, Outbox, RecordWriter};
use super::secrets::SecretKeys;
use super::tombstones::{GcState, Manifests, Tombstones};
use super::view::{Entry, Ephemerals, Projections, PublishQueue, Reachability, Revisions, Snapshot};

/// The node-specific settings of a store.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node.
    pub node: NodeId,
    /// The node's key, which signs every record.
    pub key: SigningKey,
    /// The node's tag: the low bits of its revisions.
    pub tag: u16,
    /// The number of this run. It increases with every start of the agent.
    pub incarnation: u64,
    /// The seed for the store's random number generator.
    pub seed: [u8; 32],
    /// The range for ClusterIPs.
    pub service_range: Ipv4Net,
    /// The range for NodePorts.
    pub node_ports: RangeInclusive<u16>,
    /// ClusterIPs that are assigned only on explicit request.
    pub reserved_addresses: Vec<Ipv4Addr>,
    /// The schema's list keys.
    pub list_keys: ListKeys,
}

/// Identifies a change whose response is returned once it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// The immediate outcome of a change.
#[derive(Clone, Debug, PartialEq)]
pub enum Receipt {
    /// The object already had the requested state. No record or revision was created.
    Unchanged(Committed),
    /// The change was accepted. [`Store::persisted`] returns its response.
    Pending(Ticket),
    /// The change was published immediately, because it is an observation or is never persisted.
    Published(Committed),
}

/// A batch of records to append to the WAL.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The batch's id.
    pub id: PersistId,
    /// The records, in order.
    pub records: Vec<Vec<u8>>,
    /// Whether a caller is waiting for the batch.
    pub urgent: bool,
}

/// Records written by this node, to be broadcast to peers.
#[derive(Clone, Debug)]
pub struct News {
    /// The batch that must be durable first, or `None` to send immediately (as for observations and Events).
    pub after: Option<PersistId>,
    /// The records, in an order in which they can be merged.
    pub records: Vec<super::record::Verified>,
}

/// One node's replica of the cluster state.
///
/// Each field belongs to one submodule, which alone knows its internals. `tests/imports/main.rs` lists which other
/// submodules may use it.
#[derive(Debug)]
pub struct Store {
    pub(super) list_keys: ListKeys,
    random: StdRng,
    /// The time of the last call.
    pub(super) now: Now,
    /// Records from a newer version that were found on disk. They are preserved but not interpreted.
    pub(super) unknown_records: Vec<Arc<[u8]>>,

    // Owned by `parts` and `document`.
    pub(super) objects: BTreeMap<Uid, Box<Object>>,
    pub(super) names: NameIndex,
    pub(super) packer: ObjectPacker,
    pub(super) clock: HybridClock,
    pub(super) documents: Cache,

    // Owned by `record`.
    pub(super) record_writer: RecordWriter,
    pub(super) outbox: Outbox,

    // Owned by `change`.
    pub(super) allocations: Allocations,
    pub(super) decided: QuorumObjects,
    pub(super) prepared: PreparedWrites,

    // Owned by `intake`.
    pub(super) waiting: WaitQueue,
    /// Records that are validly signed but invalid.
    pub(super) quarantine: Quarantine,

    // Owned by `epoch`.
    pub(super) epochs: EpochState,

    // Owned by `conflicts`.
    pub(super) unresolved: Unresolved,
    pub(super) notices: Notices,

    // Owned by `tombstones`.
    pub(super) tombstones: Tombstones,
    /// The state of tombstone garbage collection.
    pub(super) batches: GcState,
    pub(super) manifests: Manifests,

    // Owned by `peers`.
    /// Records waiting to be broadcast.
    pub(super) news: PendingNews,
    /// The records that peers should have.
    pub(super) held: Index,

    // Owned by `secrets`.
    pub(super) keys: SecretKeys,
    /// Whether this node is a worker, from which peers accept only observations and Events.
    pub(super) is_worker: bool,
    // Owned by `view`.
    pub(super) snapshot: Snapshot,
    pub(super) revisions: Revisions,
    pub(super) publish_queue: PublishQueue,
    pub(super) ephemerals: Ephemerals,
    pub(super) projections: Projections,
    /// The reachability of nodes.
    pub(super) reachability: Reachability,
}

impl Store {
    pub(super) fn empty(config: Config, now: Now, revisions: Revisions) -> Self {
        Self {
            list_keys: config.list_keys,
            random: StdRng::from_seed(seed(&config)),
            record_writer: RecordWriter::new(config.node, config.incarnation, config.key),
            snapshot: Snapshot::starting_at(revisions.last()),
            revisions,
            now,
            clock: HybridClock::default(),
            objects: BTreeMap::new(),
            packer: ObjectPacker::default(),
            names: NameIndex::default(),
            tombstones: Tombstones::default(),
            batches: GcState::default(),
            manifests: Manifests::default(),
            allocations: Allocations::new(config.service_range, config.node_ports, config.reserved_addresses),
            documents: Cache::default(),
            ephemerals: Ephemerals::default(),
            projections: Projections::default(),
            decided: QuorumObjects::default(),
            prepared: PreparedWrites::default(),
            reachability: Reachability::default(),
            waiting: WaitQueue::default(),
            quarantine: Quarantine::default(),
            epochs: EpochState::default(),
            unknown_records: Vec::new(),
            outbox: Outbox::default(),
            news: PendingNews::default(),
            notices: Notices::default(),
            held: Index::default(),
            unresolved: Unresolved::new(now.mono),
            publish_queue: PublishQueue::default(),
            keys: SecretKeys::default(),
            is_worker: false,
        }
    }

    /// Returns the id of the node that owns this store.
    pub fn node_id(&self) -> NodeId {
        self.record_writer.node
    }

    /// Returns the currently published state of the cluster.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns an object's key and, for a bound pod, its node. Includes changes that are not durable yet.
    pub fn subject(&self, uid: Uid) -> Option<(&Key, Option<String>)> {
        let parts = &self.objects.get(&uid)?.working;
        // A published entry has its node parsed already.
        let published = self.snapshot.by_uid(uid).and_then(|entry| entry.node.clone());
        Some((&parts.birth.key, published.or_else(|| Some(parts.binding(&parts.intent())?.0))))
    }

    /// Returns whether an object is known to have been deleted.
    pub fn is_deleted(&self, uid: Uid) -> bool {
        self.tombstones.has(uid) || self.batches.is_collected(uid)
    }

    /// Returns the number of peer records that are waiting for their dependencies.
    pub fn waiting(&self) -> usize {
        self.waiting.count()
    }

    pub(super) fn observation_record(&self, uid: Uid, register: &Register) -> Packed {
        let stamp = register.stamp;
        register.record().cloned().unwrap_or_else(|| {
            let slot = super::parts::Slot::Observation;
            self.record_writer
                .write_as(stamp.minor, Draft::Register(uid, slot, (stamp.major, stamp.minor), &register.value()))
                .into()
        })
    }

    /// Switches to a new run number for all further records and document changes.
    pub(super) fn begin_run(&mut self, incarnation: u64) {
        self.record_writer.incarnation = incarnation;
    }

    /// Returns this run's Automerge actor.
    pub(super) fn actor(&self) -> Actor {
        Actor::new(self.record_writer.node, self.record_writer.incarnation)
    }

    /// Expires old Events, and evicts the cached state of objects that are no longer being written.
    pub fn tick(&mut self, now: Now) {
        self.advance(now);
        self.expire();
        self.documents.tick(now.mono);
        self.epochs.keep_images_if(|uid| self.documents.has(uid));
    }

    /// Updates the store's current time.
    pub(super) fn advance(&mut self, now: Now) {
        self.now = now;
    }

    /// Returns the uid for a new object: the one that its creator generated if that is a random uid and unused,
    /// otherwise a new one.
    pub(super) fn fresh_uid(&mut self, object: &Value) -> Uid {
        let requested: Option<Uid> = object["metadata"]["uid"].as_str().and_then(|uid| uid.parse().ok());
        requested.filter(|uid| Uid::random(uid.0) == *uid && self.is_free(*uid)).unwrap_or_else(|| self.random_uid())
    }

    pub(super) fn random_uid(&mut self) -> Uid {
        loop {
            let mut bytes = [0; 16];
            self.random.fill_bytes(&mut bytes);
            let uid = Uid::random(bytes);
            if self.is_free(uid) {
                return uid;
            }
        }
    }

    fn is_free(&self, uid: Uid) -> bool {
        !self.objects.contains_key(&uid) && !self.tombstones.has(uid) && !self.batches.is_collected(uid)
    }

    pub(super) fn shape(&self, key: &Key) -> Shape {
        Shape { kind: key.kind, list_keys: self.list_keys }
    }

    pub(super) fn object(&self, uid: Uid) -> Option<&Object> {
        self.objects.get(&uid).map(Box::as_ref)
    }

    /// Returns the object that holds a name, including changes that are not durable yet.
    pub(super) fn holder(&self, key: &Key) -> Option<(Uid, &Object)> {
        let uids = self.names.of(key);
        let alive = uids.filter_map(|uid| Some((uid, self.object(uid)?))).filter(|(_, o)| !o.working.gone);
        alive.min_by_key(|(uid, object)| object.seniority(*uid))
    }

    /// Returns the target object of a change, after checking the precondition.
    pub(super) fn find(&self, key: &Key, when: &Precondition) -> Result<(Uid, &Object), Rejected> {
        let Some((uid, object)) = self.holder(key) else {
            let projected =
                self.projections.has(key) || super::class::of_object(key, None) == super::class::Class::Projection;
            let key = key.clone();
            return Err(if projected { Rejected::Projection { key } } else { Rejected::NotFound { key } });
        };
        self.check(key, uid, object.pending > 0, when)?;
        Ok((uid, object))
    }

    /// Checks a precondition against the object `uid`. `pending` is whether an unpublished write outdates it.
    pub(super) fn check(&self, key: &Key, uid: Uid, pending: bool, when: &Precondition) -> Result<(), Rejected> {
        if let Some(given) = when.uid.filter(|given| *given != uid) {
            return Err(Rejected::UidMismatch { key: key.clone(), given, found: uid });
        }
        if let Some(revision) = when.revision {
            let published = self.snapshot.get(key).filter(|entry| entry.uid == uid);
            if pending || published.is_none_or(|entry| entry.revision != revision) {
                return Err(Rejected::Stale { key: key.clone() });
            }
        }
        Ok(())
    }

    /// Returns the uid of the namespace for a new object, failing if the namespace is missing or terminating.
    pub(super) fn namespace_for(&self, key: &Key) -> Result<Option<Uid>, Rejected> {
        if !key.kind.namespaced {
            return Ok(None);
        }
        let namespace = key.namespace.clone();
        match self.holder(&Key::cluster(&kinds::NAMESPACE, &*namespace)) {
            None => Err(Rejected::NoNamespace { key: key.clone(), namespace }),
            Some((_, object)) if object.working.mark.is_some() => {
                Err(Rejected::NamespaceTerminating { key: key.clone(), namespace })
            }
            Some((uid, _)) => Ok(Some(uid)),
        }
    }

    /// Returns an object as published, or as it would be published if it were not hidden.
    pub(super) fn committed(&self, key: &Key, uid: Uid) -> Option<Committed> {
        if let Some(entry) = self.snapshot.get(key).filter(|entry| entry.uid == uid) {
            return Some(Committed { entry: Arc::clone(entry), removed: false });
        }
        let object = self.objects.get(&uid)?;
        let value = self.decrypted(&object.working, render(uid, &object.working, observation(object)));
        let value = self.reachability.project(key, value);
        let entry = entry_of(key, self.snapshot.revision(), value);
        Some(Committed { entry, removed: object.working.gone })
    }
}

/// Derives the RNG seed, so that each run draws different numbers even from the same configured seed.
fn seed(config: &Config) -> [u8; 32] {
    let hash = Sha256::new_with_prefix(config.seed).chain_update(config.node.0);
    hash.chain_update(config.incarnation.to_be_bytes()).finalize().into()
}

/// Sets an object's `resourceVersion` and builds its snapshot entry.
pub(super) fn entry_of(key: &Key, revision: Revision, mut object: Value) -> Arc<Entry> {
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    Arc::new(Entry::of(key.clone(), revision, &object))
}

/// Removes an object's `resourceVersion`.
pub(super) fn without_revision(mut object: Value) -> Value {
    if let Some(meta) = object["metadata"].as_object_mut() {
        meta.remove("resourceVersion");
    }
    object
}
