//! Workload controllers: Deployments, DaemonSets and ReplicationControllers run, scale, roll out and are deleted.

use serde_json::{Value, json};

use skein_kubelet::fake::Image;

use crate::cluster::{Cluster, condition, deployment, pod_spec};
use crate::quotas::started;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

fn items(list: &Value) -> &Vec<Value> {
    list["items"].as_array().expect("a list")
}

/// Returns the images of the containers that run on the host.
fn running(cluster: &Cluster) -> Vec<String> {
    let machine = cluster.machine();
    let pods = machine.docker.listed();
    let containers = pods.iter().flat_map(|pod| &pod.containers);
    let running = containers.filter(|c| matches!(c.state, skein_kubelet::action::ContainerState::Running { .. }));
    running.map(|c| c.image.clone()).collect()
}

#[tokio::test]
async fn deployment_creates_running_pods() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 3)).await;
    let web = cluster.until(WEB, |d| d["status"]["availableReplicas"] == 3).await;
    assert_eq!(condition(&web, "Available"), "True");
    let status = &web["status"];
    assert_eq!((&status["replicas"], &status["updatedReplicas"]), (&json!(3), &json!(3)));
    assert_eq!(status["observedGeneration"], web["metadata"]["generation"]);
    let pods = cluster.get(PODS).await.1;
    let mut addresses = std::collections::BTreeSet::new();
    for pod in items(&pods) {
        assert_eq!((&pod["status"]["phase"], &pod["spec"]["nodeName"]), (&json!("Running"), &json!("n1")));
        assert_eq!(pod["metadata"]["ownerReferences"][0]["kind"], "ReplicaSet");
        addresses.insert(pod["status"]["podIP"].as_str().unwrap().to_owned());
    }
    assert_eq!((items(&pods).len(), addresses.len()), (3, 3));
    assert_eq!(running(&cluster), ["app:1", "app:1", "app:1"]);
}

#[tokio::test]
async fn deployment_scales_up_down_and_to_zero() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 1)).await;
    for replicas in [4, 2, 0] {
        let scale = json!({"spec": {"replicas": replicas}});
        let (code, answer) = cluster.patch("merge", &format!("{WEB}/scale"), &scale).await;
        // As upstream, a Scale omits zero.
        let spec = if replicas == 0 { json!({}) } else { json!({"replicas": replicas}) };
        assert_eq!((code, &answer["kind"], &answer["spec"]), (200, &json!("Scale"), &spec));
        let ready = |d: &Value| d["status"]["readyReplicas"].as_i64().unwrap_or(0) == replicas;
        cluster.until(WEB, |d| ready(d) && d["spec"]["replicas"] == replicas).await;
        cluster.until(PODS, |list| items(list).len() == usize::try_from(replicas).unwrap()).await;
        assert_eq!(running(&cluster).len(), usize::try_from(replicas).unwrap());
    }
}

#[tokio::test]
async fn new_image_replaces_the_old_pods() {
    let cluster = Cluster::new().await;
    cluster.machine().docker.set_image("app:2", Image::default());
    cluster.create(DEPLOYMENTS, &deployment("web", 3)).await;
    cluster.until(WEB, |d| d["status"]["readyReplicas"] == 3).await;
    let image = json!({"spec": {"template": {"spec": {"containers": [{"name": "main", "image": "app:2"}]}}}});
    assert_eq!(cluster.patch("strategic-merge", WEB, &image).await.0, 200);
    let new = |d: &Value| d["status"]["updatedReplicas"] == 3 && d["status"]["readyReplicas"] == 3;
    cluster.until(WEB, |d| new(d) && d["status"]["replicas"] == 3).await;
    cluster.until(PODS, |list| items(list).len() == 3).await;
    assert_eq!(running(&cluster), ["app:2", "app:2", "app:2"]);
}

#[tokio::test]
async fn daemon_set_runs_updates_and_rolls_back() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/daemonsets";
    const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let cluster = Cluster::new().await;
    cluster.machine().docker.set_image("app:2", Image::default());
    let mut set = deployment("log", 1);
    set["kind"] = "DaemonSet".into();
    set["spec"].as_object_mut().unwrap().retain(|field, _| ["selector", "template"].contains(&field.as_str()));
    cluster.create(SETS, &set).await;
    let path = format!("{SETS}/log");
    // The condition that `kubectl rollout status` waits for.
    let done = |set: &Value| {
        let status = &set["status"];
        status["observedGeneration"] == set["metadata"]["generation"]
            && status["updatedNumberScheduled"] == 1
            && status["numberAvailable"] == 1
    };
    cluster.until(&path, done).await;
    let image = json!({"spec": {"template": {"spec": {"containers": [{"name": "main", "image": "app:2"}]}}}});
    assert_eq!(cluster.patch("strategic-merge", &path, &image).await.0, 200);
    cluster.until(&path, done).await;
    assert_eq!(running(&cluster), ["app:2"]);
    // `kubectl rollout undo` sends the data of the older revision.
    let revisions = cluster.get(REVISIONS).await.1;
    let first = items(&revisions).iter().find(|revision| revision["revision"] == 1).expect("it is kept");
    assert_eq!(cluster.patch("strategic-merge", &path, &first["data"]).await.0, 200);
    cluster.until(&path, done).await;
    assert_eq!(running(&cluster), ["app:1"]);
    assert_eq!(items(&cluster.get(REVISIONS).await.1).len(), 2);
}

