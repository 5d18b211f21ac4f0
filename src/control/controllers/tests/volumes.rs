//! Tests of the claim and volume controllers. After each convergence, the cluster checks that no trigger was missed and
//! that a second reconcile plans nothing.

#![allow(clippy::needless_pass_by_value, reason = "test tables pass JSON literals")]

use serde_json::{Value, json};

use skein_object::keys;
use skein_object::time::KubeTime;
use skein_object::{Key, kinds};
use skein_state::storage::actions::{self, LocalState, VolumeAction};
use skein_state::storage::{self, Claim, Volume, VolumeBinding, replicas};
use skein_state::store::Propagation::Background;
use skein_state::store::{UNREACHABLE, WatchEvent};

use crate::controllers::{Controller, reconcile};

use super::cluster::Cluster;
use super::stateful_sets::stateful_set;

pub(super) fn merged(mut object: Value, more: Value) -> Value {
    json_patch::merge(&mut object, &more);
    object
}

fn claim_spec(size: &str) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, "volumeMode": "Filesystem"})
}

/// Builds a claim as stored by builds without a claim controller: no protection finalizer and no default class.
fn stored(name: &str, size: &str, more: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "shop"},
        "spec": merged(claim_spec(size), more), "status": {"phase": "Pending"}})
}

pub(super) fn claim(c: &mut Cluster, name: &str, size: &str, more: Value) -> Key {
    let mut object = stored(name, size, more);
    storage::admit(&c.view, &kinds::PERSISTENT_VOLUME_CLAIM, &mut object);
    c.create(object)
}

pub(super) fn class(c: &mut Cluster, name: &str, provisioner: &str, parameters: Value) -> Key {
    c.create(json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": provisioner, "parameters": parameters, "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer"}))
}

fn volume(c: &mut Cluster, name: &str, size: &str, more: Value) -> Key {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "volumeMode": "Filesystem",
        "persistentVolumeReclaimPolicy": "Retain"});
    c.create(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name, "labels": {"name": name}},
        "spec": merged(spec, more)}),
    )
}

fn pod(c: &mut Cluster, name: &str, node: &str) -> Key {
    let key = c.create(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"},
        "spec": {"nodeName": node, "containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}}));
    c.settle();
    key
}

fn phase(c: &Cluster, key: &Key) -> Value {
    c.value(key)["status"]["phase"].take()
}

/// Creates a cluster of two nodes with 10 GiB each.
pub(super) fn with_disks() -> Cluster {
    let mut c = Cluster::new(1);
    for node in ["n1", "n2"] {
        c.edit(&Key::cluster(&kinds::NODE, node), |node| {
            node["metadata"]["annotations"][keys::VOLUME_CAPACITY] = "10Gi".into();
        });
    }
    c
}

/// Creates the claim `data`, with a local volume on n1 for the pod `db`.
pub(super) fn with_local() -> (Cluster, Key, String) {
    with_provisioned(with_disks(), "local")
}

pub(super) fn with_provisioned(mut c: Cluster, class: &str) -> (Cluster, Key, String) {
    let key = claim(&mut c, "data", "1Gi", json!({"storageClassName": class}));
    pod(&mut c, "db", "n1");
    let name = VolumeBinding::of_node(&c.view, "n1").next().unwrap().volume;
    let Some(VolumeAction::Provision(binding, claim)) = actions::next(&c.view, "n1", &name, &LocalState::default())
    else {
        panic!("n1 should provision the volume")
    };
    c.apply(Volume::provisioned(&binding, &claim, &claim.class(&c.view).unwrap())).unwrap();
    c.settle();
    assert_eq!(phase(&c, &key), "Bound");
    (c, key, name)
}

pub(super) fn data(c: &Cluster) -> Claim {
    Claim::named(&c.view, "shop", "data").unwrap()
}

pub(super) fn report_sync(c: &mut Cluster, node: &str) {
    c.wait(1);
    c.apply(replicas::synced(&data(c), node, c.now.wall, "").unwrap()).unwrap();
    c.settle();
}

#[test]
fn claim_binds_smallest_matching_volume() {
    for (name, size, more, gets) in [
        ("data", "1Gi", json!({}), "small"),
        ("data", "2Gi", json!({}), "large"),
        ("data", "1Gi", json!({"accessModes": ["ReadWriteMany"]}), "shared"),
        ("data", "1Gi", json!({"storageClassName": "fast"}), "fast"),
        ("data", "1Gi", json!({"volumeMode": "Block"}), "raw"),
        ("data", "1Gi", json!({"selector": {"matchLabels": {"name": "large"}}}), "large"),
        ("data", "1Gi", json!({"volumeName": "large", "storageClassName": null}), "large"),
        ("heir", "1Gi", json!({}), "kept"),
    ] {
        let mut c = Cluster::new(1);
        volume(&mut c, "small", "1Gi", json!({}));
        volume(&mut c, "large", "5Gi", json!({}));
        volume(&mut c, "shared", "9Gi", json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}));
        volume(&mut c, "fast", "2Gi", json!({"storageClassName": "fast"}));
        volume(&mut c, "raw", "2Gi", json!({"volumeMode": "Block"}));
        volume(&mut c, "kept", "2Gi", json!({"claimRef": {"namespace": "shop", "name": "heir"}}));
        let key = claim(&mut c, name, size, merged(json!({"storageClassName": ""}), more));
        c.settle();
        let (claim, volume) = (c.value(&key), c.value(&Key::cluster(&kinds::PERSISTENT_VOLUME, gets)));
        assert_eq!(claim["spec"]["volumeName"], gets);
        assert_eq!(claim["status"]["capacity"], volume["spec"]["capacity"]);
        assert_eq!([&claim["status"]["phase"], &volume["status"]["phase"]], ["Bound"; 2]);
    }
}

