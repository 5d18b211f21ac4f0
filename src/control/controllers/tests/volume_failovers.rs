//! Tests of where a volume's replicas go, and of when one is promoted.

#![allow(clippy::needless_pass_by_value, reason = "test tables pass JSON literals")]

use serde_json::{Value, json};

use skein_object::container_options::{self, image_volumes};
use skein_object::{Key, fit, keys, kinds};
use skein_state::storage::{self, Claim, VolumeBinding, disk, replicas};
use skein_state::store::Propagation::Background;
use skein_state::store::UNREACHABLE;

use crate::controllers::{Controller, reconcile};

use super::cluster::Cluster;
use super::stateful_sets::stateful_set;
use super::volumes::{claim, class, data, merged, report_sync, with_disks, with_local, with_provisioned};

#[test]
fn replica_is_promoted_after_delay_and_stale_request_is_ignored() {
    let (mut c, key, name) = with_local();
    let annotations =
        json!({"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=10s", keys::PROMOTE: "true"});
    c.edit(&key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
    c.apply(replicas::synced(&Claim::named(&c.view, "shop", "data").unwrap(), "n2", c.now.wall, "").unwrap()).unwrap();
    c.settle();
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    c.wait(9);
    assert_eq!(VolumeBinding::of(&c.view, &name).unwrap().to, None);
    assert!(c.messages("VolumeUnavailable")[0].contains("Node n2 has a copy of 2025-11-23T12:13:20Z"));
    c.wait(1);
    let binding = VolumeBinding::of(&c.view, &name).unwrap();
    assert_eq!((binding.to.as_deref(), binding.forced, c.pod_names().len()), (Some("n2"), true, 1));
    c.apply(binding.take_over("n2")).unwrap();
    c.settle();
    assert!(c.pod_names().is_empty());
}

#[test]
fn a_synchronous_replica_is_promoted_without_a_person_only_while_it_is_in_sync() {
    use skein_state::storage::synchronous::{self, Succession};
    for is_in_sync in [true, false] {
        let (mut c, key, name) = with_local();
        let annotations =
            json!({"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=1s", keys::COPY_MODE: "sync"});
        c.edit(&key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
        // The condition may lag behind the record.
        c.apply(replicas::synchronous(&data(&c), "n2", replicas::Synchrony::InSync, c.now.wall).unwrap()).unwrap();
        let binding = VolumeBinding::of(&c.view, &name).unwrap();
        c.apply(synchronous::record(&binding, is_in_sync.then_some("n2"), None).unwrap()).unwrap();
        let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
        c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
        c.wait(5);
        let binding = VolumeBinding::of(&c.view, &name).unwrap();
        assert_eq!(binding.forced, is_in_sync);
        let answer = |recovery| synchronous::succeed(&binding, Some(&data(&c)), "n2", recovery);
        assert_eq!(matches!(answer(None), Succession::Lossless(_)), is_in_sync);
        assert!(matches!(answer(Some(skein_base::ids::Uid([1; 16]))), Succession::Refused(_)));
    }
}

/// Gives the claim a synchronous replica on n2 that is in sync.
fn protect(c: &mut Cluster, key: &Key, name: &str, mut annotations: Value) {
    annotations["skein.dev/copies"] = "1".into();
    c.edit(key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
    c.apply(replicas::synchronous(&data(c), "n2", replicas::Synchrony::InSync, c.now.wall).unwrap()).unwrap();
    let binding = VolumeBinding::of(&c.view, name).unwrap();
    c.apply(storage::synchronous::record(&binding, Some("n2"), None).unwrap()).unwrap();
}

#[test]
fn a_synchronous_replica_takes_over_only_where_the_pods_can_follow() {
    let (mut c, key, name) = with_local();
    protect(&mut c, &key, &name, json!({keys::COPY_MODE: "sync"}));
    // Without a pod, as while that of the lost node is replaced.
    let pod = json!({"nodeSelector": {"usb": "zigbee"}, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
    c.create(merged(stateful_set("hub", 0), json!({"spec": {"template": {"spec": pod}}})));
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    c.wait(20);
    assert!(!VolumeBinding::of(&c.view, &name).unwrap().forced);
    let plan = reconcile(Controller::Volume, &c.view, &Key::cluster(&kinds::PERSISTENT_VOLUME, &name), c.now);
    assert!(plan.notes[0].message.ends_with("takes over once StatefulSet hub may run there"), "{:?}", plan.notes);
    c.edit(&Key::cluster(&kinds::NODE, "n2"), |node| node["metadata"]["labels"]["usb"] = "zigbee".into());
    c.wait(10);
    assert!(VolumeBinding::of(&c.view, &name).unwrap().forced);
}

#[test]
fn neither_time_nor_a_plain_request_promotes_a_replica_that_the_pods_cannot_follow() {
    let (mut c, key, name) = with_local();
    let annotations = json!({"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=1s"});
    c.edit(&key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
    report_sync(&mut c, "n2");
    needs_zigbee(&mut c);
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    for (request, is_promoted) in [("false", false), ("true", false), ("n2", false), ("n2:force", true)] {
        c.edit(&key, |claim| claim["metadata"]["annotations"][keys::PROMOTE] = request.into());
        c.wait(10);
        assert_eq!(VolumeBinding::of(&c.view, &name).unwrap().forced, is_promoted, "{request}");
    }
}

#[test]
fn time_promotes_no_volume_whose_sibling_has_not_been_synced_since_a_rollback() {
    let (mut c, key, name) = with_local();
    let logs = claim(&mut c, "logs", "1Gi", json!({"storageClassName": "local"}));
    let volumes = ["data", "logs"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    c.create(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "both", "namespace": "shop"},
        "spec": {"nodeName": "n1", "restartPolicy": "Always", "containers": [], "volumes": volumes}}));
    c.settle();
    let annotations = json!({"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=1s"});
    for key in [&key, &logs] {
        c.edit(key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
        let claim = Claim::named(&c.view, "shop", &key.name).unwrap();
        c.apply(replicas::synced(&claim, "n2", c.now.wall, "").unwrap()).unwrap();
    }
    let sibling = VolumeBinding::of_claim(&c.view, c.view.get(&logs).unwrap().uid).unwrap();
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    for (resynced, is_promoted) in [("n1", false), ("n2", true)] {
        let record = json!({"serial": 1, "checkpoints": [], "resynced": [resynced]}).to_string();
        c.edit(&VolumeBinding::key(&sibling.volume), |lease| {
            lease["metadata"]["annotations"][keys::CHECKPOINTS] = record.into();
        });
        c.wait(10);
        assert_eq!(VolumeBinding::of(&c.view, &name).unwrap().forced, is_promoted, "{resynced}");
    }
}

fn needs_zigbee(c: &mut Cluster) {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    let pod = json!({"nodeSelector": {"usb": "zigbee"}, "volumes": [volume]});
    c.create(merged(stateful_set("hub", 0), json!({"spec": {"template": {"spec": pod}}})));
}

#[test]
fn a_replica_that_the_pods_cannot_use_stays_current_until_a_better_one_works() {
    let (mut c, key, name) = with_local();
    c.edit(&key, |claim| claim["metadata"]["annotations"]["skein.dev/copies"] = "1".into());
    report_sync(&mut c, "n2");
    needs_zigbee(&mut c);
    let wanted =
        |c: &Cluster| replicas::wanted(&c.view, &data(c), &VolumeBinding::of(&c.view, &name).unwrap(), c.now.wall);
    assert_eq!(wanted(&c), ["n2"]);
    let mut third = c.value(&Key::cluster(&kinds::NODE, "n2"));
    third["metadata"] =
        json!({"name": "n3", "labels": {"usb": "zigbee"}, "annotations": {keys::VOLUME_CAPACITY: "10Gi"}});
    c.create(third);
    c.settle();
    assert_eq!(wanted(&c), ["n3", "n2"]);
    report_sync(&mut c, "n3");
    assert_eq!(wanted(&c), ["n3"]);
}

#[test]
fn the_volumes_of_a_pod_fail_over_together_or_not_at_all() {
    let (mut c, key, name) = with_local();
    protect(&mut c, &key, &name, json!({keys::COPY_MODE: "sync"}));
    let logs = claim(&mut c, "logs", "1Gi", json!({"storageClassName": "local"}));
    let volumes = ["data", "logs"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let both = c.create(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "both", "namespace": "shop"},
        "spec": {"nodeName": "n1", "restartPolicy": "Always", "containers": [], "volumes": volumes}}));
    c.settle();
    let pin = |c: &Cluster| storage::pins::on(&c.view, &data(c), &disk::StorageNode::of(&c.view, "n2").unwrap());
    assert_eq!(pin(&c), Some(storage::pins::Pin::Claim(logs.clone())));
    let binding = VolumeBinding::of_claim(&c.view, c.view.get(&logs).unwrap().uid).unwrap();
    c.apply(storage::synchronous::record(&binding, Some("n2"), None).unwrap()).unwrap();
    assert_eq!(pin(&c), None);

    // Neither a stopped tool nor a claim that the pods do not mount holds back an app that runs.
    let option = json!({"c": {"imageVolumes": {"claim": "tool", "version": "1"}}}).to_string();
    let template = json!({"metadata": {"annotations": {keys::CONTAINERS: option}},
        "spec": {"volumes": [volumes[0]]}});
    let tool = c.create(merged(stateful_set("tool", 0), json!({"spec": {"template": template}})));
    let version = image_volumes::version(&container_options::parse(&option).unwrap()[0].1);
    let mark = |c: &mut Cluster, version: &str| {
        c.edit(&logs, |claim| {
            claim["metadata"]["labels"][keys::IMAGE_VOLUME] = "tool".into();
            claim["metadata"]["annotations"][keys::IMAGE_VOLUME_PATH] = "/logs".into();
            claim["metadata"]["annotations"][keys::IMAGE_VOLUME_VERSION] = version.into();
        });
    };
    mark(&mut c, &version);
    c.apply(storage::synchronous::record(&VolumeBinding::of(&c.view, &binding.volume).unwrap(), None, None).unwrap())
        .unwrap();
    c.edit(&both, |pod| pod["spec"]["volumes"] = json!([volumes[0]]));
    assert_eq!(pin(&c), None);
    c.edit(&both, |pod| pod["spec"]["volumes"] = json!([]));
    assert_eq!(pin(&c), Some(storage::pins::Pin::Claim(logs.clone())));

    // Nor does a claim that its next pod would not get: one of an earlier image, at a path with another mount, or deleted.
    mark(&mut c, "earlier");
    assert_eq!(pin(&c), None);
    mark(&mut c, &version);
    let mount_at = |c: &mut Cluster, path: &str| {
        let containers = json!([{"name": "c", "image": "tool", "volumeMounts": [{"name": "data", "mountPath": path}]}]);
        c.edit(&tool, |set| set["spec"]["template"]["spec"]["containers"] = containers);
    };
    mount_at(&mut c, "/logs");
    assert_eq!(pin(&c), None);
    mount_at(&mut c, "/data");
    assert_eq!(pin(&c), Some(storage::pins::Pin::Claim(logs.clone())));
    c.edit(&logs, |claim| claim["metadata"]["finalizers"] = json!(["example.com/keep"]));
    c.apply(storage::delete(c.view.get(&logs).unwrap())).unwrap();
    assert!(c.view.get(&logs).unwrap().terminating);
    assert_eq!(pin(&c), None);
}

#[test]
fn a_synchronous_replica_that_cannot_be_linked_is_never_promoted_by_time() {
    let (mut c, key, name) = with_local();
    protect(&mut c, &key, &name, json!({keys::COPY_MODE: "sync", "skein.dev/when-lost": "promote-after=1s"}));
    c.apply(storage::synchronous::record(&VolumeBinding::of(&c.view, &name).unwrap(), None, None).unwrap()).unwrap();
    c.apply(replicas::behind(&data(&c), "n2", replicas::LINK_FAILED, "its disk is full", c.now.wall).unwrap()).unwrap();
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    c.wait(5);
    assert!(!VolumeBinding::of(&c.view, &name).unwrap().forced);
}

#[test]
fn a_volume_stays_synchronous_through_a_failover_without_its_class() {
    use skein_state::storage::synchronous::{self, Succession};
    let mut c = with_disks();
    let class = class(&mut c, "safe", "local.skein.dev", json!({}));
    c.edit(&class, |class| class["metadata"]["annotations"] = json!({keys::COPY_MODE: "sync"}));
    let (mut c, key, name) = with_provisioned(c, "safe");
    protect(&mut c, &key, &name, json!({}));
    c.delete(&class, Background);
    let binding = VolumeBinding::of(&c.view, &name).unwrap();
    let Succession::Lossless(change) = synchronous::succeed(&binding, Some(&data(&c)), "n2", None) else { panic!() };
    c.apply(change).unwrap();
    c.apply(replicas::dropped(&data(&c), "n2").unwrap()).unwrap();
    assert!(synchronous::is_wanted(&c.view, &data(&c)));
}

#[test]
fn a_synchronous_replica_leaves_the_nodes_of_copies_on_to_the_others() {
    let (mut c, key, name) = with_local();
    let mut third = c.value(&Key::cluster(&kinds::NODE, "n2"));
    third["metadata"] = json!({"name": "n3", "annotations": {keys::VOLUME_CAPACITY: "10Gi"}});
    c.create(third);
    for (nas, expected) in [("n2", ["n3", "n2"]), ("n3", ["n2", "n3"])] {
        c.edit(&Key::cluster(&kinds::NODE, nas), |node| node["metadata"]["labels"] = json!({"nas": nas}));
        let annotations = json!({"skein.dev/copies": "2", "skein.dev/copy-mode": "sync", "skein.dev/copies-on": format!("nas={nas}")});
        c.edit(&key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
        let binding = VolumeBinding::of(&c.view, &name).unwrap();
        assert_eq!(replicas::wanted(&c.view, &data(&c), &binding, c.now.wall), expected);
    }
}

#[test]
fn a_new_synchronous_replica_goes_to_a_worker_only_if_no_trusted_node_will_do() {
    for (worker, trusted) in [("n2", "n3"), ("n3", "n2")] {
        let (mut c, key, name) = with_local();
        let mut third = c.value(&Key::cluster(&kinds::NODE, "n2"));
        third["metadata"] = json!({"name": "n3", "annotations": {keys::VOLUME_CAPACITY: "10Gi"}});
        c.create(third);
        c.edit(&Key::cluster(&kinds::NODE, worker), |node| node["metadata"]["labels"] = json!({fit::WORKER_ROLE: ""}));
        let annotate = |c: &mut Cluster, name: &str, value: Value| {
            c.edit(&key, |claim| json_patch::merge(claim, &json!({"metadata": {"annotations": {name: value}}})));
        };
        let wanted =
            |c: &Cluster| replicas::wanted(&c.view, &data(c), &VolumeBinding::of(&c.view, &name).unwrap(), c.now.wall);
        annotate(&mut c, keys::COPIES, "1".into());
        report_sync(&mut c, worker);
        assert_eq!(wanted(&c), [worker], "an asynchronous replica is only files");
        annotate(&mut c, keys::COPY_MODE, "sync".into());
        assert_eq!(wanted(&c), [trusted]);
        annotate(&mut c, keys::COPIES_ON, fit::WORKER_ROLE.into());
        assert_eq!(wanted(&c), [worker]);
        c.apply(replicas::synchronous(&data(&c), worker, replicas::Synchrony::InSync, c.now.wall).unwrap()).unwrap();
        annotate(&mut c, keys::COPIES_ON, Value::Null);
        assert_eq!(wanted(&c), [worker], "a pair that exists stays");
    }
}

#[test]
fn time_promotes_a_replica_only_once_its_node_has_room_for_the_pod() {
    let (mut c, key, name) = with_local();
    let annotations = json!({"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=1s"});
    c.edit(&key, |claim| json_patch::merge(&mut claim["metadata"]["annotations"], &annotations));
    report_sync(&mut c, "n2");
    c.status(&Key::cluster(&kinds::NODE, "n2"), json!({"allocatable": {"memory": "1Gi", "pods": "10"}}));
    let pod = |memory: &str| {
        json!({"containers": [{"name": "c", "image": "x", "resources": {"requests": {"memory": memory}}}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]})
    };
    let set = c.create(merged(stateful_set("hub", 0), json!({"spec": {"template": {"spec": pod("2Gi")}}})));
    let lost = json!([{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |node| node["spec"]["taints"] = lost);
    c.wait(20);
    assert!(!VolumeBinding::of(&c.view, &name).unwrap().forced);
    let plan = reconcile(Controller::Volume, &c.view, &Key::cluster(&kinds::PERSISTENT_VOLUME, &name), c.now);
    assert!(
        plan.notes[0].message.ends_with("once StatefulSet hub fits there (Insufficient memory)"),
        "{:?}",
        plan.notes
    );
    c.edit(&set, |set| set["spec"]["template"]["spec"] = pod("1Gi"));
    c.wait(10);
    assert!(VolumeBinding::of(&c.view, &name).unwrap().forced);
}
