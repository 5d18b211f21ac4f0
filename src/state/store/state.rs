//! The store itself: what it holds, how it is asked.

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

use super::change::{Allocations, Committed, Decided, Precondition, Rejected};
use super::conflicts::{Disorder, Notices};
use super::document::{Actor, Cache, ListKeys, Shape};
use super::epoch::Pending;
use super::intake::{Quarantine, Waiting};
use super::parts::{HybridClock, Names, Object, Register, observation, render};
use super::peers::{Index, Untold};
use super::record::{Draft, Outbox, Scribe};
use super::secrets::Keys;
use super::tombstones::{Batches, Manifests, Tombstones};
use super::view::{Entry, Ephemerals, Projections, Revisions, Sights, Snapshot, Steps};

/// What a store has to know of its node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node.
    pub node: NodeId,
    /// Its key, which signs every record.
    pub key: SigningKey,
    /// The node's tag: the low bits of its revisions.
    pub tag: u16,
    /// Higher at every start of the agent.
    pub incarnation: u64,
    /// Where its randomness comes from.
    pub seed: [u8; 32],
    /// ClusterIPs come from here.
    pub service_range: Ipv4Net,
    /// NodePorts come from here.
    pub node_ports: RangeInclusive<u16>,
    /// ClusterIPs given only to Services that ask for them.
    pub reserved_addresses: Vec<Ipv4Addr>,
    /// The schema's list keys.
    pub list_keys: ListKeys,
}

/// Stands for a change whose answer is due when it is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What became of a change.
#[derive(Clone, Debug, PartialEq)]
pub enum Receipt {
    /// All is as it was asked for already: no record, no revision.
    Unchanged(Committed),
    /// Made; [`Store::persisted`] brings the answer.
    Pending(Ticket),
    /// Made and shown: an observation, or something that never goes to disk.
    Shown(Committed),
}

/// Records for the disk, in this order.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The batch.
    pub id: PersistId,
    /// What to append.
    pub records: Vec<Vec<u8>>,
    /// Whether somebody waits for it.
    pub urgent: bool,
}

/// Records of this node that peers are to be told.
#[derive(Clone, Debug)]
pub struct News {
    /// The batch that must be durable first; `None`: tell at once (observations and Events).
    pub after: Option<PersistId>,
    /// The records, in an order in which they can be merged.
    pub records: Vec<super::record::Verified>,
}

/// The replicated cluster state of one node.
///
/// Each part belongs to a folder, which alone knows its insides. Which other folders may name it stands in `tests/imports.rs`.
#[derive(Debug)]
pub struct Store {
    pub(super) list_keys: ListKeys,
    random: StdRng,
    /// The moment of the last call.
    pub(super) now: Now,
    /// Records of a newer version found on disk: kept, not understood.
    pub(super) strangers: Vec<Arc<[u8]>>,

    // Of `parts` and `document`.
    pub(super) objects: BTreeMap<Uid, Object>,
    pub(super) names: Names,
    pub(super) clock: HybridClock,
    pub(super) documents: Cache,

    // Of `record`.
    pub(super) scribe: Scribe,
    pub(super) outbox: Outbox,

    // Of `change`.
    pub(super) allocations: Allocations,
    pub(super) decided: Decided,

    // Of `intake`.
    pub(super) waiting: Waiting,
    /// What members have signed and nobody can take.
    pub(super) quarantine: Quarantine,

    // Of `epoch`.
    pub(super) epochs: Pending,

    // Of `conflicts`.
    pub(super) disorder: Disorder,
    pub(super) notices: Notices,

    // Of `tombstones`.
    pub(super) tombstones: Tombstones,
    /// How tombstones are collected.
    pub(super) batches: Batches,
    pub(super) manifests: Manifests,

    // Of `peers`.
    /// What peers are to be told.
    pub(super) news: Untold,
    /// The records that peers should have.
    pub(super) held: Index,

    // Of `secrets`.
    pub(super) keys: Keys,
    /// Whether others take nothing from this node but observations and Events.
    pub(super) is_worker: bool,
    // Of `view`.
    pub(super) snapshot: Snapshot,
    pub(super) revisions: Revisions,
    pub(super) steps: Steps,
    pub(super) ephemerals: Ephemerals,
    pub(super) projections: Projections,
    /// How nodes are.
    pub(super) sights: Sights,
}

impl Store {
    pub(super) fn empty(config: Config, now: Now, revisions: Revisions) -> Self {
        Self {
            list_keys: config.list_keys,
            random: StdRng::from_seed(seed(&config)),
            scribe: Scribe::new(config.node, config.incarnation, config.key),
            snapshot: Snapshot::starting_at(revisions.last()),
            revisions,
            now,
            clock: HybridClock::default(),
            objects: BTreeMap::new(),
            names: Names::default(),
            tombstones: Tombstones::default(),
            batches: Batches::default(),
            manifests: Manifests::default(),
            allocations: Allocations::new(config.service_range, config.node_ports, config.reserved_addresses),
            documents: Cache::default(),
            ephemerals: Ephemerals::default(),
            projections: Projections::default(),
            decided: Decided::default(),
            sights: Sights::default(),
            waiting: Waiting::default(),
            quarantine: Quarantine::default(),
            epochs: Pending::default(),
            strangers: Vec::new(),
            outbox: Outbox::default(),
            news: Untold::default(),
            notices: Notices::default(),
            held: Index::default(),
            disorder: Disorder::new(now.mono),
            steps: Steps::default(),
            keys: Keys::default(),
            is_worker: false,
        }
    }

