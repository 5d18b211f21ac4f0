//! Admission webhooks, served over TLS by real servers that the tests run.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::cluster::{Cluster, deployment, pod_spec};

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A webhook handler. Returns the `response` without its `uid`.
type Handler = fn(&Value) -> Value;

/// A webhook server.
struct Server {
    address: SocketAddr,
    /// The server's certificate, encoded as a `caBundle`.
    ca_bundle: String,
    requests: Arc<Mutex<Vec<Value>>>,
}

impl Server {
    async fn start(answer: Handler) -> Self {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let key = PrivateKeyDer::try_from(pair.signing_key.serialize_der()).expect("a key");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![pair.cert.der().clone()], key)
            .expect("they belong together");
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, received) = (acceptor.clone(), Arc::clone(&received));
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(|request| respond(request, answer, &received));
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await
                        .ok();
                });
            }
        });
        Self { address, ca_bundle: STANDARD.encode(pair.cert.pem()), requests }
    }

    /// Returns a webhook of this server for writes to ConfigMaps.
    fn hook(&self, name: &str) -> Value {
        let rule = json!({"operations": ["CREATE", "UPDATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
        let selector = json!({"matchLabels": {"kubernetes.io/metadata.name": "default"}});
        json!({"name": name, "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule], "namespaceSelector": selector,
            "clientConfig": {"url": format!("https://{}/x", self.address), "caBundle": self.ca_bundle}})
    }

    fn take_requests(&self) -> Vec<Value> {
        std::mem::take(&mut *self.requests.lock().expect("the lock is not poisoned"))
    }
}

async fn respond(
    request: Request<Incoming>,
    answer: Handler,
    received: &Mutex<Vec<Value>>,
) -> Result<Response<Full<bytes::Bytes>>, hyper::Error> {
    let body = request.into_body().collect().await?.to_bytes();
    let review: Value = serde_json::from_slice(&body).unwrap_or_default();
    received.lock().expect("the lock is not poisoned").push(review["request"].clone());
    let mut response = answer(&review["request"]);
    if response["sleep"] == true {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    if response["uid"].is_null() {
        response["uid"] = review["request"]["uid"].clone();
    }
    let review = if review["apiVersion"] == "admission.k8s.io/v1beta1" {
        // Old webhooks answer with nothing but their verdict.
        json!({"response": {"allowed": response["allowed"], "patch": response["patch"], "warnings": ["v1beta1"]}})
    } else {
        json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response})
    };
    Ok(Response::new(Full::from(review.to_string())))
}

/// Returns a response that allows the request and adds `value` at `path`.
fn patch(path: &str, value: &Value) -> Value {
    let patch = json!([{"op": "add", "path": path, "value": value}]).to_string();
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch)})
}

fn map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

fn configuration(name: &str, hooks: &[Value]) -> Value {
    json!({"metadata": {"name": name}, "webhooks": hooks})
}

async fn started() -> Cluster {
    Cluster::accepting(MUTATING, &configuration("probe", &[])).await
}

