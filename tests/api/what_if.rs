//! `/skein.dev/what-if`: each prediction is compared with what the cluster then does.

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use skein_auth::trust::User;
use skein_insight::what_if::{ObjectAction, Prediction, Verdict};

use crate::cluster::{Cluster, deployment, pod_spec};
use crate::quotas::started;

const WHAT_IF: &str = "/skein.dev/what-if";
const CORE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn predict(cluster: &Cluster, scenario: &Value) -> Prediction {
    let (code, answer) = cluster.post(WHAT_IF, scenario).await;
    assert_eq!(code, 200, "{answer}");
    serde_json::from_value(answer).expect("a prediction")
}

async fn ask_as(cluster: &Cluster, name: &str, scenario: &Value) -> (u16, String) {
    let user = User { name: name.into(), groups: vec!["system:authenticated".into()], ..User::default() };
    let request = Request::post(WHAT_IF).body(Body::from(scenario.to_string())).expect("a request");
    let response = cluster.api.handle_as(request, Some(&user)).await;
    let code = response.status().as_u16();
    (code, String::from_utf8_lossy(&response.into_body().collect().await.expect("a body").to_bytes()).into_owned())
}

fn apply(objects: &[&Value]) -> Value {
    json!({"apply": {"objects": objects}})
}

fn scale(name: &str, replicas: u64) -> Value {
    json!({"scale": {"object": format!("deploy/{name}"), "replicas": replicas}})
}

fn core(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Returns the first line of evidence for a cause.
fn evidence<'a>(prediction: &'a Prediction, cause: &str) -> &'a str {
    let found = prediction.findings.iter().find(|finding| finding.cause == cause);
    found.unwrap_or_else(|| panic!("no {cause}: {prediction:#?}")).evidence.first().map_or("", String::as_str)
}

async fn running(cluster: &Cluster, deployment: &Value) {
    cluster.create(DEPLOYMENTS, deployment).await;
    until_ready(cluster, deployment["metadata"]["name"].as_str().expect("a name"), &deployment["spec"]["replicas"])
        .await;
}

async fn until_ready(cluster: &Cluster, name: &str, replicas: &Value) {
    cluster.until(&format!("{DEPLOYMENTS}/{name}"), |it| it["status"]["readyReplicas"] == *replicas).await;
}

/// Waits for an Event whose message contains `text`.
async fn until_event(cluster: &Cluster, text: &str) {
    let has_text = |event: &Value| event["message"].as_str().is_some_and(|message| message.contains(text));
    cluster.until("/api/v1/events", |list| list["items"].as_array().is_some_and(|all| all.iter().any(has_text))).await;
}

/// Returns a Deployment each of whose pods requests 30 % of the node's CPU.
async fn large(cluster: &Cluster, name: &str, replicas: u32) -> Value {
    let node = cluster.get("/api/v1/nodes/n1").await.1;
    let cpu = skein_object::Quantity::of(&node["status"]["allocatable"]["cpu"]).expect("a quantity").value();
    let mut large = deployment(name, replicas);
    large["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": format!("{}m", cpu * 300)}});
    large
}

#[tokio::test]
async fn scaling_past_the_capacity_goes_as_predicted() {
    let cluster = started().await;
    running(&cluster, &large(&cluster, "web", 1).await).await;
    let before = cluster.get(&format!("{DEPLOYMENTS}/web")).await.1;
    let prediction = predict(&cluster, &scale("web", 5)).await;
    let summary =
        "Scaling Deployment default/web to 5 would cause 1 problem; 2 pods would stay pending and 2 would be created.";
    assert_eq!((prediction.verdict, &*prediction.summary), (Verdict::Problem, summary));
    assert_eq!(cluster.get(&format!("{DEPLOYMENTS}/web")).await.1["spec"], before["spec"]);
    assert!(!cluster.get("/api/v1/events").await.1.to_string().contains("FailedScheduling"));

    cluster.patch("merge", &format!("{DEPLOYMENTS}/web"), &json!({"spec": {"replicas": 5}})).await;
    until_ready(&cluster, "web", &json!(3)).await;
    until_event(&cluster, evidence(&prediction, "Unschedulable")).await;
    let prediction = predict(&cluster, &scale("web", 2)).await;
    assert_eq!(prediction.summary, "Scaling Deployment default/web to 2 would work: 3 pods would be deleted.");
}

