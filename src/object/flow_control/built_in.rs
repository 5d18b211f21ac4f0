//! The specs of upstream's mandatory and suggested FlowSchemas and PriorityLevelConfigurations.

use serde_json::{Value, json};

/// The names of the mandatory objects of both kinds, whose specs are fixed.
pub const MANDATORY: [&str; 2] = ["exempt", "catch-all"];

/// Returns the name and spec of each built-in PriorityLevelConfiguration.
pub fn priority_levels() -> Vec<(&'static str, Value)> {
    let limited = |shares: u32, lendable: u32, response: Value| {
        json!({"type": "Limited", "limited":
            {"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response}})
    };
    let queue = |queues: u32, hand_size: u32| json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": 50}});
    vec![
        ("exempt", json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}})),
        ("catch-all", limited(5, 0, json!({"type": "Reject"}))),
        ("global-default", limited(20, 50, queue(128, 6))),
        ("leader-election", limited(10, 0, queue(16, 4))),
        ("node-high", limited(40, 25, queue(64, 6))),
        ("system", limited(30, 33, queue(64, 6))),
        ("workload-high", limited(40, 50, queue(128, 6))),
        ("workload-low", limited(100, 90, queue(128, 6))),
    ]
}

/// Returns the name and spec of each built-in FlowSchema.
pub fn flow_schemas() -> Vec<(&'static str, Value)> {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let everybody = || vec![group("system:unauthenticated"), group("system:authenticated")];
    let nodes = || vec![group("system:nodes")];
    let (manager, scheduler) = (user("system:kube-controller-manager"), user("system:kube-scheduler"));
    let accounts = json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let candidates = vec![manager.clone(), scheduler.clone(), accounts.clone()];
    let probes =
        json!({"nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}]});
    let election = json!({"resourceRules": [leases(&["get", "create", "update"])]});
    let heartbeats = json!({"resourceRules": [resources("", &["nodes", "nodes/status"]), leases(&["*"])]});
    let all = || json!({"resourceRules": [resources("*", &["*"])], "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]});
    vec![
        ("exempt", schema(1, "exempt", "", vec![group("system:masters")], all())),
        ("probes", schema(2, "exempt", "", everybody(), probes)),
        ("system-leader-election", schema(100, "leader-election", "ByUser", candidates, election)),
        ("system-node-high", schema(400, "node-high", "ByUser", nodes(), heartbeats)),
        ("system-nodes", schema(500, "system", "ByUser", nodes(), all())),
        ("kube-controller-manager", schema(800, "workload-high", "ByNamespace", vec![manager], all())),
        ("kube-scheduler", schema(800, "workload-high", "ByNamespace", vec![scheduler], all())),
        ("kube-system-service-accounts", schema(900, "workload-high", "ByNamespace", vec![accounts], all())),
        ("service-accounts", schema(9000, "workload-low", "ByUser", vec![group("system:serviceaccounts")], all())),
        ("global-default", schema(9900, "global-default", "ByUser", everybody(), all())),
        ("catch-all", schema(10_000, "catch-all", "ByUser", everybody(), all())),
    ]
}

fn schema(precedence: u32, level: &str, distinguisher: &str, subjects: Vec<Value>, mut rule: Value) -> Value {
    rule["subjects"] = subjects.into();
    let mut spec =
        json!({"matchingPrecedence": precedence, "priorityLevelConfiguration": {"name": level}, "rules": [rule]});
    if !distinguisher.is_empty() {
        spec["distinguisherMethod"] = json!({"type": distinguisher});
    }
    spec
}

fn resources(group: &str, resources: &[&str]) -> Value {
    json!({"verbs": ["*"], "apiGroups": [group], "resources": resources, "clusterScope": true, "namespaces": ["*"]})
}

fn leases(verbs: &[&str]) -> Value {
    json!({"verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": ["*"]})
}
