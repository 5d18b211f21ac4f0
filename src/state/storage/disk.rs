//! A node as a volume host: its reachability, disk health and unallocated capacity.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};

use skein_base::time::Wall;
use skein_object::time::KubeTime;
use skein_object::{Key, Quantity, keys, kinds};

use crate::store::class::NODE_LEASES;
use crate::store::{Change, Derived, Entry, Snapshot, UNREACHABLE};

use super::{Claim, Volume, VolumeBinding, VolumeKind, update};

/// The reason of the Node condition `DiskPressure` while the node cannot write its WAL.
pub const WAL_UNWRITABLE: &str = "DataDiskUnwritable";
/// The start of the message of the Node condition `Ready` while the container runtime does not answer.
const RUNTIME_DOWN: &str = "container runtime is down";
/// The message of the Node condition `Ready` while the machine shuts down, in released builds too.
pub const SHUTTING_DOWN: &str = "node is shutting down";
/// The Node condition whose message lists the volumes that cannot be used there, separated by ", ". Absent while there are none.
pub const VOLUMES_DAMAGED: &str = "VolumesDamaged";

/// Returns the message that [`StorageNode::runtime_failure`] recognizes, in released builds too.
pub fn runtime_down_message(why: &str) -> String {
    format!("{RUNTIME_DOWN}: {why}")
}

/// Returns the message that [`StorageNode::lists_as_damaged`] decodes, in released builds too.
pub fn damaged_volumes_message(volumes: &BTreeSet<String>) -> String {
    Vec::from_iter(volumes.iter().map(String::as_str)).join(", ")
}

/// A parsed Node, seen as a volume host.
#[derive(Clone, Debug)]
pub struct StorageNode {
    /// The snapshot entry.
    pub entry: Arc<Entry>,
    /// The typed object.
    pub node: Arc<Node>,
}

impl Derived for Node {
    fn derive(entry: &Entry) -> Option<Self> {
        entry.typed()
    }
}

impl StorageNode {
    /// Looks up a node by name.
    pub fn of(view: &Snapshot, node: &str) -> Option<Self> {
        Self::read(view.get(&Key::cluster(&kinds::NODE, node))?)
    }

    /// Reads a Node.
    pub fn read(entry: &Arc<Entry>) -> Option<Self> {
        Some(Self { entry: Arc::clone(entry), node: entry.derived()? })
    }

    /// Lists the nodes eligible for data that no pod places, such as replicas: reachable, writable, and neither
    /// cordoned nor tainted.
    pub fn eligible(view: &Snapshot) -> impl Iterator<Item = Self> {
        view.list(&kinds::NODE, None).filter_map(Self::read).filter(Self::is_eligible)
    }

    /// Returns whether the node is [eligible](Self::eligible).
    pub fn is_eligible(&self) -> bool {
        let is_plain = !self.is_cordoned() && self.taints().all(|t| t.effect == "PreferNoSchedule");
        capacity(&self.node) > 0 && is_plain && self.wal_failure().is_none()
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.entry.key.name
    }

    pub(super) fn taints(&self) -> impl Iterator<Item = &Taint> {
        self.node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
    }

    /// Returns whether the node is reachable.
    pub fn is_reachable(&self) -> bool {
        self.taints().all(|taint| taint.key != UNREACHABLE)
    }

    /// Returns whether the node is reachable again and may hold records that have not arrived yet.
    pub fn is_returning(&self) -> bool {
        self.taints().any(|taint| taint.key == keys::RETURNING)
    }

    /// Returns whether the node can learn that it has become a volume's primary.
    pub fn can_take_volumes(&self) -> bool {
        self.is_reachable() && self.wal_failure().is_none()
    }

    /// Returns the error if the node cannot write its WAL. It then applies no cluster changes, and its own changes do
    /// not propagate.
    pub fn wal_failure(&self) -> Option<&str> {
        self.condition("DiskPressure").filter(|it| it.reason.as_deref() == Some(WAL_UNWRITABLE))?.message.as_deref()
    }

