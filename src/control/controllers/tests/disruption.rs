//! Tests of the disruption controller.

use serde_json::{Value, json};

use skein_object::{Key, disruption, kinds};

use super::cluster::Cluster;
use super::objects::{condition, deployment};

fn budget(c: &mut Cluster, spec: &Value) -> Key {
    let mut spec = spec.clone();
    spec["selector"] = json!({"matchLabels": {"app": "web"}});
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
        "metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
    c.create(budget)
}

/// Returns `currentHealthy`, `desiredHealthy`, `expectedPods` and `disruptionsAllowed`.
fn numbers(c: &Cluster, key: &Key) -> [i64; 4] {
    let status = c.value(key)["status"].clone();
    ["currentHealthy", "desiredHealthy", "expectedPods", "disruptionsAllowed"].map(|n| status[n].as_i64().unwrap())
}

#[test]
fn budget_reports_allowed_disruptions() {
    for (spec, expected) in [
        (json!({"minAvailable": 3}), [4, 3, 4, 1]),
        (json!({"minAvailable": 9}), [4, 9, 4, 0]),
        (json!({"minAvailable": "60%"}), [4, 3, 4, 1]),
        (json!({"maxUnavailable": 1}), [4, 3, 4, 1]),
        (json!({"maxUnavailable": "50%"}), [4, 2, 4, 2]),
        (json!({"maxUnavailable": 0}), [4, 4, 4, 0]),
    ] {
        let mut c = Cluster::new(1);
        c.create(deployment("web", 4, "app:1"));
        let key = budget(&mut c, &spec);
        c.settle();
        assert_eq!(numbers(&c, &key), expected, "{spec}");
        let allowed = condition(&c.value(&key), "DisruptionAllowed");
        let (value, reason) = if expected[3] > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
        assert_eq!((&allowed["status"], &allowed["reason"]), (&json!(value), &json!(reason)), "{spec}");
        assert_eq!(c.value(&key)["status"]["observedGeneration"], 1);
    }
}

#[test]
fn pod_in_ledger_is_unhealthy_until_entry_expires() {
    let mut c = Cluster::new(2);
    c.create(deployment("web", 2, "app:1"));
    let key = budget(&mut c, &json!({"minAvailable": 1}));
    c.settle();
    let pod = c.active_pods()[0].key.name.clone();
    let ledger = [(pod.clone(), c.now.wall.to_string())].into();
    let lease = disruption::to_lease(&c.value(&key), &disruption::key(&key), None, &ledger);
    c.create(lease);
    c.settle();
    assert_eq!(numbers(&c, &key), [1, 1, 2, 0]);
    assert_eq!(c.value(&key)["status"]["disruptedPods"], json!(ledger), "the status lists the counted evictions");
    c.wait(u64::try_from(disruption::DELETION_TIMEOUT_SECS).unwrap());
    assert_eq!((numbers(&c, &key), c.value(&key)["status"].get("disruptedPods")), ([2, 1, 2, 1], None));
}

#[test]
fn max_unavailable_fails_without_scale_subresource() {
    let mut c = Cluster::new(3);
    c.create(json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "app:1"}]}}}}));
    let key = budget(&mut c, &json!({"maxUnavailable": 1}));
    c.settle();
    let allowed = condition(&c.value(&key), "DisruptionAllowed");
    assert_eq!(
        (&allowed["reason"], c.value(&key)["status"]["disruptionsAllowed"].as_i64()),
        (&json!("SyncFailed"), Some(0))
    );
    assert_eq!(c.entries(&kinds::POD).len(), 1);
}

#[test]
fn client_counts_are_corrected_but_its_conditions_and_disruptions_stay() {
    let mut c = Cluster::new(4);
    c.create(deployment("web", 3, "app:1"));
    let key = budget(&mut c, &json!({"minAvailable": 1}));
    c.settle();
    let (pods, at) = (c.pod_names(), c.now.wall.to_string());
    let mine = json!({"type": "Mine", "status": "True"});
    let disrupted = json!({&pods[0]: at, &pods[1]: null, &pods[2]: "2001-01-01T00:00:00Z", "absent": at});
    c.status(&key, json!({"disruptionsAllowed": 9, "conditions": [mine], "disruptedPods": disrupted}));
    c.settle();
    assert_eq!(numbers(&c, &key), [2, 1, 3, 1]);
    assert_eq!(c.value(&key)["status"]["disruptedPods"], json!({&pods[0]: at}));
    c.wait(u64::try_from(disruption::DELETION_TIMEOUT_SECS).unwrap());
    assert_eq!((numbers(&c, &key), condition(&c.value(&key), "Mine")), ([3, 1, 3, 2], mine));
}
