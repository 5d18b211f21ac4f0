//! A node as a place for volumes: whether it answers, and how much of its disk is not promised yet.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Taint};

use crate::object::{Key, Quantity, kinds};
use crate::store::{Change, Entry, Snapshot, UNREACHABLE};
use crate::time::Wall;

use super::{Claim, Deed, Sort, Volume, update};

/// The annotation in which a Node says how large the disk for its volumes is. One without it keeps none.
pub const CAPACITY: &str = "skein.dev/volume-capacity";

/// A node, read.
#[derive(Clone, Debug)]
pub struct Disk {
    /// As it is shown.
    pub entry: Arc<Entry>,
    /// The same, parsed.
    pub node: Node,
}

impl Disk {
    /// Finds that of a node.
    pub fn of(view: &Snapshot, node: &str) -> Option<Self> {
        Self::read(view.get(&Key::cluster(&kinds::NODE, node))?)
    }

    /// Reads a Node.
    pub fn read(entry: &Arc<Entry>) -> Option<Self> {
        Some(Self { entry: Arc::clone(entry), node: entry.typed()? })
    }

    /// Lists those that take what has no pod to choose for it: they answer, and are neither cordoned nor tainted.
    pub fn open(view: &Snapshot) -> impl Iterator<Item = Self> {
        let all = view.list(&kinds::NODE, None).filter_map(Self::read);
        all.filter(|disk| {
            capacity(&disk.node) > 0 && !disk.is_cordoned() && disk.taints().all(|t| t.effect == "PreferNoSchedule")
        })
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.entry.key.name
    }

    fn taints(&self) -> impl Iterator<Item = &Taint> {
        self.node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
    }

    /// Tells whether it answers.
    pub fn answers(&self) -> bool {
        self.taints().all(|taint| taint.key != UNREACHABLE)
    }

    /// Returns since when it counts as lost.
    pub fn lost_since(&self) -> Option<Wall> {
        let taint = self.taints().find(|taint| taint.key == UNREACHABLE && taint.effect == "NoExecute")?;
        taint.time_added.as_ref().map(Wall::of)
    }

    /// Tells whether it is cordoned.
    pub fn is_cordoned(&self) -> bool {
        self.node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
    }

    /// Returns the change by which it tells its size, unless that is near enough: ZFS tells another one all the time.
    pub fn measured(&self, bytes: i64) -> Option<Change> {
        let bytes = bytes >> 20 << 20;
        let mut object = ((capacity(&self.node) - bytes).abs() > bytes / 20).then(|| self.entry.value())?;
        object["metadata"]["annotations"][CAPACITY] = Quantity::binary(bytes).to_string().into();
        Some(update(&self.entry, object))
    }
}

/// Tells whether there is such a node, and it answers.
pub fn answers(view: &Snapshot, node: &str) -> bool {
    Disk::of(view, node).is_some_and(|disk| disk.answers())
}

/// Returns how many bytes a node has for volumes.
pub fn capacity(node: &Node) -> i64 {
    let said = node.metadata.annotations.as_ref().and_then(|all| all.get(CAPACITY));
    said.and_then(|size| size.parse().ok()).map_or(0, Quantity::value).max(0)
}

/// Returns how many of them no volume has been promised.
pub fn free(view: &Snapshot, node: &Node) -> i64 {
    let deeds = Deed::of_node(view, node.metadata.name.as_deref().unwrap_or_default());
    let sizes = deeds.filter(|deed| deed.sort == Sort::Local).filter_map(|deed| {
        Volume::named(view, &deed.volume)
            .map(|volume| volume.size())
            .or_else(|| Some(Claim::with(view, deed.claim?)?.size()))
    });
    sizes.fold(capacity(node), i64::saturating_sub)
}