    /// Returns the error if the node's container runtime is down.
    pub fn runtime_failure(&self) -> Option<&str> {
        self.condition("Ready")?.message.as_deref().filter(|message| message.starts_with(RUNTIME_DOWN))
    }

    /// Returns whether the node is Ready.
    pub fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(|it| it.status == "True")
    }

    /// Returns whether the node has announced that its machine shuts down.
    pub fn is_shutting_down(&self) -> bool {
        self.condition("Ready").is_some_and(|it| it.message.as_deref() == Some(SHUTTING_DOWN))
    }

    /// Returns the message of the node's [`VOLUMES_DAMAGED`] condition.
    pub fn damaged_volumes(&self) -> Option<&str> {
        self.condition(VOLUMES_DAMAGED)?.message.as_deref()
    }

    /// Returns whether the node's status lists `volume` as unusable.
    pub fn lists_as_damaged(&self, volume: &str) -> bool {
        self.damaged_volumes().is_some_and(|names| names.split(", ").any(|name| name == volume))
    }

    fn condition(&self, name: &str) -> Option<&NodeCondition> {
        self.node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == name)
    }

    /// Returns the time since which the node has been considered lost.
    pub fn lost_since(&self) -> Option<Wall> {
        let taint = self.taints().find(|taint| taint.key == UNREACHABLE && taint.effect == "NoExecute")?;
        taint.time_added.as_ref().map(Wall::of)
    }

    /// Returns whether the node is cordoned.
    pub fn is_cordoned(&self) -> bool {
        self.node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
    }

    /// Returns the change that updates the capacity annotation, unless it is within 5%. ZFS reports a different size
    /// all the time.
    pub fn update_capacity(&self, bytes: i64) -> Option<Change> {
        let bytes = bytes >> 20 << 20;
        let mut object = ((capacity(&self.node) - bytes).abs() > bytes / 20).then(|| self.entry.value())?;
        object["metadata"]["annotations"][keys::VOLUME_CAPACITY] = Quantity::binary(bytes).to_string().into();
        Some(update(&self.entry, object))
    }
}

/// Returns whether the node exists and is reachable.
pub fn is_reachable(view: &Snapshot, node: &str) -> bool {
    let Some(entry) = view.get(&Key::cluster(&kinds::NODE, node)) else { return false };
    // Parsing costs far more than this search.
    !entry.mentions(UNREACHABLE) || StorageNode::read(entry).is_some_and(|host| host.is_reachable())
}

/// Returns when the heartbeat Lease of a node expires. A machine whose Node was deleted counts as alive until then.
pub fn presumed_alive_until(view: &Snapshot, node: &str) -> Wall {
    let expiry = view.get(&Key::new(&kinds::LEASE, NODE_LEASES, node)).and_then(|lease| {
        let spec = lease.typed::<Lease>()?.spec?;
        Some(
            Wall(spec.renew_time?.0.as_microsecond())
                + Duration::from_secs(spec.lease_duration_seconds?.try_into().ok()?),
        )
    });
    expiry.unwrap_or_default()
}

/// Returns a node's volume capacity in bytes.
pub fn capacity(node: &Node) -> i64 {
    let annotation = node.metadata.annotations.as_ref().and_then(|all| all.get(keys::VOLUME_CAPACITY));
    annotation.and_then(|size| size.parse().ok()).map_or(0, Quantity::value).max(0)
}

/// Returns the bytes of a node's capacity that are not allocated to volumes.
pub fn free(view: &Snapshot, node: &Node) -> i64 {
    let bindings = VolumeBinding::of_node(view, node.metadata.name.as_deref().unwrap_or_default());
    let sizes = bindings.filter(|binding| binding.kind == VolumeKind::Local).filter_map(|binding| {
        Volume::named(view, &binding.volume)
            .map(|volume| volume.size())
            .or_else(|| Some(Claim::by_uid(view, binding.claim?)?.size()))
    });
    sizes.fold(capacity(node), i64::saturating_sub)
}
