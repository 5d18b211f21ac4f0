//! Tests that admission fails closed: malformed selectors, missing parameters, and requests that store no object.

use skein_object::{Key, kinds};
use skein_state::store::Change;

use super::*;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WEB: &str = "/api/v1/namespaces/default/pods/web";

fn rule(operation: &str, resource: &str) -> Value {
    json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]})
}

fn policy(rule: &Value, expression: &str) -> Value {
    json!({"metadata": {"name": "guard"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": expression}]}})
}

fn binding() -> Value {
    json!({"metadata": {"name": "guard"}, "spec": {"policyName": "guard", "validationActions": ["Deny"]}})
}

/// Builds a webhook configuration. Its Service does not exist, so a call fails without opening a socket.
fn webhooks(rule: &Value) -> Value {
    json!({"metadata": {"name": "guard"}, "webhooks": [{"name": "guard.test.dev", "admissionReviewVersions": ["v1"],
        "sideEffects": "None", "rules": [rule], "clientConfig": {"service": {"namespace": "default", "name": "none"}}}]})
}

fn malformed_selector() -> Value {
    json!({"matchExpressions": [{"key": "env", "operator": "notin", "values": ["test"]}]})
}

impl Cluster {
    async fn guarded_by(policy: &Value, binding: &Value) -> Self {
        let cluster = Self::new().await;
        for (resource, object) in [("policies", policy), ("policybindings", binding)] {
            let (code, status) = cluster.post(&format!("{GROUP}/validatingadmission{resource}"), object).await;
            assert_eq!(code, 201, "{status}");
        }
        cluster
    }

    /// Stores an object without validation, as an earlier release accepted it.
    async fn store(&self, kind: &'static skein_object::Kind, mut object: Value) {
        (object["apiVersion"], object["kind"]) = (kind.api_version().into(), kind.kind.into());
        self.handle.commit(Change::Create { key: Key::cluster(kind, "guard"), object }, false).await.unwrap();
    }
}

#[tokio::test]
async fn invalid_webhook_or_policy_is_rejected() {
    let (cluster, maps) = (Cluster::new().await, rule("CREATE", "configmaps"));
    let (hooks, policy) = (webhooks(&maps), policy(&maps, "false"));
    let (selector, rules) = (malformed_selector(), json!([rule("create", "configmaps")]));
    let service = json!({"service": {"namespace": "default", "name": "none", "port": 84430}});
    let params = json!({"selector": selector, "parameterNotFoundAction": "Deny"});
    for (resource, mut object, parent, field, value) in [
        ("validatingwebhookconfigurations", hooks.clone(), "/webhooks/0", "namespaceSelector", selector.clone()),
        ("mutatingwebhookconfigurations", hooks.clone(), "/webhooks/0", "objectSelector", selector.clone()),
        ("validatingwebhookconfigurations", hooks, "/webhooks/0", "clientConfig", service),
        ("validatingadmissionpolicies", policy, "/spec/matchConstraints", "objectSelector", selector.clone()),
        (
            "validatingadmissionpolicybindings",
            binding(),
            "/spec",
            "matchResources",
            json!({"objectSelector": selector}),
        ),
        ("validatingadmissionpolicybindings", binding(), "/spec", "matchResources", json!({"resourceRules": rules})),
        ("validatingadmissionpolicybindings", binding(), "/spec", "paramRef", params),
    ] {
        object.pointer_mut(parent).unwrap()[field] = value;
        let (code, status) = cluster.post(&format!("{GROUP}/{resource}"), &object).await;
        assert_eq!(code, 422, "{object}");
        assert!(status["details"]["causes"][0]["field"].as_str().unwrap().contains(field), "{status}");
    }
}

#[tokio::test]
async fn stored_malformed_selector_follows_failure_policy() {
    let maps = rule("CREATE", "configmaps");
    for (failure_policy, codes) in [("Fail", [500, 422, 422, 422]), ("Ignore", [201; 4])] {
        for (broken, expected) in ["webhook", "policy", "binding", "params"].into_iter().zip(codes) {
            let (cluster, mut hooks) = (Cluster::new().await, webhooks(&maps));
            let (mut policy, mut binding) = (policy(&maps, "true"), binding());
            policy["spec"]["failurePolicy"] = failure_policy.into();
            hooks["webhooks"][0]["failurePolicy"] = failure_policy.into();
            hooks["webhooks"][0]["objectSelector"] = malformed_selector();
            match broken {
                "webhook" => cluster.store(&kinds::VALIDATING_WEBHOOK_CONFIGURATION, hooks).await,
                "policy" => policy["spec"]["matchConstraints"]["namespaceSelector"] = malformed_selector(),
                "binding" => binding["spec"]["matchResources"]["objectSelector"] = malformed_selector(),
                _ => {
                    policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "ConfigMap"});
                    binding["spec"]["paramRef"] =
                        json!({"selector": malformed_selector(), "parameterNotFoundAction": "Allow"});
                }
            }
            cluster.store(&kinds::VALIDATING_ADMISSION_POLICY, policy).await;
            cluster.store(&kinds::VALIDATING_ADMISSION_POLICY_BINDING, binding).await;
            let (code, status) = cluster.post(CONFIG_MAPS, &config_map("a", "web")).await;
            assert_eq!(code, expected, "{failure_policy}, {broken}: {status}");
            assert_eq!(cluster.post("/api/v1/namespaces/default/pods", &pod("web")).await.0, 201, "outside its rules");
        }
    }
}

#[tokio::test]
async fn a_cluster_scoped_object_does_not_skip_a_policy_with_namespaced_parameters() {
    let (mut policy, mut binding) = (policy(&rule("CREATE", "namespaces"), "false"), binding());
    policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    binding["spec"]["paramRef"] = json!({"name": "limits", "parameterNotFoundAction": "Allow"});
    let cluster = Cluster::guarded_by(&policy, &binding).await;
    let (code, status) = cluster.post("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    assert_eq!(code, 422, "{status}");
}

#[tokio::test]
async fn a_failing_match_condition_denies_only_what_a_binding_selects() {
    let (mut policy, mut binding) = (policy(&rule("CREATE", "configmaps"), "true"), binding());
    policy["spec"]["matchConditions"] = json!([{"name": "sized", "expression": "object.data.size == 'big'"}]);
    binding["spec"]["matchResources"] = json!({"objectSelector": {"matchLabels": {"app": "db"}}});
    let cluster = Cluster::guarded_by(&policy, &binding).await;
    assert_eq!(cluster.post(CONFIG_MAPS, &config_map("a", "web")).await.0, 201);
    assert_eq!(cluster.post(CONFIG_MAPS, &config_map("b", "db")).await.0, 422);
}

#[tokio::test]
async fn connections_pass_through_admission() {
    for (resource, path, object) in [
        ("pods/exec", "/exec?command=sh&command=-i&stdin=1&container=web", "object.command == ['sh', '-i']"),
        ("pods/attach", "/attach?stdin=1", "object.kind == 'PodAttachOptions' && object.stdin"),
        ("pods/portforward", "/portforward?ports=80,81", "object.ports == [80, 81]"),
        ("pods/proxy", ":80/proxy/admin", "object.path == '/admin'"),
    ] {
        let mut policy = policy(&rule("CONNECT", resource), &format!("!({object} && request.name == 'web')"));
        policy["spec"]["matchConstraints"]["resourceRules"][0]["resourceNames"] = json!(["web"]);
        policy["spec"]["validations"][0]["message"] = "not here".into();
        let cluster = Cluster::guarded_by(&policy, &binding()).await;
        assert_eq!(cluster.post("/api/v1/namespaces/default/pods", &pod("web")).await.0, 201);
        let (_, status) = cluster.get(&format!("{WEB}{path}")).await;
        assert!(status["message"].as_str().unwrap().ends_with("denied request: not here"), "{resource}: {status}");
        let (code, status) = cluster.get(&format!("{WEB}2{path}")).await;
        assert_eq!(code, 404, "another pod: {status}");
    }
    let cluster = Cluster::new().await;
    let hooks = webhooks(&rule("CONNECT", "pods/exec"));
    assert_eq!(cluster.post(&format!("{GROUP}/validatingwebhookconfigurations"), &hooks).await.0, 201);
    assert_eq!(cluster.get(&format!("{WEB}/exec?command=sh&stdin=1")).await.0, 500);
}

#[tokio::test]
async fn evictions_pass_through_admission() {
    let policy = policy(&rule("CREATE", "pods/eviction"), "request.kind.kind == 'Eviction' && request.name != 'web'");
    let cluster = Cluster::guarded_by(&policy, &binding()).await;
    for (name, code, then) in [("web", 422, 200), ("job", 201, 404)] {
        let path = format!("/api/v1/namespaces/default/pods/{name}");
        assert_eq!(cluster.post("/api/v1/namespaces/default/pods", &pod(name)).await.0, 201);
        assert_eq!(cluster.post(&format!("{path}/eviction"), &json!({"metadata": {"name": name}})).await.0, code);
        assert_eq!(cluster.get(&path).await.0, then);
    }
}

#[tokio::test]
async fn token_requests_pass_through_admission() {
    let policy = policy(&rule("CREATE", "serviceaccounts/token"), "object.spec.expirationSeconds <= 3600");
    let cluster = Cluster::guarded_by(&policy, &binding()).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    assert_eq!(cluster.post(accounts, &json!({"metadata": {"name": "app"}})).await.0, 201);
    for (spec, code) in
        [(json!({"expirationSeconds": 7200}), 422), (json!({"expirationSeconds": 600}), 201), (json!({}), 201)]
    {
        assert_eq!(cluster.post(&format!("{accounts}/app/token"), &json!({"spec": spec})).await.0, code, "{spec}");
    }
}

#[tokio::test]
async fn bindings_of_pods_pass_through_admission() {
    let policy = policy(&rule("CREATE", "pods/binding"), "object.kind != 'Binding' || object.target.name != 'full'");
    let cluster = Cluster::guarded_by(&policy, &binding()).await;
    assert_eq!(cluster.post("/api/v1/namespaces/default/pods", &pod("web")).await.0, 201);
    let target = json!({"metadata": {"name": "web"}, "target": {"kind": "Node", "name": "full"}});
    let (_, status) = cluster.post(&format!("{WEB}/binding"), &target).await;
    assert!(status["message"].as_str().unwrap().contains("denied request: failed expression"), "{status}");
}

impl Cluster {
    /// Lets `user` use `verb` on a resource in all namespaces.
    async fn grant_to(&self, user: &str, verb: &str, group: &str, resource: &str) {
        let (rbac, name) = ("/apis/rbac.authorization.k8s.io/v1", format!("{user}-{verb}-{resource}"));
        let rule = json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]});
        let role = json!({"metadata": {"name": name}, "rules": [rule]});
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": user}]});
        assert_eq!(self.post(&format!("{rbac}/clusterroles"), &role).await.0, 201);
        assert_eq!(self.post(&format!("{rbac}/clusterrolebindings"), &binding).await.0, 201);
    }

    async fn post_as_jane(&self, path: &str, body: &Value) -> (u16, Value) {
        self.json(
            Method::POST,
            path,
            &[("content-type", "application/json"), ("impersonate-user", "jane")],
            &body.to_string(),
        )
        .await
    }
}

