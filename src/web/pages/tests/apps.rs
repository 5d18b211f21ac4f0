//! Tests of the apps' pages, and of the answers and plans behind them.

use serde_json::{Value, json};

use skein_app::{App, UnknownApp};
use skein_backup_policy::backups::{Status, set_setting};
use skein_insight::apps::{self, Answer, Safety};
use skein_object::keys;
use skein_object::kinds;

use super::fixture::{Cluster, pod};
use super::{act, assert_has, assert_lacks, html};
use crate::backend::lock;
use crate::viewer::{Draft, Viewer};

/// Returns a workload whose pods write to `volume`.
fn writer(mut volume: Value) -> Value {
    volume["name"] = "data".into();
    let container = json!({"name": "c", "image": "web:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let pod = json!({"containers": [container], "volumes": [volume], "restartPolicy": "Always"});
    json!({"spec": {"replicas": 1, "template": {"spec": pod}}})
}

fn of_release(name: &str, mut object: Value) -> Value {
    object["metadata"] =
        json!({"labels": {"app.kubernetes.io/managed-by": "Helm"}, "annotations": {"meta.helm.sh/release-name": name}});
    object
}

async fn safety(viewer: &Viewer) -> Safety {
    viewer.summarize(&[viewer.app("shop", "shop").unwrap()]).await.remove(0).safety.unwrap()
}

fn causes(answer: &Answer) -> Vec<&str> {
    assert_eq!(answer.yes, Some(answer.causes.is_empty()));
    answer.causes.iter().map(|it| it.cause.as_str()).collect()
}

#[tokio::test]
async fn a_release_has_its_own_workloads_and_claims_and_the_namespace_has_the_rest() {
    let cluster = Cluster::new();
    let set = json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
    cluster.add(&kinds::STATEFUL_SET, "shop/db", of_release("store", set.clone()));
    cluster.add(&kinds::STATEFUL_SET, "payroll/db", of_release("store", set));
    cluster.add(&kinds::PERSISTENT_VOLUME_CLAIM, "shop/data-db-0", json!({}));
    cluster.add(&kinds::PERSISTENT_VOLUME_CLAIM, "shop/photos", json!({}));
    cluster.deploy("shop/web", 2);
    cluster.admin().with_scope(|scope| {
        let describe = |app: &App| {
            let parts = Vec::from_iter(
                app.workloads(scope).into_iter().chain(app.claims(scope)).map(|it| it.key.name.as_str()),
            );
            format!("{}: {}", app.arguments(), parts.join(" "))
        };
        let expected = ["shop: web photos", "store -n payroll: db", "store -n shop: db data-db-0"];
        assert_eq!(Vec::from_iter(skein_app::list(scope).iter().map(describe)), expected);
        assert!(matches!(skein_app::find(scope, "store", None), Err(UnknownApp::Ambiguous(..))));
    });
    assert_eq!(
        cluster.tenant(&["list"]).with_scope(|scope| skein_app::find(scope, "store", None)).unwrap().namespace,
        "shop"
    );
}

#[tokio::test]
async fn a_workload_leads_only_to_the_apps_that_the_user_may_see() {
    let cluster = Cluster::new();
    for name in ["shop/web", "payroll/web", "payroll/db"] {
        cluster.deploy(name, 1);
    }
    let owners = |viewer: Viewer, name, namespace| {
        Vec::from_iter(
            viewer.with_scope(|scope| skein_app::containing(scope, name, namespace)).into_iter().map(|it| it.name),
        )
    };
    assert_eq!(owners(cluster.admin(), "web", None), ["payroll", "shop"]);
    assert_eq!(owners(cluster.admin(), "web", Some("shop")), ["shop"]);
    assert_eq!(owners(cluster.admin(), "deploy/db", None), ["payroll"]);
    assert_eq!(owners(cluster.tenant(&["list"]), "web", None), ["shop"]);
}

#[tokio::test]
async fn a_pod_on_an_unreachable_node_is_not_starting() {
    let (cluster, mut pod) = (Cluster::new(), pod());
    // A pod that takes too long to start is down too.
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": "2999-01-01T00:00:00Z"});
    pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}, scheduled]);
    cluster.add(&kinds::POD, "shop/web", pod);
    let state =
        || cluster.admin().with_scope(|scope| apps::summarize(scope, &skein_app::list(scope), None)).apps[0].state;
    assert_eq!(state(), apps::State::Starting);
    let taint = json!({"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"});
    cluster.add(&kinds::NODE, "n1", json!({"spec": {"taints": [taint]}}));
    assert_eq!(state(), apps::State::Down);
}

#[tokio::test]
async fn a_project_cannot_take_the_name_of_another() {
    let cluster = Cluster::new();
    cluster.add(
        &kinds::NAMESPACE,
        "my-blog",
        json!({"metadata": {"annotations": {"skein.dev/compose-project": "my_blog"}}}),
    );
    cluster.add(&kinds::CONFIG_MAP, "shop/compose.skein.dev", json!({"data": {"project": "my_blog"}}));
    let names = Vec::from_iter(cluster.admin().with_scope(skein_app::list).into_iter().map(|app| app.name));
    assert_eq!(names, ["my_blog", "shop"]);
}