#[tokio::test]
async fn preemption_goes_as_predicted() {
    let cluster = started().await;
    running(&cluster, &large(&cluster, "batch", 3).await).await;
    let class = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 9});
    let mut urgent = large(&cluster, "urgent", 2).await;
    urgent["spec"]["template"]["spec"]["priorityClassName"] = "high".into();
    let prediction = predict(&cluster, &apply(&[&class, &urgent])).await;
    assert!(prediction.summary.ends_with("2 pods would be preempted and 2 would be created."), "{prediction:#?}");
    assert!(evidence(&prediction, "Preempted").contains("Deployment default/urgent"));

    cluster.create("/apis/scheduling.k8s.io/v1/priorityclasses", &class).await;
    running(&cluster, &urgent).await;
    until_ready(&cluster, "batch", &json!(1)).await;
    until_event(&cluster, evidence(&prediction, "Unschedulable")).await;
}

#[tokio::test]
async fn the_guards_of_a_new_namespace_refuse_as_predicted() {
    let cluster = started().await;
    let limits = json!({"limits": [{"type": "Container", "min": {"cpu": "50m"}, "defaultRequest": {"cpu": "100m"}}]});
    let tiny = json!({"requests": {"cpu": "1m"}});
    for (cause, level, hard, resources) in [
        ("QuotaRefuses", "privileged", "250m", json!({})),
        ("LimitRangeRefuses", "privileged", "1", tiny),
        ("PodSecurityRefuses", "restricted", "1", json!({})),
    ] {
        let name = cause.to_lowercase();
        let mut namespace = core("Namespace", &name, &json!({}));
        namespace["metadata"]["labels"] = json!({"pod-security.kubernetes.io/enforce": level});
        let (quota, range) =
            (core("ResourceQuota", "q", &json!({"hard": {"requests.cpu": hard}})), core("LimitRange", "l", &limits));
        let mut web = deployment("web", 3);
        web["spec"]["template"]["spec"]["containers"][0]["resources"] = resources;
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [quota, range, web]});
        let prediction = predict(&cluster, &json!({"apply": {"namespace": name, "objects": [namespace, list]}})).await;
        assert!(prediction.objects.iter().all(|object| object.action == ObjectAction::Created), "{prediction:#?}");
        assert_eq!(prediction.pods.iter().map(|change| change.count).sum::<usize>(), if hard == "1" { 0 } else { 2 });

        cluster.create("/api/v1/namespaces", &namespace).await;
        cluster.create(&format!("/api/v1/namespaces/{name}/resourcequotas"), &quota).await;
        cluster.create(&format!("/api/v1/namespaces/{name}/limitranges"), &range).await;
        cluster.create(&format!("/apis/apps/v1/namespaces/{name}/deployments"), &web).await;
        until_event(&cluster, evidence(&prediction, cause).split_once("is forbidden: ").unwrap().1).await;
    }
}

