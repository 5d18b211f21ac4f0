//! Validating and mutating admission policies, applied to the writes of clients and controllers.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use crate::cluster::{Cluster, deployment};

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";
const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
const MUTATING_BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Returns a policy for a resource.
fn policy(name: &str, group: &str, resource: &str, spec: Value) -> Value {
    let rule = json!({"operations": ["CREATE", "UPDATE"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    let mut spec = spec;
    spec["matchConstraints"] = json!({"resourceRules": [rule]});
    json!({"metadata": {"name": name}, "spec": spec})
}

fn binding(name: &str, policy: &str, actions: &[&str]) -> Value {
    json!({"metadata": {"name": name}, "spec": {"policyName": policy, "validationActions": actions}})
}

async fn started() -> Cluster {
    let probe = policy("probe", "", "pods", json!({"validations": [{"expression": "true"}]}));
    Cluster::accepting(POLICIES, &probe).await
}

#[tokio::test]
async fn a_policy_acts_once_it_is_bound_and_takes_parameters() {
    let cluster = started().await;
    let spec = json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "variables": [{"name": "most", "expression": "int(params.data.most)"}],
        "validations": [{"expression": "object.spec.replicas <= variables.most",
            "messageExpression": "'at most ' + string(variables.most) + ' replicas'"}]});
    cluster.create(POLICIES, &policy("replicas", "apps", "deployments", spec)).await;
    cluster.create(DEPLOYMENTS, &deployment("early", 9)).await;
    let mut bound = binding("few", "replicas", &["Deny"]);
    bound["spec"]["paramRef"] = json!({"name": "limits", "parameterNotFoundAction": "Deny"});
    cluster.create(BINDINGS, &bound).await;
    let (code, status) = cluster.post(DEPLOYMENTS, &deployment("web", 3)).await;
    let message = status["message"].as_str().unwrap_or_default().to_owned();
    assert!(code == 422 && message.contains("no params found for policy binding"), "{status}");

    let limits = json!({"metadata": {"name": "limits"}, "data": {"most": "2"}});
    cluster.create(MAPS, &limits).await;
    let (code, status) = cluster.post(DEPLOYMENTS, &deployment("web", 3)).await;
    let text = "deployments.apps \"web\" is forbidden: ValidatingAdmissionPolicy 'replicas' with binding 'few' denied request: \
                at most 2 replicas";
    assert_eq!((code, &status["reason"], &status["message"]), (422, &json!("Invalid"), &json!(text)));
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    let more = json!({"spec": {"replicas": 4}});
    assert_eq!(cluster.patch("merge", &format!("{DEPLOYMENTS}/web"), &more).await.0, 422);
}

#[tokio::test]
async fn policy_can_warn_and_skips_unmatched_conditions() {
    let cluster = started().await;
    let spec = json!({"matchConditions": [{"name": "named", "expression": "object.metadata.name.startsWith('x-')"}],
        "validations": [{"expression": "has(object.data)", "message": "it is empty"}]});
    cluster.create(POLICIES, &policy("full", "", "configmaps", spec)).await;
    cluster.create(BINDINGS, &binding("warn", "full", &["Warn"])).await;
    for (name, warning) in [
        (
            "x-a",
            Some("299 - \"Validation failed for ValidatingAdmissionPolicy 'full' with binding 'warn': it is empty\""),
        ),
        ("a", None),
    ] {
        let map = json!({"metadata": {"name": name}});
        let request = Request::post(MAPS).header("content-type", "application/json").body(Body::from(map.to_string()));
        let response = cluster.request(request.expect("a request")).await;
        let reported = response.headers().get("warning").map(|text| text.to_str().expect("a text"));
        assert_eq!((response.status().as_u16(), reported), (201, warning));
    }
}

#[tokio::test]
async fn policy_applies_to_objects_created_by_controllers() {
    let cluster = started().await;
    let elsewhere = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}});
    let mut none = binding("elsewhere", "none", &["Deny"]);
    none["spec"]["matchResources"] = elsewhere;
    cluster.create(POLICIES, &policy("none", "", "pods", json!({"validations": [{"expression": "false"}]}))).await;
    cluster.create(BINDINGS, &none).await;
    let spec = json!({"validations": [{"expression": "!object.spec.containers.exists(c, c.image.endsWith(':latest'))",
        "message": "name a version"}]});
    cluster.create(POLICIES, &policy("versions", "", "pods", spec)).await;
    cluster.create(BINDINGS, &binding("versions", "versions", &["Deny"])).await;
    let mut web = deployment("web", 1);
    web["spec"]["template"]["spec"]["containers"][0]["image"] = json!("app:latest");
    cluster.create(DEPLOYMENTS, &web).await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedCreate";
    let reported = cluster.until(events, |events| events["items"][0]["message"].is_string()).await;
    let message = reported["items"][0]["message"].as_str().unwrap_or_default();
    let end = "ValidatingAdmissionPolicy 'versions' with binding 'versions' denied request: name a version";
    assert!(message.starts_with("Error creating: pods \"web-") && message.ends_with(end), "{message}");
    let version = json!([{"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "app:1"}]);
    assert_eq!(cluster.patch("json", &format!("{DEPLOYMENTS}/web"), &version).await.0, 200);
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 1).await;
}

#[tokio::test]
async fn policy_status_reports_generation_and_type_errors() {
    let cluster = started().await;
    let spec = json!({"validations": [{"expression": "object.replicas > 1"}]});
    cluster.create(POLICIES, &policy("typo", "apps", "deployments", spec)).await;
    let path = format!("{POLICIES}/typo");
    let found = cluster.until(&path, |policy| policy["status"]["observedGeneration"] == 1).await;
    assert_eq!(found["status"]["typeChecking"]["expressionWarnings"][0]["fieldRef"], "spec.validations[0].expression");
    let fixed = json!({"spec": {"validations": [{"expression": "object.spec.replicas > 1"}]}});
    assert_eq!(cluster.patch("merge", &path, &fixed).await.0, 200);
    cluster.until(&path, |policy| policy["status"] == json!({"observedGeneration": 2, "typeChecking": {}})).await;
}

/// Creates a bound mutating policy with one JSON patch. `more` holds further fields of its spec.
async fn mutate(cluster: &Cluster, name: &str, resource: &str, patch: &str, mut more: Value) {
    more["mutations"] = json!([{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}]);
    if more["reinvocationPolicy"].is_null() {
        more["reinvocationPolicy"] = "Never".into();
    }
    cluster.create(MUTATING, &policy(name, "", resource, more)).await;
    let params = json!({"name": "settings", "parameterNotFoundAction": "Deny"});
    let binding = json!({"metadata": {"name": name}, "spec": {"policyName": name, "paramRef": params}});
    cluster.create(MUTATING_BINDINGS, &binding).await;
}

async fn started_with_mutation() -> Cluster {
    let probe = json!({"metadata": {"name": "probe"}, "spec": {"policyName": "none"}});
    Cluster::accepting(MUTATING_BINDINGS, &probe).await
}

#[tokio::test]
async fn mutating_policy_changes_the_pods_of_controllers() {
    let cluster = started_with_mutation().await;
    cluster.create(MAPS, &json!({"metadata": {"name": "settings"}, "data": {"memory": "64Mi"}})).await;
    let patch =
        "[JSONPatch{op: 'add', path: '/spec/containers/0/resources/limits', value: {'memory': params.data.memory}}]";
    mutate(&cluster, "limit", "pods", patch, json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}})).await;
    cluster.create(DEPLOYMENTS, &deployment("web", 1)).await;
    let pods = cluster.until("/api/v1/namespaces/default/pods", |pods| pods["items"][0].is_object()).await;
    let memory = json!({"memory": "64Mi"});
    assert_eq!(pods["items"][0]["spec"]["containers"][0]["resources"], json!({"limits": memory, "requests": memory}));
}

