//! Table-driven validation tests for the kinds introduced at feature level 5.

#![allow(clippy::needless_pass_by_value, reason = "test tables pass JSON literals")]

use serde_json::{Value, json};

use crate::{Kind, defaults, kinds};

use super::{on_client_create, on_create, on_status, on_update};

fn defaulted(kind: &'static Kind, mut object: Value) -> Value {
    object["metadata"]["name"] = json!("x");
    if kind.namespaced {
        object["metadata"]["namespace"] = json!("shop");
    }
    defaults::apply(kind, &mut object);
    object
}

fn errors(kind: &'static Kind, object: Value) -> Vec<String> {
    let object = defaulted(kind, object);
    let causes = on_create(kind, &object).into_iter().chain(on_client_create(kind, &object));
    causes.map(|cause| cause.to_string()).collect()
}

fn update_errors(kind: &'static Kind, object: &Value, change: impl FnOnce(&mut Value)) -> Vec<String> {
    let old = defaulted(kind, object.clone());
    assert_eq!(on_update(kind, &old, &old), [], "{kind}: nothing changed");
    let mut new = old.clone();
    change(&mut new);
    on_update(kind, &new, &old).iter().map(ToString::to_string).collect()
}

fn template(restart: &str) -> Value {
    json!({"metadata": {"labels": {"a": "b"}}, "spec": {"restartPolicy": restart, "containers": [{"name": "c", "image": "i"}]}})
}

#[test]
fn job_errors_match_upstream() {
    let never = template("Never");
    assert_eq!(errors(&kinds::JOB, json!({"spec": {"template": never}})), Vec::<String>::new());
    for (spec, messages) in [
        (
            json!({"template": template("Always")}),
            "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\"",
        ),
        (
            json!({"template": never, "parallelism": -1}),
            "spec.parallelism: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            json!({"template": never, "parallelism": 1, "completionMode": "Indexed"}),
            "spec.completions: Required value: when completion mode is Indexed",
        ),
        (
            json!({"template": never, "selector": {"matchLabels": {"a": "b"}}}),
            "spec.selector: Invalid value: {\"matchLabels\":{\"a\":\"b\"}}: `selector` not auto-generated",
        ),
        (
            json!({"template": never, "manualSelector": true, "selector": {"matchLabels": {"a": "c"}}}),
            "spec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`",
        ),
        (
            json!({"template": template("OnFailure"), "podFailurePolicy": {"rules": []}}),
            "spec.template.spec.restartPolicy: Invalid value: \"OnFailure\": only \"Never\" is supported when podFailurePolicy is specified",
        ),
    ] {
        assert_eq!(errors(&kinds::JOB, json!({"spec": spec})), [messages]);
    }
    let rule = |rule: Value| json!({"successPolicy": {"rules": [rule]}});
    for (more, messages) in [
        (rule(json!({"succeededIndexes": "0-2,4"})), ""),
        (
            rule(json!({})),
            "spec.successPolicy.rules[0]: Required value: at least one of succeededCount or succeededIndexes must be specified",
        ),
        (
            rule(json!({"succeededIndexes": "0-5"})),
            "spec.successPolicy.rules[0].succeededIndexes: Invalid value: \"0-5\": error parsing succeededIndexes: too large index: \"5\"",
        ),
        (
            rule(json!({"succeededIndexes": "2,1"})),
            "spec.successPolicy.rules[0].succeededIndexes: Invalid value: \"2,1\": error parsing succeededIndexes: non-increasing order, previous: 2, current: 1",
        ),
        (
            rule(json!({"succeededIndexes": "0,1", "succeededCount": 3})),
            "spec.successPolicy.rules[0].succeededCount: Invalid value: 3: must be less than or equal to 2 (the number of indexes in the specified succeededIndexes field)",
        ),
        (
            json!({"maxFailedIndexes": 1}),
            "spec.backoffLimitPerIndex: Required value: when maxFailedIndexes is specified",
        ),
        (
            json!({"maxFailedIndexes": 6, "backoffLimitPerIndex": 1}),
            "spec.maxFailedIndexes: Invalid value: 6: must be less than or equal to completions",
        ),
    ] {
        let mut spec = json!({"template": never, "completions": 5, "parallelism": 1, "completionMode": "Indexed"});
        json_patch::merge(&mut spec, &more);
        let expected: &[&str] = if messages.is_empty() { &[] } else { &[messages] };
        assert_eq!(errors(&kinds::JOB, json!({"spec": spec})), expected);
    }
    let job = json!({"spec": {"template": never, "suspend": true}});
    let image = |job: &mut Value| job["spec"]["template"]["spec"]["containers"][0]["image"] = json!("other");
    assert!(update_errors(&kinds::JOB, &job, image)[0].ends_with("field is immutable"));
    assert!(
        update_errors(&kinds::JOB, &job, |job| job["spec"]["completions"] = json!(9))[0]
            .starts_with("spec.completions")
    );
    assert_eq!(update_errors(&kinds::JOB, &job, |job| job["spec"]["parallelism"] = json!(9)), Vec::<String>::new());
    let set_node_selector = |job: &mut Value| job["spec"]["template"]["spec"]["nodeSelector"] = json!({"disk": "fast"});
    assert_eq!(update_errors(&kinds::JOB, &job, set_node_selector), Vec::<String>::new(), "while it is suspended");
    let running = json!({"spec": {"template": never}});
    assert_eq!(update_errors(&kinds::JOB, &running, set_node_selector).len(), 1);
}

