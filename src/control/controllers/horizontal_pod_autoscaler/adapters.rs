//! Custom and external metrics: builds adapter queries and computes replica counts from the responses.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, MetricTarget};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use skein_base::order::IntoMap as _;
use skein_object::adapter::{CUSTOM, EXTERNAL};
use skein_object::{Quantity, Selector, kinds};
use skein_state::store::Snapshot;

use super::target::{ScaleTarget, kind_of};
use super::usage::{Calculation, MetricError, Pods, Proposal, amount, format_amount, is_within_tolerance, round_up};

/// Characters that are percent-encoded in a name.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A query to a metrics adapter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricQuery {
    /// The API group that the adapter serves.
    pub group: &'static str,
    /// Path and query, after the version.
    pub path: String,
}

/// An adapter's values, each with the name of the object it describes (if any), or an error message.
pub type MetricResult = Result<Vec<(String, Quantity)>, String>;

/// A metric that an adapter serves.
pub(super) struct Metric<'a> {
    spec: &'a MetricSpec,
    id: &'a MetricIdentifier,
    metric_target: &'a MetricTarget,
    /// The metric's field name in spec and status: `pods`, `object` or `external`.
    part: &'static str,
    reason: &'static str,
}

impl<'a> Metric<'a> {
    /// Returns `None` for resource metrics, which nodes measure.
    pub fn of(spec: &'a MetricSpec) -> Option<Self> {
        let ((id, metric_target), part, reason) = match spec.type_.as_str() {
            "Pods" => (spec.pods.as_ref().map(|m| (&m.metric, &m.target))?, "pods", "FailedGetPodsMetric"),
            "Object" => (spec.object.as_ref().map(|m| (&m.metric, &m.target))?, "object", "FailedGetObjectMetric"),
            "External" => {
                (spec.external.as_ref().map(|m| (&m.metric, &m.target))?, "external", "FailedGetExternalMetric")
            }
            _ => return None,
        };
        Some(Self { spec, id, metric_target, part, reason })
    }

    /// Builds the same query as upstream's metrics clients.
    pub fn query(&self, view: &Snapshot, target: &ScaleTarget) -> Result<MetricQuery, String> {
        let series = self.id.selector.as_ref().map(Selector::of_typed).transpose().map_err(|e| e.to_string())?;
        let query = |selector: &Selector| utf8_percent_encode(&selector.to_string(), RESERVED).to_string();
        let (name, series) = (segment(&self.id.name)?, series.as_ref().map(query).unwrap_or_default());
        let (group, rest) = match (self.part, &self.spec.object) {
            ("external", _) => (EXTERNAL, format!("{name}?labelSelector={series}")),
            ("object", Some(object)) => {
                let about = match kind_of(view, &object.described_object)? {
                    kind if *kind == kinds::NAMESPACE => "metrics".to_owned(),
                    kind => format!("{kind}/{}", segment(&object.described_object.name)?),
                };
                (CUSTOM, format!("{about}/{name}?metricLabelSelector={series}"))
            }
            _ => (
                CUSTOM,
                format!("pods/*/{name}?labelSelector={}&metricLabelSelector={series}", query(&target.selector)),
            ),
        };
        Ok(MetricQuery { group, path: format!("namespaces/{}/{rest}", target.namespace()) })
    }

    /// Computes the replica count that this metric proposes, from the response to its query.
    pub fn propose(
        &self,
        view: &Snapshot,
        target: &ScaleTarget,
        pods: &Pods<'_>,
        responses: &BTreeMap<MetricQuery, MetricResult>,
    ) -> Result<Proposal, MetricError> {
        let name = format!("{} metric {}", self.part, self.id.name);
        let found = self.query(view, target).and_then(|metric_query| {
            let values = responses.get(&metric_query).ok_or("not fetched yet")?.as_ref()?;
            if values.is_empty() {
                return Err(format!("no metrics returned from {}", metric_query.group));
            }
            if self.part == "pods" {
                return pods.replicas_for_values(
                    &values.iter().map(|(pod, value)| (&**pod, value.as_f64())).into_map(),
                    self.metric_target,
                    target.spec_replicas,
                );
            }
            replicas_for_total(
                values.iter().map(|(_, value)| value.as_f64()).sum(),
                self.metric_target,
                [target.spec_replicas, target.status_replicas, pods.ready()],
            )
        });
        let Calculation { replicas, current } =
            found.map_err(|why| (self.reason, format!("unable to get {name}: {why}").into()))?;
        let mut status: Value = json!({"type": self.spec.type_, self.part: {"metric": self.id, "current": current}});
        if let Some(object) = &self.spec.object {
            status[self.part]["describedObject"] = json!(object.described_object);
        }
        Ok(Proposal { replicas, name, status })
    }
}

/// Validates and escapes a user-supplied name as a path segment. Escaping alone is not enough: an adapter may decode
/// before splitting at slashes, and then read another namespace.
fn segment(name: &str) -> Result<String, String> {
    match skein_object::validation::names::path_segment(name).pop() {
        Some(fault) => Err(format!("{name:?} {fault}")),
        None => Ok(utf8_percent_encode(name, RESERVED).to_string()),
    }
}

/// Computes replicas from one value for the whole workload, given its desired, existing and ready replica counts.
fn replicas_for_total(
    sum: f64,
    metric_target: &MetricTarget,
    [wanted, existing, ready]: [i32; 3],
) -> Result<Calculation, String> {
    if let Some(each) = amount(metric_target.average_value.as_ref()) {
        let average = sum / f64::from(existing.max(1));
        let replicas = if existing > 0 && is_within_tolerance(average / each) { wanted } else { round_up(sum / each) };
        return Ok(Calculation { replicas, current: json!({"averageValue": format_amount(average)}) });
    }
    let ratio = sum
        / amount(metric_target.value.as_ref()).ok_or("neither a value target nor an average value target was set")?;
    // No pod is ready while the first one starts, which must not scale the workload to zero.
    let replicas =
        if wanted > 0 && is_within_tolerance(ratio) { wanted } else { round_up(ratio * f64::from(ready.max(1))) };
    Ok(Calculation { replicas, current: json!({"value": format_amount(sum)}) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_and_average_value_targets_scale_from_and_to_zero() {
        for (sum, metric_target, counts, expected) in [
            (45.0, "averageValue", [2, 2, 2], 5),
            (21.0, "averageValue", [2, 2, 2], 2),
            (0.0, "averageValue", [2, 2, 2], 0),
            (10.0, "averageValue", [0, 0, 0], 1),
            (20.0, "value", [3, 3, 2], 4),
            (10.5, "value", [3, 3, 3], 3),
            (10.0, "value", [0, 0, 0], 1),
            (5.0, "value", [1, 1, 0], 1),
        ] {
            let target = serde_json::from_value(json!({"type": "", metric_target: "10"})).unwrap();
            assert_eq!(
                replicas_for_total(sum, &target, counts).unwrap().replicas,
                expected,
                "{sum} {metric_target} {counts:?}"
            );
        }
    }

    #[test]
    fn name_stays_one_path_segment() {
        assert_eq!(segment("queue|length?x").unwrap(), "queue%7Clength%3Fx");
        assert!(segment("../other").is_err() && segment("..").is_err());
    }
}