#[tokio::test]
async fn mutating_policies_are_reinvoked_and_follow_their_failure_policy() {
    let cluster = started_with_mutation().await;
    let append =
        |text: &str| format!("[JSONPatch{{op: 'replace', path: '/data/log', value: object.data.log + '{text}'}}]");
    let logged = json!([{"name": "logged", "expression": "has(object.data)"}]);
    let again = json!({"reinvocationPolicy": "IfNeeded", "matchConditions": logged});
    mutate(&cluster, "a", "configmaps", &append("a"), again).await;
    mutate(&cluster, "b", "configmaps", &append("b"), json!({"failurePolicy": "Ignore"})).await;
    let map = cluster.create(MAPS, &json!({"metadata": {"name": "one"}, "data": {"log": ">"}})).await;
    assert_eq!(map["data"]["log"], ">aba");
    let (_, map) = cluster.patch("merge", &format!("{MAPS}/one"), &json!({"data": {"log": "="}})).await;
    assert_eq!(map["data"]["log"], "=aba");
    cluster.create(MAPS, &json!({"metadata": {"name": "empty"}})).await;
    let (code, status) = cluster.post(MAPS, &json!({"metadata": {"name": "two"}, "data": {"k": "v"}})).await;
    let why = format!(
        "policy 'a' with binding 'a' denied request: expression '{}' resulted in error: no such key: log",
        append("a")
    );
    assert_eq!((code, &status["reason"], &status["message"]), (403, &json!("Invalid"), &json!(why)));
}
