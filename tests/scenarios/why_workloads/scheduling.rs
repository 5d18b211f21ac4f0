//! Pods that get no node, and the reasons for the node that a pod got.

use super::support::{fails, listed, pod, says, spec, workload};
use crate::why::{World, expect, tenant};

/// Creates the pod `p` and lets the scheduler see it.
fn pending(world: &mut World, container: &str, fields: &str) {
    world.create(&pod("p", &spec("app:1", container, fields)));
    world.wait(2);
}

#[test]
fn shortage_names_the_request_and_the_nearest_node() {
    let mut world = World::new();
    world.create(&workload(
        "Deployment",
        "big",
        &spec("app:1", "resources: {requests: {cpu: 1500m}}", ""),
        "replicas: 2",
    ));
    world.wait(2);
    pending(&mut world, "resources: {requests: {cpu: '2'}}", "");
    fails(&world, "pod/p", "InsufficientCpu", &["requested 2 cpu", "Node n1 comes nearest: 1 of its 4 cpu"]);
    let confined = expect(&world.why_as(&tenant, "pod/p"), "InsufficientCpu", &["1 Insufficient cpu"]);
    assert!(!format!("{confined:?}").contains("n1"), "{confined:#?}");
    world.create(&pod("m", &spec("app:1", "resources: {requests: {memory: 1Ti}}", "")));
    world.create(&pod("g", &spec("app:1", "resources: {limits: {example.com/gpu: 1}}", "")));
    world.wait(2);
    fails(&world, "pod/m", "InsufficientMemory", &["1Ti memory"]);
    fails(&world, "pod/g", "InsufficientResource", &["1 example.com/gpu", "0 of its 0", "device plugin"]);
}

#[test]
fn full_node() {
    let mut world = World::new();
    world.create(&workload("Deployment", "many", &spec("app:1", "", ""), "replicas: 130"));
    world.wait(10);
    fails(&world, "deploy/many", "TooManyPods", &["has 20 pods that cannot be scheduled", "0 of its 110 pods"]);
}

#[test]
fn selector_is_blamed_even_when_a_taint_hides_it() {
    let mut world = World::new();
    pending(&mut world, "", "nodeSelector: {disk: ssd}");
    fails(&world, "pod/p", "NodeSelectorMismatch", &["no node has disk=ssd", "--show-labels"]);
    world.patch("node/n1", "{spec: {taints: [{key: gpu, effect: NoSchedule}]}}");
    world.wait(2);
    fails(&world, "pod/p", "NodeSelectorMismatch", &["untolerated taint"]);
}

#[test]
fn node_affinity() {
    let mut world = World::new();
    let terms = "nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a, b]}]}]";
    pending(
        &mut world,
        "",
        &format!("affinity: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{{terms}}}}}}}"),
    );
    fails(&world, "pod/p", "NodeSelectorMismatch", &["zone In (a, b)"]);
}

#[test]
fn taint_and_cordon() {
    let mut world = World::new();
    world.patch("node/n1", "{spec: {taints: [{key: team, value: db, effect: NoSchedule}]}}");
    pending(&mut world, "", "");
    fails(&world, "pod/p", "UntoleratedTaint", &["taint team=db", "Node n1"]);
    expect(&world.why_as(&tenant, "pod/p"), "UntoleratedTaint", &["taint team=db"]);
    world.patch("node/n1", "{spec: {unschedulable: true, taints: null}}");
    world.wait(2);
    fails(&world, "pod/p", "NodesCordoned", &["kubectl uncordon n1"]);
    expect(&world.why_as(&tenant, "pod/p"), "NodesCordoned", &["cordoned"]);
}

#[test]
fn node_without_docker() {
    let mut world = World::new();
    world.machine.docker.stop_daemon(world.machine.clock(), false);
    world.wait(10);
    pending(&mut world, "", "");
    fails(&world, "pod/p", "NodesUnavailable", &["not-ready"]);
    world.create(&pod("bound", &spec("app:1", "", "nodeName: n1")));
    world.wait(2);
    fails(&world, "pod/bound", "NodeNotReady", &["agent why node/n1"]);
}

#[test]
fn host_port() {
    let mut world = World::new();
    let port = "ports: [{containerPort: 80, hostPort: 8080}]";
    world.create(&pod("first", &spec("app:1", port, "")));
    pending(&mut world, port, "");
    fails(&world, "pod/p", "HostPortInUse", &["8080"]);
}

#[test]
fn rules_between_pods() {
    let mut world = World::new();
    let rule = |kind: &str, app: &str| {
        let term = format!("{{labelSelector: {{matchLabels: {{app: {app}}}}}, topologyKey: kubernetes.io/hostname}}");
        format!("affinity: {{{kind}: {{requiredDuringSchedulingIgnoredDuringExecution: [{term}]}}}}")
    };
    world.create(&workload(
        "Deployment",
        "apart",
        &spec("app:1", "", &rule("podAntiAffinity", "apart")),
        "replicas: 2",
    ));
    world.create(&pod("near", &spec("app:1", "", &rule("podAffinity", "cache"))));
    let spread = "topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]";
    pending(&mut world, "", spread);
    fails(&world, "deploy/apart", "PodAntiAffinity", &["has 1 pod that", "kubernetes.io/hostname"]);
    fails(&world, "pod/near", "PodAffinity", &["cache"]);
    fails(&world, "pod/p", "TopologySpread", &["label", "rack"]);
}