#[test]
fn cron_job_errors_match_upstream() {
    let with = |schedule: &str| json!({"spec": {"schedule": schedule, "jobTemplate": {"spec": {"template": template("Never")}}}});
    assert_eq!(errors(&kinds::CRON_JOB, with("*/5 * * * *")), Vec::<String>::new());
    let messages = ["spec.schedule: Invalid value: \"* * *\": expected exactly 5 fields, found 3: [* * *]"];
    assert_eq!(errors(&kinds::CRON_JOB, with("* * *")), messages);
    assert_eq!(errors(&kinds::CRON_JOB, with("")), ["spec.schedule: Required value"]);
    let messages = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
    let schedule = "TZ=UTC 0 * * * *";
    assert_eq!(
        errors(&kinds::CRON_JOB, with(schedule)),
        [format!("spec.schedule: Invalid value: {schedule:?}: {messages}")]
    );
    let explicit = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
    for (zone, messages) in [
        ("Europe/Berlin", &[][..]),
        ("", &["timeZone must be nil or non-empty string"]),
        ("Europe/Nowhere", &["unknown time zone Europe/Nowhere"]),
        ("europe/berlin", &["unknown time zone europe/berlin"]),
        ("../etc/passwd", &["unknown time zone ../etc/passwd"]),
        ("Local", &[explicit]),
        ("LOCAL", &[explicit, "unknown time zone LOCAL"]),
    ] {
        let mut job = with("@hourly");
        job["spec"]["timeZone"] = zone.into();
        let messages: Vec<_> =
            messages.iter().map(|why| format!("spec.timeZone: Invalid value: {zone:?}: {why}")).collect();
        assert_eq!(errors(&kinds::CRON_JOB, job), messages);
    }
}

#[test]
fn workload_errors_match_upstream() {
    let labels = json!({"matchLabels": {"a": "b"}});
    let spec = json!({"spec": {"selector": labels, "serviceName": "s", "template": template("Always")}});
    for kind in [&kinds::DAEMON_SET, &kinds::STATEFUL_SET] {
        assert_eq!(errors(kind, spec.clone()), Vec::<String>::new());
        let unselected = errors(kind, json!({"spec": {"template": template("Always")}}));
        assert!(unselected.iter().any(|error| error.ends_with("`selector` does not match template `labels`")));
    }
    let forbidden = update_errors(&kinds::STATEFUL_SET, &spec, |set| set["spec"]["serviceName"] = json!("t"));
    assert!(forbidden[0].starts_with("spec: Forbidden: updates to statefulset spec for fields other than 'replicas',"));
    assert_eq!(
        update_errors(&kinds::STATEFUL_SET, &spec, |set| set["spec"]["replicas"] = json!(3)),
        Vec::<String>::new()
    );
    let labels = |set: &mut Value| set["spec"]["selector"]["matchLabels"] = json!({"c": "d"});
    assert!(update_errors(&kinds::DAEMON_SET, &spec, labels).iter().any(|e| e.ends_with("field is immutable")));
    let wrong = json!({"spec": {"selector": {"a": "c"}, "template": template("Always")}});
    assert_eq!(errors(&kinds::REPLICATION_CONTROLLER, wrong).len(), 1);
    let mut with_deadline = json!({"spec": {"selector": {"a": "b"}, "template": template("Never")}});
    with_deadline["spec"]["template"]["spec"]["activeDeadlineSeconds"] = 5.into();
    assert_eq!(
        errors(&kinds::REPLICATION_CONTROLLER, with_deadline.clone()),
        [
            "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\"",
            "spec.template.spec.activeDeadlineSeconds: Forbidden: activeDeadlineSeconds in ReplicationController is not Supported",
        ]
    );
    assert_eq!(
        update_errors(&kinds::REPLICATION_CONTROLLER, &with_deadline, |_| {}),
        Vec::<String>::new(),
        "stored objects stay valid"
    );
}

