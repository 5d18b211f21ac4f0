//! Tests of access control: every route and verb with missing, invalid and insufficient credentials; tokens;
//! impersonation; privilege escalation.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use skein_auth::trust::service_account::{BoundObject, Claims, ISSUER, KubernetesClaims};

use crate::discovery::resources::builtin;
use crate::serving::clock::now;

use super::*;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

fn jane() -> User {
    User { name: "jane".into(), ..User::default() }
}

impl Cluster {
    /// Creates or updates a ClusterRole with these rules.
    pub(super) async fn role(&self, name: &str, rules: &Value) {
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {"name": name}, "rules": rules});
        if self.put(&format!("{RBAC}/clusterroles/{name}"), &role).await.0 == 404 {
            let (code, created) = self.post(&format!("{RBAC}/clusterroles"), &role).await;
            assert_eq!(code, 201, "{created}");
        }
    }

    /// Binds a ClusterRole to a user cluster-wide.
    pub(super) async fn bind(&self, user: &str, role: &str) {
        let group = "rbac.authorization.k8s.io";
        let binding = json!({"apiVersion": format!("{group}/v1"), "kind": "ClusterRoleBinding",
            "metadata": {"name": user.replace(':', "-")}, "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": group, "kind": "User", "name": user}]});
        let (code, created) = self.post(&format!("{RBAC}/clusterrolebindings"), &binding).await;
        assert!(code == 201 || code == 409, "{created}");
    }

    /// Lets a user read pods.
    pub(super) async fn bind_view(&self, user: &str) {
        let read = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch"]}]);
        self.role("view", &read).await;
        self.bind(user, "view").await;
    }

    /// Creates a ServiceAccount and returns a token for it, issued `age` ago and valid for `life`.
    pub(super) async fn token(&self, name: &str, age: Duration, life: Duration) -> String {
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
        self.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
        let created = self.get(&format!("/api/v1/namespaces/default/serviceaccounts/{name}")).await.1;
        let uid = created["metadata"]["uid"].as_str().unwrap().to_owned();
        let kubernetes = KubernetesClaims {
            namespace: "default".into(),
            node: None,
            pod: None,
            secret: None,
            serviceaccount: BoundObject { name: name.into(), uid },
        };
        let then = skein_base::time::Wall(now().0 - i64::try_from(age.as_micros()).unwrap());
        issuer().sign(&Claims::new(issuer().id(), kubernetes, vec![ISSUER.into()], then, Some(life)))
    }
}

/// An API endpoint: method, path, and the RBAC rule that it requires.
struct Endpoint {
    method: Method,
    path: String,
    rule: Value,
}

fn method(verb: &str) -> Method {
    match verb {
        "create" => Method::POST,
        "update" => Method::PUT,
        "patch" => Method::PATCH,
        "delete" | "deletecollection" => Method::DELETE,
        _ => Method::GET,
    }
}

/// Returns every endpoint in discovery, and every non-resource path.
fn all_endpoints() -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for (group, version) in builtin::group_versions() {
        let root = if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
        for resource in builtin::resources(group, version)["resources"].as_array().unwrap() {
            let name = resource["name"].as_str().unwrap();
            let (plural, sub) = name.split_once('/').unwrap_or((name, ""));
            let prefix = if resource["namespaced"] == true { "/namespaces/default" } else { "" };
            let is_object = builtin::resources(group, version)["resources"]
                .as_array()
                .unwrap()
                .iter()
                .any(|r| r["name"] == plural && r["verbs"].as_array().unwrap().iter().any(|v| v == "get"));
            for verb in resource["verbs"].as_array().unwrap().iter().map(|v| v.as_str().unwrap()) {
                let many =
                    sub.is_empty() && (!is_object || ["list", "watch", "create", "deletecollection"].contains(&verb));
                let object = match (many, sub) {
                    (true, _) => String::new(),
                    (false, "") => "/x".to_owned(),
                    (false, sub) => format!("/x/{sub}"),
                };
                let query = if verb == "watch" { "?watch=true" } else { "" };
                let is_session = ["pods/exec", "pods/attach", "pods/portforward"].contains(&name);
                let right = if is_session { "create" } else { verb };
                let rule = json!([{"apiGroups": [group], "resources": [name], "verbs": [right]}]);
                endpoints.push(Endpoint {
                    method: method(verb),
                    path: format!("{root}{prefix}/{plural}{object}{query}"),
                    rule,
                });
            }
        }
    }
    for (method, path) in PATHS {
        let verb = method.to_lowercase();
        let rule = json!([{"nonResourceURLs": [path], "verbs": [verb]}]);
        endpoints.push(Endpoint { method: method.parse().unwrap(), path: (*path).into(), rule });
    }
    endpoints
}