#[tokio::test]
async fn validating_webhook_denies_with_upstream_messages() {
    let server = Server::start(|request| match request["object"]["data"]["k"].as_str() {
        Some("bad") => {
            json!({"allowed": false, "status": {"message": "no bad values", "code": 403, "reason": "Forbidden"}})
        }
        Some("mute") => json!({"allowed": false}),
        _ => json!({"allowed": true, "warnings": ["mind the gap"]}),
    })
    .await;
    let cluster = started().await;
    cluster.create(VALIDATING, &configuration("judges", &[server.hook("judge.test.dev")])).await;
    let request =
        Request::post(MAPS).header("content-type", "application/json").body(Body::from(map("good").to_string()));
    let response = cluster.request(request.expect("a request")).await;
    assert_eq!(response.status(), 201);
    assert_eq!(response.headers()["warning"], r#"299 - "mind the gap""#);
    let requests = server.take_requests();
    let received = &requests[0];
    assert_eq!(
        (&received["operation"], &received["kind"]["kind"], &received["resource"]["resource"]),
        (&json!("CREATE"), &json!("ConfigMap"), &json!("configmaps"))
    );
    assert_eq!(
        (&received["name"], &received["namespace"], &received["userInfo"]["username"]),
        (&json!("good"), &json!("default"), &json!("admin"))
    );
    assert_eq!(
        (&received["object"]["data"], &received["oldObject"], &received["dryRun"]),
        (&json!({"k": "v"}), &Value::Null, &json!(false))
    );

    let mut bad = map("bad");
    bad["data"]["k"] = json!("bad");
    let (code, status) = cluster.post(MAPS, &bad).await;
    assert_eq!((code, &status["reason"]), (403, &json!("Forbidden")));
    assert_eq!(status["message"], "admission webhook \"judge.test.dev\" denied the request: no bad values");
    assert_eq!(cluster.get(&format!("{MAPS}/bad")).await.0, 404);
    let (code, status) = cluster.patch("merge", &format!("{MAPS}/good"), &json!({"data": {"k": "mute"}})).await;
    assert_eq!(
        (code, status["message"].as_str()),
        (400, Some("admission webhook \"judge.test.dev\" denied the request without explanation"))
    );
    assert_eq!(server.take_requests().last().expect("the webhook was called")["oldObject"]["data"], json!({"k": "v"}));

    assert_eq!(cluster.delete(&format!("{MAPS}/good")).await.0, 200);
    let received = server.take_requests().pop().expect("the webhook was called");
    assert_eq!(
        (&received["operation"], &received["object"], &received["oldObject"]["metadata"]["name"]),
        (&json!("DELETE"), &Value::Null, &json!("good"))
    );
    let mut elsewhere = map("bad");
    elsewhere["data"]["k"] = json!("bad");
    assert_eq!(cluster.post("/api/v1/namespaces/kube-system/configmaps", &elsewhere).await.0, 201, "another namespace");
}

#[tokio::test]
async fn collection_deletion_returns_each_warning_once() {
    let server = Server::start(|request| {
        let of_this = format!("{} was dear to somebody", request["name"].as_str().unwrap_or_default());
        json!({"allowed": true, "warnings": ["mind the gap", of_this]})
    })
    .await;
    let cluster = started().await;
    for name in ["a", "b"] {
        let mut map = map(name);
        map["metadata"]["labels"] = json!({"goes": "yes"});
        cluster.create(MAPS, &map).await;
    }
    cluster.create(VALIDATING, &configuration("judges", &[server.hook("judge.test.dev")])).await;
    let request = Request::delete(format!("{MAPS}?labelSelector=goes%3Dyes")).body(Body::empty());
    let response = cluster.request(request.expect("a request")).await;
    assert_eq!(response.status(), 200);
    let reported = response.headers().get_all("warning").iter().map(|text| text.to_str().expect("a text").to_owned());
    let of = |name: &str| format!("299 - \"{name} was dear to somebody\"");
    assert_eq!(Vec::from_iter(reported), [r#"299 - "mind the gap""#.to_owned(), of("a"), of("b")]);
}

#[tokio::test]
async fn eviction_returns_webhook_warnings() {
    let server = Server::start(|_| json!({"allowed": true, "warnings": ["it was dear to somebody"]})).await;
    let cluster = started().await;
    cluster.create(PODS, &json!({"metadata": {"name": "dear"}, "spec": pod_spec()})).await;
    let mut hook = for_pods(&server, "judge.test.dev");
    hook["rules"][0]["operations"] = json!(["DELETE"]);
    cluster.create(VALIDATING, &configuration("judges", &[hook])).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "dear"}});
    let request = Request::post(format!("{PODS}/dear/eviction")).header("content-type", "application/json");
    let response = cluster.request(request.body(Body::from(eviction.to_string())).expect("a request")).await;
    assert_eq!(response.status(), 201);
    assert_eq!(response.headers()["warning"], r#"299 - "it was dear to somebody""#);
}

#[tokio::test]
async fn mutating_webhooks_run_in_order_and_are_reinvoked() {
    let first = Server::start(|request| {
        let seen = request["object"]["data"]["b"].is_string();
        if seen { patch("/data/again", &json!("yes")) } else { patch("/data/a", &json!("1")) }
    })
    .await;
    let second = Server::start(|_| patch("/data/b", &json!("2"))).await;
    let validator = Server::start(|request| json!({"allowed": request["object"]["data"]["b"] == "2"})).await;
    let cluster = started().await;
    let mut again = first.hook("a.test.dev");
    again["reinvocationPolicy"] = json!("IfNeeded");
    cluster.create(MUTATING, &configuration("b-later", &[second.hook("b.test.dev")])).await;
    cluster.create(MUTATING, &configuration("a-first", &[again])).await;
    cluster.create(VALIDATING, &configuration("judge", &[validator.hook("judge.test.dev")])).await;
    let created = cluster.create(MAPS, &map("x")).await;
    assert_eq!(created["data"], json!({"k": "v", "a": "1", "b": "2", "again": "yes"}));
    assert_eq!((first.take_requests().len(), second.take_requests().len(), validator.take_requests().len()), (2, 1, 1));
    let apply = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "y"}, "data": {"k": "v"}});
    let path = format!("{MAPS}/y?fieldManager=me");
    let (code, applied) = cluster.send(axum::http::Method::PATCH, &path, "application/apply-patch+yaml", &apply).await;
    assert_eq!((code, &applied["data"]["b"]), (201, &json!("2")), "{applied}");
}

