//! Tests of where a replicated volume may fail over to, and of its return to a replica.

use skein_base::time::Wall;
use skein_object::fit::Misfit;
use skein_object::keys;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::pins::{Group, Pin};
use skein_state::storage::{Claim, VolumeBinding, VolumeKind};
use skein_state::store::{Change, UNREACHABLE, visits};

use super::*;

const HOSTNAME: &str = "kubernetes.io/hostname";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

impl Cluster {
    /// Creates three nodes, and the claim `data` on n1 with a replica on n2.
    fn with_data() -> Self {
        let mut cluster = Self::of(3);
        for node in ["n1", "n2", "n3"] {
            cluster.edit_node(node, |it| it["metadata"]["annotations"][keys::VOLUME_CAPACITY] = "10Gi".into());
        }
        cluster.volume("data", "n1", "n2", "InSync");
        cluster
    }

    fn edit_node(&mut self, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut node = self.snapshot.get(&Key::cluster(&kinds::NODE, name)).unwrap().value();
        edit(&mut node);
        self.publish(node);
    }

    fn taint(&mut self, node: &str, key: &str) {
        self.edit_node(node, |it| it["spec"]["taints"] = json!([{"key": key, "effect": "NoExecute"}]));
    }

    fn volume(&mut self, name: &str, primary: &str, replica: &str, state: &str) {
        let condition =
            json!({"type": format!("CopyOn-{replica}"), "reason": state, "lastProbeTime": Wall(0).to_string()});
        self.publish(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "namespace": "shop", "annotations": {keys::COPIES: "1"}},
            "spec": {"resources": {"requests": {"storage": "1Gi"}}}, "status": {"conditions": [condition]}}));
        let uid = Claim::named(&self.snapshot, "shop", name).unwrap().entry.uid;
        let binding = VolumeBinding::new(&format!("pvc-{uid}"), VolumeKind::Local, Some(uid), primary);
        let Change::Create { object, .. } = binding.write() else { panic!("the binding is new") };
        self.publish(object);
    }

    fn deployment(&mut self, name: &str, pod: Value) {
        self.publish(json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": name, "namespace": "shop"}, "spec": {"replicas": 1, "template": pod}}));
    }

    /// Returns why `data` would not fail over from n1 to `node`.
    fn obstacle(&self, node: &str) -> Option<Reason> {
        let claim = Claim::named(&self.snapshot, "shop", "data").unwrap();
        let host = StorageNode::of(&self.snapshot, node).unwrap();
        match misfit_after_failover(&self.snapshot, &Group::of(&self.snapshot, &claim), "n1", &host)? {
            Pin::Misfit(_, reason) => Some(reason),
            other => panic!("{other:?}"),
        }
    }
}

/// Labels a pod `app=db`, and mounts the claims.
fn mounting(claims: &[&str], mut pod: Value) -> Value {
    let volume = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    pod["metadata"]["labels"] = json!({"app": "db"});
    pod["spec"]["volumes"] = claims.iter().map(volume).collect();
    if pod["spec"]["containers"].is_null() {
        pod["spec"]["containers"] = json!([{"name": "c", "image": "x"}]);
    }
    pod
}

fn db(pod: Value) -> Value {
    mounting(&["data"], pod)
}

fn with_term(kind: &str, app: &str, topology: &str) -> Value {
    let term = json!({"topologyKey": topology, "labelSelector": {"matchLabels": {"app": app}}});
    json!({"spec": {"affinity": {kind: {REQUIRED: [term]}}}})
}

fn apart() -> Value {
    with_term("podAntiAffinity", "db", HOSTNAME)
}

fn no_cpu() -> Reason {
    Reason::Node(Misfit::Insufficient("cpu".into()))
}