#[test]
fn daemon_set_uses_either_surge_or_unavailable() {
    let rolling = |unavailable: Value, surge: Value| {
        let strategy =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}});
        let selector = json!({"matchLabels": {"a": "b"}});
        let spec = json!({"selector": selector, "template": template("Always"), "updateStrategy": strategy});
        errors(&kinds::DAEMON_SET, json!({ "spec": spec }))
    };
    let at = |field: &str, messages: &str| vec![format!("spec.updateStrategy.rollingUpdate.{field}: {messages}")];
    assert_eq!(rolling(json!("30%"), json!(0)), Vec::<String>::new());
    assert_eq!(rolling(json!(0), json!(2)), Vec::<String>::new());
    assert_eq!(rolling(json!(0), json!("0%")), at("maxUnavailable", "Required value: cannot be 0 when maxSurge is 0"));
    let shown = 1;
    let messages = format!("Invalid value: {shown}: may not be set when maxUnavailable is non-zero");
    assert_eq!(rolling(json!(1), json!(1)), at("maxSurge", &messages));
    let shown = "\"101%\"";
    let messages = format!("Invalid value: {shown}: must not be greater than 100%");
    assert_eq!(rolling(json!("101%"), json!(0)), at("maxUnavailable", &messages));
    let both = json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template("Always"),
        "updateStrategy": {"rollingUpdate": {"maxSurge": 1}}}});
    assert_eq!(update_errors(&kinds::DAEMON_SET, &both, |_| {}), Vec::<String>::new(), "stored objects stay valid");
}