#[test]
fn racing_claims_bind_each_volume_once() {
    for seed in 0..10 {
        let mut c = Cluster::new(seed);
        c.lags = true;
        let claims = ["a", "b", "c", "d"].map(|name| claim(&mut c, name, "1Gi", json!({"storageClassName": ""})));
        for name in ["one", "two"] {
            volume(&mut c, name, "1Gi", json!({}));
        }
        c.settle();
        let mut bound = Vec::from_iter(
            claims.iter().filter_map(|key| c.value(key)["spec"]["volumeName"].as_str().map(String::from)),
        );
        bound.sort();
        assert_eq!(bound, ["one", "two"]);
    }
}

#[test]
fn pending_claim_reports_reason() {
    for (size, more, reason, suffix) in [
        ("1Gi", json!({}), "WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
        ("1Ti", json!({}), "ProvisioningFailed", "requested 1Ti, but at most 10Gi is available, on node n2"),
        (
            "1Gi",
            json!({"storageClassName": "no"}),
            "ProvisioningFailed",
            "storageclass.storage.k8s.io \"no\" not found",
        ),
        ("2Gi", json!({"storageClassName": ""}), "FailedBinding", "and no storage class is set"),
        ("2Gi", json!({"volumeName": "small"}), "VolumeMismatch", "\"small\": requested PV is too small"),
        ("1Gi", json!({"volumeMode": "Block"}), "ProvisioningFailed", "volumeMode Block is not supported"),
    ] {
        let mut c = with_disks();
        volume(&mut c, "small", "1Gi", json!({}));
        claim(&mut c, "data", size, more);
        c.settle();
        assert!(c.messages(reason).last().is_some_and(|message| message.ends_with(suffix)), "{:?}", c.notes);
    }
}

#[test]
fn objects_in_use_are_protected_and_retained_volume_can_be_rebound() {
    let mut c = Cluster::new(1);
    let (volume, key) =
        (volume(&mut c, "one", "1Gi", json!({})), claim(&mut c, "data", "1Gi", json!({"storageClassName": ""})));
    let pod = pod(&mut c, "db", "n1");
    c.delete(&key, Background);
    c.settle();
    assert_eq!(phase(&c, &key), "Bound");
    c.delete(&pod, Background);
    c.settle();
    claim(&mut c, "data", "1Gi", json!({"storageClassName": ""}));
    c.settle();
    assert_eq!(phase(&c, &volume), "Released");
    c.edit(&volume, |volume| volume["spec"]["claimRef"] = Value::Null);
    c.settle();
    c.delete(&volume, Background);
    c.settle();
    assert_eq!([phase(&c, &key), phase(&c, &volume)], ["Bound"; 2]);
    c.delete(&key, Background);
    c.settle();
    assert!(!c.exists(&volume) && VolumeBinding::count(&c.view) == 0);
}

/// Binds a claim with `label`, and gives its volume to the claim `data`, as a restore does. Returns the first claim.
fn hand_over(c: &mut Cluster, namespace: &str, label: &str) -> Key {
    c.create(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}}));
    let volume = volume(c, "one", "1Gi", json!({}));
    let metadata = json!({"metadata": {"namespace": namespace, "labels": {label: "shop"}}});
    let holder = c.create(merged(stored("holder", "1Gi", json!({"storageClassName": ""})), metadata));
    c.settle();
    assert_eq!(phase(c, &holder), "Bound");
    c.edit(&volume, |volume| volume["spec"]["claimRef"] = json!({"namespace": "shop", "name": "data"}));
    let heir = claim(c, "data", "1Gi", json!({"storageClassName": "", "volumeName": "one"}));
    c.settle();
    assert_eq!(phase(c, &heir), "Bound");
    holder
}