#[test]
fn each_rule_of_the_scheduler_holds_a_failover_back() {
    let port = json!({"spec": {"containers": [{"name": "c", "image": "x", "ports": [{"containerPort": 80, "hostPort": 80}]}]}});
    let limit = json!({"spec": {"containers": [{"name": "c", "image": "x", "resources": {"limits": {"cpu": "2"}}}]}});
    let spread = json!({"spec": {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": HOSTNAME,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "db"}}}]}});
    for (own, other, reason) in [
        (apart(), labelled("db"), Reason::AntiAffinity),
        (json!({}), apart(), Reason::ExistingAntiAffinity),
        (spread, labelled("db"), Reason::Skew),
        (port.clone(), port, Reason::Node(Misfit::HostPorts)),
        (requesting("2"), requesting("3"), no_cpu()),
        (limit, requesting("3"), no_cpu()),
    ] {
        let mut cluster = Cluster::with_data();
        cluster.deployment("db", db(own));
        assert_eq!(cluster.obstacle("n2"), None, "{reason}");
        cluster.bound("other", "n2", other);
        assert_eq!(cluster.obstacle("n2"), Some(reason));
    }
}

#[test]
fn a_pod_on_another_node_repels_from_its_whole_zone() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(json!({})));
    for node in ["n2", "n3"] {
        cluster.edit_node(node, |it| it["metadata"]["labels"]["zone"] = "a".into());
    }
    cluster.bound("other", "n3", with_term("podAntiAffinity", "db", "zone"));
    assert_eq!(cluster.obstacle("n2"), Some(Reason::ExistingAntiAffinity));
    cluster.taint("n3", UNREACHABLE);
    assert_eq!(cluster.obstacle("n2"), None);
}

#[test]
fn pods_on_other_nodes_add_no_cost() {
    let cost = |pods: usize| {
        let mut cluster = Cluster::with_data();
        cluster.deployment("db", db(json!({})));
        for index in 0..pods {
            cluster.bound(&format!("other-{index}"), "n1", labelled("other"));
        }
        let before = visits();
        assert_eq!(cluster.obstacle("n2"), None);
        visits() - before
    };
    let [few, many] = [1, 50].map(cost);
    assert!(many < few + 10, "{few} entries beside one pod, {many} beside 50");
}

#[test]
fn a_full_node_holds_back_a_pod_without_requests() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(json!({})));
    cluster.edit_node("n2", |it| it["status"]["allocatable"]["pods"] = "1".into());
    assert_eq!(cluster.obstacle("n2"), None);
    cluster.bound("other", "n2", json!({}));
    assert_eq!(cluster.obstacle("n2"), Some(Reason::Node(Misfit::TooManyPods)));
}

#[test]
fn pods_of_the_lost_node_neither_repel_nor_hold() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(with_term("podAntiAffinity", "db", "topology.kubernetes.io/zone")));
    cluster.bound("old", "n1", labelled("db"));
    assert_eq!(cluster.obstacle("n3"), None, "it is in the zone of n1");

    cluster.deployment("db", db(with_term("podAffinity", "cache", HOSTNAME)));
    cluster.bound("cache", "n1", labelled("cache"));
    assert_eq!(cluster.obstacle("n2"), None);
    cluster.bound("cache", "n3", labelled("cache"));
    assert_eq!(cluster.obstacle("n2"), Some(Reason::Affinity));
    cluster.taint("n3", UNREACHABLE);
    assert_eq!(cluster.obstacle("n2"), None);
}

#[test]
fn pods_that_move_together_count_once_each() {
    let mut cluster = Cluster::with_data();
    let mut together = db(with_term("podAffinity", "db", HOSTNAME));
    together["spec"]["containers"] = requesting("2")["spec"]["containers"].take();
    cluster.deployment("db", together.clone());
    cluster.deployment("cron", together.clone());
    let owner = cluster.snapshot.get(&Key::new(&kinds::DEPLOYMENT, "shop", "db")).unwrap().uid;
    together["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "db",
        "uid": owner.to_string(), "controller": true}]);
    cluster.bound("old", "n1", together.clone());
    cluster.bound("new", "n2", together);
    assert_eq!(cluster.obstacle("n2"), None);

    cluster.deployment("never", db(requesting("100")));
    assert_eq!(cluster.obstacle("n2"), None, "it does not run now either");
    cluster.bound("other", "n2", requesting("1"));
    assert_eq!(cluster.obstacle("n2"), Some(no_cpu()));
}

#[test]
fn room_that_preemption_or_an_ending_pod_frees_counts() {
    let mut cluster = Cluster::with_data();
    cluster.publish(json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 9}));
    cluster.publish(
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "meek"}, "value": 9,
        "preemptionPolicy": "Never"}),
    );
    cluster.bound("other", "n2", requesting("3"));
    for (class, expected) in [("high", None), ("meek", Some(no_cpu()))] {
        let mut pod = db(requesting("2"));
        pod["spec"]["priorityClassName"] = class.into();
        cluster.deployment("db", pod);
        assert_eq!(cluster.obstacle("n2"), expected, "{class}");
    }
    let mut ending = requesting("3");
    ending["metadata"]["deletionTimestamp"] = "2025-01-01T00:00:00Z".into();
    cluster.bound("other", "n2", ending);
    assert_eq!(cluster.obstacle("n2"), None);
}

