//! Frozen validation of workloads: Deployments, ReplicaSets, DaemonSets, StatefulSets and ReplicationControllers
//! (`apis/apps/validation`).

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::Selector;
use crate::validation::field::{Causes, Field};

use super::{meta, names, pod, selector};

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
pub(crate) fn runs_forever(spec: &Field<'_>, owner: &str, causes: &mut Causes) {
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

/// Checks that a user-supplied selector matches the template's labels.
pub(crate) fn selects_template(spec: &Field<'_>, field: &Field<'_>, causes: &mut Causes) {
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
pub(crate) fn at_most_100_percent(share: &Field<'_>, causes: &mut Causes) {
    if names::percent_value(share.text()).is_some_and(|percent| percent > 100) {
        causes.invalid(share, "must not be greater than 100%");
    }
}

pub(crate) fn number_or_percent(field: &Field<'_>, causes: &mut Causes) {
    if field.value.is_string() {
        for error in names::percent(field.text()) {
            causes.invalid(field, &error);
        }
    } else {
        causes.not_negative(field);
    }
}

/// Parses `3` as 3 and `30%` as 30. As upstream, anything else is 0.
pub(crate) fn amount(field: &Field<'_>) -> i64 {
    match field.value {
        Value::String(text) => names::percent_value(text).or_else(|| text.parse().ok()).unwrap_or_default(),
        _ => field.number().unwrap_or_default(),
    }
}
