//! Tests of whole pages: their content, users' text, rights and paging.

mod apps;
mod chores;
mod fixture;
mod losses;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::json;

use skein_object::{Key, gateway, kinds};
use skein_topology::partition::{Names, Partition};

use super::context::object_url;
use super::{act, render};
use crate::viewer::Viewer;
use fixture::{Cluster, HOSTILE, pod};

const LISTS: [&str; 10] = [
    "/",
    "/apps/shop/shop",
    "/overview",
    "/problems",
    "/workloads",
    "/pods",
    "/routes",
    "/volumes",
    "/events",
    "/objects",
];
const WEB: &str = "/o/deployments.apps/shop/web";

async fn open(viewer: &Viewer, url: &str) -> (StatusCode, String) {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let page = render(viewer, path, query).await;
    (page.status, page.body.into_string())
}

async fn html(viewer: &Viewer, url: &str) -> String {
    let (status, html) = open(viewer, url).await;
    assert_eq!(status, StatusCode::OK, "{url}: {html}");
    html
}

/// Renders a page once the measurements that it asks for have arrived.
async fn measured(viewer: &Viewer, url: &str) -> String {
    html(viewer, url).await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    html(viewer, url).await
}

#[track_caller]
fn assert_has(html: &str, texts: &[&str]) {
    texts.iter().for_each(|text| assert!(html.contains(text), "{text:?} is not in {html}"));
}

#[track_caller]
fn assert_lacks(html: &str, texts: &[&str]) {
    texts.iter().for_each(|text| assert!(!html.contains(text), "{text:?} is in {html}"));
}

/// Fills a namespace with objects whose free text is `text`, and returns their URLs.
fn furnish(cluster: &Cluster, namespace: &str, text: &str) -> Vec<String> {
    let mut pod = pod();
    pod["spec"]["containers"][0]["image"] = text.into();
    pod["status"]["containerStatuses"][0]["state"] = json!({"waiting": {"reason": text, "message": text}});
    let paths = json!([{"path": text, "backend": {"service": {"name": text}}}]);
    let subject = json!({"kind": text, "name": text, "namespace": namespace});
    let objects = [
        (&kinds::POD, pod),
        (&kinds::CRON_JOB, json!({"spec": {"schedule": text}})),
        (&kinds::CONFIG_MAP, json!({"metadata": {"labels": {"a": text}}, "data": {text: text}})),
        (&kinds::INGRESS, json!({"spec": {"rules": [{"host": text, "http": {"paths": paths}}]}})),
        (&kinds::EVENT, json!({"involvedObject": subject, "reason": text, "message": text})),
        (&kinds::PERSISTENT_VOLUME_CLAIM, json!({"spec": {"storageClassName": text}})),
    ];
    let add = |(kind, object)| {
        cluster.add(kind, &format!("{namespace}/{text}"), object);
        object_url(&Key::new(kind, namespace, text))
    };
    objects.into_iter().map(add).collect()
}

#[tokio::test]
async fn users_text_is_never_markup() {
    let cluster = Cluster::new();
    let objects = furnish(&cluster, "shop", HOSTILE);
    let tabs = objects.iter().flat_map(|url| ["", "/yaml", "/history"].map(|tab| format!("{url}{tab}")));
    let queries = ["q", "ns"].map(|name| format!("/pods?{name}={HOSTILE}"));
    let lists = [
        "/",
        "/apps/shop/shop",
        "/overview",
        "/workloads",
        "/pods",
        "/routes",
        "/volumes",
        "/events",
        "/nodes/n1",
        "/nodes/n1/drain",
    ];
    for url in tabs.chain(queries).chain(lists.map(str::to_owned)) {
        let html = html(&cluster.admin(), &url).await;
        assert_has(&html, &["&lt;img src=x"]);
        assert_lacks(&html, &["<img src=x", " style="]);
    }
}