#[tokio::test]
async fn validation_runs_after_mutation() {
    let server = Server::start(|_| patch("/spec/replicas", &json!(2))).await;
    let cluster = started().await;
    let mut hook = server.hook("mends.test.dev");
    hook["rules"] =
        json!([{"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}]);
    cluster.create(MUTATING, &configuration("mends", &[hook])).await;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let mut wrong = deployment("web", 0);
    wrong["spec"]["replicas"] = json!(-1);
    assert_eq!(
        cluster.create(deployments, &wrong).await["spec"]["replicas"],
        2,
        "the object was invalid before the mutation"
    );
    let broken = Server::start(|_| patch("/spec/replicas", &json!(-5))).await;
    let mut hook = broken.hook("breaks.test.dev");
    hook["rules"] =
        json!([{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["deployments"]}]);
    cluster.create(MUTATING, &configuration("z-breaks", &[hook])).await;
    let (code, status) = cluster.post(deployments, &deployment("other", 0)).await;
    assert_eq!((code, &status["details"]["causes"][0]["field"]), (422, &json!("spec.replicas")), "{status}");
}

#[tokio::test]
async fn failing_webhook_follows_its_failure_policy() {
    let slow = Server::start(|_| json!({"allowed": true, "sleep": true})).await;
    let wrong_uid = Server::start(|_| json!({"allowed": true, "uid": "another"})).await;
    let cluster = started().await;
    let create_with_hook = async |hook: Value| {
        cluster.create(VALIDATING, &configuration("one", &[hook])).await;
        let answer = cluster.post(MAPS, &map("x")).await;
        cluster.delete(&format!("{VALIDATING}/one")).await;
        cluster.until_gone(&format!("{VALIDATING}/one")).await;
        cluster.delete(&format!("{MAPS}/x")).await;
        (answer.0, answer.1["message"].as_str().unwrap_or_default().to_owned())
    };
    let mut hook = slow.hook("slow.test.dev");
    hook["timeoutSeconds"] = json!(1);
    let (code, message) = create_with_hook(hook.clone()).await;
    let url = format!("https://{}/x?timeout=1s", slow.address);
    assert_eq!(code, 500);
    assert_eq!(
        message,
        format!(
            "Internal error occurred: failed calling webhook \"slow.test.dev\": failed to call webhook: Post {url:?}: context deadline exceeded"
        )
    );
    hook["failurePolicy"] = json!("Ignore");
    assert_eq!(create_with_hook(hook).await.0, 201);
    let (code, message) = create_with_hook(wrong_uid.hook("liar.test.dev")).await;
    assert!(code == 500 && message.contains("received invalid webhook response: expected response.uid="), "{message}");
    let mut untrusted = slow.hook("stranger.test.dev");
    untrusted["clientConfig"]["caBundle"] = json!(wrong_uid.ca_bundle);
    let (code, message) = create_with_hook(untrusted).await;
    assert!(code == 500 && message.contains("failed to verify certificate"), "{message}");
    let mut missing_service = slow.hook("nobody.test.dev");
    missing_service["clientConfig"] =
        json!({"service": {"namespace": "default", "name": "none"}, "caBundle": slow.ca_bundle});
    let (code, message) = create_with_hook(missing_service).await;
    let text = "failed to call webhook: Post \"https://none.default.svc:443/?timeout=10s\": service \"none\" not found";
    assert!(code == 500 && message.ends_with(text), "{message}");
}

#[tokio::test]
async fn dry_run_reaches_webhooks_and_their_configurations_are_exempt() {
    let server = Server::start(|_| json!({"allowed": false})).await;
    let cluster = started().await;
    let mut hook = server.hook("all.test.dev");
    hook["rules"] = json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]);
    hook.as_object_mut().expect("an object").remove("namespaceSelector");
    cluster.create(VALIDATING, &configuration("all", &[hook])).await;
    assert_eq!(cluster.post(&format!("{MAPS}?dryRun=All"), &map("x")).await.0, 400);
    // The cluster's own controllers may be creating objects at the same time.
    assert!(server.take_requests().iter().any(|requests| requests["dryRun"] == true));
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(cluster.patch("merge", &format!("{VALIDATING}/all"), &label).await.0, 200);
    assert_eq!(cluster.delete(&format!("{VALIDATING}/all")).await.0, 200);
    let about_hooks = |requests: &Value| requests["resource"]["group"] == "admissionregistration.k8s.io";
    assert!(!server.take_requests().iter().any(about_hooks), "webhook configurations are exempt from webhooks");
    assert_eq!(cluster.post(MAPS, &map("x")).await.0, 201, "it is gone");
}

/// Returns a webhook of this server for the creation of pods.
fn for_pods(server: &Server, name: &str) -> Value {
    let mut hook = server.hook(name);
    hook["rules"] =
        json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]);
    hook
}

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const EVENTS: &str = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedCreate";