/// Non-resource paths.
const PATHS: &[(&str, &str)] = &[
    ("GET", "/"),
    ("GET", "/api"),
    ("GET", "/api/v1"),
    ("GET", "/apis"),
    ("GET", "/apis/apps"),
    ("GET", "/apis/apps/v1"),
    ("GET", "/openapi/v2"),
    ("GET", "/openapi/v3"),
    ("GET", "/openapi/v3/api/v1"),
    ("GET", "/.well-known/openid-configuration"),
    ("GET", "/openid/v1/jwks"),
    ("GET", "/skein.dev/partitions"),
    ("POST", "/skein.dev/recover"),
    ("GET", "/nothing/is/here"),
];

/// Paths that need no authentication.
const OPEN: &[&str] = &["/healthz", "/livez", "/readyz", "/version"];

fn request(endpoint: &Endpoint) -> axum::http::request::Builder {
    Request::builder().method(endpoint.method.clone()).uri(&endpoint.path).header("content-type", "application/json")
}

fn with_token(endpoint: &Endpoint, token: &str) -> Request<Body> {
    request(endpoint).header("authorization", format!("Bearer {token}")).body(Body::from("{}")).unwrap()
}

#[tokio::test]
async fn every_endpoint_requires_exactly_its_own_permission() {
    let cluster = Cluster::new().await;
    cluster.role("key", &json!([])).await;
    cluster.bind("jane", "key").await;
    let expired = cluster.token("robot", Duration::from_secs(7200), Duration::from_secs(3600)).await;
    let endpoints = all_endpoints();
    assert!(endpoints.len() > 120, "{} endpoints", endpoints.len());
    for endpoint in &endpoints {
        let name = format!("{} {}", endpoint.method, endpoint.path);
        let plain = || request(endpoint).body(Body::from("{}")).unwrap();
        let anonymous = cluster.send_as(None, plain()).await;
        assert_eq!((anonymous.0, &anonymous.1["reason"]), (403, &json!("Forbidden")), "{name}: {}", anonymous.1);
        assert!(anonymous.1["message"].as_str().unwrap().contains("\"system:anonymous\" cannot"), "{}", anonymous.1);
        assert_eq!(cluster.send_as(None, with_token(endpoint, &expired)).await.0, 401, "{name}, expired");
        assert_eq!(cluster.send_as(None, with_token(endpoint, "rubbish")).await.0, 401, "{name}, rubbish");
        // Recreate these, since some endpoints delete all accounts or bindings.
        cluster.bind("jane", "key").await;
        let robot = cluster.token("robot", Duration::ZERO, Duration::from_secs(3600)).await;
        assert_eq!(cluster.send_as(None, with_token(endpoint, &robot)).await.0, 403, "{name}, without a role");
        // A permission for something else.
        let mut other = endpoint.rule.clone();
        other[0]["verbs"] = json!(["other"]);
        cluster.role("key", &other).await;
        assert_eq!(cluster.send_as(Some(&jane()), plain()).await.0, 403, "{name}, wrong verb");
        let mut other = endpoint.rule.clone();
        for part in ["resources", "nonResourceURLs"] {
            if endpoint.rule[0][part].is_array() {
                other[0][part] = json!(["other", "*/other", "/other/*"]);
            }
        }
        cluster.role("key", &other).await;
        assert_eq!(cluster.send_as(Some(&jane()), plain()).await.0, 403, "{name}, wrong resource");
        cluster.role("key", &endpoint.rule).await;
        let (code, answer) = cluster.send_as(Some(&jane()), plain()).await;
        // For some kinds a PUT creates the missing object, which needs that permission too.
        let creates =
            endpoint.method == Method::PUT && answer["message"].to_string().contains("cannot create resource");
        assert!(code != 401 && (code != 403 || creates), "{name}: {code} {answer}");
    }
    for path in OPEN {
        let request = |token: Option<&str>| {
            let request = token
                .iter()
                .fold(Request::get(*path), |request, token| request.header("authorization", format!("Bearer {token}")));
            request.body(Body::empty()).unwrap()
        };
        assert_eq!(cluster.send_as(None, request(None)).await.0, 200, "{path}");
        assert_eq!(cluster.send_as(None, request(Some("rubbish"))).await.0, 401, "{path}, rubbish");
        assert_eq!(cluster.send_as(None, request(Some(&expired))).await.0, 401, "{path}, expired");
        let robot = cluster.token("robot", Duration::ZERO, Duration::from_secs(3600)).await;
        assert_eq!(cluster.send_as(None, request(Some(&robot))).await.0, 200, "{path}, without a role");
    }
}

