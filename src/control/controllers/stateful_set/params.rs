//! A StatefulSet's spec, with defaults and percentages resolved.

use std::ops::Range;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The resolved parameters of a StatefulSet's spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSetParams {
    /// `metadata.generation`.
    pub generation: Option<i64>,
    /// `spec.replicas`.
    pub replicas: i32,
    /// The ordinals that should have a pod.
    pub ordinals: Range<u64>,
    /// Whether the pod management policy is OrderedReady rather than Parallel.
    pub ordered: bool,
    /// `spec.minReadySeconds`.
    pub min_ready: Duration,
    /// Whether the update strategy is RollingUpdate rather than OnDelete.
    pub rolling: bool,
    /// The ordinal below which pods keep the older template.
    pub partition: u64,
    /// `maxUnavailable` in pods, if it is more than one.
    pub unavailable: Option<usize>,
    /// `spec.revisionHistoryLimit`.
    pub history: Option<usize>,
}

impl StatefulSetParams {
    /// Reads `spec`, using upstream's defaults for missing fields.
    pub fn of(generation: Option<i64>, spec: &StatefulSetSpec) -> Self {
        let count = |n: Option<i32>| n.and_then(|n| u64::try_from(n).ok());
        let replicas = count(spec.replicas.or(Some(1))).unwrap_or(0);
        let start = count(spec.ordinals.as_ref().and_then(|o| o.start)).unwrap_or(0);
        let strategy = spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|s| s.type_.as_deref()) != Some("OnDelete");
        let rolling_update = strategy.and_then(|s| s.rolling_update.as_ref()).filter(|_| rolling);
        Self {
            generation,
            replicas: i32::try_from(replicas).unwrap_or(i32::MAX),
            ordinals: start..start + replicas,
            ordered: spec.pod_management_policy.as_deref() != Some("Parallel"),
            min_ready: Duration::from_secs(count(spec.min_ready_seconds).unwrap_or(0)),
            rolling,
            partition: start + count(rolling_update.and_then(|f| f.partition)).unwrap_or(0),
            unavailable: rolling_update
                .and_then(|f| f.max_unavailable.as_ref())
                .map(|largest| int_or_percent(largest, replicas))
                // One is the default, which must keep a rollout strictly in order.
                .filter(|count| *count > 1),
            history: usize::try_from(spec.revision_history_limit.unwrap_or(10)).ok(),
        }
    }
}

/// Resolves a number or a percentage of `replicas`, rounded down. The result is at least 1 so that a rollout can
/// progress.
fn int_or_percent(value: &IntOrString, replicas: u64) -> usize {
    let share = match value {
        IntOrString::Int(n) => u64::try_from(*n).unwrap_or(0),
        IntOrString::String(text) => {
            let percent = text.strip_suffix('%').and_then(|n| n.parse::<u32>().ok()).unwrap_or(0);
            replicas.saturating_mul(percent.into()) / 100
        }
    };
    usize::try_from(share).unwrap_or(usize::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn params_of(spec: Value) -> StatefulSetParams {
        StatefulSetParams::of(Some(1), &serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn missing_fields_get_upstream_defaults() {
        let w = params_of(json!({}));
        assert_eq!((w.ordinals, w.ordered, w.rolling, w.partition), (0..1, true, true, 0));
        assert_eq!((w.min_ready, w.unavailable, w.history), (Duration::ZERO, None, Some(10)));
    }

    #[test]
    fn ordinals_and_the_partition_count_from_the_start() {
        let w = params_of(json!({"replicas": 3, "ordinals": {"start": 5},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}}));
        assert_eq!((w.ordinals, w.partition), (5..8, 7));
        let largest = params_of(json!({"replicas": i32::MAX, "ordinals": {"start": i32::MAX}}));
        assert_eq!(largest.ordinals.end, 2 * u64::from(i32::MAX.unsigned_abs()));
    }

    #[test]
    fn max_unavailable_is_at_least_one() {
        for (largest, replicas, expected) in
            [(json!(2), 5, 2), (json!("50%"), 5, 2), (json!("10%"), 5, 1), (json!(0), 5, 1)]
        {
            let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": largest}});
            let w = params_of(json!({"replicas": replicas, "updateStrategy": strategy}));
            assert_eq!(w.unavailable, (expected > 1).then_some(expected), "{largest} of {replicas}");
        }
    }
}