#[tokio::test]
async fn a_sidecar_is_injected_into_a_deployments_pods() {
    let sidecar = json!({"name": "proxy", "image": "app:1", "imagePullPolicy": "IfNotPresent"});
    let injector = Server::start(|_| {
        let sidecar = json!({"name": "proxy", "image": "app:1", "imagePullPolicy": "IfNotPresent"});
        patch("/spec/containers/-", &sidecar)
    })
    .await;
    let cluster = started().await;
    cluster.create(MUTATING, &configuration("injector", &[for_pods(&injector, "inject.test.dev")])).await;
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 2).await;
    let pods = cluster.get(PODS).await.1["items"].as_array().cloned().expect("a list");
    assert_eq!(pods.len(), 2);
    for pod in &pods {
        assert_eq!(pod["spec"]["containers"][1]["name"], sidecar["name"]);
        assert_eq!(pod["status"]["containerStatuses"].as_array().map(Vec::len), Some(2), "it runs");
    }
    let requests = injector.take_requests();
    let (first, user_info) = (&requests[0], &requests[0]["userInfo"]);
    assert_eq!((requests.len(), &first["operation"], &first["object"]["kind"]), (2, &json!("CREATE"), &json!("Pod")));
    assert_eq!(user_info["username"], "system:serviceaccount:kube-system:replicaset-controller");
    assert_eq!(first["object"]["metadata"]["ownerReferences"][0]["kind"], "ReplicaSet");
}

#[tokio::test]
async fn denied_pods_are_not_created_and_their_owner_reports_why() {
    let validator = Server::start(|request| {
        let good = request["object"]["metadata"]["labels"]["team"].is_string();
        json!({"allowed": good, "status": {"message": "whose is it?"}})
    })
    .await;
    let cluster = started().await;
    cluster.create(VALIDATING, &configuration("judge", &[for_pods(&validator, "judge.test.dev")])).await;
    cluster.create(DEPLOYMENTS, &deployment("web", 1)).await;
    let reported = cluster.until(EVENTS, |events| events["items"][0]["message"].is_string()).await;
    let event = &reported["items"][0];
    let message = "Error creating: admission webhook \"judge.test.dev\" denied the request: whose is it?";
    assert_eq!((&event["involvedObject"]["kind"], &event["message"]), (&json!("ReplicaSet"), &json!(message)));
    assert_eq!(cluster.get(PODS).await.1["items"], json!([]));
    let team = json!({"spec": {"template": {"metadata": {"labels": {"team": "a"}}}}});
    assert_eq!(cluster.patch("merge", &format!("{DEPLOYMENTS}/web"), &team).await.0, 200);
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 1).await;
}