#[tokio::test]
async fn every_served_path_is_covered() {
    let root = builtin::root();
    let versions = builtin::group_versions();
    let of_groups = |path: &str| {
        path.starts_with("/api")
            && versions.iter().any(|(g, v)| {
                let root = if g.is_empty() { format!("/api/{v}") } else { format!("/apis/{g}/{v}") };
                root.starts_with(path)
            })
    };
    for path in root["paths"].as_array().unwrap().iter().map(|p| p.as_str().unwrap()) {
        let known = OPEN.contains(&path) || PATHS.iter().any(|(_, p)| *p == path) || of_groups(path);
        assert!(known, "{path} has no line in PATHS");
    }
}

#[tokio::test]
async fn denial_uses_upstream_message() {
    let cluster = Cluster::new().await;
    let call = async |method: &str, path: &str| {
        let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
        cluster.send_as(Some(&jane()), request).await
    };
    let (code, status) = call("GET", PODS).await;
    let expected_message = "pods is forbidden: User \"jane\" cannot list resource \"pods\" in API group \"\" in the namespace \
                 \"default\"";
    assert_eq!((code, &status["message"]), (403, &json!(expected_message)));
    let causes = json!([{"reason": "skein.dev/cause", "message": "\"AccessDenied\""}]);
    assert_eq!(status["details"], json!({"kind": "pods", "causes": causes}));
    let (_, status) = call("PATCH", &format!("{DEPLOYMENTS}/web/scale")).await;
    let expected_message = "deployments.apps \"web\" is forbidden: User \"jane\" cannot patch resource \"deployments/scale\" in \
                 API group \"apps\" in the namespace \"default\"";
    assert_eq!(status["message"], expected_message);
    assert_eq!(status["details"], json!({"name": "web", "group": "apps", "kind": "deployments", "causes": causes}));
    let (_, status) = call("GET", "/api/v1/nodes").await;
    let expected_message =
        "nodes is forbidden: User \"jane\" cannot list resource \"nodes\" in API group \"\" at the cluster scope";
    assert_eq!(status["message"], expected_message);
    let (_, status) = call("GET", "/skein.dev/partitions").await;
    assert_eq!(status["message"], "forbidden: User \"jane\" cannot get path \"/skein.dev/partitions\"");
}

#[tokio::test]
async fn sessions_require_create_permission() {
    let cluster = Cluster::new().await;
    cluster.role("key", &json!([])).await;
    cluster.bind("jane", "key").await;
    for (verb, code) in [("get", 403), ("create", 404)] {
        cluster.role("key", &json!([{"apiGroups": [""], "resources": ["pods/exec"], "verbs": [verb]}])).await;
        for method in [Method::GET, Method::POST] {
            let request = Request::builder().method(method).uri(format!("{PODS}/web/exec?command=ls&stdout=true"));
            let (found, answer) = cluster.send_as(Some(&jane()), request.body(Body::empty()).unwrap()).await;
            assert_eq!(found, code, "{verb}: {answer}");
        }
        let request = Request::get(format!("{PODS}/web/log")).body(Body::empty()).unwrap();
        assert_eq!(cluster.send_as(Some(&jane()), request).await.0, 403, "{verb}");
    }
}