#[tokio::test]
async fn a_simulation_serves_the_pages_of_its_user_until_the_cluster_changes() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let (viewer, tenant) = (cluster.admin(), cluster.tenant(&["list"]));
    assert_has(&html(&viewer, "/").await, &["/apps/shop/shop", "Running", "no second node", "no backup schedule"]);
    for it in [&viewer, &tenant] {
        *lock(&it.draft) = Draft::Allowed;
    }
    assert_has(&html(&viewer, "/apps/shop/shop").await, &["no second node"]);
    assert_has(&html(&tenant, "/").await, &["Checking…"]);
    cluster.add(&kinds::NODE, "n2", json!({}));
    assert_has(&html(&viewer, "/").await, &["Running", "Checking…", "no backup schedule"]);
    assert!(*lock(&viewer.draft) == Draft::Rendered);
}

#[tokio::test]
async fn a_host_path_makes_every_answer_a_no() {
    let cluster = Cluster::new();
    cluster.add(&kinds::NODE, "n2", json!({}));
    let mut secret = json!({"metadata": {"labels": {keys::BACKUP_SCHEDULE: "true"}}});
    for (key, value) in [("to", "/backup"), ("password", "secret"), ("node", "n2")] {
        set_setting(&mut secret, key, value.as_bytes());
    }
    Status { last_success: Some(cluster.admin().now()), ..Status::default() }.store(&mut secret);
    cluster.add(&kinds::SECRET, "kube-system/skein-backup-nightly", secret);
    let mut workload = writer(json!({"hostPath": {"path": "/srv/photos"}}));
    workload["metadata"]["annotations"]["skein.dev/rollback"] = "true".into();
    cluster.add(&kinds::DEPLOYMENT, "shop/web", workload);
    let safety = safety(&cluster.admin()).await;
    assert_eq!(safety.answers().map(causes), [["HostPath"], ["BackupUncovered"], ["DataNotRolledBack"]]);
    safety.answers().iter().for_each(|it| assert_has(&it.causes[0].summary, &["/srv/photos"]));
}

#[tokio::test]
async fn a_user_who_cannot_see_the_claims_gets_no_verdict() {
    let cluster = Cluster::new();
    cluster.add(&kinds::POD, "shop/web", pod());
    let viewer = cluster.tenant(&[]);
    cluster.add(
        &kinds::ROLE,
        "shop/tenant",
        json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}]}),
    );
    assert_eq!(safety(&viewer).await.answers().map(|it| it.yes), [None; 3]);
}

#[tokio::test]
async fn an_accepted_plan_is_asked_again_once_it_has_changed() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let viewer = cluster.tenant(&["get", "list"]);
    assert_lacks(&html(&viewer, "/apps/shop/shop").await, &["/act/"]);
    let asked = act(&viewer, "/act/app/stop", "app=shop&ns=shop").await.unwrap_err();
    let (question, token) = asked.message.split_once('\0').unwrap();
    assert_has(question, &["Stops web", "outside volumes are lost"]);
    let accepted = format!("app=shop&ns=shop&accepted={token}");
    assert_eq!(act(&viewer, "/act/app/stop", &accepted).await.unwrap_err().status, 403);
    cluster.deploy("shop/db", 1);
    assert_eq!(act(&viewer, "/act/app/stop", &accepted).await.unwrap_err().status, 428);
}

#[tokio::test]
async fn a_tenant_cannot_use_the_actions_of_administrators() {
    let cluster = Cluster::new();
    for action in ["backup", "restore", "undelete", "purge", "join-token"] {
        let form = "ns=shop&schedule=a&node=n1&name=a&accepted=a&role=voter";
        assert_eq!(
            act(&cluster.tenant(&["*"]), &format!("/act/{action}"), form).await.unwrap_err().status,
            403,
            "{action}"
        );
    }
}

#[tokio::test]
async fn scaling_asks_and_warns_of_a_second_writer() {
    let cluster = Cluster::new();
    cluster.add(&kinds::DEPLOYMENT, "shop/db", writer(json!({"persistentVolumeClaim": {"claimName": "db"}})));
    for (replicas, warns) in [(0, false), (2, true)] {
        let asked = act(&cluster.admin(), "/act/scale", &format!("object=deploy/db&ns=shop&replicas={replicas}"))
            .await
            .unwrap_err();
        assert_eq!((asked.status.as_u16(), asked.message.contains("same files")), (428, warns));
    }
}

#[tokio::test]
async fn a_route_on_the_secure_entry_point_links_to_https_and_names_its_certificate() {
    let cluster = Cluster::new();
    let annotations = json!({"traefik.ingress.kubernetes.io/router.entrypoints": "websecure",
        "traefik.ingress.kubernetes.io/router.tls.certresolver": "default"});
    let rules = json!([{"host": "a.example", "http": {"paths": [{"path": "/"}]}}]);
    cluster.add(&kinds::INGRESS, "shop/a", json!({"metadata": {"annotations": annotations}, "spec": {"rules": rules}}));
    assert_has(&html(&cluster.admin(), "/routes").await, &["href=\"https://a.example/\"", "a-certresolver"]);
}
