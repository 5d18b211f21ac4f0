//! Decides where each restored claim gets its volume from.

use serde_json::{Value, json};

use skein_object::replication::LOCAL;
use skein_object::typed::{Claim, Metadata, Node, Object, Pod, Volume};
use skein_object::{Key, keys, kinds};
use skein_state::storage::{bytes, damage, limits};
use skein_update_policy::annotation;
use skein_update_policy::edit::{annotate, remove, remove_annotations};
use skein_update_policy::views::claim_ref;

use super::references::Workload;
use super::select::Policy;
use super::standby::Standby;
use super::{Action, Item, Objects, Request, RestoreError, Step};
use super::{list, manifest, namespace_key};

/// The data to copy into a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The volume's name in the backup.
    pub volume: String,
    /// The saved volume's reclaim policy.
    pub reclaim_policy: String,
    /// The node for the new volume; `None` leaves the choice to the server.
    pub node: Option<String>,
    /// The synchronous replica that the new volume gets before it replaces the present one.
    pub standby: Option<Standby>,
}

/// Returns the PersistentVolume of a claim. A claim's author can name any volume, so the volume has to agree.
pub fn volume_of<'a>(objects: &'a Objects, claim: &Key) -> Option<&'a Value> {
    let claim = Claim::of(objects.get(claim).filter(|_| *claim.kind == kinds::PERSISTENT_VOLUME_CLAIM)?);
    let volume = objects.get(&Key::cluster(&kinds::PERSISTENT_VOLUME, claim.spec().volume_name()))?;
    (claim_ref(volume).uid() == claim.metadata().uid()).then_some(volume)
}

/// Returns the node of a local volume, if it has left the cluster. `live` must hold the Nodes.
fn departed_node<'a>(live: &Objects, volume: &'a Value) -> Option<&'a str> {
    Metadata::of_object(volume).label(keys::PRIMARY_NODE).filter(|node| !has_node(live, node))
}

/// Returns whether the node of a claim's volume cannot use it, as when a new machine has taken that node's name.
pub(super) fn is_damaged(live: &Objects, claim: &Key) -> bool {
    live.get(claim).is_some_and(|it| Object::of(it).condition(damage::DAMAGED).is_some())
}

/// The state of the data in a volume that a restore replaces.
#[derive(Debug, PartialEq, Eq)]
pub enum Replaced<'a> {
    /// It has left the cluster with this node.
    Departed(&'a str),
    /// Its node cannot read it.
    Damaged,
    /// It is still there.
    Intact,
}

impl<'a> Replaced<'a> {
    /// Judges the `volume` of a `claim`. `live` must hold the Nodes.
    pub fn of(live: &Objects, claim: &Key, volume: &'a Value) -> Self {
        let damage = live.get(claim).and_then(|it| Object::of(it).condition(damage::DAMAGED));
        match departed_node(live, volume) {
            Some(node) => Self::Departed(node),
            None if damage.is_some_and(|it| it.reason() != damage::Cause::Runtime.reason()) => Self::Damaged,
            None => Self::Intact,
        }
    }
}

fn has_node(live: &Objects, name: &str) -> bool {
    live.contains_key(&Key::cluster(&kinds::NODE, name))
}

/// Lists the pods that keep a claim from being deleted.
pub fn pods_using<'a>(objects: &'a Objects, claim: &'a Key) -> impl Iterator<Item = (&'a Key, &'a Value)> {
    list(objects, &kinds::POD, &claim.namespace).filter(|(_, pod)| {
        let spec = Pod::of(pod).spec();
        spec.node_name().is_some() && spec.claims().any(|it| it.claim_name() == claim.name)
    })
}

/// Returns whether the user has excluded a claim's data from backups.
pub fn is_excluded(backup: &Objects, claim: &Key) -> bool {
    let get = |key: &Key| backup.get(key).unwrap_or(&Value::Null);
    !crate::backups::is_included(get(claim), get(&namespace_key(&claim.namespace)))
}

/// The arguments of [`plan`](super::plan()).
pub struct ClaimPlanner<'a> {
    pub request: &'a Request,
    pub items: &'a [Item],
    pub backup: &'a Objects,
    pub saved: &'a [Key],
    pub live: &'a Objects,
}

