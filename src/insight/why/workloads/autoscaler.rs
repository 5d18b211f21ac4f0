//! HorizontalPodAutoscalers.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::Key;
use skein_state::store::Entry;

use super::cause::{ask, between, kubectl};
use super::refusal::{cite, number};
use super::{groups, owners};
use crate::finding::{Finding, Severity};
use crate::scope::Scope;
use crate::text::{self, string};

/// Time that new pods get to report their first metrics.
const METRICS_GRACE: Duration = Duration::from_secs(120);

/// Explains an autoscaler. If it lacks metrics, the problems of its target's pods follow.
pub fn explain(scope: &Scope<'_>, entry: &Entry) -> Vec<Finding> {
    let (object, key) = (entry.value(), &entry.key);
    let Some(finding) = obstacle(scope, entry) else {
        let [min, max] = ["minReplicas", "maxReplicas"].map(|field| number(&object["spec"][field]));
        let (name, replicas) = (text::name(key), number(&object["status"]["desiredReplicas"]));
        let Some(active) = text::condition(&object, "ScalingActive") else {
            return vec![Finding::info("Progressing", key, format!("{name} has not read its metrics yet."))];
        };
        let summary = format!("{name} works, and wants {replicas} replicas in its range of {min} to {max}.");
        let able = text::condition(&object, "AbleToScale").map(cite).unwrap_or_default();
        return vec![Finding::info("Healthy", key, summary).evidence(cite(active)).evidence(able)];
    };
    let target = target(scope, key, &object).filter(|_| finding.cause == "AutoscalerNoMetrics");
    let target = target.and_then(|target| scope.get(&target).found());
    [finding].into_iter().chain(target.into_iter().flat_map(|target| groups::of_workload(scope, target))).collect()
}

/// Returns what keeps an autoscaler from scaling.
pub fn obstacle(scope: &Scope<'_>, entry: &Entry) -> Option<Finding> {
    let (object, key) = (entry.value(), &entry.key);
    let is_false = |name| text::condition(&object, name).filter(|condition| condition["status"] == "False");
    let Some(condition) = is_false("AbleToScale").or_else(|| is_false("ScalingActive")) else {
        return at_maximum(key, &object);
    };
    let (cause, reason, command) = classify(key, &object, target(scope, key, &object).as_ref(), condition);
    let since = text::time(&condition["lastTransitionTime"]);
    let is_early = since.is_some_and(|since| scope.now.since(since) < METRICS_GRACE);
    let severity = match cause {
        "AutoscalerDisabled" => Severity::Info,
        "AutoscalerNoMetrics" if is_early => Severity::Info,
        _ => Severity::Problem,
    };
    let finding = Finding::problem(cause, key, format!("{} does not scale because {reason}.", text::name(key)));
    Some(Finding { severity, ..finding.evidence(cite(condition)).command(command).since(since) })
}

fn classify(key: &Key, object: &Value, target: Option<&Key>, condition: &Value) -> (&'static str, String, String) {
    let reference = &object["spec"]["scaleTargetRef"];
    let name = format!("{} {}", string(&reference["kind"]), string(&reference["name"]));
    let (message, target) = (string(&condition["message"]), target.unwrap_or(key));
    if let Some(resource) = between(message, "missing request for ", " ") {
        let container = between(message, " in container ", " ").unwrap_or_default();
        let reason = format!("the container {container} of {name} has no {resource} request to compare its use with");
        return ("AutoscalerNeedsRequests", reason, owners::edit(target));
    }
    match string(&condition["reason"]) {
        "FailedGetScale" => {
            let reason = format!("its target {name} does not exist or cannot be scaled");
            ("AutoscalerTargetMissing", reason, kubectl("edit", key))
        }
        "ScalingDisabled" => (
            "AutoscalerDisabled",
            format!("{name} is scaled to 0"),
            format!("{} --replicas=1", kubectl("scale", target)),
        ),
        "AmbiguousSelector" => {
            let list = format!("kubectl get horizontalpodautoscalers -n {}", text::quote(&key.namespace));
            ("AutoscalerConflict", "another autoscaler controls the same pods".into(), list)
        }
        "FailedGetPodsMetric" | "FailedGetObjectMetric" | "FailedGetExternalMetric" => {
            ("AutoscalerNoAdapter", "no metrics adapter delivers its metric".into(), "kubectl get apiservices".into())
        }
        _ => ("AutoscalerNoMetrics", format!("it gets no metrics from the pods of {name}"), ask(target)),
    }
}

fn at_maximum(key: &Key, object: &Value) -> Option<Finding> {
    let limited = text::condition(object, "ScalingLimited").filter(|it| it["reason"] == "TooManyReplicas")?;
    let max = number(&object["spec"]["maxReplicas"]);
    let summary = format!("{} needs more replicas than its maxReplicas of {max} allows.", text::name(key));
    let patch = text::quote(&json!({"spec": {"maxReplicas": max + max.div_ceil(2)}}).to_string());
    let finding = Finding::warning("AutoscalerAtMaximum", key, summary).evidence(cite(limited));
    let finding = finding.command(format!("{} --type=merge -p {patch}", kubectl("patch", key)));
    Some(finding.since(text::time(&limited["lastTransitionTime"])))
}

fn target(scope: &Scope<'_>, key: &Key, object: &Value) -> Option<Key> {
    let reference = &object["spec"]["scaleTargetRef"];
    let kind = scope.snapshot.kind_of(string(&reference["apiVersion"]), string(&reference["kind"]))?;
    Some(Key::new(kind, &key.namespace, string(&reference["name"])))
}