#[test]
fn gates_and_other_schedulers_get_time() {
    let mut world = World::new();
    world.create(&pod("other", &spec("app:1", "", "schedulerName: volcano")));
    pending(&mut world, "", "schedulingGates: [{name: example.com/queue}]");
    assert_eq!(listed(&world), []);
    world.wait(125);
    fails(&world, "pod/p", "SchedulingGated", &["example.com/queue", "kubectl patch pod/p"]);
    fails(&world, "pod/other", "OtherScheduler", &["volcano"]);
}

#[test]
fn claims() {
    let mut world = World::new();
    pending(&mut world, "", "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]");
    fails(&world, "pod/p", "ClaimMissing", &["the claim data does not exist"]);
    world.create(
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: fast, \
         accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}",
    );
    world.wait(125);
    let root = world.why("pvc/data").remove(0);
    says(&world, "pod/p", &root.cause, &["cannot be scheduled because", "fast"]);
    assert_eq!(listed(&world), [("data".to_owned(), root.cause)]);
    let only_pods = |_: &str, kind: &skein_object::Kind, _: &str, _: &str| kind.plural == "pods";
    expect(&world.why_as(&only_pods, "pod/p"), "ClaimNotBound", &["data"]);
}

#[test]
fn named_node_that_does_not_exist() {
    let mut world = World::new();
    pending(&mut world, "", "nodeName: n9");
    fails(&world, "pod/p", "NodeMissing", &["node n9 does not exist"]);
}

#[test]
fn healthy_pod_tells_what_tied_it_to_its_node() {
    let mut world = World::new();
    world.create(&pod("free", &spec("app:1", "", "")));
    world.create(&pod("picky", &spec("app:1", "", "nodeSelector: {kubernetes.io/hostname: n1}")));
    world.create(&workload("DaemonSet", "agent", &spec("app:1", "", ""), ""));
    world.create(&workload("Deployment", "named", &spec("app:1", "", "nodeName: n1"), ""));
    world.wait(3);
    says(&world, "pod/free", "Healthy", &["on node n1 because that is the only node"]);
    says(&world, "pod/picky", "Healthy", &["kubernetes.io/hostname=n1"]);
    says(&world, &world.pods("agent")[0], "Healthy", &["DaemonSet"]);
    says(&world, &world.pods("named")[0], "Healthy", &["its spec names that node"]);
}

#[test]
fn volumes_that_keep_a_pod_away() {
    let mut world = World::new();
    let far = "nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: rack, operator: Exists}]}]}}";
    for (name, fields) in [("single", ""), ("far", far)] {
        let both = "storageClassName: '', accessModes: [ReadWriteOncePod]";
        world.create(&format!(
            "{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: {name}}}, spec: {{{both}, \
             capacity: {{storage: 1Gi}}, hostPath: {{path: /srv/{name}}}, {fields}}}}}\n---\n\
             {{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {{{both}, \
             volumeName: {name}, resources: {{requests: {{storage: 1Gi}}}}}}}}"
        ));
    }
    for (name, claim) in [("first", "single"), ("second", "single"), ("away", "far")] {
        let volumes = format!("volumes: [{{name: v, persistentVolumeClaim: {{claimName: {claim}}}}}]");
        world.create(&pod(name, &spec("app:1", "", &volumes)));
        world.wait(3);
    }
    // With the right to read claims, the claim's own explanation comes first.
    let only_pods = |_: &str, kind: &skein_object::Kind, _: &str, _: &str| kind.plural == "pods";
    expect(&world.why_as(&only_pods, "pod/second"), "ClaimInUse", &["agent why persistentvolumeclaim/single"]);
    expect(&world.why_as(&only_pods, "pod/away"), "VolumeNodeConflict", &["far"]);
}

#[test]
fn outage_is_blamed_before_a_witness_or_a_cordon() {
    let mut world = World::new();
    world.create("{apiVersion: v1, kind: Node, metadata: {name: a}, spec: {taints: [{key: skein.dev/witness, effect: NoSchedule}]}}");
    world.machine.docker.stop_daemon(world.machine.clock(), false);
    world.wait(10);
    pending(&mut world, "", "");
    fails(&world, "pod/p", "NodesUnavailable", &["not-ready", "agent why node/n1"]);
    world.patch("node/n1", "{spec: {unschedulable: true}}");
    world.wait(2);
    fails(&world, "pod/p", "NodesUnavailable", &["not-ready", "agent why node/n1"]);
}
