//! The *volume binding*: the record of a volume's claim and primary node.
//!
//! It is stored as a Lease in `kube-system`, because each Lease write is a compare-and-swap decided by a quorum of
//! voters.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_object::{Key, Selector, keys, kinds};

use crate::store::{Change, Entry, Snapshot};

use super::class::VolumeKind;
use super::disk::StorageNode;
use super::synchronous::SyncRecord;
use super::{Volume, create, delete, update};

const NAMESPACE: &str = "kube-system";
const PREFIX: &str = "skein-deed-";
/// The label that every binding has, with its kind.
pub const KIND_LABEL: &str = "deed";
const CLAIM: &str = "claim";
const TO: &str = "to";
const FORCED: &str = "forced";
const HANDED_OVER_BY: &str = "given-by";
const IN_SYNC: &str = "in-sync";
const SYNC_RECOVERY: &str = "sync-recovery";
const SYNC_SERIAL: &str = "sync-serial";
const SUCCEEDS: &str = "succeeds";

/// The quorum-decided state of one volume.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeBinding {
    /// The volume's name. The PersistentVolume may not exist yet.
    pub volume: String,
    /// The kind of volume.
    pub kind: VolumeKind,
    /// The UID of the bound claim.
    pub claim: Option<Uid>,
    /// The primary node.
    pub primary: String,
    /// The number of previous primaries. Each data directory belongs to one generation, so stale data is never mistaken
    /// for the volume.
    pub generation: u32,
    /// The target node of a pending move or failover.
    pub to: Option<String>,
    /// Whether the target takes over without a final sync (a failover).
    pub forced: bool,
    /// The previous primary, if it handed over all its data.
    pub handed_over_by: Option<String>,
    /// The state of its synchronous replica.
    pub sync: SyncRecord,
    /// The Lease that this binding was read from.
    pub entry: Option<Arc<Entry>>,
}

impl VolumeBinding {
    /// Creates a binding in generation 0.
    pub fn new(volume: &str, kind: VolumeKind, claim: Option<Uid>, primary: &str) -> Self {
        let (volume, primary) = (volume.to_owned(), primary.to_owned());
        let (to, handed_over_by, sync, entry) = Default::default();
        Self { volume, kind, claim, primary, generation: 0, to, forced: false, handed_over_by, sync, entry }
    }

    /// Looks up the binding of a volume.
    pub fn of(view: &Snapshot, volume: &str) -> Option<Self> {
        Self::read(view.get(&Self::key(volume))?)
    }

    /// Looks up the binding of a claim.
    pub fn of_claim(view: &Snapshot, claim: Uid) -> Option<Self> {
        Self::with(view, CLAIM, &claim.to_string()).next()
    }

    /// Lists the bindings whose primary or target is `node`.
    pub fn of_node(view: &Snapshot, node: &str) -> impl Iterator<Item = Self> {
        Self::with(view, keys::PRIMARY_NODE, node).chain(Self::with(view, TO, node))
    }

