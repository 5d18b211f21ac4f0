//! Carries the hold on a workload's images over a restore, so that no other image meets the data without a checkpoint.
//!
//! The hold is in the workload's rollback [`Record`], which ends with the claims that a restore replaces, and which no
//! backup has. So the restore leaves a record as a deleted workload would, and the new one inherits it before it gets pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_base::time::Wall;
use skein_object::fit::{MEMBER_ROLE, WORKER_ROLE};
use skein_object::typed::{Lease, Metadata, Pod, has_rollouts};
use skein_object::{Key, keys, kinds};
use skein_state::store::{Entry, Snapshot};
use skein_update_policy::annotation;
use skein_update_policy::rollback::images::{self, Ids, Images};
use skein_update_policy::rollback::{self, Declared, Phase, Policy, Record, UnixTime, dependencies, template_of};

use super::references::Workload;
use super::{Item, Objects, Step};

/// Maximum number of claims in a record, which has to fit into a Lease.
const MAX_CLAIMS: usize = 4;

/// A restored workload that may start only the images that wrote its data.
#[derive(Clone, Debug)]
pub struct Hold {
    /// The workload.
    pub workload: Key,
    /// The restored claims. The record waits for its workload while one of them exists.
    pub claims: Vec<Key>,
    /// The Leases of the present records. They go with the replaced claims, and must be gone first, since a workload
    /// inherits from only one.
    pub former: Vec<Key>,
    record: Record,
}

/// The version that a workload is restored with.
pub(super) struct Restored<'a> {
    pub item: &'a Item,
    /// Its saved pods.
    pub pods: Vec<Pod<'a>>,
    /// The template that was rolled out before it. After a rollback, that is the failed one.
    pub previous: Option<&'a Value>,
    /// The containers whose images' names can move.
    pub containers: Vec<&'a str>,
    /// Whether an update or a rollback has held it, when it was saved or since. Otherwise only data does.
    pub is_pinned: bool,
}

impl Hold {
    /// Holds a version to the images that it has run. `None` if nothing calls for that, if those are not known, or if a
    /// present record outlasts the restore, and so is inherited instead.
    pub(super) fn new(version: &Restored<'_>, steps: &[Step], backup: &Objects, live: &Objects) -> Option<Self> {
        let Restored { item, is_pinned, .. } = *version;
        let any_claim = &steps.iter().find(|it| it.transfer.is_some())?.item.key;
        let former = Vec::from_iter(records(live, &item.key));
        if former.iter().any(|(_, record)| keeps_data(record, steps, live)) {
            return None;
        }
        let mut claims = restored_data(item, steps, backup);
        let has_data = !claims.is_empty();
        if is_pinned && !has_data {
            // Its data may be in a database that it does not declare.
            claims.push(any_claim.clone());
        }
        claims.truncate(MAX_CLAIMS);
        let template = template_of(&item.manifest);
        let mut record = Record::new(rollback::version(template));
        let mut good = version.ran(backup, live);
        if good.is_empty() {
            // It was stopped when it was saved, but a version keeps its images.
            good = former.iter().find(|(_, it)| it.good == record.good)?.1.images.good.clone();
        }
        // The names of the failed images tell whether one has taken the name of a good one.
        let (failed, failed_names) = match former.iter().find(|(_, it)| !it.images.failed.is_empty()) {
            Some((_, present)) => (present.images.failed.clone(), present.declared.candidate.clone()),
            None => (version.rolled_back(), version.previous.map(images::declared).unwrap_or_default()),
        };
        record.images = Images { good, failed, is_pinned, has_data, ..Images::default() };
        record.declared = Declared { good: images::declared(template), candidate: failed_names };
        let former = former.into_iter().map(|(key, _)| key.clone()).collect();
        record.images.holds_any().then(|| Self { workload: item.key.clone(), claims, former, record })
    }

    /// Returns the ID of the image that a container is held to.
    pub(super) fn image(&self, container: &str) -> Option<&str> {
        let images = &self.record.images;
        images.good.of(container).next().filter(|_| images.holds(container))
    }

    /// Returns whether an image was rolled back, and not just a setting.
    pub(super) fn has_failed_image(&self) -> bool {
        self.record.images.failed.has_others_than(&self.record.images.good)
    }

    /// Returns the Lease to create before the workload, given the uids of the new [`Self::claims`]. `predecessor` is a
    /// uid that no object has.
    pub fn lease(&self, predecessor: Uid, claims: Vec<Uid>, now: Wall) -> (Key, Value) {
        let mut record = self.record.clone();
        record.data = claims;
        record.serial = UnixTime::of(now).0;
        (Record::key(predecessor), record.for_successor(predecessor, &self.workload))
    }
}