#[tokio::test]
async fn authorizer_answers_for_the_user_and_for_service_accounts() {
    let checks = "authorizer.requestResource.labelSelector('a=b').check('approve').allowed() && authorizer\
        .serviceAccount('ci', 'bot').group('').resource('secrets').namespace('x').check('get').allowed()";
    let cluster = Cluster::guarded_by(&policy(&rule("CREATE", "configmaps"), checks), &binding()).await;
    for (user, verb, resource, code) in [
        ("jane", "create", "configmaps", 422),
        ("jane", "approve", "configmaps", 422),
        ("system:serviceaccount:ci:bot", "get", "secrets", 201),
    ] {
        cluster.grant_to(user, verb, "", resource).await;
        assert_eq!(cluster.post_as_jane(CONFIG_MAPS, &config_map("a", "web")).await.0, code, "{verb}");
    }
}

#[tokio::test]
async fn author_of_a_policy_must_be_able_to_read_its_parameters() {
    let (cluster, mut policy, mut binding) = (Cluster::new().await, policy(&rule("CREATE", "pods"), "true"), binding());
    policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "Secret"});
    binding["spec"]["paramRef"] = json!({"name": "key", "parameterNotFoundAction": "Deny"});
    cluster.grant_to("jane", "create", "admissionregistration.k8s.io", "*").await;
    for code in [422, 201] {
        for (resource, object) in [("policies", &policy), ("policybindings", &binding)] {
            let (found, status) = cluster.post_as_jane(&format!("{GROUP}/validatingadmission{resource}"), object).await;
            assert_eq!(found, code, "{status}");
        }
        if code == 422 {
            cluster.grant_to("jane", "get", "", "secrets").await;
        }
    }
}

#[tokio::test]
async fn a_policy_sees_a_new_object_with_its_system_fields() {
    let check = "object.metadata.uid != '' && timestamp(object.metadata.creationTimestamp).getFullYear() > 2024";
    let cluster = Cluster::guarded_by(&policy(&rule("CREATE", "configmaps"), check), &binding()).await;
    let (code, status) = cluster.post(CONFIG_MAPS, &config_map("a", "web")).await;
    assert_eq!(code, 201, "{status}");
}
