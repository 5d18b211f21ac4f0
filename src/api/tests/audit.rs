//! Tests that a client can neither evade the audit log nor flush it without permissions, and that policies annotate it.

use crate::Audit;

use super::*;

fn audited(handle: Handle, dir: &std::path::Path) -> Api {
    Api::new(handle, Arc::new(FakeContainers), CancellationToken::new()).with_audit(Audit::open(dir, 400_000).unwrap())
}

fn events(dir: &std::path::Path) -> Vec<Value> {
    let files = ["audit.log.1", "audit.log"].map(|name| std::fs::read_to_string(dir.join(name)).unwrap_or_default());
    files.concat().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn create_namespace() -> Request<Body> {
    let request = Request::post("/api/v1/namespaces").header("content-type", "application/json");
    request.body(Body::from(json!({"metadata": {"name": "shop"}}).to_string())).unwrap()
}

#[tokio::test]
async fn a_write_is_logged_although_its_client_disconnects() {
    let (dir, (handle, mut inbox)) = (tempfile::tempdir().unwrap(), channel(fake::empty()));
    let (api, admin) = (audited(handle, dir.path()), admin());
    // The server drops the handler when the connection closes, but the node has the write by then.
    tokio::select! {
        _ = api.handle_as(create_namespace(), Some(&admin)) => panic!("the write should stay pending"),
        write = inbox.requests.recv() => assert!(write.is_some()),
    }
    drop(api);
    let events = events(dir.path());
    assert_eq!(events.len(), 1);
    assert_eq!((&events[0]["verb"], &events[0]["user"]["username"]), (&json!("create"), &json!("admin")));
    assert_eq!(events[0]["responseStatus"]["code"], 499);
}

#[tokio::test]
async fn a_user_without_rights_cannot_flush_the_log() {
    let (dir, (handle, inbox)) = (tempfile::tempdir().unwrap(), channel(fake::empty()));
    tokio::spawn(fake::run(inbox));
    let api = audited(handle, dir.path());
    assert_eq!(api.handle_as(create_namespace(), Some(&admin())).await.status(), 201);
    let pod = User { name: "pod".into(), groups: vec!["system:authenticated".into()], ..User::default() };
    for path in ["/api/v1/secrets", "/api"].repeat(1_000) {
        api.handle_as(Request::get(path).body(Body::empty()).unwrap(), Some(&pod)).await;
    }
    drop(api);
    let events = events(dir.path());
    assert_eq!(events[0]["user"]["username"], "admin");
    let requests = |event: &Value| {
        event["annotations"]["skein.dev/omitted-requests"].as_str().map_or(1, |count| count.parse::<usize>().unwrap())
    };
    assert_eq!(events.iter().map(requests).sum::<usize>(), 2_001, "every request is logged or counted");
}

#[tokio::test]
async fn policies_annotate_the_event_of_a_denied_request() {
    let (dir, (handle, inbox)) = (tempfile::tempdir().unwrap(), channel(fake::empty()));
    tokio::spawn(fake::run(inbox));
    let api = audited(handle, dir.path());
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["namespaces"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}, {"expression": "false", "message": "no"}],
        "auditAnnotations": [{"key": "name", "valueExpression": "string(object.metadata.name)"}]});
    let binding = json!({"policyName": "p", "validationActions": ["Audit", "Deny"]});
    for (resource, spec) in [("policies", policy), ("policybindings", binding)] {
        let request = Request::post(format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{resource}"));
        let body = Body::from(json!({"metadata": {"name": "p"}, "spec": spec}).to_string());
        let request = request.header("content-type", "application/json").body(body).unwrap();
        assert_eq!(api.handle_as(request, Some(&admin())).await.status(), 201);
    }
    assert_eq!(api.handle_as(create_namespace(), Some(&admin())).await.status(), 422);
    drop(api);
    let annotations = &events(dir.path())[2]["annotations"];
    assert_eq!(annotations["p/name"], "shop");
    let failures = annotations["validation.policy.admission.k8s.io/validation_failure"].as_str().unwrap();
    let expected = json!([{"message": "no", "policy": "p", "binding": "p", "expressionIndex": 1,
        "validationActions": ["Audit", "Deny"]}]);
    assert_eq!(serde_json::from_str::<Value>(failures).unwrap(), expected);
}

#[tokio::test]
async fn only_repeated_renewals_and_reads_of_a_lease_are_left_out() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";
    let (dir, (handle, inbox)) = (tempfile::tempdir().unwrap(), channel(fake::empty()));
    tokio::spawn(fake::run(inbox));
    let (api, lock) = (audited(handle, dir.path()), format!("{LEASES}/lock"));
    let send = async |user: &str, method: &str, path: &str, body: Value| {
        let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header("content-type", media);
        let user = User { name: user.into(), ..admin() };
        api.handle_as(request.body(Body::from(body.to_string())).unwrap(), Some(&user)).await.status()
    };
    let lease = |holder: &str, second: u32| {
        json!({"metadata": {"name": "lock"},
            "spec": {"holderIdentity": holder, "renewTime": format!("2027-01-01T00:00:{second}.000000Z")}})
    };
    api.handle_as(create_namespace(), Some(&admin())).await;
    assert_eq!(send("a", "POST", LEASES, lease("a", 10)).await, 201);
    for second in 11..16 {
        assert_eq!(send("a", "GET", &lock, Value::Null).await, 200);
        assert_eq!(send("a", "PATCH", &lock, lease("a", second)).await, 200);
    }
    // Another user, a takeover, an earlier time, another field, and failures.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    for (user, patch) in [("b", lease("a", 20)), ("a", lease("b", 21)), ("a", lease("b", 10)), ("a", label)] {
        assert_eq!(send(user, "PATCH", &lock, patch).await, 200);
    }
    for _ in 0..2 {
        assert_eq!(send("a", "GET", &format!("{LEASES}/none"), Value::Null).await, 404);
    }
    let rule = json!({"operations": ["UPDATE"], "apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["leases"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]},
        "auditAnnotations": [{"key": "seen", "valueExpression": "'yes'"}]});
    let binding = json!({"policyName": "p", "validationActions": ["Audit"]});
    for (resource, spec) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{resource}");
        assert_eq!(send("a", "POST", &path, json!({"metadata": {"name": "p"}, "spec": spec})).await, 201);
    }
    for second in 30..32 {
        assert_eq!(send("a", "PATCH", &lock, lease("b", second)).await, 200);
    }
    drop(api);
    let line = |event: &Value| {
        [&event["verb"], &event["annotations"]["skein.dev/omitted-requests"]]
            .map(|it| it.as_str().unwrap_or(""))
            .concat()
    };
    let lines: Vec<_> = events(dir.path())[2..].iter().map(line).collect();
    assert_eq!(lines.join(" "), "get patch patch patch patch patch get get create create patch patch get4 patch4");
}
