//! Checks from upstream's conformance tests for workloads, quotas and the scheduler that no other test here covers.

mod writes;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::cluster::{Cluster, condition, pod_spec};
use crate::quotas::started;
use crate::statuses::{WORKLOADS, workload};

const HERE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const NODE: &str = "/api/v1/nodes/n1";

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns a pod whose container has the additional fields in `container`.
fn pod(name: &str, container: &Value) -> Value {
    let mut spec = pod_spec();
    json_patch::merge(&mut spec["containers"][0], container);
    json!({"metadata": {"name": name}, "spec": spec})
}

async fn until_running(cluster: &Cluster, pod: &str) -> Value {
    cluster.until(&format!("{PODS}/{pod}"), |pod| pod["status"]["phase"] == "Running").await
}

#[tokio::test]
async fn controller_revision_matches_upstream_bytes_and_supports_crud() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/daemonsets";
    const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    const DATA: &str = concat!(
        r#"{"spec":{"template":{"$patch":"replace","metadata":{"labels":{"app":"same"}},"#,
        r#""spec":{"containers":[{"image":"app:1","imagePullPolicy":"IfNotPresent","name":"main","resources":{},"#,
        r#""terminationMessagePath":"/dev/termination-log","terminationMessagePolicy":"File"}],"dnsPolicy":"ClusterFirst","#,
        r#""restartPolicy":"Always","schedulerName":"default-scheduler","securityContext":{},"#,
        r#""terminationGracePeriodSeconds":30}}}}"#
    );
    let cluster = started().await;
    cluster.create(SETS, &workload(SETS, "log")).await;
    let first = cluster.until(REVISIONS, |list| items(list).len() == 1).await["items"][0].take();
    let name = first["metadata"]["name"].as_str().expect("a name");
    let label = json!({"metadata": {"labels": {"old": "yes"}}});
    let (code, patched) = cluster.patch("strategic-merge", &format!("{REVISIONS}/{name}"), &label).await;
    assert_eq!((code, patched["data"].to_string()), (200, DATA.to_owned()));

    let metadata = json!({"name": "second", "labels": {"app": "same", "old": "yes", "controller-revision-hash": "second"},
        "ownerReferences": first["metadata"]["ownerReferences"]});
    let second = cluster.create(REVISIONS, &json!({"metadata": metadata, "data": first["data"], "revision": 2})).await;
    assert_eq!(cluster.delete(&format!("{REVISIONS}/{name}")).await.0, 200);
    assert_eq!(cluster.put(&format!("{REVISIONS}/second"), &second).await.0, 200);
    let quick = json!({"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}});
    assert_eq!(cluster.patch("strategic-merge", &format!("{SETS}/log"), &quick).await.0, 200);
    cluster.until(REVISIONS, |list| items(list).iter().any(|revision| revision["revision"] == 3)).await;
    assert_eq!(cluster.delete(&format!("{REVISIONS}?labelSelector=old%3Dyes")).await.0, 200);
    let left = cluster.get(REVISIONS).await.1;
    assert_eq!((items(&left).len(), &left["items"][0]["revision"]), (1, &json!(3)));
}

#[tokio::test]
async fn workloads_whose_selectors_match_each_others_pods_keep_their_own() {
    let cluster = started().await;
    for (collection, _) in WORKLOADS.iter().filter(|(collection, _)| !collection.ends_with("replicasets")) {
        for name in ["a", "b"] {
            cluster.create(collection, &workload(collection, name)).await;
        }
    }
    let all_run = |list: &Value| items(list).iter().filter(|pod| condition(pod, "Ready") == "True").count() == 8;
    let pods = cluster.until(PODS, all_run).await;
    let owner = |pod: &Value| pod["metadata"]["ownerReferences"].to_string();
    assert_eq!((items(&pods).len(), items(&pods).iter().map(owner).collect::<BTreeSet<_>>().len()), (8, 8));
    let events = cluster.get(&format!("{HERE}/events?fieldSelector=reason=SuccessfulDelete")).await.1;
    assert_eq!(items(&events).len(), 0, "{events}");
}

#[tokio::test]
async fn quota_usage_follows_every_counted_kind() {
    let cluster = started().await;
    let (quotas, sets) = (format!("{HERE}/resourcequotas"), "/apis/apps/v1/namespaces/default/replicasets");
    let hard = json!({"configmaps": "9", "secrets": "9", "replicationcontrollers": "9", "count/replicasets.apps": "9",
        "resourcequotas": "9", "services.loadbalancers": "9", "ephemeral-storage": "50Gi", "requests.example.com/dongle": "3"});
    cluster.create(&quotas, &json!({"metadata": {"name": "all"}, "spec": {"hard": hard}})).await;
    let path = format!("{quotas}/all");
    // The CA bundle counts as a ConfigMap.
    let idle = json!({"configmaps": "1", "secrets": "0", "replicationcontrollers": "0", "count/replicasets.apps": "0",
        "resourcequotas": "1", "services.loadbalancers": "0", "ephemeral-storage": "0", "requests.example.com/dongle": "0"});
    cluster.until(&path, |quota| quota["status"] == json!({"hard": hard, "used": idle})).await;

    let plain = json!({"metadata": {"name": "x"}});
    let balancer = json!({"metadata": {"name": "x"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
    let resources =
        json!({"resources": {"requests": {"ephemeral-storage": "30Gi"}, "limits": {"example.com/dongle": "2"}}});
    let controllers = format!("{HERE}/replicationcontrollers");
    for (collection, object, more) in [
        (format!("{HERE}/configmaps"), plain.clone(), json!({"configmaps": "2"})),
        (format!("{HERE}/secrets"), plain, json!({"secrets": "1"})),
        (format!("{HERE}/services"), balancer, json!({"services.loadbalancers": "1"})),
        (controllers.clone(), workload(&controllers, "x"), json!({"replicationcontrollers": "1"})),
        (sets.to_owned(), workload(sets, "x"), json!({"count/replicasets.apps": "1"})),
        (
            PODS.to_owned(),
            pod("x", &resources),
            json!({"ephemeral-storage": "30Gi", "requests.example.com/dongle": "2"}),
        ),
    ] {
        let mut used = idle.clone();
        json_patch::merge(&mut used, &more);
        cluster.create(&collection, &object).await;
        cluster.until(&path, |quota| quota["status"]["used"] == used).await;
        assert_eq!(cluster.delete(&format!("{collection}/x?propagationPolicy=Background")).await.0, 200);
        cluster.until(&path, |quota| quota["status"]["used"] == idle).await;
    }
}

#[tokio::test]
async fn limit_range_fills_in_missing_resources() {
    let cluster = started().await;
    let amounts = |cpu: &str, size: u32| json!({"cpu": cpu, "memory": format!("{size}Mi"), "ephemeral-storage": format!("{size}Gi")});
    let item = json!({"type": "Container", "min": amounts("50m", 100), "max": amounts("500m", 500),
        "default": amounts("500m", 500), "defaultRequest": amounts("100m", 200), "maxLimitRequestRatio": {}});
    let range = json!({"metadata": {"name": "sizes"}, "spec": {"limits": [item]}});
    cluster.create(&format!("{HERE}/limitranges"), &range).await;
    // A limit without a request becomes the request, regardless of the LimitRange's default.
    let some = json!({"requests": {"memory": "150Mi", "ephemeral-storage": "150Gi"}, "limits": {"cpu": "300m"}});
    let created = cluster.create(PODS, &pod("some", &json!({"resources": some}))).await;
    let filled = json!({"requests": amounts("300m", 150), "limits": amounts("300m", 500)});
    assert_eq!(created["spec"]["containers"][0]["resources"], filled);
    let small = pod("small", &json!({"resources": {"requests": amounts("10m", 50)}}));
    assert_eq!(cluster.post(PODS, &small).await.0, 403);
    assert_eq!(cluster.delete(&format!("{HERE}/limitranges/sizes")).await.0, 200);
    cluster.create(PODS, &small).await;
}

#[tokio::test]
async fn preemption_works_on_extended_resources() {
    let cluster = started().await;
    let three = json!({"example.com/dongle": "3"});
    let more = json!({"status": {"capacity": three, "allocatable": three}});
    let (code, node) = cluster.patch("strategic-merge", &format!("{NODE}/status"), &more).await;
    assert_eq!((code, &node["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"]), (200, &json!("0")));
    let resources = json!({"resources": {"limits": {"example.com/dongle": "2"}}});
    let mut victim = pod("victim", &resources);
    victim["metadata"]["finalizers"] = json!(["example.com/hold"]);
    cluster.create(PODS, &victim).await;
    until_running(&cluster, "victim").await;
    let mut critical = pod("critical", &resources);
    critical["spec"]["priorityClassName"] = "system-cluster-critical".into();
    cluster.create(PODS, &critical).await;
    until_running(&cluster, "critical").await;
    let victim = cluster.get(&format!("{PODS}/victim")).await.1;
    assert!(victim["metadata"]["deletionTimestamp"].is_string(), "{victim}");
    assert_eq!(condition(&victim, "DisruptionTarget"), "True");

    let path = |field: &str| json!({"op": "remove", "path": format!("/status/{field}/example.com~1dongle")});
    let (code, node) =
        cluster.patch("json", &format!("{NODE}/status"), &json!([path("capacity"), path("allocatable")])).await;
    assert_eq!((code, &node["status"]["allocatable"]["example.com/dongle"]), (200, &Value::Null), "{node}");
}

#[tokio::test]
async fn host_port_conflict_is_reported_and_pod_runs_when_port_is_free() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
    let cluster = started().await;
    let port = |ip: &str, protocol: &str| json!({"ports": [{"containerPort": 80, "hostPort": 21_017, "hostIP": ip, "protocol": protocol}]});
    cluster.create(PODS, &pod("first", &port("0.0.0.0", "TCP"))).await;
    cluster.create(PODS, &pod("datagrams", &port("127.0.0.1", "UDP"))).await;
    until_running(&cluster, "first").await;
    until_running(&cluster, "datagrams").await;
    cluster.create(PODS, &pod("second", &port("127.0.0.1", "TCP"))).await;
    let events = format!("{HERE}/events?fieldSelector=reason=FailedScheduling,type=Warning");
    let event = cluster.until(&events, |list| !items(list).is_empty()).await["items"][0].take();
    assert!(event["metadata"]["name"].as_str().is_some_and(|name| name.starts_with("second.")), "{event}");
    assert!(event["message"].to_string().contains("didn't have free ports"), "{event}");
    cluster.delete(&format!("{PODS}/second")).await;

    // A StatefulSet's pod with a `nodeName` is rejected by the kubelet and recreated.
    let mut set = workload(SETS, "db");
    set["spec"]["template"]["spec"] = pod("", &port("0.0.0.0", "TCP"))["spec"].take();
    set["spec"]["template"]["spec"]["nodeName"] = "n1".into();
    cluster.create(SETS, &set).await;
    cluster.until(&format!("{PODS}/db-0"), |pod| pod["status"]["reason"] == "NodePorts").await;
    cluster.delete(&format!("{PODS}/first")).await;
    until_running(&cluster, "db-0").await;
}

#[tokio::test]
async fn endpoints_are_mirrored_as_they_come_change_and_go() {
    const SLICES: &str =
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector=kubernetes.io/service-name%3Dnas";
    let cluster = started().await;
    let service = json!({"metadata": {"name": "nas"}, "spec": {"ports": [{"name": "example", "port": 80}]}});
    cluster.create(&format!("{HERE}/services"), &service).await;
    let at = |ip: &str| json!({"metadata": {"name": "nas"}, "subsets": [{"addresses": [{"ip": ip}], "ports": [{"port": 80}]}]});
    let leads_to =
        |list: &Value, ip: &str| matches!(items(list), [slice] if slice["endpoints"][0]["addresses"] == json!([ip]));
    cluster.create(&format!("{HERE}/endpoints"), &at("192.0.2.1")).await;
    cluster.until(SLICES, |list| leads_to(list, "192.0.2.1")).await;
    assert_eq!(cluster.put(&format!("{HERE}/endpoints/nas"), &at("192.0.2.2")).await.0, 200);
    cluster.until(SLICES, |list| leads_to(list, "192.0.2.2")).await;
    assert_eq!(cluster.delete(&format!("{HERE}/endpoints/nas")).await.0, 200);
    cluster.until(SLICES, |list| list["items"] == json!([])).await;
}