#[tokio::test]
async fn an_update_replaces_pods_only_if_the_template_changes() {
    let cluster = started().await;
    let mut web = deployment("web", 3);
    running(&cluster, &web).await;
    cluster
        .create(
            &format!("{CORE}/services"),
            &core("Service", "web", &json!({"selector": {"app": "web"}, "ports": [{"port": 80}]})),
        )
        .await;
    assert_eq!(
        predict(&cluster, &apply(&[&web])).await.summary,
        "Applying 1 object would work: no pod would start or stop."
    );
    let twice = predict(&cluster, &apply(&[&web, &web])).await;
    assert_eq!(twice.objects[1].action, ObjectAction::Unchanged);

    web["spec"]["template"]["spec"]["containers"][0]["env"] = json!([{"name": "A", "value": "1"}]);
    web["spec"]["minReadySeconds"] = 30.into();
    assert_eq!(
        predict(&cluster, &apply(&[&web])).await.summary,
        "Applying 1 object would work: 3 pods would be replaced."
    );
    web["spec"]["strategy"] = json!({"type": "Recreate"});
    evidence(&predict(&cluster, &apply(&[&web])).await, "ServiceInterrupted");
    web["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": "absent"}}]);
    let prediction = predict(&cluster, &apply(&[&web])).await;
    assert_eq!(evidence(&prediction, "CannotStart"), "ConfigMap default/absent does not exist.");
    evidence(&prediction, "NoEndpoints");

    assert_eq!(cluster.put(&format!("{DEPLOYMENTS}/web"), &web).await.0, 200);
    until_event(&cluster, "\"absent\" not found").await;
    until_ready(&cluster, "web", &Value::Null).await;
}

#[tokio::test]
async fn an_object_is_refused_in_the_words_of_the_api() {
    let cluster = started().await;
    let (mut misspelled, mut negative) = (deployment("a", 1), deployment("b", 1));
    (misspelled["spec"]["replica"], negative["spec"]["replicas"]) = (1.into(), (-1).into());
    let service =
        |name| core("Service", name, &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}));
    let services = format!("{CORE}/services");
    cluster.create(&services, &service("first")).await;
    for (path, object) in [(DEPLOYMENTS, misspelled), (DEPLOYMENTS, negative), (&services, service("second"))] {
        let prediction = predict(&cluster, &apply(&[&object])).await;
        let real = cluster.post(&format!("{path}?fieldValidation=Strict"), &object).await.1;
        assert_eq!(
            (prediction.objects[0].action, evidence(&prediction, "Invalid")),
            (ObjectAction::Refused, real["message"].as_str().unwrap())
        );
    }
}

