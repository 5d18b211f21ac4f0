//! HorizontalPodAutoscaler controller: scales a workload according to its metrics.
//!
//! Metrics are not part of the snapshot. The leader polls nodes and adapters periodically and passes the results to
//! [`plan`]. The replica calculation (`usage`, `adapters`) and the scaling behavior (`behavior`) follow upstream.

mod adapters;
mod behavior;
mod status;
mod target;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};

use skein_base::time::{Now, Wall};
use skein_object::fit::Resources;
use skein_object::kinds::HORIZONTAL_POD_AUTOSCALER;
use skein_object::{Key, NoteType};
use skein_state::store::Snapshot;

use super::{Plan, note};

pub use adapters::{MetricQuery, MetricResult};
pub use behavior::ScaleHistory;

use adapters::Metric;
use status::StatusBuilder;
use target::ScaleTarget;

/// Source component of this controller's Events.
const COMPONENT: &str = "horizontal-pod-autoscaler";

/// Resource usage of a pod's containers, averaged over a window.
#[derive(Clone, Debug, PartialEq)]
pub struct PodUsage {
    /// End of the window.
    pub at: Wall,
    /// Length of the window.
    pub window: Duration,
    /// CPU and memory usage by container name.
    pub containers: BTreeMap<String, Resources>,
}

/// The metrics to collect for all autoscalers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetricsRequest {
    /// Nodes that must report the usage of their pods.
    pub nodes: BTreeSet<String>,
    /// Queries for metrics adapters.
    pub queries: BTreeSet<MetricQuery>,
    /// Autoscalers that share pods with another, mapped to the other's name. Passed back with the metrics.
    pub conflicts: BTreeMap<Key, String>,
}

/// The results of a [`MetricsRequest`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CollectedMetrics {
    /// Pod usage by namespace and name.
    pub pods: BTreeMap<(String, String), PodUsage>,
    /// Responses of the metrics adapters.
    pub responses: BTreeMap<MetricQuery, MetricResult>,
    /// Copied from the request.
    pub conflicts: BTreeMap<Key, String>,
}

/// Returns the metrics that the autoscalers in `view` need.
pub fn metrics_request(view: &Snapshot) -> MetricsRequest {
    let (mut request, mut scalers) = (MetricsRequest::default(), BTreeMap::new());
    for entry in view.list(&HORIZONTAL_POD_AUTOSCALER, None).filter(|entry| !entry.terminating) {
        let Some(spec) = entry.typed::<HorizontalPodAutoscaler>().map(|scaler| scaler.spec) else { continue };
        let Ok(target) = ScaleTarget::of(view, &entry.key.namespace, &spec.scale_target_ref) else { continue };
        let pods = target.pods(view);
        for other in pods.iter().filter_map(|pod| scalers.insert(pod.uid, &entry.key)) {
            request
                .conflicts
                .extend([(other.clone(), entry.key.name.clone()), (entry.key.clone(), other.name.clone())]);
        }
        for metric in spec.metrics.iter().flatten() {
            match Metric::of(metric) {
                Some(metric) => request.queries.extend(metric.query(view, &target)),
                None => request.nodes.extend(pods.iter().filter_map(|pod| pod.node.clone())),
            }
        }
    }
    request
}

/// Returns an empty plan. Scaling needs metrics and is done by [`plan`].
pub fn reconcile(_: &Snapshot, _: &Key, _: Now) -> Plan {
    Plan::default()
}

