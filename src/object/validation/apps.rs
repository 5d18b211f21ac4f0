//! Client-only validation of workloads: Deployments, ReplicaSets, DaemonSets, StatefulSets and ReplicationControllers
//! (`apis/apps/validation`).

use serde_json::Value;

use crate::kinds;

use super::field::{Causes, Field, same};
use super::frozen::apps::{amount, at_most_100_percent, number_or_percent, runs_forever};
use super::frozen::storage;
use super::{names, pod};

/// Checks that a workload's selector is unchanged, since a change would orphan its pods.
pub(super) fn selector_is_immutable(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec").child("selector"), old.child("spec").child("selector"));
    if !same(new.value, old.value) {
        causes.invalid(&new, "field is immutable");
    }
}

/// Checks a DaemonSet's rolling update: exactly one of `maxUnavailable` and `maxSurge` must be non-zero.
pub(super) fn daemon_set_rolling_update(root: &Field<'_>, causes: &mut Causes) {
    let strategy = root.child("spec").child("updateStrategy");
    let rolling = strategy.child("rollingUpdate");
    if strategy.child("type").text() != "RollingUpdate" || !rolling.is_set() {
        return;
    }
    let (unavailable, surge) = (rolling.child("maxUnavailable"), rolling.child("maxSurge"));
    for field in [&unavailable, &surge] {
        number_or_percent(field, causes);
        at_most_100_percent(field, causes);
    }
    match (amount(&unavailable), amount(&surge)) {
        (0, 0) => causes.required(&unavailable, "cannot be 0 when maxSurge is 0"),
        (0, _) | (_, 0) => {}
        _ => causes.invalid(&surge, "may not be set when maxUnavailable is non-zero"),
    }
}

/// Checks the `volumeClaimTemplates` and `serviceName` of a new StatefulSet.
pub(super) fn new_stateful_set(root: &Field<'_>, causes: &mut Causes) {
    root.child("spec").child("volumeClaimTemplates").items().for_each(|claim| storage::claim(&claim, causes));
    causes.optional(&root.child("spec").child("serviceName"), names::dns_label);
}

/// Checks that a StatefulSet update changes only the mutable fields.
pub(super) fn stateful_set_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    const MUTABLE_FIELDS: [&str; 7] = [
        "replicas",
        "ordinals",
        "template",
        "updateStrategy",
        "revisionHistoryLimit",
        "persistentVolumeClaimRetentionPolicy",
        "minReadySeconds",
    ];
    let rest = |root: &Field<'_>| {
        let mut spec = root.child("spec").value.clone();
        if let Some(spec) = spec.as_object_mut() {
            spec.retain(|name, _| !MUTABLE_FIELDS.contains(&name.as_str()));
        }
        spec
    };
    if !pod::identical(&kinds::STATEFUL_SET, &["spec"], &rest(new), &rest(old)) {
        let why = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
                   'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                   'minReadySeconds' are forbidden";
        causes.forbidden(&new.child("spec"), why);
    }
}

/// Checks that a ReplicationController's pods restart always and have no deadline.
pub(super) fn replication_controller_template(root: &Field<'_>, causes: &mut Causes) {
    let pod = root.child("spec").child("template").child("spec");
    if pod.is_set() {
        runs_forever(&pod, "ReplicationController", causes);
    }
}

/// Checks the `data` of a new ControllerRevision.
pub(super) fn revision_data(data: &Field<'_>, causes: &mut Causes) {
    match data.value {
        Value::Null => causes.required(data, "data is mandatory"),
        Value::Object(_) => {}
        _ => causes.required(data, "data must be a valid JSON object"),
    }
}

/// Checks the status of a Deployment.
pub(super) fn deployment_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    status_counts(new, old, causes);
    counts_of_replicas(&new.child("status"), &["updatedReplicas"], "readyReplicas", causes);
}

/// Checks the status of a ReplicaSet or ReplicationController.
pub(super) fn replica_set_status(new: &Field<'_>, causes: &mut Causes) {
    status_counts(new, new, causes);
    counts_of_replicas(&new.child("status"), &["fullyLabeledReplicas"], "readyReplicas", causes);
}

/// Checks the status of a StatefulSet.
pub(super) fn stateful_set_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    status_counts(new, old, causes);
    counts_of_replicas(&new.child("status"), &["currentReplicas", "updatedReplicas"], "status.readyReplicas", causes);
}