#[tokio::test]
async fn a_tenant_sees_nothing_of_other_namespaces_or_of_nodes() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    cluster.deploy("payroll/wages", 1);
    let hidden = furnish(&cluster, "payroll", "wages");
    cluster.add(&kinds::NODE, "vault", json!({}));
    cluster
        .inbox
        .partitions
        .send_replace(Arc::new(vec![Partition { there: vec!["vault".into()], ..Partition::default() }]));
    let viewer = cluster.tenant(&["get", "list"]);
    for url in LISTS.into_iter().chain([WEB, "/o/pods/shop/web-0", "/objects/configmaps"]) {
        assert_lacks(&measured(&viewer, url).await, &["payroll", "wages", "vault", "/nodes", "1.5 cores"]);
    }
    assert_has(&html(&viewer, "/overview").await, &[WEB, "1/1 ready", "30m"]);
    let absent =
        ["/o/pods/payroll/absent", "/nodes", "/nodes/n1", "/pods?ns=payroll", "/backups", "/trash", "/add-node"];
    for url in hidden.iter().map(String::as_str).chain(absent) {
        assert_eq!(open(&viewer, url).await.0, StatusCode::FORBIDDEN, "{url}");
    }
}

#[tokio::test]
async fn buttons_need_their_rights() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let history = format!("{WEB}/history");
    assert_has(&html(&cluster.tenant(&["*"]), &history).await, &["/act/undo"]);
    assert_eq!(open(&cluster.tenant(&["get", "list"]), &history).await.0, StatusCode::NOT_FOUND);
    let pages = [(WEB, "/act/scale"), (WEB, "/act/restart"), (WEB, "/history"), ("/o/pods/shop/web-0", "/terminal")];
    for (url, control) in pages {
        assert_has(&html(&cluster.tenant(&["*"]), url).await, &[control]);
        assert_lacks(&html(&cluster.tenant(&["get", "list"]), url).await, &[control]);
    }
}

#[tokio::test]
async fn bad_and_forbidden_actions_are_refused() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let viewer = cluster.tenant(&["get", "list"]);
    for (action, form, status) in [
        ("scale", "object=deploy/web&ns=shop&replicas=2", 403),
        ("restart", "object=deploy/web&ns=shop", 403),
        ("drain", "object=node/n1", 403),
        ("scale", "object=deploy/web&ns=shop&replicas=-1", 400),
        ("scale", "object=deploy/web&ns=shop&replicas=9999999999", 400),
        ("cordon", "object=deploy/web&ns=shop", 404),
        ("scale", "", 404),
    ] {
        let failure = act(&viewer, &format!("/act/{action}"), form).await.unwrap_err();
        assert_eq!(failure.status, status, "{action} {form}: {failure}");
    }
}

#[tokio::test]
async fn a_secrets_values_are_hidden() {
    let cluster = Cluster::new();
    let annotations =
        json!({"kubectl.kubernetes.io/last-applied-configuration": "hunter2", "kapp/original": "hunter2"});
    let secret = json!({"metadata": {"annotations": annotations}, "data": {"password": "aHVudGVyMg=="}});
    cluster.add(&kinds::SECRET, "shop/db", secret);
    let page = html(&cluster.admin(), "/o/secrets/shop/db/yaml").await;
    assert_has(&page, &["password</span>: (hidden)"]);
    assert_lacks(&page, &["hunter2", "aHVudGVy"]);
}

#[tokio::test]
async fn long_lists_are_paged_and_searched() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 120);
    let mut failed = pod();
    failed["status"] = json!({"phase": "Failed", "reason": "Evicted"});
    cluster.add(&kinds::POD, "shop/zebra", failed);
    for (query, rows, text) in [
        ("", 50, "Evicted"),
        ("page=3", 21, "101–121 of 121"),
        ("page=99", 21, "101–121 of 121"),
        ("page=-1", 50, "1–50 of 121"),
        ("q=WEB-11+shop", 11, "web-119"),
        ("q=web&page=2", 50, "/pods?q=web&amp;page=3"),
        ("show=unhealthy", 1, "zebra"),
        ("q=absent", 0, "Nothing matches"),
    ] {
        let page = html(&cluster.admin(), &format!("/pods?{query}")).await;
        assert_eq!(page.matches("<tr data-key").count(), rows, "{query}");
        assert_has(&page, &[text]);
    }
}

#[tokio::test]
async fn pages_stay_small_with_thousands_of_pods() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 2_000);
    for url in LISTS.into_iter().chain([WEB, "/nodes", "/nodes/n1", "/nodes/n1/drain"]) {
        let viewer = cluster.admin();
        // The answers about an app are bounded, and would take a simulation of all these pods.
        *crate::backend::lock(&viewer.draft) = crate::viewer::Draft::Allowed;
        let size = html(&viewer, url).await.len();
        assert!(size < 50_000, "{url} has {size} bytes");
    }
}