#[test]
fn a_member_that_is_being_replaced_keeps_its_place() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(apart()));
    cluster.volume("data-peer-1", "n2", "n3", "InSync");
    for (replicas, expected) in [(2, Some(Reason::AntiAffinity)), (1, None), (0, None)] {
        let spec = json!({"replicas": replicas, "template": mounting(&[], json!({})),
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        cluster.publish(json!({"apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "peer", "namespace": "shop"}, "spec": spec}));
        assert_eq!(cluster.obstacle("n2"), expected, "{replicas}");
    }
}

#[test]
fn two_volumes_do_not_fail_over_to_the_room_for_one() {
    let mut cluster = Cluster::with_data();
    cluster.volume("logs", "n1", "n2", "InSync");
    cluster.deployment("db", db(requesting("3")));
    cluster.deployment("logger", mounting(&["logs"], requesting("3")));
    assert_eq!(cluster.obstacle("n2"), None);
    for (name, expected) in [("logs", Some(no_cpu())), ("data", None)] {
        let uid = Claim::named(&cluster.snapshot, "shop", name).unwrap().entry.uid;
        let binding = VolumeBinding::new(&format!("pvc-{uid}"), VolumeKind::Local, Some(uid), "n1");
        let named = VolumeBinding { to: Some("n2".into()), forced: true, ..binding };
        let Change::Create { object, .. } = named.write() else { panic!("the binding is new") };
        cluster.publish(object);
        assert_eq!(cluster.obstacle("n2"), expected, "{name}");
    }
}

#[test]
fn a_volume_fails_over_to_a_node_from_which_it_goes_on() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(requesting("2")));
    cluster.edit_node("n2", |it| it["spec"]["unschedulable"] = true.into());
    assert_eq!(cluster.obstacle("n2"), None);
    cluster.bound("other", "n2", requesting("3"));
    assert_eq!(cluster.obstacle("n2"), None, "the cordon sends it on to n3");
    cluster.edit_node("n2", |it| it["spec"]["unschedulable"] = false.into());
    assert_eq!(cluster.obstacle("n2"), Some(no_cpu()));

    cluster.volume("logs", "n1", "n3", "InSync");
    let both = mounting(&["data", "logs"], requesting("2"));
    cluster.deployment("db", both.clone());
    assert_eq!(cluster.obstacle("n2"), None, "it joins the other volume on n3");
    cluster.taint("n1", UNREACHABLE);
    for (data, logs) in [("n2", "n3"), ("n3", "n2")] {
        cluster.volume("data", data, "n1", "Stale");
        cluster.volume("logs", logs, "n1", "Stale");
        assert_eq!(cluster.place(both.clone()), Ok("n3".into()));
    }
}

#[test]
fn a_volume_returns_to_its_replica_and_stays() {
    let mut cluster = Cluster::with_data();
    cluster.deployment("db", db(apart()));
    cluster.bound("member", "n1", labelled("db"));
    assert_eq!(cluster.place(db(apart())), Ok("n2".into()));
    for state in ["Stale", "CatchingUp", "LinkFailed", "Behind"] {
        cluster.volume("data", "n1", "n2", state);
        assert!(cluster.place(db(apart())).is_err(), "{state}");
    }
    cluster.volume("data", "n2", "n1", "InSync");
    cluster.bound("member", "n3", labelled("db"));
    assert_eq!(cluster.place(db(apart())), Ok("n2".into()));
}

#[test]
fn a_volume_does_not_leave_a_node_that_its_pod_will_fit() {
    let mut ending = requesting("3");
    ending["metadata"]["deletionTimestamp"] = "2025-01-01T00:00:00Z".into();
    let mut lowly = requesting("3");
    lowly["spec"]["priority"] = (-1).into();
    for (other, moves) in [(ending, false), (lowly, false), (requesting("3"), true)] {
        let mut cluster = Cluster::with_data();
        cluster.bound("other", "n1", other);
        assert_eq!(cluster.place(db(requesting("2"))).ok(), moves.then(|| "n2".into()));
    }
    for (taint, moves) in
        [(keys::RETURNING, false), (UNREACHABLE, false), ("node.kubernetes.io/not-ready", false), ("gpu", true)]
    {
        let mut cluster = Cluster::with_data();
        cluster.taint("n1", taint);
        assert_eq!(cluster.place(db(json!({}))).ok(), moves.then(|| "n2".into()), "{taint}");
    }
}

#[test]
fn no_pod_takes_a_volume_from_another_that_needs_its_node() {
    let mut cluster = Cluster::with_data();
    cluster.bound("member", "n1", labelled("db"));
    cluster.bound("other", "n2", requesting("3"));
    assert_eq!(cluster.place(db(apart())), Ok("n2".into()));
    cluster.deployment("large", db(requesting("2")));
    assert!(cluster.place(db(apart())).is_err());
}
