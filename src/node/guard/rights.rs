//! Authorization of workers' forwarded writes. A worker may change its own Node, finish the deletion of its own pods,
//! and update the objects of the volumes assigned to it.
//!
//! Where the correct change follows from the cluster state, the leader applies that instead of what the worker sent.
//!
//! A worker signs only its observations, and forwards other writes to the leader. The validity of a record therefore
//! never depends on a role change that only some nodes know.

use serde_json::{Value, json};

use skein_auth::trust::ring::digest;
use skein_auth::trust::{Declined, Member};
use skein_base::time::Wall;
use skein_object::{Key, Kind, keys, kinds, write};
use skein_routing::sleep;
use skein_state::reader::Reader;
use skein_state::storage::synchronous::SyncRecord;
use skein_state::storage::{self, Claim, Volume, VolumeBinding, actions, replicas, snapshots, text};
use skein_state::store::{Author, Change, DeleteOptions, Entry, Precondition, Snapshot};
use skein_update_policy::checkpoint;

use crate::cluster::check_types;
use crate::host::Machine;

use super::ForwardedWrite;

/// The annotations that a worker may set on its Node. It may only remove those in [`CLUSTER_ANNOTATIONS`], which
/// configure the whole cluster.
const WORKER_ANNOTATIONS: [&str; 12] = [
    keys::MESH_ADDRESS,
    keys::ADVERTISE,
    keys::IPV6_ADDRESS,
    keys::OBSERVED_ADDRESSES,
    keys::MAPPED_ADDRESS,
    keys::DATA_PATH,
    keys::CLOSED_PORTS,
    keys::HOST_LISTENERS,
    keys::REPLICA_IMAGES,
    keys::OTHER_WRITERS,
    keys::VOLUME_CAPACITY,
    keys::LAN,
];
const CLUSTER_ANNOTATIONS: [&str; 3] = [keys::LAN_ADDRESSES, keys::ACME, keys::CLOUD_PROVIDER];
/// Maximum size of a forwarded write, in bytes.
const MAX_WRITE_BYTES: usize = 32 << 10;

/// Authorizes a forwarded write. Returns the change to apply, or `None` if the state is already as requested.
///
/// # Errors
/// A permanent error if the worker is not allowed to make the change, or a retryable one if it acted on a different
/// state.
pub(super) fn authorize(
    view: &Snapshot,
    worker: &Member,
    forwarded_write: ForwardedWrite,
    now: Wall,
) -> Result<Option<(Author, Change)>, Declined> {
    if serde_json::to_vec(&forwarded_write).is_ok_and(|bytes| bytes.len() > MAX_WRITE_BYTES) {
        return Err(Declined::permanent(format!("a worker may not write more than {MAX_WRITE_BYTES} bytes at once")));
    }
    let uid = match &forwarded_write {
        ForwardedWrite::Create(object) => {
            return Ok(create(view, worker, object)?.map(|change| (Author::Client, change)));
        }
        ForwardedWrite::Edit(uid, _) | ForwardedWrite::Report(uid, ..) | ForwardedWrite::Delete(uid) => *uid,
    };
    let Some(entry) = view.by_uid(uid) else {
        return if view.is_gone(uid) {
            Ok(None)
        } else {
            Err(Declined::transient("the leader does not know the object yet"))
        };
    };
    let (name, kind) = (worker.name.as_str(), entry.key.kind);
    let (verb, change) = match forwarded_write {
        ForwardedWrite::Delete(_)
            if *kind == kinds::POD && entry.terminating && entry.node.as_deref() == Some(name) =>
        {
            let options = DeleteOptions { when: Precondition::same(entry), grace_seconds: Some(0), propagation: None };
            return Ok(Some((Author::Kubelet, Change::Delete { key: entry.key.clone(), options })));
        }
        ForwardedWrite::Edit(..) | ForwardedWrite::Delete(_) if is_volume_to_delete(view, name, entry) => {
            return Ok(actions::erased(&Volume::read(entry)).map(|change| (Author::Client, change)));
        }
        ForwardedWrite::Edit(..) if wake_services(view, entry).next().is_some() => {
            let woken = |service: String| {
                Reader::track(view, |reader| sleep::used(reader, &entry.key.namespace, &service, now)).0
            };
            let change = wake_services(view, entry).flat_map(woken).find(|change| *change.key() == entry.key);
            return Ok(change.map(|change| (Author::Client, change)));
        }
        ForwardedWrite::Edit(_, patch) => ("change", edit(view, name, entry, &patch)),
        ForwardedWrite::Report(_, seen, _)
            if may_report(view, name, entry) && seen != digest(&entry.value()["status"]) =>
        {
            return Err(Declined::transient("the object's status has changed in the meantime"));
        }
        ForwardedWrite::Report(_, _, status) => (
            "report on",
            (may_report(view, name, entry) && has_types(kind, &json!({"status": status})))
                .then(|| storage::update_status(entry, status)),
        ),
        _ => (
            "delete",
            snapshots::deletable(view, name)
                .into_iter()
                .find(|content| content.uid == uid)
                .map(|it| storage::delete(it)),
        ),
    };
    change
        .map(|change| Some((Author::Client, change)))
        .ok_or_else(|| Declined::permanent(format!("a worker may not {verb} {}", entry.key)))
}

