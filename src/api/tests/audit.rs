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
