//! Tests of identity, access and rules reviews.

use serde_json::json;

use super::*;

const AUTHENTICATION: &str = "/apis/authentication.k8s.io/v1";
const AUTHORIZATION: &str = "/apis/authorization.k8s.io/v1";

fn review(kind: &str, spec: &Value) -> Value {
    json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec})
}

#[tokio::test]
async fn self_subject_review_returns_identity() {
    let cluster = Cluster::new().await;
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let (code, answer) = cluster.post(&format!("{AUTHENTICATION}/selfsubjectreviews"), &body).await;
    let expected = json!({"username": "admin", "groups": [ADMINS, "system:authenticated"]});
    assert_eq!((code, &answer["status"]["userInfo"], &answer["kind"]), (201, &expected, &body["kind"]), "{answer}");
    assert_eq!(cluster.get(&format!("{AUTHENTICATION}/selfsubjectreviews")).await.0, 405);
}

#[tokio::test]
async fn access_reviews_match_real_authorization() {
    let cluster = Cluster::new().await;
    let is_allowed = async |kind: &str, spec: Value| {
        let path = format!("{AUTHORIZATION}/{}s", kind.to_lowercase());
        let (code, answer) = cluster.post(&path, &review(kind, &spec)).await;
        assert_eq!(code, 201, "{answer}");
        answer["status"]["allowed"].as_bool()
    };
    let pods = json!({"verb": "create", "resource": "pods", "namespace": "default"});
    let path = |path: &str| json!({"path": path, "verb": "get"});
    let own = "SelfSubjectAccessReview";
    assert_eq!(is_allowed(own, json!({"resourceAttributes": pods})).await, Some(true));
    assert_eq!(
        is_allowed(own, json!({"resourceAttributes": {"verb": "impersonate", "resource": "users"}})).await,
        Some(true)
    );
    assert_eq!(is_allowed(own, json!({"nonResourceAttributes": path("/skein.dev/recover")})).await, Some(true));

    let of = "SubjectAccessReview";
    cluster.bind_view("jane").await;
    let read = json!({"verb": "list", "resource": "pods", "namespace": "default"});
    assert_eq!(is_allowed(of, json!({"user": "jane", "resourceAttributes": read})).await, Some(true));
    assert_eq!(is_allowed(of, json!({"user": "jane", "resourceAttributes": pods})).await, Some(false));
    assert_eq!(is_allowed(of, json!({"groups": [ADMINS], "resourceAttributes": pods})).await, Some(true));
    assert_eq!(is_allowed(of, json!({"user": "system:anonymous", "resourceAttributes": read})).await, Some(false));
    let jane = json!({"user": "jane", "nonResourceAttributes": path("/skein.dev/recover")});
    assert_eq!(is_allowed(of, jane).await, Some(false));
    let status = cluster
        .post(
            &format!("{AUTHORIZATION}/subjectaccessreviews"),
            &review(
                of,
                &json!({"user": "jane",
        "resourceAttributes": read}),
            ),
        )
        .await
        .1;
    let why = r#"RBAC: allowed by ClusterRoleBinding "jane" of ClusterRole "view" to User "jane""#;
    assert_eq!(status["status"]["reason"], why);
}

#[tokio::test]
async fn rules_review_lists_permissions() {
    let cluster = Cluster::new().await;
    let path = format!("{AUTHORIZATION}/selfsubjectrulesreviews");
    let (code, answer) = cluster.post(&path, &review("SelfSubjectRulesReview", &json!({"namespace": "x"}))).await;
    assert_eq!((code, &answer["status"]["resourceRules"][0]["verbs"]), (201, &json!(["*"])), "{answer}");
}

#[tokio::test]
async fn invalid_review_is_rejected() {
    let cluster = Cluster::new().await;
    let pods = json!({"verb": "get", "resource": "pods", "namespace": "other"});
    for (path, body) in [
        ("selfsubjectaccessreviews", review("SelfSubjectAccessReview", &json!({}))),
        ("subjectaccessreviews", review("SubjectAccessReview", &json!({"resourceAttributes": pods}))),
        (
            "namespaces/default/localsubjectaccessreviews",
            review("LocalSubjectAccessReview", &json!({"user": "jane", "resourceAttributes": pods})),
        ),
    ] {
        let (code, status) = cluster.post(&format!("{AUTHORIZATION}/{path}"), &body).await;
        assert_eq!((code, &status["reason"]), (422, &json!("Invalid")), "{path}: {status}");
    }
    let wrong = review("SubjectAccessReview", &json!({}));
    assert_eq!(cluster.post(&format!("{AUTHORIZATION}/selfsubjectaccessreviews"), &wrong).await.0, 400);
}

#[tokio::test]
async fn access_review_lists_every_cause() {
    let (cluster, path) = (Cluster::new().await, format!("{AUTHORIZATION}/subjectaccessreviews"));
    let labels = json!({"rawSelector": "a", "requirements": [{"key": "a", "operator": "In"}]});
    let spec = json!({"uid": "1", "resourceAttributes": {"fieldSelector": {}, "labelSelector": labels},
        "nonResourceAttributes": {}});
    let mut body = review("SubjectAccessReview", &spec);
    body["metadata"] = json!({"name": "x"});
    let (_, status) = cluster.post(&path, &body).await;
    let causes = status["details"]["causes"].as_array().unwrap();
    let expected = [
        "spec.nonResourceAttributes",
        "spec.user",
        "spec.resourceAttributes.fieldSelector.requirements",
        "spec.resourceAttributes.labelSelector.rawSelector",
        "spec.resourceAttributes.labelSelector.requirements[0].values",
        "metadata",
    ];
    assert_eq!(causes.iter().map(|cause| cause["field"].as_str().unwrap()).collect::<Vec<_>>(), expected);
    let spec = json!({"user": "a", "resourceAttributes": {"labelSelector": {"rawSelector": "a b c"}}});
    let (_, answer) = cluster.post(&path, &review("SubjectAccessReview", &spec)).await;
    assert_eq!(answer["status"]["evaluationError"], "spec.resourceAttributes.labelSelector ignored due to parse error");
    let rules = review("SelfSubjectRulesReview", &json!({}));
    assert_eq!(cluster.post(&format!("{AUTHORIZATION}/selfsubjectrulesreviews"), &rules).await.0, 400);
}

#[tokio::test]
async fn anonymous_review_is_forbidden() {
    let cluster = Cluster::new().await;
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let request = Request::post(format!("{AUTHENTICATION}/selfsubjectreviews")).body(Body::from(body)).unwrap();
    assert_eq!(cluster.api.handle_as(request, None).await.status(), 403);
}

#[tokio::test]
async fn review_is_echoed_without_server_set_metadata() {
    let spec = json!({"user": "jane", "extra": {"a": null}, "resourceAttributes": {"verb": "get"}});
    let mut body = review("SubjectAccessReview", &spec);
    body["metadata"] = json!({"uid": "u", "deletionGracePeriodSeconds": -1});
    let (code, answer) = Cluster::new().await.post(&format!("{AUTHORIZATION}/subjectaccessreviews"), &body).await;
    assert_eq!((code, &answer["metadata"], &answer["spec"]), (201, &json!({}), &spec));
}