#[tokio::test]
async fn replication_controller_scales_and_reports_missing_pods() {
    const CONTROLLERS: &str = "/api/v1/namespaces/default/replicationcontrollers";
    let cluster = started().await;
    let quota = json!({"metadata": {"name": "few"}, "spec": {"hard": {"pods": "2"}}});
    cluster.create("/api/v1/namespaces/default/resourcequotas", &quota).await;
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod_spec()});
    let web = json!({"metadata": {"name": "web"}, "spec": {"replicas": 3, "template": template}});
    assert_eq!(cluster.create(CONTROLLERS, &web).await["spec"]["selector"], json!({"app": "web"}));
    let path = format!("{CONTROLLERS}/web");
    let short = cluster.until(&path, |web| condition(web, "ReplicaFailure") == "True").await;
    let failure = &short["status"]["conditions"][0];
    let why = "is forbidden: exceeded quota: few, requested: pods=1, used: pods=2, limited: pods=2";
    assert_eq!(failure["reason"], "FailedCreate");
    assert!(failure["message"].as_str().is_some_and(|message| message.ends_with(why)), "{failure}");

    let scale = json!({"spec": {"replicas": 2}});
    let (code, scale) = cluster.patch("merge", &format!("{path}/scale"), &scale).await;
    assert_eq!((code, &scale["status"]["selector"]), (200, &json!("app=web")), "{scale}");
    let settled = |web: &Value| web["status"]["availableReplicas"] == 2 && web["status"]["conditions"].is_null();
    cluster.until(&path, settled).await;
}

#[tokio::test]
async fn a_service_has_the_ready_pods_as_endpoints() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}});
    let created = cluster.create("/api/v1/namespaces/default/services", &service).await;
    assert!(created["spec"]["clusterIP"].as_str().unwrap().starts_with("10.96."), "{created}");
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let slices = format!("{slices}?labelSelector=kubernetes.io%2Fservice-name%3Dweb");
    let ready = |list: &Value| {
        let endpoints = list["items"][0]["endpoints"].as_array();
        endpoints.into_iter().flatten().filter(|e| e["conditions"]["ready"] == true).count()
    };
    cluster.until(&slices, |list| ready(list) == 2).await;
}

#[tokio::test]
async fn deleting_a_deployment_deletes_its_dependents() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    cluster.until(WEB, |d| d["status"]["readyReplicas"] == 2).await;
    assert_eq!(cluster.delete(WEB).await.0, 200);
    cluster.until(PODS, |list| items(list).is_empty()).await;
    cluster.until("/apis/apps/v1/namespaces/default/replicasets", |list| items(list).is_empty()).await;
    assert_eq!(cluster.get(WEB).await.0, 404);
    assert_eq!(running(&cluster), Vec::<String>::new());
}

#[tokio::test]
async fn unschedulable_condition_coexists_with_other_conditions() {
    let cluster = Cluster::new().await;
    let cordon = async |yes: bool| {
        let patch = json!({"spec": {"unschedulable": yes}});
        assert_eq!(cluster.patch("merge", "/api/v1/nodes/n1", &patch).await.0, 200);
    };
    let find_condition = |pod: &Value, name: &str| {
        let conditions = pod["status"]["conditions"].as_array();
        conditions.into_iter().flatten().find(|c| c["type"] == name).cloned().unwrap_or_default()
    };
    let about = |pod: &Value, why: &str| {
        find_condition(pod, "PodScheduled")["message"].as_str().is_some_and(|message| message.contains(why))
    };
    cordon(true).await;
    let main = json!({"name": "main", "image": "app:1", "resources": {"requests": {"cpu": "1000"}}});
    cluster.create(PODS, &json!({"metadata": {"name": "big"}, "spec": {"containers": [main]}})).await;
    let big = format!("{PODS}/big");
    let before = cluster.until(&big, |pod| about(pod, "unschedulable")).await;
    let gate = json!({"type": "example.com/gate", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let patch = json!({"status": {"conditions": [gate]}});
    assert_eq!(cluster.patch("strategic-merge", &format!("{big}/status"), &patch).await.0, 200);
    cluster.sleep(std::time::Duration::from_secs(5)).await;
    cordon(false).await;
    let after = cluster.until(&big, |pod| about(pod, "Insufficient cpu")).await;
    let since = |pod: &Value| find_condition(pod, "PodScheduled")["lastTransitionTime"].clone();
    assert_eq!(since(&after), since(&before), "it was not scheduled before either");
    assert_eq!(find_condition(&after, "example.com/gate")["status"], "True");
}
