//! Tests that a quota's status matches the actual usage, even with a lagging snapshot.

use serde_json::{Value, json};

use skein_object::Key;

use super::cluster::Cluster;
use super::objects::deployment;

fn quota(c: &mut Cluster, spec: &Value) -> Key {
    c.create(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few", "namespace": "shop"},
        "spec": spec}))
}

#[test]
fn quota_reports_hard_and_used() {
    for seed in 0..20 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 0;
        let web = c.create(deployment("web", 3, "app:1"));
        let key = quota(&mut c, &json!({"hard": {"pods": "5", "count/deployments.apps": "2", "requests.cpu": "1"}}));
        c.settle();
        let status = |pods: &str| {
            json!({"hard": {"pods": "5", "count/deployments.apps": "2", "requests.cpu": "1"},
                "used": {"pods": pods, "count/deployments.apps": "1", "requests.cpu": "0"}})
        };
        assert_eq!(c.value(&key)["status"], status("3"), "seed {seed}");
        c.edit(&web, |web| web["spec"]["replicas"] = 7.into());
        c.settle();
        assert_eq!(c.value(&key)["status"], status("7"), "the controller reports usage and deletes nothing");
        c.edit(&web, |web| web["spec"]["replicas"] = 1.into());
        c.settle();
        assert_eq!(c.value(&key)["status"], status("1"));
    }
}

#[test]
fn terminating_pod_stops_counting_after_grace_period() {
    let mut c = Cluster::new(2);
    let web = c.create(deployment("web", 1, "app:1"));
    let key = quota(&mut c, &json!({"hard": {"pods": "1"}}));
    c.settle();
    c.kubelets = false;
    c.edit(&web, |web| web["spec"]["replicas"] = 0.into());
    c.settle();
    let used = |c: &Cluster| c.value(&key)["status"]["used"]["pods"].clone();
    assert_eq!(used(&c), "1");
    c.wait(30);
    assert_eq!(used(&c), "1");
    c.wait(1);
    assert_eq!(used(&c), "0");
}

#[test]
fn empty_quota_has_empty_status() {
    let mut c = Cluster::new(1);
    let key = quota(&mut c, &json!({}));
    c.settle();
    assert!(c.value(&key)["status"].as_object().is_none_or(serde_json::Map::is_empty));
}