fn create(view: &Snapshot, worker: &Member, object: &Value) -> Result<Option<Change>, Declined> {
    let (kind, name) = (text(&object["kind"]), text(&object["metadata"]["name"]));
    let checked = |kind, object| {
        let Change::Create { key, object } = storage::create(Key::cluster(kind, name), object) else { return None };
        Some(Change::Create { object: write::create_value(kind, "", object).ok()?.object, key })
    };
    let change = match kind {
        "Node" if name == worker.name => checked(&kinds::NODE, Machine::of_worker(worker, object)),
        "CSINode" if name == worker.name => view.get(&Key::cluster(&kinds::NODE, name)).and_then(|node| {
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid});
            checked(&kinds::CSI_NODE, json!({"metadata": {"ownerReferences": [owner]}, "spec": object["spec"]}))
        }),
        "PersistentVolume" => {
            VolumeBinding::of(view, name).filter(|binding| binding.primary == worker.name).and_then(|binding| {
                let claim = Claim::by_uid(view, binding.claim?)?;
                Some(Volume::provisioned(&binding, &claim, &claim.class(view)?))
            })
        }
        "VolumeSnapshotContent" => snapshots_at(view, &worker.name).into_iter().find_map(|(snapshot, claim)| {
            let volume = claim.volume(view).filter(|_| snapshots::content_name(&snapshot) == name)?;
            snapshots::create_content(view, &snapshot, &volume, &worker.name).ok()
        }),
        _ => None,
    };
    let refused =
        || Declined::permanent(format!("a worker may not make the {:?} {:?}", truncate(kind), truncate(name)));
    Ok(Some(change.ok_or_else(refused)?).filter(|change| view.get(change.key()).is_none()))
}

fn truncate(text: &str) -> String {
    text.chars().take(64).collect()
}

fn edit(view: &Snapshot, worker: &str, entry: &Entry, patch: &Value) -> Option<Change> {
    let all = |map: &Value, may: &dyn Fn(&str, &Value) -> bool| {
        map.as_object().is_some_and(|map| map.iter().all(|(name, value)| may(name, value)))
    };
    // Labels attract pods, and with them Secrets, so a worker may add only those of a storage driver that an
    // administrator has installed.
    let is_topology = |label: &str| {
        let domain = label.split_once('/').map_or("", |(domain, _)| domain);
        let is_of = |driver: &str| domain == driver || domain.strip_prefix("topology.") == Some(driver);
        !entry.labels.contains_key(label) && view.list(&kinds::CSI_DRIVER, None).any(|driver| is_of(&driver.key.name))
    };
    let metadata = |part: &str, map: &Value| match part {
        "annotations" => all(map, &|name, value| {
            WORKER_ANNOTATIONS.contains(&name)
                || value.is_null() && CLUSTER_ANNOTATIONS.contains(&name)
                || name == keys::KEPT_DATA && (value.is_null() || storage::kept::may_report(view, entry, text(value)))
                || name == keys::KEPT_DIRECTORIES
                    && (value.is_null() || storage::kept_directories::may_report(view, entry, text(value)))
        }),
        "labels" => all(map, &|name, _| is_topology(name)),
        _ => false,
    };
    let may = |part: &str, value: &Value| match part {
        "metadata" => *entry.key.kind == kinds::NODE && all(value, &metadata),
        _ => *entry.key.kind == kinds::CSI_NODE && part == "spec",
    };
    if entry.key.name != worker || ![&kinds::NODE, &kinds::CSI_NODE].contains(&entry.key.kind) || !all(patch, &may) {
        return None;
    }
    let mut object = entry.value();
    json_patch::merge(&mut object, patch);
    write::create_value(entry.key.kind, "", json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "spec": object["spec"],
        "metadata": {"name": worker, "labels": object["metadata"]["labels"], "annotations": object["metadata"]["annotations"]}})).ok()?;
    Some(storage::update(entry, object))
}

fn may_report(view: &Snapshot, worker: &str, entry: &Entry) -> bool {
    match Claim::by_uid(view, entry.uid) {
        Some(claim) => {
            VolumeBinding::of_claim(view, entry.uid)
                .is_some_and(|binding| binding.primary == worker || binding.to.as_deref() == Some(worker))
                || replicas::known(&claim).iter().any(|replica| replica.node == worker)
                || claim.users(view).any(|(_, node)| node == worker)
        }
        None if entry.key.kind.group == snapshots::GROUP => {
            entry.key.namespace.is_empty()
                && entry.labels.get(keys::PRIMARY_NODE).is_some_and(|primary| primary == worker)
                || snapshots_at(view, worker).iter().any(|(snapshot, _)| snapshot.uid == entry.uid)
        }
        None => false,
    }
}