#[tokio::test]
async fn a_budget_refuses_a_drain_as_predicted() {
    let cluster = started().await;
    running(&cluster, &deployment("web", 2)).await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget =
        json!({"metadata": {"name": "all"}, "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}});
    cluster.create(budgets, &budget).await;
    cluster.until(&format!("{budgets}/all"), |budget| budget["status"]["currentHealthy"] == 2).await;
    let prediction = predict(&cluster, &json!({"drain": ["n1"]})).await;
    assert!(prediction.pods.is_empty(), "{prediction:#?}");

    let pod = cluster.get(PODS).await.1["items"][0]["metadata"]["name"].take();
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    let real = cluster.post(&format!("{PODS}/{}/eviction", pod.as_str().unwrap()), &eviction).await.1;
    assert_eq!(real["details"]["causes"][0]["message"], evidence(&prediction, "BudgetRefuses"));
}

#[tokio::test]
async fn a_webhook_is_named_and_not_called() {
    let cluster = started().await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    let hook = json!({"name": "pods.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "clientConfig": {"url": format!("https://{}/", listener.local_addr().unwrap())}});
    let configuration = json!({"metadata": {"name": "check"}, "webhooks": [hook]});
    cluster.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", &configuration).await;
    let prediction = predict(&cluster, &apply(&[&deployment("web", 2), &core("Pod", "bare", &pod_spec())])).await;
    assert_eq!((prediction.verdict, evidence(&prediction, "WebhookSkipped")), (Verdict::Warning, "pods.example.com"));
    assert!(listener.accept().is_err());
}

#[tokio::test]
async fn the_answer_names_only_what_the_user_may_read() {
    let cluster = started().await;
    running(&cluster, &deployment("web", 1)).await;
    cluster.create(PODS, &core("Pod", "private", &pod_spec())).await;
    cluster
        .create(&format!("{CORE}/resourcequotas"), &core("ResourceQuota", "private", &json!({"hard": {"pods": "3"}})))
        .await;
    for (user, resources) in [("dev", json!(["deployments", "rolebindings"])), ("ops", json!(["nodes"]))] {
        let rule = json!({"apiGroups": ["*"], "resources": resources, "verbs": ["get"]});
        cluster.create(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": user}, "rules": [rule]})).await;
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user}});
        cluster.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;
    }
    let (code, answer) = ask_as(&cluster, "dev", &scale("web", 5)).await;
    assert!(code == 200 && answer.contains("QuotaRefuses") && answer.contains("created"), "{answer}");
    assert!(!answer.contains("private") && !answer.contains("n1") && !answer.contains("web-"), "{answer}");
    let (code, answer) = ask_as(&cluster, "ops", &json!({"drain": ["n1"]})).await;
    assert!(code == 200 && answer.contains(r#""hidden":true"#), "{answer}");
    assert!(!answer.contains("private") && !answer.contains("web") && !answer.contains("default"), "{answer}");

    let binding =
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "b"}});
    let pod = |name| apply(&[&core("Pod", name, &pod_spec())]);
    for forbidden in
        [json!({"lose": ["n1"]}), json!({"lose": ["absent"]}), pod("private"), pod("absent"), apply(&[&binding])]
    {
        assert_eq!(ask_as(&cluster, "dev", &forbidden).await.0, 403, "{forbidden}");
    }
}

#[tokio::test]
async fn bad_scenarios_get_clear_errors() {
    let cluster = started().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 0)).await;
    let many = vec![core("ConfigMap", "a", &Value::Null); 1_001];
    for (scenario, code, words) in [
        (json!({"lose": ["n9"]}), 404, "nodes \"n9\" not found"),
        (json!({"drain": []}), 400, "names no node"),
        (json!({"explode": []}), 400, "unknown variant `explode`"),
        (scale("absent", 1), 404, "deployments.apps \"absent\" not found"),
        (scale("web", 1_000_000_000), 400, "the limit is 5000"),
        (scale("web", u64::MAX), 400, "the limit is 5000"),
        (json!({"scale": {"object": "svc/kubernetes", "replicas": 1}}), 400, "services cannot be scaled"),
        (apply(&[&deployment("big", 1_000_000_000)]), 400, "the limit is 5000"),
        (apply(&[]), 400, "no objects"),
        (json!({"apply": {"objects": many}}), 400, "the limit is 1000"),
        (apply(&[&core("Widget", "a", &json!({}))]), 400, "object 1: no matches for kind \"Widget\" in version \"v1\""),
        (apply(&[&json!({"apiVersion": "v1", "kind": "Pod", "metadata": 7})]), 400, "metadata.name is not set"),
        (apply(&[&json!([1])]), 400, "apiVersion is not set"),
    ] {
        let (got, status) = cluster.post(WHAT_IF, &scenario).await;
        assert!(got == code && status["message"].as_str().unwrap().contains(words), "{words}: {status}");
    }
    for metadata in [json!({"name": "a", "annotations": 7}), json!({"name": "a", "labels": []}), json!({"name": "a/b"})]
    {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": 1});
        assert_eq!(predict(&cluster, &apply(&[&object])).await.verdict, Verdict::Problem);
    }
}

#[tokio::test]
async fn many_large_pods_are_refused() {
    let cluster = started().await;
    let with_template = |name: &str, replicas, bytes: usize| {
        let mut large = deployment(name, replicas);
        large["spec"]["template"]["spec"]["containers"][0]["env"] = json!([{"name": "A", "value": "a".repeat(bytes)}]);
        large
    };
    let several: Vec<Value> = (0..5).map(|n| with_template(&format!("web{n}"), 75, 200_000)).collect();
    for (objects, words) in [(vec![with_template("web", 5_000, 200_000)], "exceed 16 MiB"), (several, "exceed 64 MiB")]
    {
        let (code, status) = cluster.post(WHAT_IF, &json!({"apply": {"objects": objects}})).await;
        assert!(code == 400 && status["message"].as_str().unwrap().contains(words), "{words}: {status}");
    }
}
