//! Frozen defaults of workloads (`pkg/apis/apps/v1/defaults.go`).

use serde_json::Value;

use super::batch::{inherit_labels, template_labels};
use super::fill::{Members, each, ensure_object, fill, fill_text, object_mut, text_of};
use super::{pod, storage};

/// Sets the defaults of a Deployment.
pub(super) fn deployment(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill(spec, "replicas", 1);
    if let Some(strategy) = ensure_object(spec, "strategy") {
        rolling_update(strategy);
    }
    fill(spec, "revisionHistoryLimit", 10);
    fill(spec, "progressDeadlineSeconds", 600);
    pod::template(spec);
}

fn rolling_update(strategy: &mut Members) {
    fill_text(strategy, "type", "RollingUpdate");
    if text_of(strategy, "type") != "RollingUpdate" {
        return;
    }
    if let Some(rolling) = ensure_object(strategy, "rollingUpdate") {
        fill(rolling, "maxUnavailable", "25%");
        fill(rolling, "maxSurge", "25%");
    }
}

/// Sets the defaults of a ReplicaSet. Labels are not copied from the template, because apps/v1 does not do so.
pub(super) fn replica_set(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill(spec, "replicas", 1);
    pod::template(spec);
}

/// Sets the defaults of a DaemonSet.
pub(super) fn daemon_set(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    if let Some(strategy) = ensure_object(spec, "updateStrategy") {
        fill_text(strategy, "type", "RollingUpdate");
        if text_of(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = ensure_object(strategy, "rollingUpdate")
        {
            fill(rolling, "maxUnavailable", 1);
            fill(rolling, "maxSurge", 0);
        }
    }
    fill(spec, "revisionHistoryLimit", 10);
    pod::template(spec);
}

/// Sets the defaults of a StatefulSet.
pub(super) fn stateful_set(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill_text(spec, "podManagementPolicy", "OrderedReady");
    if let Some(strategy) = ensure_object(spec, "updateStrategy") {
        // Unlike for other workloads, an explicit type gets no `rollingUpdate`.
        if text_of(strategy, "type").is_empty() {
            ensure_object(strategy, "rollingUpdate");
        }
        fill_text(strategy, "type", "RollingUpdate");
        if text_of(strategy, "type") == "RollingUpdate"
            && let Some(rolling) = object_mut(strategy, "rollingUpdate")
        {
            fill(rolling, "partition", 0);
        }
    }
    if let Some(retention) = ensure_object(spec, "persistentVolumeClaimRetentionPolicy") {
        fill_text(retention, "whenDeleted", "Retain");
        fill_text(retention, "whenScaled", "Retain");
    }
    fill(spec, "replicas", 1);
    fill(spec, "revisionHistoryLimit", 10);
    for claim in each(spec, "volumeClaimTemplates") {
        fill_text(claim, "apiVersion", "v1");
        fill_text(claim, "kind", "PersistentVolumeClaim");
        storage::claim_of(claim);
        if let Some(status) = ensure_object(claim, "status") {
            fill_text(status, "phase", "Pending");
        }
    }
    pod::template(spec);
}

/// Sets the defaults of a ReplicationController. Its labels and selector default to the template's labels.
pub(super) fn replication_controller(object: &mut Value) {
    let Some(controller) = object.as_object_mut() else { return };
    let Some(spec) = ensure_object(controller, "spec") else { return };
    fill(spec, "replicas", 1);
    if object_mut(spec, "template").is_some() {
        pod::template(spec);
    }
    let labels = template_labels(spec);
    if let Some(labels) = &labels
        && object_mut(spec, "selector").is_none_or(|selector| selector.is_empty())
    {
        spec.insert("selector".into(), labels.clone());
    }
    inherit_labels(controller, labels);
}

/// Sets the defaults of a PodTemplate.
pub(super) fn pod_template(object: &mut Value) {
    if let Some(object) = object.as_object_mut() {
        pod::template(object);
    }
}
