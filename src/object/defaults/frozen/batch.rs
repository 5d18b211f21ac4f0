//! Frozen defaults of Jobs and CronJobs (`pkg/apis/batch/v1/defaults.go`).

use serde_json::Value;

use super::fill::{Members, each, ensure_object, fill, fill_text, object_mut};
use super::pod;

/// Sets the defaults of a Job.
pub(super) fn job(object: &mut Value) {
    let Some(job) = object.as_object_mut() else { return };
    let Some(spec) = ensure_object(job, "spec") else { return };
    if absent(spec, "completions") && absent(spec, "parallelism") {
        fill(spec, "completions", 1);
    }
    fill(spec, "parallelism", 1);
    let limit = if absent(spec, "backoffLimitPerIndex") { 6 } else { i32::MAX };
    fill(spec, "backoffLimit", limit);
    fill(spec, "completionMode", "NonIndexed");
    fill(spec, "suspend", false);
    fill(spec, "manualSelector", false);
    let replace = if absent(spec, "podFailurePolicy") { "TerminatingOrFailed" } else { "Failed" };
    fill(spec, "podReplacementPolicy", replace);
    failure_policy(spec);
    pod::template(spec);
    // A new Job inherits its labels in `generate_selector`, so that they include the generated ones.
    if !absent(spec, "selector") {
        let labels = template_labels(spec);
        inherit_labels(job, labels);
    }
}

/// Sets the defaults of a CronJob. Its Jobs get the remaining Job defaults when they are created.
pub(super) fn cron_job(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill_text(spec, "concurrencyPolicy", "Allow");
    fill(spec, "suspend", false);
    fill(spec, "successfulJobsHistoryLimit", 3);
    fill(spec, "failedJobsHistoryLimit", 1);
    if let Some(job) = ensure_object(spec, "jobTemplate").and_then(|template| ensure_object(template, "spec")) {
        failure_policy(job);
        pod::template(job);
    }
}

/// Copies the pod template's `labels` to a Job or other workload that has no labels of its own.
pub(crate) fn inherit_labels(object: &mut Members, labels: Option<Value>) {
    if let Some(labels) = labels
        && let Some(meta) = ensure_object(object, "metadata")
        && object_mut(meta, "labels").is_none_or(|labels| labels.is_empty())
    {
        meta.insert("labels".into(), labels);
    }
}

/// Returns the labels of a spec's pod template, if there are any.
pub(crate) fn template_labels(spec: &Members) -> Option<Value> {
    let labels = spec.get("template")?.get("metadata")?.get("labels")?;
    labels.as_object().filter(|labels| !labels.is_empty())?;
    Some(labels.clone())
}

fn failure_policy(spec: &mut Members) {
    for rule in object_mut(spec, "podFailurePolicy").into_iter().flat_map(|policy| each(policy, "rules")) {
        each(rule, "onPodConditions").for_each(|pattern| fill_text(pattern, "status", "True"));
    }
}

fn absent(members: &Members, name: &str) -> bool {
    members.get(name).is_none_or(Value::is_null)
}
