//! LimitRanges and ResourceQuotas: defaults, rejections and usage, for clients and for controllers.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::cluster::{Cluster, deployment};

const PODS: &str = "/api/v1/namespaces/default/pods";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const RANGES: &str = "/api/v1/namespaces/default/limitranges";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn pod(name: &str, resources: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {"terminationGracePeriodSeconds": 0,
        "containers": [{"name": "main", "image": "app:1", "resources": resources}]}})
}

fn quota(hard: &Value) -> Value {
    json!({"metadata": {"name": "few"}, "spec": {"hard": hard}})
}

/// Starts a cluster whose feature level allows quotas.
pub async fn started() -> Cluster {
    Cluster::accepting(QUOTAS, &quota(&json!({"pods": "1"}))).await
}

/// Waits until the quota reports this usage.
async fn until_used(cluster: &Cluster, used: &Value) {
    cluster.until(&format!("{QUOTAS}/few"), |quota| quota["status"]["used"] == *used).await;
}

#[tokio::test]
async fn quota_is_never_exceeded_and_deletion_frees_it_at_once() {
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"pods": "3", "requests.cpu": "1"}))).await;
    until_used(&cluster, &json!({"pods": "0", "requests.cpu": "0"})).await;

    let (code, status) = cluster.post(PODS, &pod("silent", &json!({}))).await;
    let text = "pods \"silent\" is forbidden: failed quota: few: must specify requests.cpu for: main";
    assert_eq!((code, &status["message"]), (403, &json!(text)));
    let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let (code, status) = cluster.post(PODS, &pod("large", &requests("1100m"))).await;
    let text = "pods \"large\" is forbidden: exceeded quota: few, requested: requests.cpu=1100m, used: requests.cpu=0, \
                limited: requests.cpu=1";
    assert_eq!((code, &status["reason"], &status["message"]), (403, &json!("Forbidden"), &json!(text)));
    let cause = r#"{"QuotaExceeded":{"quota":"few","limits":"requests.cpu=1"}}"#;
    assert_eq!(status["details"]["causes"], json!([{"reason": "skein.dev/cause", "message": cause}]));

    // Create all concurrently: none is visible yet when the others are admitted.
    let names: Vec<String> = (0..12).map(|n| format!("p{n}")).collect();
    let pods: Vec<Value> = names.iter().map(|name| pod(name, &requests("100m"))).collect();
    let answers = join_all(pods.iter().map(|pod| cluster.post(PODS, pod))).await;
    let created: Vec<&Value> = answers.iter().filter(|(code, _)| *code == 201).map(|(_, pod)| pod).collect();
    assert_eq!(created.len(), 3, "{answers:?}");
    assert!(answers.iter().all(|(code, _)| [201, 403].contains(code)));
    until_used(&cluster, &json!({"pods": "3", "requests.cpu": "300m"})).await;
    // A dry run gets the same response.
    assert_eq!(cluster.post(&format!("{PODS}?dryRun=All"), &pod("dry", &requests("100m"))).await.0, 403);

    let name = created[0]["metadata"]["name"].as_str().expect("a name");
    assert_eq!(cluster.post(PODS, &pod(name, &requests("100m"))).await.0, 409, "the pod already exists");
    cluster.delete(&format!("{PODS}/{name}?gracePeriodSeconds=0")).await;
    cluster.until_gone(&format!("{PODS}/{name}")).await;
    cluster.create(PODS, &pod("next", &requests("100m"))).await;
    until_used(&cluster, &json!({"pods": "3", "requests.cpu": "300m"})).await;
}

#[tokio::test]
async fn concurrent_creates_of_one_claim_share_a_reservation() {
    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"requests.storage": "400Mi"}))).await;
    until_used(&cluster, &json!({"requests.storage": "0"})).await;
    let claim = |name: &str, size: &str| {
        json!({"metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
    };
    let data = claim("data", "200Mi");
    let answers = join_all((0..6).map(|_| cluster.post(CLAIMS, &data))).await;
    let mut codes: Vec<_> = answers.iter().map(|(code, _)| *code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [201, 409, 409, 409, 409, 409], "{answers:?}");
    assert_eq!(cluster.post(CLAIMS, &claim("large", "201Mi")).await.0, 403);
    cluster.create(CLAIMS, &claim("rest", "200Mi")).await;
}

#[tokio::test]
async fn client_written_status_is_shown_until_recomputed() {
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"pods": "3"}))).await;
    until_used(&cluster, &json!({"pods": "0"})).await;
    let status = json!({"status": {"hard": {"pods": "7"}}});
    let (code, patched) = cluster.patch("merge", &format!("{QUOTAS}/few/status"), &status).await;
    assert_eq!((code, &patched["status"]["hard"]["pods"]), (200, &json!("7")));
    cluster.until(&format!("{QUOTAS}/few"), |quota| quota["status"]["hard"]["pods"] == "3").await;
}

#[tokio::test]
async fn controller_pods_are_counted_and_the_owner_reports_rejections() {
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"pods": "2", "count/replicasets.apps": "5"}))).await;
    cluster.create(DEPLOYMENTS, &deployment("web", 4)).await;
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 2).await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedCreate";
    let reported = cluster.until(events, |events| events["items"][0]["message"].is_string()).await;
    let message = reported["items"][0]["message"].as_str().unwrap_or_default();
    let cause = &reported["items"][0]["metadata"]["annotations"]["skein.dev/cause"];
    assert_eq!(cause, r#"{"QuotaExceeded":{"quota":"few","limits":"pods=2"}}"#);
    let end = "is forbidden: exceeded quota: few, requested: pods=1, used: pods=2, limited: pods=2";
    assert!(message.starts_with("Error creating: pods \"web-") && message.ends_with(end), "{message}");
    until_used(&cluster, &json!({"pods": "2", "count/replicasets.apps": "1"})).await;
    let more = json!({"spec": {"hard": {"pods": "10"}}});
    assert_eq!(cluster.patch("merge", &format!("{QUOTAS}/few"), &more).await.0, 200);
    cluster.until(&format!("{DEPLOYMENTS}/web"), |web| web["status"]["readyReplicas"] == 4).await;
}