#[tokio::test]
async fn use_is_shown_beside_requests() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 2);
    let overview = measured(&cluster.admin(), "/overview").await;
    assert_has(&overview, &["1.5 cores", "of 4 cores · 200m requested", "CPU in the last 59 min", "web-1"]);
    assert_has(&html(&cluster.admin(), "/workloads").await, &["<b>30m</b>", "200m requested", "128 Mi requested"]);
}

#[tokio::test]
async fn an_idle_page_does_not_change() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let before = (measured(&cluster.admin(), "/overview").await, html(&cluster.admin(), "/pods").await);
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!((html(&cluster.admin(), "/overview").await, html(&cluster.admin(), "/pods").await), before);
}

#[tokio::test]
async fn a_partition_is_shown_and_then_its_report() {
    let cluster = Cluster::new();
    cluster.add(&kinds::NODE, "n2", json!({}));
    let mut partition = Partition { here: vec!["n1".into()], there: vec!["n2".into()], ..Partition::default() };
    cluster.inbox.partitions.send_replace(Arc::new(vec![partition.clone()]));
    assert_has(&html(&cluster.admin(), "/overview").await, &["No contact", "Unreachable"]);
    (partition.healed, partition.settled) = (Some(cluster.admin().now().whole_seconds().to_string()), true);
    partition.both = Names { count: 1, first: vec!["configmap shop/settings".into()] };
    cluster.inbox.partitions.send_replace(Arc::new(vec![partition]));
    let page = html(&cluster.admin(), "/overview").await;
    assert_has(&page, &["Healed", "configmap shop/settings"]);
    assert_lacks(&page, &["No contact"]);
}

#[tokio::test]
async fn routes_link_to_their_addresses() {
    let cluster = Cluster::new();
    let rule = json!({"host": "a.example", "http": {"paths": [{"path": "/cart"}]}});
    let tls = json!([{"hosts": ["*.example"], "secretName": "absent"}]);
    cluster.add(&kinds::INGRESS, "shop/a", json!({"spec": {"rules": [rule], "tls": tls}}));
    let listeners = json!([{"name": "web", "protocol": "HTTP", "port": 8080}, {"protocol": "TCP", "port": 9}]);
    cluster.add(gateway::kind("Gateway"), "shop/g", json!({"spec": {"listeners": listeners}}));
    let route = json!({"spec": {"parentRefs": [{"name": "g"}], "hostnames": ["b.example"]}});
    cluster.add(gateway::kind("HTTPRoute"), "shop/b", route);
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}});
    cluster.add(
        &kinds::SERVICE,
        "shop/c",
        json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}, "status": status}),
    );
    cluster.add(&kinds::SERVICE, "shop/inner", json!({"metadata": {"labels": {"type": "NodePort"}}}));
    let page = html(&cluster.admin(), "/routes").await;
    let links = ["https://a.example/cart", "http://b.example:8080/", "http://192.0.2.7/"];
    links.iter().for_each(|link| assert_has(&page, &[&format!("href=\"{link}\"")]));
    assert_has(&page, &["Missing"]);
    assert_lacks(&page, &["inner", "tcp://"]);
}

#[tokio::test]
async fn a_drain_names_what_blocks_it() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    cluster.add(&kinds::POD, "payroll/bare", pod());
    let budget = json!({"spec": {"selector": {"matchLabels": {"app": "web"}}}, "status": {"disruptionsAllowed": 0}});
    cluster.add(&kinds::POD_DISRUPTION_BUDGET, "shop/keep", budget);
    let page = html(&cluster.admin(), "/nodes/n1/drain").await;
    assert_has(&page, &["PodDisruptionBudget keep allows no disruption", "No controller would create it again"]);
}

#[tokio::test]
async fn unknown_addresses_are_not_found() {
    let cluster = Cluster::new();
    for url in ["/nowhere", "/o/things/shop/a", "/o/pods/shop/a", "/nodes/n1/logs", "/nodes/%ff", "/objects/a%2Fb"] {
        assert_eq!(open(&cluster.admin(), url).await.0, StatusCode::NOT_FOUND, "{url}");
    }
}
