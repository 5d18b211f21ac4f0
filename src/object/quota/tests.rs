use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::Wall;

use crate::{Kind, kinds};

use super::*;

const NOW: Wall = Wall(0);

fn quota(spec: &Value) -> Quota {
    Quota::of(serde_json::from_value(json!({"metadata": {"name": "q"}, "spec": spec})).unwrap())
}

fn pod(resources: &Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a", "resources": resources}]}})
}

/// Returns an object's quota usage as text.
fn usage(kind: &Kind, object: &Value) -> String {
    let cost = Cost::of(kind, object);
    cost.usage.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn object_usage_matches_upstream() {
    let full = json!({"requests": {"cpu": "100m", "memory": "1Gi", "example.com/gpu": "2", "hugepages-2Mi": "4Mi"},
        "limits": {"cpu": "1", "example.com/gpu": "2"}});
    let mut finished = pod(&full);
    finished["status"] = json!({"phase": "Succeeded"});
    let ports = json!([{"port": 80}, {"port": 81, "nodePort": 30081}]);
    let service = |kind: &str| json!({"spec": {"type": kind, "ports": ports}});
    let mut no_node_ports = service("LoadBalancer");
    no_node_ports["spec"]["allocateLoadBalancerNodePorts"] = json!(false);
    let table = [
        (
            &kinds::POD,
            pod(&full),
            "count/pods=1 cpu=100m hugepages-2Mi=4Mi limits.cpu=1 memory=1Gi pods=1 requests.cpu=100m \
             requests.example.com/gpu=2 requests.hugepages-2Mi=4Mi requests.memory=1Gi",
        ),
        (&kinds::POD, finished, "count/pods=1"),
        (&kinds::CONFIG_MAP, json!({}), "configmaps=1 count/configmaps=1"),
        (&kinds::DEPLOYMENT, json!({}), "count/deployments.apps=1"),
        (&kinds::EVENT, json!({}), ""),
        (&kinds::NODE, json!({}), ""),
        (
            &kinds::SERVICE,
            service("ClusterIP"),
            "count/services=1 services=1 services.loadbalancers=0 services.nodeports=0",
        ),
        (
            &kinds::SERVICE,
            service("NodePort"),
            "count/services=1 services=1 services.loadbalancers=0 services.nodeports=2",
        ),
        (&kinds::SERVICE, no_node_ports, "count/services=1 services=1 services.loadbalancers=1 services.nodeports=1"),
        (
            &kinds::PERSISTENT_VOLUME_CLAIM,
            json!({"spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "5Gi"}}}}),
            "count/persistentvolumeclaims=1 fast.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
             fast.storageclass.storage.k8s.io/requests.storage=5Gi persistentvolumeclaims=1 requests.storage=5Gi",
        ),
    ];
    for (kind, object, text) in table {
        assert_eq!(usage(kind, &object), text, "{kind}");
    }
}

#[test]
fn scopes_select_pods() {
    let requests = json!({"requests": {"cpu": "1"}});
    let mut terminating = pod(&json!({}));
    terminating["spec"]["activeDeadlineSeconds"] = json!(5);
    terminating["spec"]["priorityClassName"] = json!("high");
    let mut cross_namespace = pod(&requests);
    cross_namespace["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "host", "namespaceSelector": {}}]}});
    let pods = [pod(&requests), terminating, cross_namespace].map(|pod| Cost::of(&kinds::POD, &pod).class.unwrap());
    let priority = |operator: &str, values: Value| {
        let scope = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
        json!({"scopeSelector": {"matchExpressions": [scope]}})
    };
    let table = [
        (json!({}), [true, true, true], true),
        (json!({"scopes": ["Terminating"]}), [false, true, false], false),
        (json!({"scopes": ["NotTerminating"]}), [true, false, true], false),
        (json!({"scopes": ["BestEffort"]}), [false, true, false], false),
        (json!({"scopes": ["NotBestEffort", "NotTerminating"]}), [true, false, true], false),
        (json!({"scopes": ["CrossNamespacePodAffinity"]}), [false, false, true], false),
        (priority("In", json!(["high", "low"])), [false, true, false], false),
        (priority("In", json!(["low"])), [false, false, false], false),
        (priority("NotIn", json!(["high"])), [true, false, true], false),
        (priority("Exists", Value::Null), [false, true, false], false),
        (priority("DoesNotExist", Value::Null), [true, false, true], false),
    ];
    for (spec, of_pods, of_others) in table {
        let quota = quota(&spec);
        assert_eq!(pods.each_ref().map(|class| quota.matches_class(Some(class))), of_pods, "{spec}");
        assert_eq!(quota.matches_class(None), of_others, "{spec}");
    }
}

#[test]
fn quota_errors_match_upstream() {
    let quota = quota(&json!({"hard": {"pods": "2", "requests.cpu": "1", "requests.memory": "4Gi"}}));
    let mut tally = Tally::default();
    let requests = json!({"requests": {"cpu": "600m", "memory": "1Gi"}});
    let cost = Cost::of(&kinds::POD, &pod(&requests));
    assert_eq!(quota.exceeded(&cost.usage, &quota.used(&tally, NOW)), None);
    tally.add(cost.clone());
    let text = "exceeded quota: q, requested: requests.cpu=600m, used: requests.cpu=600m, limited: requests.cpu=1";
    assert_eq!(quota.exceeded(&cost.usage, &quota.used(&tally, NOW)).unwrap().message, text);
    tally.remove(&cost);
    assert_eq!(tally, Tally::default());

    let text = "failed quota: q: must specify requests.cpu for: a; requests.memory for: a";
    assert_eq!(quota.missing_resources(&pod(&json!({}))).unwrap().message, text);
    assert_eq!(quota.missing_resources(&pod(&requests)), None);
}

#[test]
fn exceeded_resource_does_not_block_objects_that_do_not_use_it() {
    let quota = quota(&json!({"hard": {"services": "1", "services.nodeports": "0"}}));
    let mut tally = Tally::default();
    let node_port = json!({"spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    tally.add(Cost::of(&kinds::SERVICE, &node_port));
    let plain = Cost::of(&kinds::SERVICE, &json!({}));
    let text = "exceeded quota: q, requested: services=1, used: services=1, limited: services=1";
    assert_eq!(quota.exceeded(&plain.usage, &quota.used(&tally, NOW)).unwrap().message, text);
    assert_eq!(plain.increase_over(&Cost::of(&kinds::SERVICE, &node_port)), Resources::new());
}

#[test]
fn stuck_pod_counts_for_twice_its_grace_period() {
    let quota = quota(&json!({"hard": {"pods": "2", "count/pods": "2"}}));
    let mut stuck = pod(&json!({}));
    stuck["metadata"]["deletionTimestamp"] = "1970-01-01T00:01:30Z".into();
    stuck["metadata"]["deletionGracePeriodSeconds"] = 30.into();
    let mut tally = Tally::default();
    tally.add(Cost::of(&kinds::POD, &stuck));
    let used = |seconds| {
        let used = quota.used(&tally, Wall::from_secs(seconds));
        [&used["pods"], &used["count/pods"]].map(ToString::to_string)
    };
    assert_eq!([used(89), used(120), used(121)], [["1", "1"], ["1", "1"], ["0", "1"]]);
    assert_eq!([60, 121].map(|at| tally.next_expiry(Wall::from_secs(at))), [Some(Wall::from_secs(120)), None]);
}

#[test]
fn charges_stay_in_the_lease_until_objects_are_visible() {
    let at = Wall::from_secs(1_000);
    let cost = Cost::of(&kinds::POD, &pod(&json!({"requests": {"cpu": "1"}})));
    let charge = |n: u8, grows| Charge { uid: Uid([n; 16]), key: None, at, cost: cost.clone(), grows };
    let mut ledger = Ledger((0..200).map(|n| charge(n, n == 7)).collect());
    ledger.0[9].key = Some(crate::Key::new(&kinds::JOB, "shop", "tidy-1"));
    let key = ledger_of("shop");
    let lease = ledger.to_lease(&key, None, &[("q".into(), Uid([1; 16]))]).unwrap();
    assert!(lease.to_string().len() < 6_000, "similar charges are grouped");
    let mut read = Ledger::of(&lease, Wall::from_secs(1_100));
    read.0.sort_by_key(|charge| charge.uid);
    assert_eq!(read, ledger);
    assert_eq!(Ledger::of(&lease, Wall::from_secs(2_000)), Ledger::default(), "stale charges expire");
    assert_eq!(Ledger::of(&json!({"metadata": {"annotations": {"skein.dev/charges": "{"}}}), at), Ledger::default());
    let many = Ledger((0..=255).cycle().take(1_000).map(|n| charge(n, false)).collect());
    assert_eq!(many.to_lease(&key, Some(lease), &[]), None);

    assert_eq!(charge(1, false).outstanding(None), Some(cost.usage.clone()));
    assert_eq!(charge(1, false).outstanding(Some(&cost)), None);
    assert_eq!(charge(1, true).outstanding(Some(&cost)), Some(Resources::new()));
}