#[test]
fn staged_or_replaced_data_is_lost_only_with_its_volume() {
    for seed in 0..10 {
        for (namespace, label) in [("kube-system", keys::RESTORING), ("shop", keys::REPLACED)] {
            let mut c = Cluster::new(seed);
            let holder = hand_over(&mut c, namespace, label);
            assert_eq!(phase(&c, &holder), "Bound");
            assert!(c.messages("ClaimLost").is_empty() && c.messages("FailedBinding").is_empty(), "{:?}", c.notes);
            c.delete(&Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "shop", "data"), Background);
            c.settle();
            c.delete(&Key::cluster(&kinds::PERSISTENT_VOLUME, "one"), Background);
            c.settle();
            assert_eq!(phase(&c, &holder), "Lost");
        }
    }
}

#[test]
fn ordinary_claim_is_lost_when_its_volume_is_given_away() {
    let mut c = Cluster::new(1);
    // Outside `kube-system`, the label makes no staging claim.
    let holder = hand_over(&mut c, "shop", keys::RESTORING);
    assert_eq!(phase(&c, &holder), "Lost");
}

#[test]
fn unreplicated_claim_is_not_treated_as_deleted() {
    let (c, key, name) = with_local();
    let (mut view, uid) = (c.view.clone(), c.view.get(&key).unwrap().uid);
    view.publish(&key, None, view.revision().next());
    let volume = Volume::named(&view, &name).unwrap();
    assert!(!volume.should_delete(&view));
    view.set_gone(uid, true);
    assert!(!volume.should_delete(&view), "the claim was only displaced by an older one");
    view.set_gone(uid, false);
    assert!(volume.should_delete(&view));
}

#[test]
fn local_volume_expands_within_disk_and_binding_is_restored() {
    let (mut c, key, name) = with_local();
    for size in ["4Gi", "11Gi"] {
        c.edit(&key, |claim| claim["spec"]["resources"]["requests"]["storage"] = size.into());
        c.settle();
        assert_eq!(c.value(&key)["status"]["capacity"]["storage"], "4Gi");
    }
    assert_eq!(c.messages("VolumeResizeFailed")[0], "node n1 has room for 10Gi, but 11Gi was requested");
    let read = |c: &Cluster| VolumeBinding { entry: None, ..VolumeBinding::of(&c.view, &name).unwrap() };
    let before = read(&c);
    c.delete(&VolumeBinding::key(&name), Background);
    c.settle();
    assert_eq!(read(&c), before);
}

#[test]
fn missing_node_counts_as_deleted_only_in_complete_snapshot() {
    let mut c = with_disks();
    claim(&mut c, "data", "1Gi", json!({"storageClassName": "local"}));
    pod(&mut c, "db", "n1");
    let binding = VolumeBinding::of_node(&c.view, "n1").next().unwrap();
    let mut view = c.view.clone();
    view.publish(&Key::cluster(&kinds::NODE, "n1"), None, view.revision().next());
    for (is_complete, changes) in [(false, None), (true, binding.delete_change())] {
        view.set_complete(is_complete);
        let plan = reconcile(Controller::Volume, &view, &VolumeBinding::key(&binding.volume), c.now);
        assert_eq!(plan.changes, Vec::from_iter(changes));
    }
}