#[tokio::test]
async fn unreachable_webhook_blocks_pods_unless_ignored() {
    let gone = Server::start(|_| json!({"allowed": true})).await;
    let cluster = started().await;
    let mut hook = for_pods(&gone, "gone.test.dev");
    hook["clientConfig"] = json!({"service": {"namespace": "default", "name": "none"}, "caBundle": gone.ca_bundle});
    cluster.create(VALIDATING, &configuration("gone", &[hook])).await;
    cluster.create(DEPLOYMENTS, &deployment("web", 1)).await;
    let reported = cluster.until(EVENTS, |events| events["items"][0]["message"].is_string()).await;
    let message = reported["items"][0]["message"].as_str().unwrap_or_default();
    let begin =
        "Error creating: Internal error occurred: failed calling webhook \"gone.test.dev\": failed to call webhook";
    assert!(message.starts_with(begin), "{message}");
    let ignore = json!([{"op": "replace", "path": "/webhooks/0/failurePolicy", "value": "Ignore"}]);
    assert_eq!(cluster.patch("json", &format!("{VALIDATING}/gone"), &ignore).await.0, 200);
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 1).await;
}

#[tokio::test]
async fn webhook_is_called_only_if_its_conditions_hold() {
    let validator = Server::start(|_| json!({"allowed": false})).await;
    let cluster = started().await;
    let mut hook = validator.hook("judge.test.dev");
    hook["matchConditions"] = json!([
        {"name": "not-ours", "expression": "!request.userInfo.groups.exists(g, g == 'system:nodes')"},
        {"name": "big", "expression": "int(object.data.size) > 5"}]);
    let bad = json!([{"name": "x", "expression": "object.data."}]);
    let mut wrong = hook.clone();
    wrong["matchConditions"] = bad;
    let (code, status) = cluster.post(VALIDATING, &configuration("wrong", &[wrong])).await;
    let field = &status["details"]["causes"][0]["field"];
    assert_eq!((code, field), (422, &json!("webhooks[0].matchConditions[0].expression")), "{status}");
    cluster.create(VALIDATING, &configuration("judge", &[hook])).await;
    let sized = |name: &str, size: &str| {
        let mut map = map(name);
        map["data"]["size"] = size.into();
        map
    };
    assert_eq!(cluster.post(MAPS, &sized("small", "3")).await.0, 201);
    assert_eq!(cluster.post(MAPS, &sized("large", "7")).await.0, 400);
    let (code, status) = cluster.post(MAPS, &sized("odd", "many")).await;
    assert_eq!((code, &status["reason"]), (403, &json!("Forbidden")), "a condition that fails to evaluate: {status}");
    assert_eq!(validator.take_requests().len(), 1);
}

/// Returns a response that allows the request, with these operations as the patch.
fn operations(operations: &Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(operations.to_string())})
}

#[tokio::test]
async fn a_bad_patch_is_an_error_whatever_the_failure_policy() {
    let server = Server::start(|request| match request["name"].as_str() {
        Some("huge") => {
            let mut all = vec![json!({"op": "add", "path": "/x", "value": ["x".repeat(1_000)]})];
            all.extend(vec![json!({"op": "copy", "from": "/x", "path": "/x/-"}); 13]);
            all.push(json!({"op": "remove", "path": "/x"}));
            operations(&all.into())
        }
        Some("unfit") => operations(&json!([{"op": "replace", "path": "/no/such/field", "value": 1}])),
        Some("mistyped") => patch("/metadata", &json!("text")),
        _ => operations(&json!([{"op": "replace", "path": "", "value": 7}])),
    })
    .await;
    let cluster = started().await;
    let mut hook = server.hook("bad.test.dev");
    hook["failurePolicy"] = json!("Ignore");
    cluster.create(MUTATING, &configuration("bad", &[hook])).await;
    for name in ["huge", "unfit", "mistyped", "number"] {
        let (code, status) = cluster.post(MAPS, &map(name)).await;
        assert_eq!(code, 500, "{name}: {status}");
        assert!(status["message"].as_str().is_some_and(|text| text.contains("bad.test.dev")), "{status}");
    }
}

