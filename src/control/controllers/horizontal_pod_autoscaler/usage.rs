//! Replica calculation for resource metrics (CPU and memory).
//!
//! Pods without metrics dampen scaling: they count as idle when scaling up, and as fully utilized when scaling down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{MetricSpec, MetricTarget};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource;
use serde_json::{Value, json};

use skein_base::time::{Now, Wall};
use skein_object::Quantity;
use skein_object::cause::{Cause, Failure};
use skein_object::fit::amounts;
use skein_object::time::KubeTime;
use skein_state::store::Entry;

use crate::controllers::pod::ready_since;

use super::{CollectedMetrics, PodUsage};

/// Relative deviation from the target within which no scaling happens.
const TOLERANCE: f64 = 0.1;
/// Period after a pod's start during which its CPU usage may reflect startup rather than load.
const CPU_INITIALIZATION_PERIOD: Duration = Duration::from_secs(300);
/// Period after a pod's start during which readiness changes count as initial readiness.
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

/// The pods of a workload and their measured usage.
pub(super) struct Pods<'a> {
    all: Vec<(Pod, Option<&'a PodUsage>)>,
    now: Now,
}

/// The replica count that one metric proposes.
#[derive(Debug)]
pub(super) struct Proposal {
    pub replicas: i32,
    /// The metric's name in messages.
    pub name: String,
    /// The metric's entry in `status.currentMetrics`.
    pub status: Value,
}

/// A failed metric: the condition reason and a message.
pub(super) type MetricError = (&'static str, Failure);

/// A resource of one container, or of all containers.
struct Source<'a> {
    resource: &'a str,
    container: Option<&'a str>,
}

/// The state of a pod for the replica calculation.
#[derive(Clone, Copy, PartialEq)]
enum PodState {
    Ready,
    /// The pod is still starting.
    Unready,
    Unmeasured,
}

impl<'a> Pods<'a> {
    pub fn of<'b>(entries: impl Iterator<Item = &'b Arc<Entry>>, measured: &'a CollectedMetrics, now: Now) -> Self {
        let all = entries.filter(|entry| !entry.terminating && !entry.is_finished());
        let used = |entry: &Entry| measured.pods.get(&(entry.key.namespace.to_string(), entry.key.name.to_string()));
        Self { all: all.filter_map(|entry| Some((entry.typed()?, used(entry)))).collect(), now }
    }

    /// Counts the ready pods.
    pub fn ready(&self) -> i32 {
        self.all.iter().map(|(pod, _)| i32::from(ready_since(pod).is_some())).sum()
    }

    /// Computes replicas from per-pod values, keyed by pod name.
    pub fn replicas_for_values(
        &self,
        values: &BTreeMap<&str, f64>,
        target: &MetricTarget,
        current: i32,
    ) -> Result<Calculation, String> {
        let target_usage = amount(target.average_value.as_ref()).ok_or("no average value target was set")?;
        let rows = self.all.iter().map(|(pod, _)| {
            let used = values.get(pod.metadata.name.as_deref().unwrap_or_default()).copied();
            let state = match (pod.status.as_ref().and_then(|status| status.phase.as_deref()), used) {
                (Some("Pending"), _) => PodState::Unready,
                (_, None) => PodState::Unmeasured,
                (_, Some(_)) => PodState::Ready,
            };
            Sample { state, used: used.unwrap_or_default(), target_usage: Ok(target_usage) }
        });
        replicas_for_samples(&rows.collect::<Vec<_>>(), None, current).map_err(|why| why.message)
    }
}