#[tokio::test]
async fn token_authenticates_until_account_is_deleted() {
    let cluster = Cluster::new().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    assert_eq!(cluster.post(accounts, &account).await.0, 201);
    let call = |spec: Value| json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": spec});
    let path = format!("{accounts}/robot/token");
    let (code, created) = cluster.post(&path, &call(json!({"audiences": null}))).await;
    assert_eq!(code, 201, "{created}");
    let token = created["status"]["token"].as_str().unwrap().to_owned();
    assert!(created["status"]["expirationTimestamp"].is_string());
    let (code, short) = cluster.post(&path, &call(json!({"audiences": ["a"], "expirationSeconds": 5}))).await;
    let expected_message = "TokenRequest.authentication.k8s.io \"\" is invalid: spec.expirationSeconds: Invalid value: 5: \
                 may not specify a duration less than 10 minutes";
    assert_eq!((code, &short["message"]), (422, &json!(expected_message)));
    assert_eq!(cluster.post(&format!("{accounts}/none/token"), &call(json!({}))).await.0, 404);

    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let as_robot = |token: &str| {
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let request = Request::post(path).header("authorization", format!("Bearer {token}"));
        request.header("content-type", "application/json").body(Body::from(who.to_string())).unwrap()
    };
    let everybody = json!([{"apiGroups": ["authentication.k8s.io"], "resources": ["*"], "verbs": ["create"]}]);
    cluster.role("everybody", &everybody).await;
    cluster.bind("system:serviceaccount:default:robot", "everybody").await;
    let (code, answer) = cluster.send_as(None, as_robot(&token)).await;
    assert_eq!((code, &answer["status"]["userInfo"]["username"]), (201, &json!("system:serviceaccount:default:robot")));
    let groups = json!(["system:serviceaccounts", "system:serviceaccounts:default", "system:authenticated"]);
    assert_eq!(answer["status"]["userInfo"]["groups"], groups);

    let review = async |spec: Value| {
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
        cluster.post("/apis/authentication.k8s.io/v1/tokenreviews", &body).await.1["status"].clone()
    };
    let status = review(json!({"token": token})).await;
    assert_eq!(
        (&status["authenticated"], &status["user"]["uid"]),
        (&json!(true), &cluster.get(&format!("{accounts}/robot")).await.1["metadata"]["uid"])
    );
    assert_eq!(review(json!({"token": token, "audiences": ["else"]})).await["authenticated"], false);
    // A token for another audience is not accepted by this API.
    let (_, created) = cluster.post(&path, &call(json!({"audiences": ["vault"]}))).await;
    let elsewhere = created["status"]["token"].as_str().unwrap().to_owned();
    assert_eq!(cluster.send_as(None, as_robot(&elsewhere)).await.0, 401);
    assert_eq!(review(json!({"token": elsewhere, "audiences": ["vault"]})).await["audiences"], json!(["vault"]));

    assert_eq!(cluster.delete(&format!("{accounts}/robot"), &Value::Null).await.0, 200);
    assert_eq!(cluster.send_as(None, as_robot(&token)).await.0, 401);
    // Recreating the account does not revive the token.
    assert_eq!(cluster.post(accounts, &account).await.0, 201);
    assert_eq!(cluster.send_as(None, as_robot(&token)).await.0, 401);
}

#[tokio::test]
async fn pod_bound_token_is_invalid_after_pod_deletion() {
    let cluster = Cluster::new().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}});
    assert_eq!(cluster.post(accounts, &account).await.0, 201);
    let mut web = pod("web");
    web["spec"]["serviceAccountName"] = "robot".into();
    let (code, web) = cluster.post(PODS, &web).await;
    assert_eq!(code, 201, "{web}");
    let bound = |uid: &str| {
        let to = json!({"kind": "Pod", "apiVersion": "v1", "name": "web", "uid": uid});
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": to,
            "audiences": []}})
    };
    let path = format!("{accounts}/robot/token");
    let (code, created) = cluster.post(&path, &bound(web["metadata"]["uid"].as_str().unwrap())).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(cluster.post(&path, &bound("00000000-0000-4000-8000-000000000000")).await.0, 409);
    let token = created["status"]["token"].as_str().unwrap();
    let call = async || {
        let request = Request::get("/apis").header("authorization", format!("Bearer {token}"));
        cluster.send_as(None, request.body(Body::empty()).unwrap()).await.0
    };
    assert_eq!(call().await, 403, "authenticated but not authorized");
    cluster.delete(&format!("{PODS}/web"), &json!({"gracePeriodSeconds": 0})).await;
    assert_eq!(call().await, 401);
}