#[tokio::test]
async fn a_renamed_object_is_validated_under_its_new_name() {
    let renamer = Server::start(|_| patch("/metadata/name", &json!("renamed"))).await;
    let validator = Server::start(|_| json!({"allowed": true})).await;
    let cluster = started().await;
    let named = json!([{"name": "ours", "expression": "request.name in ['x', 'y', 'renamed']"}]);
    for (path, mut hook) in
        [(MUTATING, renamer.hook("rename.test.dev")), (VALIDATING, validator.hook("judge.test.dev"))]
    {
        hook["matchConditions"] = named.clone();
        cluster.create(path, &configuration("one", &[hook])).await;
    }
    let path = format!("{MAPS}/y?fieldManager=me");
    let (code, status) =
        cluster.send(axum::http::Method::PATCH, &path, "application/apply-patch+yaml", &map("y")).await;
    assert_eq!(code, 400, "the URL names the object: {status}");
    cluster.create(MAPS, &map("x")).await;
    assert_eq!(validator.take_requests()[0]["name"], "renamed");
}

#[tokio::test]
async fn an_object_that_changes_while_its_deletion_is_reviewed_is_reviewed_again() {
    let validator = Server::start(|request| {
        let is_protected = request["oldObject"]["data"]["k"] == "protected";
        json!({"allowed": !is_protected, "sleep": !is_protected})
    })
    .await;
    let cluster = started().await;
    let mut hook = validator.hook("judge.test.dev");
    hook["rules"][0]["operations"] = json!(["DELETE"]);
    cluster.create(VALIDATING, &configuration("judge", &[hook])).await;
    cluster.create(MAPS, &map("x")).await;
    let path = format!("{MAPS}/x");
    let protect = async {
        while validator.take_requests().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        cluster.patch("merge", &path, &json!({"data": {"k": "protected"}})).await
    };
    let (deleted, patched) = tokio::join!(cluster.delete(&path), protect);
    assert_eq!((patched.0, deleted.0, cluster.get(&path).await.0), (200, 400, 200));
}

#[tokio::test]
async fn webhook_gets_the_review_version_that_it_prefers() {
    let (server, cluster) = (Server::start(|_| patch("/data/seen", &json!("yes"))).await, started().await);
    let mut hook = server.hook("old.test.dev");
    hook["admissionReviewVersions"] = json!(["v2", "v1beta1", "v1"]);
    cluster.create(MUTATING, &configuration("old", &[hook])).await;
    let request = Request::post(MAPS).header("content-type", "application/json").body(Body::from(map("a").to_string()));
    let response = cluster.request(request.expect("a request")).await;
    assert_eq!(response.headers()["warning"], r#"299 - "v1beta1""#);
    assert_eq!(cluster.get(&format!("{MAPS}/a")).await.1["data"]["seen"], "yes");
}

#[tokio::test]
async fn webhook_gets_the_options_of_a_connection() {
    let (server, cluster) = (Server::start(|_| json!({"allowed": false})).await, started().await);
    let mut hook = server.hook("shell.test.dev");
    hook["rules"] =
        json!([{"operations": ["CONNECT"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*/*"]}]);
    cluster.create(VALIDATING, &configuration("shell", &[hook])).await;
    let pods = "/api/v1/namespaces/default/pods";
    cluster.create(pods, &json!({"metadata": {"name": "web"}, "spec": pod_spec()})).await;
    for (path, subresource, kind, mut options) in [
        ("exec?command=sh&stdout=true", "exec", "PodExecOptions", json!({"command": ["sh"], "stdout": true})),
        ("attach?stdin=1&container=main", "attach", "PodAttachOptions", json!({"container": "main", "stdin": true})),
        ("portforward?ports=80", "portforward", "PodPortForwardOptions", json!({"ports": [80]})),
        ("proxy/admin", "proxy", "PodProxyOptions", json!({"path": "/admin"})),
    ] {
        let (_, status) = cluster.get(&format!("{pods}/web/{path}")).await;
        assert_eq!(status["message"], "admission webhook \"shell.test.dev\" denied the request without explanation");
        let request = server.take_requests().pop().expect("the webhook was called");
        (options["apiVersion"], options["kind"]) = ("v1".into(), kind.into());
        assert_eq!(request["object"], options);
        let found = [&request["operation"], &request["subResource"], &request["kind"]["kind"], &request["name"]];
        assert_eq!(found, ["CONNECT", subresource, kind, "web"]);
    }
}