#[test]
fn stateful_set_claims_follow_retention_policy() {
    for (scaled, deleted, left) in [
        ("Retain", "Retain", [2, 2]),
        ("Delete", "Retain", [1, 1]),
        ("Retain", "Delete", [2, 0]),
        ("Delete", "Delete", [1, 0]),
    ] {
        let mut c = Cluster::new(2);
        c.lags = true;
        let key = c.create(merged(
            stateful_set("my-db", 2),
            json!({"spec": {
            "volumeClaimTemplates": [{"metadata": {"name": "my-data"}, "spec": claim_spec("1Gi")}],
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": scaled, "whenDeleted": deleted}}}),
        ));
        c.settle();
        c.edit(&key, |set| set["spec"]["replicas"] = 1.into());
        c.settle();
        let then = c.entries(&kinds::PERSISTENT_VOLUME_CLAIM);
        assert_eq!((&*then[0].key.name, &*then[0].labels["app"]), ("my-data-my-db-0", "my-db"));
        c.delete(&key, Background);
        c.settle();
        assert_eq!([then.len(), c.entries(&kinds::PERSISTENT_VOLUME_CLAIM).len()], left, "{scaled} {deleted}");
    }
}

#[test]
fn single_node_volume_attaches_to_one_node_at_a_time() {
    let mut c = Cluster::new(1);
    volume(&mut c, "one", "1Gi", json!({"csi": {"driver": "disks", "volumeHandle": "h"}}));
    claim(&mut c, "data", "1Gi", json!({"volumeName": "one"}));
    let nodes =
        |c: &Cluster| Vec::from_iter(c.view.list(&kinds::VOLUME_ATTACHMENT, None).filter_map(|a| a.node.clone()));
    let first = pod(&mut c, "b", "n1");
    pod(&mut c, "a", "n2");
    assert_eq!(nodes(&c), ["n1"]);
    assert!(c.messages("FailedAttachVolume")[0].starts_with("Multi-Attach error for volume \"one\""));
    c.delete(&first, Background);
    c.settle();
    assert_eq!(nodes(&c), ["n2"]);
}

#[test]
fn a_finished_pod_keeps_its_attachment_until_the_volume_is_unmounted() {
    let mut c = Cluster::new(1);
    volume(&mut c, "one", "1Gi", json!({"csi": {"driver": "disks", "volumeHandle": "h"}}));
    claim(&mut c, "data", "1Gi", json!({"volumeName": "one"}));
    let job = pod(&mut c, "job", "n1");
    for (mounted, attachments) in [("True", 1), ("False", 0)] {
        let condition = json!({"type": "PodReadyToStartContainers", "status": mounted});
        c.status(&job, json!({"phase": "Succeeded", "conditions": [condition]}));
        c.settle();
        assert_eq!(c.view.list(&kinds::VOLUME_ATTACHMENT, None).count(), attachments);
    }
}

#[test]
fn claims_from_earlier_build_bind_to_precreated_volumes() {
    for seed in 0..5 {
        let mut c = Cluster::new(seed);
        let host = json!({"hostPath": {"path": "/srv"}, "persistentVolumeReclaimPolicy": "Delete"});
        let volumes = [("small", "1Gi"), ("large", "5Gi")].map(|(name, size)| volume(&mut c, name, size, host.clone()));
        let claims = [("a", "1Gi", json!({"volumeName": "small"})), ("b", "2Gi", json!({})), ("c", "9Gi", json!({}))];
        let claims = claims.map(|(name, size, more)| c.create(stored(name, size, more)));
        c.settle();
        let specs = claims.each_ref().map(|key| c.value(key)["spec"].take());
        let got = specs.each_ref().map(|spec| (spec["volumeName"].as_str(), spec["storageClassName"].as_str()));
        assert_eq!(got, [(Some("small"), None), (Some("large"), None), (None, Some("local"))]);
        for key in claims.iter().chain(&volumes) {
            assert_eq!(c.value(key)["metadata"]["finalizers"].as_array().map(Vec::len), Some(1), "{key} is protected");
        }
        c.delete(&claims[1], Background);
        c.settle();
        assert_eq!(phase(&c, &volumes[1]), "Failed", "a hostPath directory is never deleted");
    }
}

#[test]
fn replicas_outlive_their_storage_class() {
    let mut c = with_disks();
    let class = class(&mut c, "safe", "local.skein.dev", json!({"copies": "1"}));
    let (mut c, _, name) = with_provisioned(c, "safe");
    report_sync(&mut c, "n2");
    c.delete(&class, Background);
    c.settle();
    let wanted = replicas::wanted(&c.view, &data(&c), &VolumeBinding::of(&c.view, &name).unwrap(), c.now.wall);
    assert_eq!(wanted, ["n2"]);
    assert!(replicas::surplus(&c.view, &data(&c), "n1", &wanted).is_empty());
}

#[test]
fn a_replica_at_another_site_needs_two_known_sites() {
    let mut c = with_disks();
    class(&mut c, "far", "local.skein.dev", json!({"copies": "1", "copies-on": "skein.dev/other-site"}));
    let (mut c, _, name) = with_provisioned(c, "far");
    assert!(replicas::site_shortage(&c.view, &data(&c), "n1").unwrap().ends_with("the cluster has only one"));
    for (node, site, count) in [("n1", "home", 0), ("n2", "home", 0), ("n2", "shop", 1)] {
        c.edit(&Key::cluster(&kinds::NODE, node), |node| node["metadata"]["labels"][keys::SITE] = site.into());
        c.settle();
        let binding = VolumeBinding::of(&c.view, &name).unwrap();
        assert_eq!(replicas::wanted(&c.view, &data(&c), &binding, c.now.wall).len(), count);
    }
}

#[test]
fn missing_replica_falls_back_to_older_one() {
    let (mut c, key, name) = with_local();
    c.create(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n3"}}));
    report_sync(&mut c, "n3");
    report_sync(&mut c, "n2");
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| {
        node["spec"]["taints"] = json!([{"key": UNREACHABLE, "effect": "NoSchedule"}]);
    });
    c.edit(&key, |claim| claim["metadata"]["annotations"][keys::PROMOTE] = "true".into());
    c.settle();
    assert!(matches!(actions::next(&c.view, "n2", &name, &LocalState::default()), Some(VolumeAction::Decline)));
    c.apply(replicas::missing(&data(&c), "n2", c.now.wall).unwrap()).unwrap();
    c.settle();
    assert_eq!(VolumeBinding::of(&c.view, &name).unwrap().to.as_deref(), Some("n3"));
}

#[test]
fn routine_sync_does_not_wake_other_nodes() {
    let (mut c, key, name) = with_local();
    let wakes_nodes = |c: &mut Cluster, change: &dyn Fn(&mut Cluster)| {
        let old = c.view.get(&key).cloned();
        change(c);
        c.settle();
        storage::is_storage_event(&WatchEvent { revision: c.view.revision(), old, new: c.view.get(&key).cloned() })
    };
    let syncs = ["n2", "n3", "n2"].map(|node| wakes_nodes(&mut c, &|c| report_sync(c, node)));
    assert_eq!(syncs, [true, true, false]);
    assert!(wakes_nodes(&mut c, &|c| c
        .edit(&key, |claim| claim["metadata"]["annotations"]["skein.dev/copies"] = "2".into())));

    let revisions = actions::input_revisions(&c.view, &name);
    claim(&mut c, "other", "1Gi", json!({}));
    c.settle();
    assert_eq!(actions::input_revisions(&c.view, &name), revisions);
    c.edit(&key, |claim| claim["metadata"]["annotations"]["skein.dev/copies"] = "1".into());
    c.settle();
    assert_ne!(actions::input_revisions(&c.view, &name), revisions);
}

#[test]
fn nfs_claim_gets_shared_directory_that_any_node_can_delete() {
    let mut c = with_disks();
    class(&mut c, "nfs", "nfs.skein.dev", json!({"server": "nas", "path": "/export/"}));
    let (mut c, key, name) = with_provisioned(c, "nfs");
    let spec = Volume::named(&c.view, &name).unwrap().object["spec"].take();
    assert_eq!(
        (&spec["nfs"], spec.get("nodeAffinity")),
        (&json!({"server": "nas", "path": format!("/export/{name}")}), None)
    );
    let next_action = |c: &Cluster, node: &str| actions::next(&c.view, node, &name, &LocalState::default());
    assert!(next_action(&c, "n1").is_none());
    // Deleting the directory does not need the node that created it.
    c.delete(&Key::new(&kinds::POD, "shop", "db"), Background);
    c.settle();
    c.delete(&Key::cluster(&kinds::NODE, "n1"), Background);
    c.delete(&key, Background);
    c.settle();
    assert!(matches!(next_action(&c, "n2"), Some(VolumeAction::Erase(..))));
}

#[test]
fn released_volume_is_deleted_once_its_node_has_left() {
    let (mut c, key, name) = with_local();
    let volume = Key::cluster(&kinds::PERSISTENT_VOLUME, &name);
    c.create(json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "n1", "namespace": "kube-node-lease"},
        "spec": {"renewTime": c.now.wall.micro_time(), "leaseDurationSeconds": 40}}));
    c.delete(&Key::new(&kinds::POD, "shop", "db"), Background);
    c.settle();
    c.delete(&Key::cluster(&kinds::NODE, "n1"), Background);
    c.delete(&key, Background);
    c.wait(39);
    assert_eq!(phase(&c, &volume), "Released", "the machine may be alive, and would delete the data");
    c.wait(1);
    assert!(!c.exists(&volume) && VolumeBinding::of(&c.view, &name).is_none());
    assert!(c.messages("VolumeAbandoned")[0].starts_with("Node n1 has left the cluster"));
}