impl Restored<'_> {
    /// Returns the images that the containers ran, except on a worker, which must not choose what trusted nodes run.
    fn ran(&self, backup: &Objects, live: &Objects) -> Ids {
        let is_on_trusted_node = |pod: &&Pod<'_>| {
            let key = Key::cluster(&kinds::NODE, pod.spec().node_name().unwrap_or_default());
            let node = backup.get(&key).or_else(|| live.get(&key)).map(Metadata::of_object);
            node.is_some_and(|it| it.label(MEMBER_ROLE).is_some() || it.label(WORKER_ROLE).is_none())
        };
        let mut ids = Ids::default();
        for pod in self.pods.iter().filter(is_on_trusted_node) {
            let own = pod.status().all_containers().filter(|status| self.containers.contains(&status.name()));
            let mut narrowed = pod.json().clone();
            narrowed["status"]["containerStatuses"] = own.map(|status| status.json().clone()).collect();
            narrowed["status"]["initContainerStatuses"] = json!([]);
            ids.add(Pod::of(&narrowed));
        }
        ids
    }

    /// Returns the images that the containers were kept from.
    fn rolled_back(&self) -> Ids {
        let mut failed = BTreeMap::<&str, BTreeSet<String>>::new();
        for pin in self.pods.iter().filter_map(|pod| pod.metadata().annotation(keys::RAN_IMAGES)) {
            for &name in &self.containers {
                for id in images::ran(pin, name).unwrap_or_default().failed {
                    failed.entry(name).or_default().insert(id);
                }
            }
        }
        serde_json::from_value(json!(failed)).unwrap_or_default()
    }
}

/// Returns whether a rollback holds a workload to its images. The record tells of that while it is stopped or deleted.
pub(super) fn has_held_record(live: &Objects, workload: &Key) -> bool {
    records(live, workload).any(|(_, record)| record.images.is_pinned && record.phase() == Phase::Idle)
}

/// Names the workloads that the backup lacks, although their records know claims that it restores.
pub(super) fn of_unsaved_workloads(steps: &[Step], backup: &Objects, live: &Objects) -> BTreeSet<String> {
    let restored = steps.iter().filter(|step| step.transfer.is_some()).filter_map(|step| live.get(&step.item.key));
    let replaced = Vec::from_iter(restored.filter_map(|claim| Metadata::of_object(claim).uid().parse::<Uid>().ok()));
    let saved = BTreeSet::from_iter(backup.keys().filter(|key| has_rollouts(key.kind)).map(Key::to_string));
    let unsaved = |(key, lease): (&Key, &Value)| {
        Record::workload(key)?;
        let record = Record::read(&Entry::of(key.clone(), Revision(0), lease))?;
        let workload = Lease::of(lease).spec().holder_identity()?;
        let loses_data = record.data.iter().any(|uid| replaced.contains(uid));
        (loses_data && !saved.contains(workload)).then(|| workload.to_owned())
    };
    live.iter().filter_map(unsaved).collect()
}

/// Lists the records of a workload, and of deleted ones with its name.
fn records<'a>(live: &'a Objects, workload: &Key) -> impl Iterator<Item = (&'a Key, Record)> + use<'a> {
    let holder = workload.to_string();
    let leases = live.iter().filter(|(key, _)| Record::workload(key).is_some());
    let own = leases.filter(move |(_, lease)| Lease::of(lease).spec().holder_identity() == Some(holder.as_str()));
    own.filter_map(|(key, lease)| Some((key, Record::read(&Entry::of(key.clone(), Revision(0), lease))?)))
}

/// Returns whether one of a record's claims stays as it is.
fn keeps_data(record: &Record, steps: &[Step], live: &Objects) -> bool {
    let is_replaced = |key: &Key| steps.iter().any(|step| step.transfer.is_some() && step.item.key == *key);
    let kept = live.iter().filter(|(key, _)| *key.kind == kinds::PERSISTENT_VOLUME_CLAIM && !is_replaced(key));
    let mut uids = kept.filter_map(|(_, claim)| Metadata::of_object(claim).uid().parse::<Uid>().ok());
    uids.any(|uid| record.data.contains(&uid) || record.claims().iter().any(|claim| claim.uid == uid))
}

/// Lists the restored claims that an update of `item` would take checkpoints of: its own, or else its databases'.
pub(super) fn restored_data(item: &Item, steps: &[Step], backup: &Objects) -> Vec<Key> {
    let own = restored_claims(item, steps);
    if !own.is_empty() || data_policy(item).is_none() {
        return own;
    }
    let view = awaitable(backup);
    let databases = dependencies::databases(&view, &item.source.namespace, template_of(&item.manifest));
    let items = steps.iter().map(|step| &step.item).filter(|it| databases.iter().any(|entry| entry.key == it.source));
    items.flat_map(|database| restored_claims(database, steps)).collect()
}

/// Lists the restored claims that roll back with `item` itself.
fn restored_claims(item: &Item, steps: &[Step]) -> Vec<Key> {
    let Some((policy, workload)) = data_policy(item).zip(Workload::of(&item.key, &item.manifest)) else {
        return Vec::new();
    };
    let rolls_back = |claim: &&Item| {
        let is_used = workload.uses(&claim.key, &claim.manifest) || policy.claims.contains(&claim.key.name);
        is_used && annotation::get(&claim.manifest, keys::ROLLBACK) != Some("false")
    };
    let restored = steps.iter().filter(|step| step.transfer.is_some()).map(|step| &step.item);
    restored.filter(rolls_back).map(|claim| claim.key.clone()).collect()
}

fn data_policy(item: &Item) -> Option<Policy> {
    Policy::of(&item.manifest).ok().flatten().filter(|policy| policy.with_data)
}

/// Indexes the saved workloads and Jobs, so that the controller's own rule can be asked.
fn awaitable(backup: &Objects) -> Snapshot {
    let mut view = Snapshot::default();
    let all = backup.iter().filter(|(key, _)| dependencies::AWAITABLE.contains(&key.kind));
    for ((key, object), revision) in all.zip((1..).map(Revision)) {
        view.publish(key, Some(Arc::new(Entry::of(key.clone(), revision, object))), revision);
    }
    view
}