/// Scales the target of the autoscaler at `key` according to the collected metrics, and updates its status.
pub fn plan(view: &Snapshot, key: &Key, measured: &CollectedMetrics, history: &mut ScaleHistory, now: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return Plan::default() };
    let Some(scaler) = entry.typed::<HorizontalPodAutoscaler>() else { return Plan::default() };
    let spec = &scaler.spec;
    let mut status_builder = StatusBuilder::of(entry, now);
    let mut plan = Plan::default();
    match ScaleTarget::of(view, &key.namespace, &spec.scale_target_ref) {
        Err(why) => {
            let why = format!("the HPA controller was unable to get the target's current scale: {why}");
            status_builder.warn(&mut plan, "AbleToScale", "FailedGetScale", why);
        }
        Ok(target) if measured.conflicts.contains_key(key) => {
            let (selector, other_hpa) = (&target.selector, &measured.conflicts[key]);
            let why =
                format!("pods by selector {selector} are controlled by multiple HPAs: [{} {other_hpa}]", key.name);
            status_builder.warn(&mut plan, "ScalingActive", "AmbiguousSelector", why);
        }
        Ok(target) => {
            status_builder.set_condition(
                "AbleToScale",
                true,
                "SucceededGetScale",
                "the HPA controller was able to get the target's current scale",
            );
            let (desired, reason) = decide(view, spec, &target, measured, history, &mut status_builder, &mut plan);
            status_builder.replicas(target.status_replicas, desired);
            if desired != target.spec_replicas {
                plan.changes.push(target.scaled(desired));
                let message = format!("New size: {desired}; reason: {reason}");
                plan.notes.push(note(entry, NoteType::Normal, COMPONENT, "SuccessfulRescale", message));
                let message = format!("the HPA controller was able to update the target scale to {desired}");
                status_builder.set_condition("AbleToScale", true, "SucceededRescale", message);
                status_builder.rescaled();
                history.record_change(now.mono, i64::from(desired) - i64::from(target.spec_replicas));
            }
        }
    }
    plan.changes.extend(status_builder.change(entry));
    plan
}

/// Returns the desired replica count and the reason to report if it differs from the current one.
fn decide(
    view: &Snapshot,
    spec: &HorizontalPodAutoscalerSpec,
    target: &ScaleTarget,
    measured: &CollectedMetrics,
    history: &mut ScaleHistory,
    status_builder: &mut StatusBuilder<'_>,
    plan: &mut Plan,
) -> (i32, String) {
    let (min_replicas, max_replicas) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
    let current = target.spec_replicas;
    if current == 0 && min_replicas != 0 {
        status_builder.set_condition(
            "ScalingActive",
            false,
            "ScalingDisabled",
            "scaling is disabled since the replica count of the target is zero",
        );
        return (0, String::new());
    }
    if current > max_replicas {
        return (max_replicas, "Current number of replicas above Spec.MaxReplicas".into());
    }
    if current < min_replicas {
        return (min_replicas, "Current number of replicas below Spec.MinReplicas".into());
    }
    let pods = usage::Pods::of(target.pods(view).into_iter(), measured, status_builder.now());
    let wanted = spec.metrics.iter().flatten().map(|metric| match Metric::of(metric) {
        Some(metric) => metric.propose(view, target, &pods, &measured.responses),
        None => usage::propose(metric, &pods, current),
    });
    let wanted: Vec<_> = wanted.collect();
    status_builder.metrics(wanted.iter().filter_map(|wanted| Some(wanted.as_ref().ok()?.status.clone())).collect());
    let failed = wanted.iter().find_map(|wanted| wanted.as_ref().err());
    let highest = wanted
        .iter()
        .filter_map(|wanted| wanted.as_ref().ok())
        .reduce(|a, b| if b.replicas > a.replicas { b } else { a });
    // A failed metric might require more replicas, so never scale down without it.
    let known = highest.filter(|wanted| failed.is_none() || wanted.replicas >= current);
    let Some(known) = known else {
        if let Some((reason, why)) = failed {
            let message = why.clone().context("the HPA was unable to compute the replica count");
            status_builder.warn(plan, "ScalingActive", reason, message);
        }
        return (current, String::new());
    };
    let message = format!("the HPA was able to successfully calculate a replica count from {}", known.name);
    status_builder.set_condition("ScalingActive", true, "ValidMetricFound", message);
    let desired = history.normalize(
        status_builder.now().mono,
        spec.behavior.as_ref(),
        current,
        known.replicas,
        (min_replicas, max_replicas),
        status_builder,
    );
    let reason =
        if desired > current { format!("{} above target", known.name) } else { "All metrics below target".into() };
    (desired, reason)
}

#[cfg(test)]
mod tests;