#[test]
fn foreign_data_is_set_aside_unless_snapshot_is_stale() {
    let (mut c, _, name) = with_local();
    let aside = |c: &Cluster, node: &str, generation: u32, may_be_foreign: bool| {
        let local_state = LocalState { generations: [generation].into(), may_be_foreign, ..LocalState::default() };
        matches!(actions::next(&c.view, node, &name, &local_state), Some(VolumeAction::SetAside(it)) if it == generation)
    };
    assert!(aside(&c, "n2", 0, true) && aside(&c, "n2", 1, true) && aside(&c, "n1", 2, true));
    assert!(!aside(&c, "n2", 1, false), "its view is behind its disk");
    assert!(!aside(&c, "n1", 0, true), "after a restore without volumes this is the volume");
    c.apply(VolumeBinding { to: Some("n2".into()), ..VolumeBinding::of(&c.view, &name).unwrap() }.write()).unwrap();
    assert!(!aside(&c, "n2", 1, true), "an earlier build may just have taken it");
}

#[test]
fn draft_volume_is_discarded_with_its_claim() {
    let mut c = with_disks();
    let key = claim(&mut c, "data", "1Gi", json!({}));
    c.settle();
    let (uid, local_state) = (data(&c).entry.uid, LocalState { has_draft: true, ..LocalState::default() });
    let mut view = c.view.clone();
    assert!(actions::next(&view, "n1", &format!("pvc-{uid}"), &local_state).is_none());
    view.publish(&key, None, view.revision().next());
    view.set_gone(uid, false);
    assert!(matches!(actions::next(&view, "n1", &format!("pvc-{uid}"), &local_state), Some(VolumeAction::Discard)));
}

#[test]
fn local_path_means_local_until_another_provisioner_takes_the_name() {
    let mut c = with_disks();
    c.edit(&Key::cluster(&kinds::STORAGE_CLASS, "local"), |class| class["parameters"] = json!({"copies": "1"}));
    let (mut c, key, _) = with_provisioned(c, "local-path");
    assert!(!c.exists(&Key::cluster(&kinds::STORAGE_CLASS, "local-path")));
    c.create(json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "local-path"},
        "provisioner": "rancher.io/local-path"}));
    let late = claim(&mut c, "late", "1Gi", json!({"storageClassName": "local-path"}));
    c.settle();
    assert_eq!((phase(&c, &key), data(&c).replica_policy(&c.view).replicas), (json!("Bound"), 1));
    let annotations = c.value(&late)["metadata"]["annotations"].take();
    assert_eq!(annotations["volume.kubernetes.io/storage-provisioner"], "rancher.io/local-path");
}