/// Checks that no number in a workload's status is negative, and that its `collisionCount` does not fall.
pub(super) fn status_counts(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let status = new.child("status");
    status.entries().for_each(|(name, _)| causes.not_negative(&status.child(name)));
    let (now, previous) = (status.child("collisionCount"), old.child("status").child("collisionCount"));
    if previous.number().is_some_and(|previous| now.number().unwrap_or_default() < previous) {
        causes.invalid_number(&now, "cannot be decremented");
    }
}

/// Checks that no part of the replicas exceeds the whole. `ready` is the name of `readyReplicas` in the message.
fn counts_of_replicas(status: &Field<'_>, parts: &[&str], ready: &str, causes: &mut Causes) {
    let count = |name: &str| status.child(name).number().unwrap_or_default();
    for name in parts.iter().chain(&["readyReplicas", "availableReplicas"]) {
        if count(name) > count("replicas") {
            causes.invalid_number(&status.child(name), "cannot be greater than status.replicas");
        }
    }
    if count("availableReplicas") > count("readyReplicas") {
        causes.invalid_number(&status.child("availableReplicas"), &format!("cannot be greater than {ready}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_client_create, on_create, on_status, on_update};
    use crate::{defaults, kinds};

    fn web(change: impl FnOnce(&mut Value)) -> Value {
        let mut web = json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "web", "image": "nginx"}]}}}});
        change(&mut web);
        defaults::apply(&kinds::DEPLOYMENT, &mut web);
        web
    }

    fn errors(change: impl FnOnce(&mut Value)) -> Vec<String> {
        on_create(&kinds::DEPLOYMENT, &web(change)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn valid_deployment_passes() {
        assert_eq!(errors(|_| {}), [""; 0]);
        assert_eq!(errors(|w| w["spec"]["strategy"] = json!({"type": "Recreate"})), [""; 0]);
        let all = json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": "100%"}});
        assert_eq!(errors(|w| w["spec"]["strategy"] = all), [""; 0]);
        assert_eq!(on_create(&kinds::REPLICA_SET, &web(|_| {})), []);
    }

    #[test]
    fn errors_match_upstream() {
        type Change = fn(&mut Value);
        let table: [(Change, &[&str]); 12] = [
            (
                |w| w["spec"]["replicas"] = json!(-1),
                &["spec.replicas: Invalid value: -1: must be greater than or equal to 0"],
            ),
            (
                |w| w["spec"]["selector"] = Value::Null,
                &[
                    "spec.selector: Required value",
                    "spec.template.metadata.labels: Invalid value: {\"app\":\"web\"}: `selector` does not match template `labels`",
                ],
            ),
            (
                |w| w["spec"]["selector"] = json!({}),
                &["spec.selector: Invalid value: {}: empty selector is invalid for deployment"],
            ),
            (
                |w| w["spec"]["selector"]["matchLabels"]["app"] = json!("api"),
                &[
                    "spec.template.metadata.labels: Invalid value: {\"app\":\"web\"}: `selector` does not match template `labels`",
                ],
            ),
            (
                |w| w["spec"]["template"]["metadata"] = Value::Null,
                &["spec.template.metadata.labels: Invalid value: null: `selector` does not match template `labels`"],
            ),
            (
                |w| w["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": "0%"}}),
                &["spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0"],
            ),
            (
                |w| w["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": "101%"}}),
                &["spec.strategy.rollingUpdate.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%"],
            ),
            (
                |w| w["spec"]["strategy"] = json!({"rollingUpdate": {"maxSurge": "some"}}),
                &[
                    "spec.strategy.rollingUpdate.maxSurge: Invalid value: \"some\": a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')",
                ],
            ),
            (
                |w| w["spec"]["strategy"] = json!({"type": "Recreate", "rollingUpdate": {}}),
                &["spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'"],
            ),
            (
                |w| w["spec"]["template"]["spec"]["restartPolicy"] = json!("Never"),
                &["spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\""],
            ),
            (
                |w| w["spec"]["minReadySeconds"] = json!(600),
                &["spec.progressDeadlineSeconds: Invalid value: 600: must be greater than minReadySeconds"],
            ),
            (
                |w| w["spec"]["template"]["spec"]["containers"] = json!([{"name": "web"}]),
                &["spec.template.spec.containers[0].image: Required value"],
            ),
        ];
        for (change, messages) in table {
            assert_eq!(errors(change), messages);
        }
    }

    fn database(change: impl FnOnce(&mut Value)) -> Vec<String> {
        let mut set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "namespace": "shop"},
            "spec": {"serviceName": "db", "selector": {"matchLabels": {"app": "db"}}, "template": {
                "metadata": {"labels": {"app": "db"}},
                "spec": {"containers": [{"name": "db", "image": "postgres", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]}});
        change(&mut set);
        defaults::apply(&kinds::STATEFUL_SET, &mut set);
        let causes =
            on_create(&kinds::STATEFUL_SET, &set).into_iter().chain(on_client_create(&kinds::STATEFUL_SET, &set));
        causes.map(|cause| cause.to_string()).collect()
    }

    #[test]
    fn errors_of_a_stored_set_name_the_fields_that_released_builds_remove() {
        let volumes = json!([{"name": "a", "configMap": {"name": "a"}, "downwardAPI": {}, "emptyDir": {}}]);
        let set = json!({"metadata": {"name": "db", "namespace": "shop"}, "spec": {
            "template": {"spec": {"volumes": volumes}}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        let fields = crate::validation::on_stored(&kinds::STATEFUL_SET, &set).into_iter().map(|cause| cause.field);
        assert_eq!(
            fields.filter(|field| field.contains("volumes[")).collect::<Vec<_>>(),
            ["spec.template.spec.volumes[0].downwardAPI", "spec.template.spec.volumes[0].emptyDir"]
        );
    }

    #[test]
    fn a_stateful_set_mounts_the_volumes_of_its_claims() {
        assert_eq!(database(|_| {}), [""; 0]);
        let both =
            json!([{"name": "tmp", "emptyDir": {}}, {"name": "data", "emptyDir": {}, "hostPath": {"path": "/x"}}]);
        assert_eq!(
            database(|s| s["spec"]["template"]["spec"]["volumes"] = both),
            [""; 0],
            "the claim overrides the volume"
        );
        assert_eq!(
            database(|s| s["spec"]["volumeClaimTemplates"][0]["metadata"]["name"] = json!("other")),
            ["spec.template.spec.containers[0].volumeMounts[0].name: Not found: \"data\""]
        );
        assert_eq!(
            database(|s| s["spec"]["volumeClaimTemplates"][0]["spec"] = json!({})),
            [
                "spec.volumeClaimTemplates[0].spec.accessModes: Required value: at least 1 access mode is required",
                "spec.volumeClaimTemplates[0].spec.resources[storage]: Required value",
            ]
        );
        assert_eq!(
            database(|s| s["spec"]["template"]["spec"]["activeDeadlineSeconds"] = json!(5)),
            [
                "spec.template.spec.activeDeadlineSeconds: Forbidden: activeDeadlineSeconds in StatefulSet is not Supported"
            ]
        );
    }

    #[test]
    fn the_selector_is_immutable() {
        let old = web(|_| {});
        assert_eq!(on_update(&kinds::DEPLOYMENT, &web(|w| w["spec"]["replicas"] = json!(5)), &old), []);
        let new = web(|w| {
            w["spec"]["selector"]["matchLabels"]["tier"] = json!("front");
            w["spec"]["template"]["metadata"]["labels"]["tier"] = json!("front");
        });
        let messages: Vec<_> = on_update(&kinds::DEPLOYMENT, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "spec.selector: Invalid value: {\"matchLabels\":{\"app\":\"web\",\"tier\":\"front\"}}: field is immutable"
            ]
        );
    }

    #[test]
    fn status_counts_must_agree() {
        let old = web(|_| {});
        let mut new = old.clone();
        new["status"] = json!({"replicas": 3, "readyReplicas": 3, "availableReplicas": 2, "updatedReplicas": 3});
        assert_eq!(on_status(&kinds::DEPLOYMENT, &new, &old), []);
        new["status"]["readyReplicas"] = json!(4);
        let messages: Vec<_> = on_status(&kinds::DEPLOYMENT, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(messages, ["status.readyReplicas: Invalid value: 4: cannot be greater than status.replicas"]);
    }
}