/// Computes the replica count that a resource metric proposes, given `current` replicas.
pub(super) fn propose(metric: &MetricSpec, pods: &Pods<'_>, current: i32) -> Result<Proposal, MetricError> {
    let (source, target, reason, part) = match (metric.resource.as_ref(), metric.container_resource.as_ref()) {
        (Some(of), _) => {
            (Source { resource: &of.name, container: None }, &of.target, "FailedGetResourceMetric", "resource")
        }
        (_, Some(of)) => {
            let source = Source { resource: &of.name, container: Some(&of.container) };
            (source, &of.target, "FailedGetContainerResourceMetric", "containerResource")
        }
        _ => return Err(("InvalidMetricSourceType", format!("unknown metric source type {:?}", metric.type_).into())),
    };
    let found = source.calculate(target, pods, current).map_err(|why| {
        let what = if target.average_value.is_some() { "usage" } else { "utilization" };
        (reason, why.context(&format!("failed to get {} {what}", source.resource)))
    })?;
    let mut status = json!({"type": metric.type_, part: {"name": source.resource, "current": found.current}});
    if let Some(container) = source.container {
        status[part]["container"] = container.into();
    }
    let name = match target.average_value {
        Some(_) => format!("{} resource", source.resource),
        None => format!("{} resource utilization (percentage of request)", source.resource),
    };
    Ok(Proposal { replicas: found.replicas, name, status })
}

/// A replica count and the metric's current value as shown in the status.
pub(super) struct Calculation {
    pub replicas: i32,
    pub current: Value,
}

/// The actual and target usage of one pod.
struct Sample {
    state: PodState,
    used: f64,
    target_usage: Result<f64, Failure>,
}