#[tokio::test]
async fn impersonation_requires_permission() {
    let cluster = Cluster::new().await;
    let call = async |user: &User, headers: &[(&str, &str)]| {
        let mut request = Request::get(PODS);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        cluster.send_as(Some(user), request.body(Body::empty()).unwrap()).await
    };
    cluster.bind_view("jane").await;
    let bob = User { name: "bob".into(), ..User::default() };
    assert_eq!(call(&admin(), &[("impersonate-user", "jane")]).await.0, 200);
    assert_eq!(call(&admin(), &[("impersonate-user", "john")]).await.0, 403, "limited to john's permissions");
    assert_eq!(call(&admin(), &[("impersonate-user", "john"), ("impersonate-group", ADMINS)]).await.0, 200);
    let (code, status) = call(&bob, &[("impersonate-user", "jane")]).await;
    let expected_message = "users \"jane\" is forbidden: User \"bob\" cannot impersonate resource \"users\" in API group \"\" at \
                 the cluster scope";
    assert_eq!((code, &status["message"]), (403, &json!(expected_message)));
    let users =
        json!([{"apiGroups": [""], "resources": ["users"], "resourceNames": ["jane"], "verbs": ["impersonate"]}]);
    cluster.role("act", &users).await;
    cluster.bind("bob", "act").await;
    assert_eq!(call(&bob, &[("impersonate-user", "jane")]).await.0, 200);
    for (name, value) in [("impersonate-group", ADMINS), ("impersonate-uid", "7"), ("impersonate-extra-scopes", "all")]
    {
        assert_eq!(call(&bob, &[("impersonate-user", "jane"), (name, value)]).await.0, 403, "{name}");
        assert_eq!(call(&admin(), &[(name, value)]).await.0, 400, "{name} without a user");
    }
    let robot = [("impersonate-user", "system:serviceaccount:default:robot")];
    assert_eq!(call(&bob, &robot).await.0, 403);
    let (code, status) = call(&admin(), &robot).await;
    assert_eq!(code, 403);
    assert!(status["message"].as_str().unwrap().contains("\"system:serviceaccount:default:robot\" cannot list"));
}

#[tokio::test]
async fn privilege_escalation_is_denied() {
    let cluster = Cluster::new().await;
    let rules = json!([
        {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["*"], "verbs": ["create", "patch", "update"]},
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
    ]);
    cluster.role("own", &rules).await;
    cluster.bind("jane", "own").await;
    let send = async |method: &str, path: &str, media: &str, body: &Value| {
        let request = Request::builder().method(method).uri(path).header("content-type", media);
        cluster.send_as(Some(&jane()), request.body(Body::from(body.to_string())).unwrap()).await
    };
    let json = "application/json";
    let role = |verb: &str| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r"},
            "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}]})
    };
    let roles = format!("{RBAC}/namespaces/default/roles");
    let (code, status) = send("POST", &roles, json, &role("delete")).await;
    assert_eq!(code, 403, "{status}");
    let start = "roles.rbac.authorization.k8s.io \"r\" is forbidden: user \"jane\" (groups=[\"system:authenticated\"]) \
                 is attempting to grant RBAC permissions not currently held:\n";
    assert!(status["message"].as_str().unwrap().starts_with(start), "{status}");
    assert_eq!(send("POST", &roles, json, &role("get")).await.0, 201);
    let one = format!("{roles}/r");
    let patch = json!({"rules": role("delete")["rules"]});
    assert_eq!(send("PATCH", &one, "application/merge-patch+json", &patch).await.0, 403);
    assert_eq!(send("PUT", &one, json, &role("delete")).await.0, 403);
    let apply = format!("{one}?fieldManager=x&force=true");
    assert_eq!(send("PATCH", &apply, "application/apply-patch+yaml", &role("delete")).await.0, 403);
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    let binding = |role: &str| {
        let group = "rbac.authorization.k8s.io";
        json!({"apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": {"name": role},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}]})
    };
    cluster.role("more", &json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}])).await;
    assert_eq!(send("POST", &bindings, json, &binding("more")).await.0, 403);
    assert_eq!(send("POST", &bindings, json, &binding("none")).await.0, 404);
    assert_eq!(send("POST", &bindings, json, &binding("own")).await.0, 201);
}

