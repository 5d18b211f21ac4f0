//! Validation of workloads: Deployments, ReplicaSets, DaemonSets, StatefulSets and ReplicationControllers
//! (`apis/apps/validation`).

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::{Selector, kinds};

use super::field::{Causes, Field, same};
use super::{meta, names, pod, selector, storage};

/// Checks a Deployment.
pub(super) fn deployment(root: &Field<'_>, causes: &mut Causes) {
    meta::partition(root, causes);
    let spec = root.child("spec");
    causes.not_negative(&spec.child("replicas"));
    selector_and_template(&spec, &spec.child("template"), "deployment", causes);
    strategy(&spec.child("strategy"), causes);
    let ready = spec.child("minReadySeconds");
    causes.not_negative(&ready);
    causes.not_negative(&spec.child("revisionHistoryLimit"));
    let deadline = spec.child("progressDeadlineSeconds");
    causes.not_negative(&deadline);
    if deadline.number().is_some_and(|seconds| seconds <= ready.number().unwrap_or_default()) {
        causes.invalid(&deadline, "must be greater than minReadySeconds");
    }
}

/// Checks a ReplicaSet.
pub(super) fn replica_set(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    causes.not_negative(&spec.child("replicas"));
    causes.not_negative(&spec.child("minReadySeconds"));
    selector_and_template(&spec, &spec.child("template"), "deployment", causes);
}

/// Checks that a workload's selector is unchanged, since a change would orphan its pods.
pub(super) fn selector_is_immutable(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec").child("selector"), old.child("spec").child("selector"));
    if !same(new.value, old.value) {
        causes.invalid(&new, "field is immutable");
    }
}

/// Checks a workload's selector and its template. `kind` is the name that upstream's messages use.
fn selector_and_template(spec: &Field<'_>, template: &Field<'_>, kind: &str, causes: &mut Causes) {
    let field = spec.child("selector");
    selector::label_selector(&field, causes);
    if field.is_set() && field.child("matchLabels").len() + field.child("matchExpressions").len() == 0 {
        causes.invalid(&field, &format!("empty selector is invalid for {kind}"));
    } else if !field.is_set() && kind != "daemonset" {
        causes.required(&field, "");
    }
    match kind {
        _ if Selector::of_object(field.value).is_ok() => selects_template(spec, &field, causes),
        // Upstream adds no second error for a DaemonSet's selector.
        "daemonset" if !causes.0.is_empty() => {}
        "statefulset" => return causes.invalid(&field, ""),
        _ => return causes.invalid(&field, "invalid label selector"),
    }
    meta::partition(template, causes);
    pod::template(template, causes);
    // A Deployment's pods are created by a ReplicaSet.
    let owner = match kind {
        "daemonset" => "DaemonSet",
        "statefulset" => "StatefulSet",
        _ => "ReplicaSet",
    };
    runs_forever(&template.child("spec"), owner, causes);
}

/// Checks that the pods of `owner` restart always and have no deadline.
fn runs_forever(spec: &Field<'_>, owner: &str, causes: &mut Causes) {
    pod::enumerated(&spec.child("restartPolicy"), &["Always"], causes);
    if spec.has("activeDeadlineSeconds") {
        let why = format!("activeDeadlineSeconds in {owner} is not Supported");
        causes.forbidden(&spec.child("activeDeadlineSeconds"), &why);
    }
}