fn is_volume_to_delete(view: &Snapshot, worker: &str, entry: &std::sync::Arc<Entry>) -> bool {
    *entry.key.kind == kinds::PERSISTENT_VOLUME
        && VolumeBinding::of(view, &entry.key.name).is_some_and(|binding| binding.primary == worker)
        && Volume::read(entry).should_delete(view)
}

/// Lists the volume snapshots that a node should take, with their claims.
fn snapshots_at(view: &Snapshot, worker: &str) -> Vec<(std::sync::Arc<Entry>, Claim)> {
    let claims = VolumeBinding::of_node(view, worker)
        .filter(|binding| binding.primary == worker)
        .filter_map(|binding| Claim::by_uid(view, binding.claim?));
    claims
        .flat_map(|claim| snapshots::pending(view, &claim).into_iter().map(move |snapshot| (snapshot, claim.clone())))
        .collect()
}

/// Lists the Services through which a workload can be woken. Any of their clients may trigger that.
fn wake_services(view: &Snapshot, entry: &Entry) -> impl Iterator<Item = String> + use<> {
    let is_workload = [&kinds::DEPLOYMENT, &kinds::STATEFUL_SET].contains(&entry.key.kind);
    let services = view.list(&kinds::SERVICE, Some(&entry.key.namespace)).filter(|_| is_workload);
    let names: Vec<_> =
        services.filter(|it| it.labels.contains_key(keys::SCALE_TO_ZERO)).map(|it| it.key.name.clone()).collect();
    names.into_iter()
}

/// Returns whether a worker may make a Lease write: handing over a volume as requested, accepting or declining one, or
/// answering for the checkpoints and the synchronous replica of its own.
pub(super) fn may_write_lease(view: &Snapshot, worker: &str, key: &Key, object: &Value) -> bool {
    let new = VolumeBinding::read(&std::sync::Arc::new(Entry::of(key.clone(), Default::default(), object)));
    let (Some(old), Some(new)) = (view.get(key).and_then(VolumeBinding::read), new) else { return false };
    // An owner reference or a finalizer would tie the Lease to objects that are not the worker's.
    let before = old.entry.as_ref().map(|entry| entry.value()).unwrap_or_default();
    let links = ["ownerReferences", "finalizers", "deletionTimestamp"];
    if links.iter().any(|field| object["metadata"][field] != before["metadata"][field]) {
        return false;
    }
    if object["metadata"]["annotations"][keys::CHECKPOINTS] != before["metadata"]["annotations"][keys::CHECKPOINTS] {
        return old.primary == worker && checkpoint::is_answer(&old, object) && has_types(&kinds::LEASE, object);
    }
    let is_same_volume = (&new.volume, new.claim, new.kind) == (&old.volume, old.claim, old.kind);
    if new.sync.serial != old.sync.serial && new.generation == old.generation {
        let sync = SyncRecord { succeeds: old.sync.succeeds.clone(), ..new.sync.clone() };
        let recorded = VolumeBinding { sync, entry: new.entry.clone(), ..old.clone() };
        return old.primary == worker && !old.forced && new == recorded && has_types(&kinds::LEASE, object);
    }
    let is_promoted = old.forced && old.to.as_deref() == Some(worker);
    let moves = old.to.as_ref() == Some(&new.primary)
        && new.generation == old.generation + 1
        && (is_promoted || old.primary == worker);
    let stays = is_promoted && (&new.primary, new.generation) == (&old.primary, old.generation);
    // A node recorded as having handed over keeps no displaced data, so only that node may claim it.
    let is_handover_claim_valid = new.handed_over_by.as_deref().is_none_or(|by| by == worker)
        || stays && new.handed_over_by == old.handed_over_by;
    // The same goes for a primary that is succeeded, so only its replica in sync may say that.
    let succeeds = (is_promoted && old.sync.in_sync.as_deref() == Some(worker)).then_some(&old.primary);
    let is_record_valid = if stays {
        new.sync.succeeds == old.sync.succeeds && (new.sync.in_sync.is_none() || new.sync == old.sync)
    } else {
        new.sync.in_sync.is_none() && new.sync.succeeds.as_ref().is_none_or(|it| Some(it) == succeeds)
    };
    (moves || stays)
        && is_handover_claim_valid
        && is_record_valid
        && new.to.is_none()
        && is_same_volume
        && has_types(&kinds::LEASE, object)
}

fn has_types(kind: &Kind, object: &Value) -> bool {
    check_types(kind, None, object.to_string().as_bytes()).is_ok()
}

#[cfg(test)]
#[path = "rights_tests.rs"]
mod tests;