#[tokio::test]
async fn approving_and_signing_require_signer_permission() {
    let cluster = Cluster::new().await;
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let (key, parameters) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    let request = STANDARD.encode(parameters.serialize_request(&key).unwrap().pem().unwrap());
    let certificate = STANDARD.encode(parameters.self_signed(&key).unwrap().pem());
    let csr = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "a"}, "spec": {"signerName": "example.com/own", "usages": ["client auth"],
        "request": request, "username": "other", "uid": "1", "groups": ["other"], "extra": {"a": ["b"]}}});
    let (code, created) = cluster.post(requests, &csr).await;
    assert_eq!(code, 201, "{created}");
    let requester = ["username", "uid", "groups", "extra"].map(|field| &created["spec"][field]);
    assert_eq!(json!(requester), json!(["admin", null, [ADMINS, "system:authenticated"], null]));
    let approval = json!({"apiGroups": ["certificates.k8s.io"], "verbs": ["patch"],
        "resources": ["certificatesigningrequests/approval", "certificatesigningrequests/status"]});
    cluster.role("approver", &json!([approval])).await;
    cluster.bind("jane", "approver").await;
    let decide = async |part: &str, status: Value| {
        let request =
            Request::patch(format!("{requests}/a/{part}")).header("content-type", "application/merge-patch+json");
        let body = Body::from(json!({"status": status}).to_string());
        cluster.send_as(Some(&jane()), request.body(body).unwrap()).await
    };
    let approved = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "x"}]});
    let (code, status) = decide("approval", approved.clone()).await;
    let expected_message = "certificatesigningrequests.certificates.k8s.io \"a\" is forbidden: user not permitted to approve requests \
                 with signerName \"example.com/own\"";
    assert_eq!((code, &status["message"]), (403, &json!(expected_message)));
    assert_eq!(decide("status", json!({"certificate": certificate})).await.0, 403);
    let signers = json!({"apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": ["example.com/*"],
        "verbs": ["approve"]});
    cluster.role("approver", &json!([approval, signers])).await;
    assert_eq!(decide("approval", approved).await.0, 200);
    assert_eq!(
        decide("status", json!({"certificate": certificate})).await.0,
        403,
        "approve permission does not allow signing"
    );
}

#[tokio::test]
async fn apply_that_creates_requires_create_permission() {
    let cluster = Cluster::new().await;
    cluster.role("key", &json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["patch"]}])).await;
    cluster.bind("jane", "key").await;
    let apply = async || {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}).to_string();
        let request =
            Request::patch(format!("{MAPS}/a?fieldManager=x")).header("content-type", "application/apply-patch+yaml");
        cluster.send_as(Some(&jane()), request.body(Body::from(map)).unwrap()).await.0
    };
    assert_eq!(apply().await, 403);
    cluster.config_map("a", "x").await;
    assert_eq!(apply().await, 200);
}

#[tokio::test]
async fn token_signing_keys_are_published() {
    let cluster = Cluster::new().await;
    let found = cluster.get("/.well-known/openid-configuration").await.1;
    assert_eq!(found["jwks_uri"], format!("{ISSUER}/openid/v1/jwks"));
    let keys = cluster.get("/openid/v1/jwks").await.1;
    assert_eq!(keys["keys"][0]["kid"], issuer().token_key().to_string());
    assert_eq!(keys["keys"][1]["kid"], issuer().id().to_string());
}

#[tokio::test]
async fn field_selector_name_authorizes_list_but_not_create() {
    let cluster = Cluster::new().await;
    let one =
        json!([{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["a"], "verbs": ["create", "list"]}]);
    cluster.role("one", &one).await;
    cluster.bind("jane", "one").await;
    let path = format!("{MAPS}?fieldSelector=metadata.name=a");
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "b"}}).to_string();
    let create = Request::post(&path).header("content-type", "application/json").body(Body::from(map)).unwrap();
    assert_eq!(cluster.send_as(Some(&jane()), create).await.0, 403);
    assert_eq!(cluster.send_as(Some(&jane()), Request::get(&path).body(Body::empty()).unwrap()).await.0, 200);
    assert_eq!(cluster.send_as(Some(&jane()), Request::get(MAPS).body(Body::empty()).unwrap()).await.0, 403);
}