/// Computes replicas from the samples of all pods. `share` is the target utilization in percent of requests, if the
/// target is a utilization.
fn replicas_for_samples(rows: &[Sample], share: Option<f64>, current: i32) -> Result<Calculation, Failure> {
    if rows.is_empty() {
        return Err("no pods returned by selector while calculating replica count".into());
    }
    if rows.iter().all(|row| row.state != PodState::Ready) {
        return Err("did not receive metrics for targeted pods (pods might be unready)".into());
    }
    let target_usage: Vec<f64> = rows.iter().map(|row| row.target_usage.clone()).collect::<Result<_, _>>()?;
    let rows = rows.iter().zip(target_usage);
    let ready = rows.clone().filter(|(row, _)| row.state == PodState::Ready);
    let mut counted: Vec<(f64, f64)> = ready.map(|(row, target_usage)| (row.used, target_usage)).collect();
    let measured = counted.len();
    let sums = |counted: &[(f64, f64)]| counted.iter().fold((0.0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    let ratio = |(used, target_usage): (f64, f64)| if target_usage > 0.0 { used / target_usage } else { 1.0 };
    let first = ratio(sums(&counted));
    let mut value = json!({"averageValue": format_amount(sums(&counted).0 / count(measured))});
    if let Some(share) = share {
        value["averageUtilization"] = truncate(first * share + 1e-9).into();
    }
    counted.extend(rows.filter_map(|(row, target_usage)| match row.state {
        // Assume at least 100% of the request.
        PodState::Unmeasured if first < 1.0 => {
            Some((target_usage * share.map_or(1.0, |share| share.max(100.0) / share), target_usage))
        }
        PodState::Unmeasured | PodState::Unready if first > 1.0 => Some((0.0, target_usage)),
        _ => None,
    }));
    let second = ratio(sums(&counted));
    let replicas = round_up(second * count(counted.len()));
    let is_reversed = first < 1.0 && second > 1.0 || first > 1.0 && second < 1.0;
    let contradicts = second < 1.0 && replicas > current || second > 1.0 && replicas < current;
    let stays = is_within_tolerance(second) || is_reversed || contradicts && counted.len() > measured;
    Ok(Calculation { replicas: if stays { current } else { replicas }, current: value })
}

impl Source<'_> {
    fn calculate(&self, target: &MetricTarget, pods: &Pods<'_>, current: i32) -> Result<Calculation, Failure> {
        let share = target.average_utilization.map(f64::from);
        let rows = pods.all.iter().map(|(pod, measured)| {
            let used = measured.and_then(|measured| self.used(measured));
            let target_usage = match share {
                Some(share) => self.requested(pod).map(|request| request * share / 100.0),
                None => Ok(amount(target.average_value.as_ref()).unwrap_or_default()),
            };
            Sample {
                state: self.pod_state(pod, *measured, used, pods.now.wall),
                used: used.unwrap_or_default(),
                target_usage,
            }
        });
        replicas_for_samples(&rows.collect::<Vec<_>>(), share, current)
    }

    /// Returns the usage in base units (cores or bytes).
    fn used(&self, measured: &PodUsage) -> Option<f64> {
        let of = |container: &str| Some(measured.containers.get(container)?.get(self.resource)?.as_f64());
        match self.container {
            Some(container) => of(container),
            None => measured.containers.keys().map(|container| of(container)).sum(),
        }
    }

    /// Returns the pod's request for the resource. Fails unless every relevant container has one.
    fn requested(&self, pod: &Pod) -> Result<f64, Failure> {
        let spec = pod.spec.as_ref();
        let sidecars = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
        let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let mains = spec.map(|spec| spec.containers.iter()).into_iter().flatten();
        let counts = |container: &&Container| self.container.is_none_or(|name| container.name == name);
        let mut sum = 0.0;
        for container in sidecars.chain(mains).filter(counts) {
            let request = amounts(container.resources.as_ref().and_then(|r| r.requests.as_ref()));
            let request = request.get(self.resource).ok_or_else(|| {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let (resource, container) = (self.resource.to_owned(), container.name.clone());
                let message = format!("missing request for {resource} in container {container} of Pod {name}");
                Cause::RequestMissing { resource, container }.saying(message)
            })?;
            sum += request.as_f64();
        }
        Ok(sum)
    }

    fn pod_state(&self, pod: &Pod, measured: Option<&PodUsage>, used: Option<f64>, now: Wall) -> PodState {
        let status = pod.status.clone().unwrap_or_default();
        if status.phase.as_deref() == Some("Pending") {
            return PodState::Unready;
        }
        let Some(measured) = measured.filter(|_| used.is_some()) else { return PodState::Unmeasured };
        if self.resource != "cpu" {
            return PodState::Ready;
        }
        let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
        let Some((ready, start)) = ready.zip(status.start_time.as_ref().map(Wall::of)) else {
            return PodState::Unready;
        };
        let since = ready.last_transition_time.as_ref().map_or(Wall(0), Wall::of);
        let is_ready = ready.status == "True";
        let unready = if start + CPU_INITIALIZATION_PERIOD > now {
            // A window that overlaps startup does not measure load.
            !is_ready || measured.at < since + measured.window
        } else {
            !is_ready && start + INITIAL_READINESS_DELAY > since
        };
        if unready { PodState::Unready } else { PodState::Ready }
    }
}

/// Returns whether the usage `ratio` is within the tolerance of its target.
pub(super) fn is_within_tolerance(ratio: f64) -> bool {
    (ratio - 1.0).abs() <= TOLERANCE
}

/// Parses a target value. Returns `None` unless it is positive, since it is used as a divisor.
pub(super) fn amount(target: Option<&resource::Quantity>) -> Option<f64> {
    Some(Quantity::try_from(target?).ok()?.as_f64()).filter(|amount| *amount > 0.0)
}

/// Formats an amount as a quantity for the status.
pub(super) fn format_amount(amount: f64) -> String {
    Quantity::millis(truncate(amount * 1_000.0)).to_string()
}

fn count(of: usize) -> f64 {
    f64::from(u32::try_from(of).unwrap_or(u32::MAX))
}

/// Rounds up, ignoring floating-point error.
pub(super) fn round_up(replicas: f64) -> i32 {
    i32::try_from(truncate((replicas - 1e-9).ceil())).unwrap_or(i32::MAX)
}

#[allow(clippy::cast_possible_truncation, reason = "saturation is intended")]
fn truncate(number: f64) -> i64 {
    number as i64
}
