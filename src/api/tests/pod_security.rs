//! Tests of the audit annotations for Pod Security violations.

use crate::Audit;

use super::*;

#[tokio::test]
async fn audit_level_violations_are_admitted_and_annotated() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, inbox) = channel(fake::empty());
    tokio::spawn(fake::run(inbox));
    let api = Api::new(handle, Arc::new(FakeContainers), CancellationToken::new());
    let api = api.with_audit(Audit::open(dir.path(), 1 << 20).unwrap());
    let labels = json!({"pod-security.kubernetes.io/audit": "baseline"});
    let namespace = json!({"metadata": {"name": "default", "labels": labels}});
    let mut on_host = pod("web");
    on_host["spec"]["hostPID"] = true.into();
    for (path, object) in [("/api/v1/namespaces", namespace), (PODS, on_host)] {
        let request = Request::post(path).header("content-type", "application/json");
        let answer = api.handle_as(request.body(Body::from(object.to_string())).unwrap(), Some(&admin())).await;
        assert_eq!((answer.status().as_u16(), answer.headers().get("warning")), (201, None));
    }
    drop(api);
    let log = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    let event: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    let notes = &event["annotations"];
    assert_eq!(notes["pod-security.kubernetes.io/enforce-policy"], "privileged:latest");
    let why = "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    assert_eq!(notes["pod-security.kubernetes.io/audit-violations"], why);
}