#[tokio::test]
async fn concurrent_cron_jobs_do_not_exceed_the_quota() {
    const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
    const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"count/jobs.batch": "2"}))).await;
    let mut template = deployment("run", 1)["spec"]["template"].take();
    template["spec"]["restartPolicy"] = "Never".into();
    for name in ["a", "b", "c", "d", "e"] {
        let cron = json!({"metadata": {"name": name},
            "spec": {"schedule": "* * * * *", "jobTemplate": {"spec": {"template": template}}}});
        cluster.create(CRON_JOBS, &cron).await;
    }
    let events = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedCreate";
    let names = |list: &Value| -> BTreeSet<String> {
        let all = list["items"].as_array().into_iter().flatten();
        all.map(|event| event["involvedObject"]["name"].to_string()).collect()
    };
    let reported = cluster.until(events, |events| names(events).len() >= 3).await;
    let message = reported["items"][0]["message"].as_str().unwrap_or_default();
    assert!(message.contains("is forbidden: exceeded quota: few, requested: count/jobs.batch=1"), "{message}");
    cluster.until(JOBS, |jobs| jobs["items"].as_array().map(Vec::len) == Some(2)).await;
    until_used(&cluster, &json!({"count/jobs.batch": "2"})).await;
}

#[tokio::test]
async fn stateful_set_continues_when_the_quota_is_raised() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"pods": "1"}))).await;
    let mut set = deployment("db", 2);
    set["kind"] = "StatefulSet".into();
    cluster.create(SETS, &set).await;
    let events = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedCreate";
    cluster.until(events, |events| events["items"][0]["message"].is_string()).await;
    until_used(&cluster, &json!({"pods": "1"})).await;
    let more = json!({"spec": {"hard": {"pods": "2"}}});
    assert_eq!(cluster.patch("merge", &format!("{QUOTAS}/few"), &more).await.0, 200);
    cluster.until(&format!("{SETS}/db"), |set| set["status"]["readyReplicas"] == 2).await;
}

#[tokio::test]
async fn service_update_that_uses_more_quota_is_charged() {
    let cluster = started().await;
    cluster.create(QUOTAS, &quota(&json!({"services": "3", "services.nodeports": "1"}))).await;
    let service = |name: &str| json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
    cluster.create(SERVICES, &service("a")).await;
    cluster.create(SERVICES, &service("b")).await;
    let open = json!({"spec": {"type": "NodePort"}});
    assert_eq!(cluster.patch("merge", &format!("{SERVICES}/a"), &open).await.0, 200);
    let (code, status) = cluster.patch("merge", &format!("{SERVICES}/b"), &open).await;
    let text = "services \"b\" is forbidden: exceeded quota: few, requested: services.nodeports=1, used: \
                services.nodeports=1, limited: services.nodeports=1";
    assert_eq!((code, &status["message"]), (403, &json!(text)));
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(cluster.patch("merge", &format!("{SERVICES}/a"), &label).await.0, 200, "the update uses no more quota");
    // `kubernetes` is the third.
    until_used(&cluster, &json!({"services": "3", "services.nodeports": "1"})).await;
    assert_eq!(cluster.post(SERVICES, &service("c")).await.0, 403);
}

#[tokio::test]
async fn limit_range_defaults_are_applied_before_validation() {
    let cluster = started().await;
    let item = json!({"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "250m"},
        "max": {"cpu": "1"}, "min": {"cpu": "100m"}});
    cluster.create(RANGES, &json!({"metadata": {"name": "sizes"}, "spec": {"limits": [item]}})).await;
    cluster.create(QUOTAS, &quota(&json!({"limits.cpu": "1"}))).await;
    let created = cluster.create(PODS, &pod("silent", &json!({}))).await;
    let resources = json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "250m"}});
    assert_eq!(created["spec"]["containers"][0]["resources"], resources);
    for (resources, code, text) in [
        (
            json!({"limits": {"cpu": "2"}}),
            403,
            "pods \"bad\" is forbidden: maximum cpu usage per Container is 1, but limit is 2",
        ),
        // The defaulted limit must be consistent with the explicit request.
        (
            json!({"requests": {"cpu": "700m"}}),
            422,
            "Pod \"bad\" is invalid: spec.containers[0].resources.requests: Invalid value: \"700m\": must be less than or equal \
             to cpu limit of 500m",
        ),
    ] {
        let (found, status) = cluster.post(PODS, &pod("bad", &resources)).await;
        assert_eq!((found, &status["message"]), (code, &json!(text)));
    }
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    let pods = format!("{PODS}?labelSelector=app%3Dweb");
    let created = cluster.until(&pods, |pods| pods["items"].as_array().is_some_and(|pods| pods.len() == 1)).await;
    assert_eq!(
        created["items"][0]["spec"]["containers"][0]["resources"], resources,
        "controllers' pods get the defaults too"
    );
    until_used(&cluster, &json!({"limits.cpu": "1"})).await;
}