    /// Returns the node whose store it is.
    pub fn node_id(&self) -> NodeId {
        self.scribe.node
    }

    /// Returns the cluster as it is shown now.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns the name of an object, and the node that it is bound to if it is a pod. What is not durable yet counts.
    pub fn subject(&self, uid: Uid) -> Option<(&Key, Option<String>)> {
        let parts = &self.objects.get(&uid)?.working;
        // Who is shown has been read already.
        let shown = self.snapshot.by_uid(uid).and_then(|entry| entry.node.clone());
        Some((&parts.birth.key, shown.or_else(|| Some(parts.binding(&parts.intent())?.0))))
    }

    /// Tells whether an object is known to have ended.
    pub fn has_ended(&self, uid: Uid) -> bool {
        self.tombstones.has(uid) || self.batches.is_collected(uid)
    }

    /// Tells how many records of peers wait for what they build on.
    pub fn waiting(&self) -> usize {
        self.waiting.count()
    }

    pub(super) fn observation_record(&self, uid: Uid, register: &Register) -> Arc<[u8]> {
        let stamp = register.stamp;
        register.record.clone().unwrap_or_else(|| {
            let slot = super::parts::Slot::Observation;
            self.scribe.write_as(stamp.minor, Draft::Register(uid, slot, (stamp.major, stamp.minor), register.value()))
        })
    }

    /// Has this node write under another run's number from now on, in records as in documents.
    pub(super) fn begin_run(&mut self, incarnation: u64) {
        self.scribe.incarnation = incarnation;
    }

    /// Returns who this run of the node is in documents.
    pub(super) fn actor(&self) -> Actor {
        Actor::new(self.scribe.node, self.scribe.incarnation)
    }

    /// Lets time pass: old Events go, and what is kept ready for objects that nobody writes any more.
    pub fn tick(&mut self, now: Now) {
        self.advance(now);
        self.expire();
        self.documents.tick(now.mono);
        self.epochs.keep_images_if(|uid| self.documents.has(uid));
    }

    /// Notes that time has passed.
    pub(super) fn advance(&mut self, now: Now) {
        self.now = now;
    }

    /// Returns the uid of a new object: the random one that whoever makes it has drawn, if nothing ever had it, or another.
    pub(super) fn fresh_uid(&mut self, object: &Value) -> Uid {
        let drawn: Option<Uid> = object["metadata"]["uid"].as_str().and_then(|uid| uid.parse().ok());
        drawn.filter(|uid| Uid::random(uid.0) == *uid && self.is_free(*uid)).unwrap_or_else(|| self.random_uid())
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

    /// Finds the object that has a name, what is not durable yet counted.
    pub(super) fn holder(&self, key: &Key) -> Option<(Uid, &Object)> {
        let uids = self.names.of(key);
        let alive = uids.filter_map(|uid| Some((uid, self.objects.get(&uid)?))).filter(|(_, o)| !o.working.gone);
        alive.min_by_key(|(uid, object)| object.seniority(*uid))
    }

    /// Finds the object that a change is about.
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

    /// Checks a precondition against the object `uid`, of which something is `pending` or not.
    pub(super) fn check(&self, key: &Key, uid: Uid, pending: bool, when: &Precondition) -> Result<(), Rejected> {
        if let Some(given) = when.uid.filter(|given| *given != uid) {
            return Err(Rejected::UidMismatch { key: key.clone(), given, found: uid });
        }
        if let Some(revision) = when.revision {
            let shown = self.snapshot.get(key).filter(|entry| entry.uid == uid);
            if pending || shown.is_none_or(|entry| entry.revision != revision) {
                return Err(Rejected::Stale { key: key.clone() });
            }
        }
        Ok(())
    }

    /// Finds the namespace that a new object would live in: its uid.
    pub(super) fn home(&self, key: &Key) -> Result<Option<Uid>, Rejected> {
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

    /// Returns an object as it is shown, or as it would be if something hides it.
    pub(super) fn committed(&self, key: &Key, uid: Uid) -> Option<Committed> {
        if let Some(entry) = self.snapshot.get(key).filter(|entry| entry.uid == uid) {
            return Some(Committed { entry: Arc::clone(entry), removed: false });
        }
        let object = self.objects.get(&uid)?;
        let value = self.opened(&object.working, render(uid, &object.working, observation(object)));
        let value = self.sights.project(key, value);
        let entry = entry_of(key, self.snapshot.revision(), value);
        Some(Committed { entry, removed: object.working.gone })
    }
}

/// A run draws other numbers than the one before it, also from the same seed.
fn seed(config: &Config) -> [u8; 32] {
    let hash = Sha256::new_with_prefix(config.seed).chain_update(config.node.0);
    hash.chain_update(config.incarnation.to_be_bytes()).finalize().into()
}

/// Makes the entry of an object, which gets its resourceVersion here.
pub(super) fn entry_of(key: &Key, revision: Revision, mut object: Value) -> Arc<Entry> {
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    Arc::new(Entry::of(key.clone(), revision, &object))
}

/// Takes an object's resourceVersion away.
pub(super) fn without_revision(mut object: Value) -> Value {
    if let Some(meta) = object["metadata"].as_object_mut() {
        meta.remove("resourceVersion");
    }
    object
}