    /// Lists the bindings that name the replica on `node` as in sync.
    pub fn in_sync_on<'a>(view: &'a Snapshot, node: &str) -> impl Iterator<Item = Self> + use<'a> {
        Self::with(view, IN_SYNC, node)
    }

    fn with<'a>(view: &'a Snapshot, label: &str, value: &str) -> impl Iterator<Item = Self> + use<'a> {
        let found = view.selected(&kinds::LEASE, Some(NAMESPACE), &Selector::of_labels([(label, value)]));
        found.into_iter().filter_map(Self::read)
    }

    /// Counts all bindings.
    pub fn count(view: &Snapshot) -> usize {
        view.list(&kinds::LEASE, Some(NAMESPACE)).filter(|lease| Self::is_key(&lease.key)).count()
    }

    /// Returns the key of the claim that the binding in `lease` is for, or was for if the claim is deleted.
    pub fn claim_key(view: &Snapshot, lease: &Arc<Entry>) -> Option<Key> {
        let uid: Uid = lease.labels.get(CLAIM)?.parse().ok()?;
        if let Some(claim) = view.by_uid(uid).filter(|claim| *claim.key.kind == kinds::PERSISTENT_VOLUME_CLAIM) {
            return Some(claim.key.clone());
        }
        let volume = Volume::named(view, &Self::read(lease)?.volume)?;
        let field = |name: &str| volume.object["spec"]["claimRef"][name].as_str();
        Some(Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, field("namespace")?, field("name")?))
    }

    /// Returns whether `key` is the key of a binding.
    pub fn is_key(key: &Key) -> bool {
        *key.kind == kinds::LEASE && key.namespace == NAMESPACE && key.name.starts_with(PREFIX)
    }

    /// Returns the key of a volume's binding. The name is hashed, because it may be too long to take a prefix.
    pub fn key(volume: &str) -> Key {
        let hash = hex::encode(&Uid::derived(&[volume.as_bytes()]).0[..10]);
        Key::new(&kinds::LEASE, NAMESPACE, format!("{PREFIX}{hash}"))
    }

    /// Parses a Lease; `None` if it is not a binding.
    pub fn read(entry: &Arc<Entry>) -> Option<Self> {
        let label = |name: &str| entry.labels.get(name).cloned();
        let kind_label = label(KIND_LABEL).filter(|_| Self::is_key(&entry.key))?;
        let object = entry.shared_value();
        let spec = &object["spec"];
        Some(Self {
            volume: spec["holderIdentity"].as_str()?.to_owned(),
            kind: [VolumeKind::Local, VolumeKind::Nfs, VolumeKind::Foreign]
                .into_iter()
                .find(|candidate| candidate.label() == kind_label)?,
            claim: label(CLAIM).and_then(|uid| uid.parse().ok()),
            primary: label(keys::PRIMARY_NODE).unwrap_or_default(),
            generation: spec["leaseTransitions"].as_u64().unwrap_or_default().try_into().ok()?,
            to: label(TO),
            forced: label(FORCED).is_some(),
            handed_over_by: label(HANDED_OVER_BY),
            sync: SyncRecord {
                in_sync: label(IN_SYNC),
                recovery: label(SYNC_RECOVERY).and_then(|uid| uid.parse().ok()),
                serial: label(SYNC_SERIAL).and_then(|serial| serial.parse().ok()).unwrap_or(0),
                succeeds: label(SUCCEEDS),
            },
            entry: Some(Arc::clone(entry)),
        })
    }

    /// Returns whether the primary node is reachable and reports no fault of the volume.
    pub fn is_served(&self, view: &Snapshot) -> bool {
        StorageNode::of(view, &self.primary)
            .is_some_and(|it| it.can_take_volumes() && !it.lists_as_damaged(&self.volume))
    }

    /// Returns the change that stores the binding, on condition that it is unchanged since it was read.
    pub fn write(&self) -> Change {
        let labels = [
            (KIND_LABEL, Some(self.kind.label().to_owned())),
            (CLAIM, self.claim.map(|uid| uid.to_string())),
            (keys::PRIMARY_NODE, Some(self.primary.clone()).filter(|primary| !primary.is_empty())),
            (TO, self.to.clone()),
            (FORCED, self.forced.then(|| "true".to_owned())),
            (HANDED_OVER_BY, self.handed_over_by.clone()),
            (IN_SYNC, self.sync.in_sync.clone()),
            (SYNC_RECOVERY, self.sync.recovery.map(|uid| uid.to_string())),
            (SYNC_SERIAL, (self.sync.serial > 0).then(|| self.sync.serial.to_string())),
            (SUCCEEDS, self.sync.succeeds.clone()),
        ];
        let mut object = self.entry.as_ref().map_or(Value::Null, |entry| entry.value());
        object["metadata"]["labels"] = labels.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        object["spec"] = json!({"holderIdentity": self.volume, "leaseTransitions": self.generation});
        match &self.entry {
            Some(entry) => update(entry, object),
            None => create(Self::key(&self.volume), object),
        }
    }

    /// Returns the change that deletes the binding.
    pub fn delete_change(&self) -> Option<Change> {
        self.entry.as_deref().map(delete)
    }

    /// Returns the change with which the primary hands the volume to `to` after a final sync.
    pub fn hand_over(&self, to: &str) -> Change {
        Self { handed_over_by: Some(self.primary.clone()), ..self.moved(to) }.write()
    }

    /// Returns the change with which node `by` takes over the volume, using its replica.
    pub fn take_over(&self, by: &str) -> Change {
        self.moved(by).write()
    }

    pub(super) fn moved(&self, primary: &str) -> Self {
        let generation = self.generation.saturating_add(1);
        Self { generation, entry: self.entry.clone(), ..Self::new(&self.volume, self.kind, self.claim, primary) }
    }
}