/// Checks a DaemonSet.
pub(super) fn daemon_set(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    selector_and_template(&spec, &spec.child("template"), "daemonset", causes);
    causes.not_negative(&spec.child("minReadySeconds"));
    causes.not_negative(&spec.child("revisionHistoryLimit"));
    let kind = spec.child("updateStrategy").child("type");
    if !["RollingUpdate", "OnDelete"].contains(&kind.text()) {
        causes.not_supported(&kind.named("spec.updateStrategy"), &["RollingUpdate", "OnDelete"]);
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

/// Checks a StatefulSet.
pub(super) fn stateful_set(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let (policy, strategy) = (spec.child("podManagementPolicy"), spec.child("updateStrategy"));
    if !["OrderedReady", "Parallel"].contains(&policy.text()) {
        causes.invalid_text(&policy, "must be 'OrderedReady' or 'Parallel'");
    }
    if !["RollingUpdate", "OnDelete"].contains(&strategy.child("type").text()) {
        causes.invalid(&strategy, "must be 'RollingUpdate' or 'OnDelete'");
    }
    for name in ["replicas", "minReadySeconds"] {
        causes.not_negative(&spec.child(name));
    }
    let template = template_of_stateful_set(&spec, causes.is_stored());
    let template = Field { value: &template, path: spec.child("template").path };
    selector_and_template(&spec, &template, "statefulset", causes);
}

/// Checks the `volumeClaimTemplates` and `serviceName` of a new StatefulSet.
pub(super) fn new_stateful_set(root: &Field<'_>, causes: &mut Causes) {
    root.child("spec").child("volumeClaimTemplates").items().for_each(|claim| storage::claim(&claim, causes));
    causes.optional(&root.child("spec").child("serviceName"), names::dns_label);
}

/// Returns a StatefulSet's effective pod template. Each claim template becomes a volume, replacing any volume of the
/// same name. Hostname and subdomain are removed, because they are set per pod.
fn template_of_stateful_set(spec: &Field<'_>, keeps_indexes: bool) -> Value {
    let mut template = spec.child("template").value.clone();
    let Some(pod) = template.get_mut("spec").and_then(Value::as_object_mut) else { return template };
    pod.remove("hostname");
    pod.remove("subdomain");
    let claims: BTreeSet<_> =
        spec.child("volumeClaimTemplates").items().map(|c| c.child("metadata").child("name").text()).collect();
    let Some(volumes) = pod.entry("volumes").or_insert_with(|| json!([])).as_array_mut() else { return template };
    let of_claim = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    if keeps_indexes {
        // Merge repair removes the volume that an error names.
        for name in claims {
            match volumes.iter_mut().find(|volume| volume["name"] == name) {
                Some(own) => *own = of_claim(name),
                None => volumes.push(of_claim(name)),
            }
        }
    } else {
        // As upstream, the claims come first, so the indexes in errors differ from the manifest's.
        volumes.retain(|volume| !claims.contains(volume["name"].as_str().unwrap_or_default()));
        volumes.splice(..0, claims.into_iter().map(of_claim));
    }
    template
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

/// Checks a ReplicationController.
pub(super) fn replication_controller(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    causes.not_negative(&spec.child("replicas"));
    causes.not_negative(&spec.child("minReadySeconds"));
    let (own, template) = (spec.child("selector"), spec.child("template"));
    if own.len() == 0 {
        causes.required(&own, "");
    }
    if !template.is_set() {
        return causes.required(&template, "");
    }
    let labels = template.child("metadata").child("labels");
    if own.entries().any(|(key, value)| labels.value[key] != *value.value) {
        causes.invalid(&labels, "`selector` does not match template `labels`");
    }
    pod::template(&template, causes);
}

/// Checks that a ReplicationController's pods restart always and have no deadline.
pub(super) fn replication_controller_template(root: &Field<'_>, causes: &mut Causes) {
    let pod = root.child("spec").child("template").child("spec");
    if pod.is_set() {
        runs_forever(&pod, "ReplicationController", causes);
    }
}

/// Checks that a user-supplied selector matches the template's labels.
pub(super) fn selects_template(spec: &Field<'_>, field: &Field<'_>, causes: &mut Causes) {
    let labels = spec.child("template").child("metadata").child("labels");
    let map = labels.entries().map(|(key, value)| (key.to_owned(), value.text().to_owned())).collect();
    if Selector::of_object(field.value).is_ok_and(|selector| !selector.matches(&map)) {
        causes.invalid(&labels, "`selector` does not match template `labels`");
    }
}

fn strategy(strategy: &Field<'_>, causes: &mut Causes) {
    let rolling = strategy.child("rollingUpdate");
    match strategy.child("type").text() {
        "Recreate" if rolling.is_set() => {
            causes.forbidden(&rolling, "may not be specified when strategy `type` is 'Recreate'");
        }
        "Recreate" => {}
        "RollingUpdate" if !rolling.is_set() => {
            causes.required(&rolling, "this should be defaulted and never be nil");
        }
        "RollingUpdate" => rolling_update(&rolling, causes),
        _ => causes.not_supported(&strategy.child("type").named(&strategy.path), &["Recreate", "RollingUpdate"]),
    }
}

fn rolling_update(rolling: &Field<'_>, causes: &mut Causes) {
    let (unavailable, surge) = (rolling.child("maxUnavailable"), rolling.child("maxSurge"));
    number_or_percent(&unavailable, causes);
    number_or_percent(&surge, causes);
    if amount(&unavailable) == 0 && amount(&surge) == 0 {
        causes.invalid(&unavailable, "may not be 0 when `maxSurge` is 0");
    }
    at_most_100_percent(&unavailable, causes);
}

/// Checks that a percentage is at most 100%.
pub(super) fn at_most_100_percent(share: &Field<'_>, causes: &mut Causes) {
    if names::percent_value(share.text()).is_some_and(|percent| percent > 100) {
        causes.invalid(share, "must not be greater than 100%");
    }
}

pub(super) fn number_or_percent(field: &Field<'_>, causes: &mut Causes) {
    if field.value.is_string() {
        for error in names::percent(field.text()) {
            causes.invalid(field, &error);
        }
    } else {
        causes.not_negative(field);
    }
}

/// Parses `3` as 3 and `30%` as 30. As upstream, anything else is 0.
pub(super) fn amount(field: &Field<'_>) -> i64 {
    match field.value {
        Value::String(text) => names::percent_value(text).or_else(|| text.parse().ok()).unwrap_or_default(),
        _ => field.number().unwrap_or_default(),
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