impl ClaimPlanner<'_> {
    /// Returns the step for a claim, and for its PersistentVolume if that has one.
    pub fn steps(&self, item: &Item) -> Result<Vec<Step>, RestoreError> {
        let live = self.live.get(&item.key);
        let action = if live.is_some() { Action::Keep } else { Action::Create };
        let mut step = Step { item: item.clone(), action, transfer: None };
        if item.policy != Policy::Always && live.is_some() {
            step.item.note = "with its present data, which another app uses too".into();
            return Ok(vec![step]);
        }
        let Some(volume) = volume_of(self.backup, &item.source) else {
            step.item.note = "it had no volume".into();
            return Ok(vec![step]);
        };
        remove(&mut step.item.manifest, "/spec", &["dataSource", "dataSourceRef"]);
        // The data of any other volume is written as a directory.
        let is_saved = self.saved.contains(&item.source);
        if is_saved && is_local(volume) {
            return Ok(vec![self.with_data(step, Volume::of(volume))?]);
        }
        let is_excluded = is_excluded(self.backup, &item.source) && item.source != self.request.target;
        let may_lack_data = is_excluded || self.request.allows_missing_data;
        if let Some(live) = live {
            if Metadata::of_object(live).is_terminating() {
                return Err(RestoreError::Refused(format!("{} is being deleted: wait until it is gone", item.key)));
            }
            if is_saved {
                return Ok(vec![step]);
            } else if !may_lack_data && (is_local(volume) || item.source == self.request.target) {
                return Err(RestoreError::NoData(item.source.clone()));
            }
            step.item.note = match volume_of(self.live, &item.key).and_then(|it| departed_node(self.live, it)) {
                Some(node) => format!("its data has left the cluster with node {node}, and the backup has none"),
                None => "with its present data: the backup has none".into(),
            };
        } else if let Some(reserved) = self.reserve(&item.key, volume) {
            if !is_saved {
                let name = &reserved.item.key.name;
                step.item.note = format!("with the present data of volume {name}: the backup has none");
            }
            return Ok(vec![reserved, step]);
        } else if may_lack_data {
            manifest::unbind(&mut step.item.manifest);
            step.item.note = "EMPTY: the backup has no data for it".into();
        } else {
            return Err(RestoreError::NoData(item.source.clone()));
        }
        Ok(vec![step])
    }

    fn with_data(&self, mut step: Step, volume: Volume<'_>) -> Result<Step, RestoreError> {
        step.transfer = Some(Transfer {
            volume: volume.metadata().name().into(),
            reclaim_policy: volume.spec().reclaim_policy().unwrap_or_default().into(),
            node: self.node(&step.item)?.map(str::to_owned),
            standby: None,
        });
        step.item.note = "with its data".into();
        // The data arrives as a directory, whose conversion must know that it had a limit. A manifest has no status.
        // The backup of a released build does not tell, but the claim that it replaces does.
        let witnesses = [self.backup.get(&step.item.source), self.live.get(&step.item.key)];
        let had_limit = witnesses.into_iter().flatten().any(limits::is_used_to_its_size);
        if had_limit && annotation::get(&step.item.manifest, keys::ENFORCE_SIZE).is_none() {
            annotate(&mut step.item.manifest, keys::ENFORCE_SIZE, "true");
        }
        if self.request.is_copy() && annotation::get(&step.item.manifest, keys::COMPOSE_PATH).is_some() {
            // The copy of a path goes with `down -v`, unless an `up` has made that claim its project's own path.
            match self.live.get(&step.item.key).and_then(|live| annotation::get(live, keys::COMPOSE_KEEP)) {
                Some(value) => annotate(&mut step.item.manifest, keys::COMPOSE_KEEP, value),
                None => remove_annotations(&mut step.item.manifest, &[keys::COMPOSE_KEEP]),
            }
        }
        if let Some(live) = self.live.get(&step.item.key) {
            step.action = Action::Replace;
            // A claim cannot shrink, and its StatefulSet may ask for the larger size by now.
            let [saved, present] = [&step.item.manifest, live].map(|it| Value::from(Claim::of(it).requested_size()));
            if bytes(&present) > bytes(&saved) {
                step.item.manifest["spec"]["resources"]["requests"]["storage"] = present;
            }
        }
        if let Some(present) = volume_of(self.live, &step.item.key) {
            let kept = super::staging::kept_key(present).name;
            step.item.note = match Replaced::of(self.live, &step.item.key, present) {
                Replaced::Departed(node) => {
                    format!("with its data; the present data has left the cluster with node {node}")
                }
                Replaced::Damaged => {
                    format!("with its data; the damaged volume moves to claim {kept}")
                }
                Replaced::Intact => format!("with its data; the present data moves to claim {kept}"),
            };
        }
        Ok(step)
    }

    /// Returns the step that reserves a claim's former volume for it, if that volume has outlived the claim.
    fn reserve(&self, claim: &Key, saved: &Value) -> Option<Step> {
        let key = Key::cluster(&kinds::PERSISTENT_VOLUME, Metadata::of_object(saved).name());
        let live = self.live.get(&key);
        let spec = Volume::of(live.unwrap_or(saved)).spec();
        let is_free = spec.claim_ref().is_none_or(|it| it.namespace() == claim.namespace && it.name() == claim.name);
        let is_retained = spec.reclaim_policy() == Some("Retain");
        let exists = live.map_or(!is_local(saved), |live| is_retained && !Metadata::of_object(live).is_terminating());
        if self.request.is_copy() || !is_free || !exists {
            return None;
        }
        let mut item = Item::new(&key, live.unwrap_or(saved), Policy::Always);
        item.manifest["spec"]["claimRef"] = json!({"namespace": claim.namespace, "name": claim.name});
        if !is_retained {
            // Another cluster may still use the storage.
            item.manifest["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
            item.note = "its policy was Delete, so its storage is gone if the claim was deleted".into();
        }
        Some(Step { item, action: if live.is_some() { Action::Update } else { Action::Create }, transfer: None })
    }

    /// Chooses a volume's node: that of a pinned pod, else where the claim is now, else where another claim of its pod is, else where it was.
    fn node<'a>(&'a self, item: &'a Item) -> Result<Option<&'a str>, RestoreError> {
        if let Some(node) = self.request.node.as_deref() {
            let refusal = || RestoreError::Refused(format!("node {node:?} does not exist or is not ready"));
            return self.ready_node(node).map(|_| Some(node)).ok_or_else(refusal);
        }
        let former = primary(self.backup, &item.source);
        let workloads = self.items.iter().filter_map(|it| Workload::of(&it.key, &it.manifest));
        let users: Vec<_> = workloads.filter(|workload| workload.uses(&item.key, &item.manifest)).collect();
        let neighbours = self.items.iter().filter(|other| {
            users.iter().any(|user| user.uses(&other.key, &other.manifest))
                && primary(self.backup, &other.source) == former
        });
        let present = std::iter::once(item).chain(neighbours).filter_map(|it| primary(self.live, &it.key));
        let mut present = users.iter().filter_map(Workload::node).chain(present);
        let is_open = |node: &&str| self.ready_node(node).is_some_and(|node| !node.spec().unschedulable());
        Ok(present.find(|node| self.ready_node(node).is_some()).or(former.filter(is_open)))
    }

    fn ready_node(&self, name: &str) -> Option<Node<'_>> {
        self.live.get(&Key::cluster(&kinds::NODE, name)).map(Node::of).filter(|node| node.is_ready())
    }

    /// Lists the pods that have to stop. Fails if one of them cannot, or would not come back.
    pub fn stopped_pods(&self, steps: &[Step]) -> Result<Vec<Key>, RestoreError> {
        let mut stopped = Vec::new();
        for claim in steps.iter().filter(|step| step.transfer.is_some()).map(|step| &step.item.key) {
            for (key, pod) in pods_using(self.live, claim) {
                let refusal = |why: &str| Err(RestoreError::Refused(format!("{key} uses {claim}, and {why}")));
                let (metadata, node) = (Metadata::of_object(pod), Pod::of(pod).spec().node_name().unwrap_or_default());
                // The pod garbage collector deletes the pods of a node that has left, and the restore waits for that.
                if has_node(self.live, node) && self.ready_node(node).is_none() {
                    return refusal(&format!("its node is not ready: bring it back, or run `agent remove {node}`"));
                }
                let has_controller = metadata.controller().is_some();
                if !has_controller && !metadata.is_terminating() && steps.iter().all(|step| step.item.key != *key) {
                    return refusal("nothing would create it again: delete it first");
                }
                if !stopped.contains(key) {
                    stopped.push(key.clone());
                }
            }
        }
        Ok(stopped)
    }
}

/// Returns whether a PersistentVolume is on the disks of the cluster's nodes.
pub fn is_local(volume: &Value) -> bool {
    Volume::of(volume).spec().csi().is_some_and(|csi| csi.driver() == LOCAL)
}

fn primary<'a>(objects: &'a Objects, claim: &Key) -> Option<&'a str> {
    Metadata::of_object(volume_of(objects, claim)?).label(keys::PRIMARY_NODE)
}