#[test]
fn policy_errors_match_upstream() {
    let rbac = "rbac.authorization.k8s.io";
    let binding = json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "ada"}]});
    let hpa = |spec: Value| {
        let mut spec = spec;
        spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        json!({ "spec": spec })
    };
    for (kind, object, messages) in [
        (&kinds::POD_DISRUPTION_BUDGET, json!({"spec": {"minAvailable": "50%"}}), &[][..]),
        (
            &kinds::POD_DISRUPTION_BUDGET,
            json!({"spec": {"minAvailable": "101%"}}),
            &["spec.minAvailable: Invalid value: \"101%\": must not be greater than 100%"],
        ),
        (&kinds::ROLE, json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}), &[]),
        (
            &kinds::ROLE,
            json!({"rules": [{"apiGroups": [""], "resources": ["pods"]}]}),
            &["rules[0].verbs: Required value: verbs must contain at least one value"],
        ),
        (
            &kinds::ROLE,
            json!({"rules": [{"verbs": ["get"], "nonResourceURLs": ["/x"]}]}),
            &["rules[0].nonResourceURLs: Invalid value: [\"/x\"]: namespaced rules cannot apply to non-resource URLs"],
        ),
        (&kinds::ROLE_BINDING, binding.clone(), &[]),
        (
            &kinds::CLUSTER_ROLE_BINDING,
            binding.clone(),
            &["roleRef.kind: Unsupported value: \"Role\": supported values: \"ClusterRole\""],
        ),
        (
            &kinds::ROLE_BINDING,
            json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "ServiceAccount", "name": "ci"}]}),
            &[],
        ),
        (
            &kinds::CLUSTER_ROLE_BINDING,
            json!({"roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "ServiceAccount", "name": "ci"}]}),
            &["subjects[0].namespace: Required value"],
        ),
        (&kinds::HORIZONTAL_POD_AUTOSCALER, hpa(json!({"maxReplicas": 3})), &[]),
        (
            &kinds::HORIZONTAL_POD_AUTOSCALER,
            hpa(json!({"maxReplicas": 0})),
            &[
                "spec.maxReplicas: Invalid value: 0: must be greater than 0",
                "spec.maxReplicas: Invalid value: 0: must be greater than or equal to `minReplicas`",
            ],
        ),
        (
            &kinds::HORIZONTAL_POD_AUTOSCALER,
            hpa(json!({"maxReplicas": 1, "minReplicas": 2})),
            &["spec.maxReplicas: Invalid value: 1: must be greater than or equal to `minReplicas`"],
        ),
        (
            &kinds::PRIORITY_CLASS,
            json!({"value": 2_000_000_000}),
            &["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"],
        ),
        (
            &kinds::CERTIFICATE_SIGNING_REQUEST,
            json!({"spec": {"request": "eA==", "signerName": "plain", "usages": ["client auth"]}}),
            &[
                "spec.request: Invalid value: \"eA==\": PEM block type must be CERTIFICATE REQUEST",
                "spec.signerName: Invalid value: \"plain\": must be a fully qualified domain and path of the form 'example.com/signer-name'",
            ],
        ),
    ] {
        assert_eq!(errors(kind, object), messages, "{kind}");
    }
    let messages = update_errors(&kinds::ROLE_BINDING, &binding, |b| b["roleRef"]["name"] = json!("other"));
    let shown = format!(
        "roleRef: Invalid value: {{\"APIGroup\":\"{rbac}\",\"Kind\":\"Role\",\"Name\":\"other\"}}: cannot change roleRef"
    );
    assert_eq!(messages, [shown]);
    let mut role = json!({"metadata": {"name": "system:Node/x", "namespace": "shop"}, "rules": []});
    let name = on_create(&kinds::ROLE, &role);
    assert_eq!(
        name.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["metadata.name: Invalid value: \"system:Node/x\": may not contain '/'"]
    );
    role["metadata"]["name"] = json!("system:Node");
    assert_eq!(on_create(&kinds::ROLE, &role), []);

    let approved =
        json!({"metadata": {"name": "x"}, "status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    let mut denied = approved.clone();
    denied["status"]["conditions"] = json!([{"type": "Denied", "status": "True"}]);
    assert_eq!(on_status(&kinds::CERTIFICATE_SIGNING_REQUEST, &approved, &approved), []);
    assert_eq!(super::on_approval(&denied, &approved).len(), 1);
}

#[test]
fn storage_and_network_errors_match_upstream() {
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let volume =
        json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}}});
    let backend = |port: Value| json!({"service": {"name": "web", "port": port}});
    let ingress = |kind: &str| json!({"spec": {"rules": [{"http": {"paths": [{"path": "/", "pathType": kind, "backend": backend(json!({"number": 80}))}]}}]}});
    for (kind, object, messages) in [
        (&kinds::PERSISTENT_VOLUME_CLAIM, claim.clone(), &[][..]),
        (
            &kinds::PERSISTENT_VOLUME_CLAIM,
            json!({"spec": {"accessModes": ["Often"]}}),
            &[
                "spec.accessModes: Unsupported value: \"Often\": supported values: \"ReadOnlyMany\", \"ReadWriteMany\", \"ReadWriteOnce\", \"ReadWriteOncePod\"",
                "spec.resources[storage]: Required value",
            ],
        ),
        (&kinds::PERSISTENT_VOLUME, volume.clone(), &[]),
        (
            &kinds::PERSISTENT_VOLUME,
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}}),
            &["spec: Required value: must specify a volume type"],
        ),
        (&kinds::STORAGE_CLASS, json!({}), &["provisioner: Required value"]),
        (&kinds::INGRESS, ingress("Prefix"), &[]),
        (
            &kinds::INGRESS,
            ingress(""),
            &[
                "spec.rules[0].http.paths[0].pathType: Unsupported value: \"\": supported values: \"Exact\", \"ImplementationSpecific\", \"Prefix\"",
            ],
        ),
        (
            &kinds::INGRESS,
            json!({"spec": {}}),
            &["spec: Invalid value: null: either `defaultBackend` or `rules` must be specified"],
        ),
        (
            &kinds::INGRESS,
            json!({"spec": {"defaultBackend": backend(json!({}))}}),
            &["spec.defaultBackend: Required value: port name or number is required"],
        ),
        (
            &kinds::NETWORK_POLICY,
            json!({"spec": {"ingress": [{"from": [{}]}]}}),
            &["spec.ingress[0].from[0]: Required value: must specify a peer"],
        ),
    ] {
        assert_eq!(errors(kind, object), messages, "{kind}");
    }
    assert_eq!(
        update_errors(&kinds::PERSISTENT_VOLUME_CLAIM, &claim, |c| c["spec"]["volumeName"] = json!("v")),
        Vec::<String>::new()
    );
    assert_eq!(
        update_errors(&kinds::PERSISTENT_VOLUME_CLAIM, &claim, |c| c["spec"]["accessModes"] = json!(["ReadOnlyMany"]))
            .len(),
        1
    );
    assert_eq!(
        update_errors(&kinds::PERSISTENT_VOLUME, &volume, |v| v["spec"]["hostPath"]["path"] = json!("/y")).len(),
        1
    );
    let class = json!({"provisioner": "test.dev/it", "parameters": {"a": "b"}});
    let messages = update_errors(&kinds::STORAGE_CLASS, &class, |c| c["parameters"] = json!({}));
    assert_eq!(messages, ["parameters: Forbidden: updates to parameters are forbidden."]);
}
