//! A Deployment's spec, with defaults and percentages resolved.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{DeploymentSpec, RollingUpdateDeployment};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The value of `progressDeadlineSeconds` or `revisionHistoryLimit` that means "no limit" (`MaxInt32` upstream).
const NO_LIMIT: i32 = i32::MAX;

/// The resolved parameters of a Deployment's spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeploymentParams {
    /// `spec.replicas`.
    pub replicas: i32,
    /// Whether the strategy is RollingUpdate rather than Recreate.
    pub rolling: bool,
    /// `maxSurge` in pods; 0 for Recreate.
    pub surge: i32,
    /// `maxUnavailable` in pods, at most `replicas`; 0 for Recreate.
    pub unavailable: i32,
    /// `spec.minReadySeconds`.
    pub min_ready_seconds: i32,
    /// `spec.paused`.
    pub paused: bool,
    /// `spec.progressDeadlineSeconds`.
    pub deadline: Option<Duration>,
    /// `spec.revisionHistoryLimit`.
    pub history: Option<usize>,
}

impl DeploymentParams {
    /// Reads `spec`, using upstream's defaults for missing fields.
    pub fn of(spec: &DeploymentSpec) -> Self {
        let replicas = spec.replicas.unwrap_or(1).max(0);
        let strategy = spec.strategy.as_ref();
        let rolling = strategy.and_then(|s| s.type_.as_deref()) != Some("Recreate");
        let rolling_update = strategy.and_then(|s| s.rolling_update.as_ref());
        let (surge, unavailable) = if rolling { fenceposts(rolling_update, replicas) } else { (0, 0) };
        Self {
            replicas,
            rolling,
            surge,
            unavailable: unavailable.min(replicas),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            paused: spec.paused.unwrap_or(false),
            deadline: limit(spec.progress_deadline_seconds, 600).map(|s| Duration::from_secs(u64::from(s))),
            history: limit(spec.revision_history_limit, 10).and_then(|n| usize::try_from(n).ok()),
        }
    }

    /// Disables surge and allows at least one unavailable pod. For pods that must never run twice, a new pod can start
    /// only after an old one has stopped.
    pub fn disable_surge(&mut self) {
        if self.rolling {
            self.surge = 0;
            self.unavailable = self.unavailable.max(1).min(self.replicas);
        }
    }

    /// Returns the maximum number of pods at any time.
    pub fn max_pods(&self) -> i32 {
        self.replicas.saturating_add(self.surge)
    }

    /// Returns the minimum number of available pods.
    pub fn min_available(&self) -> i32 {
        self.replicas - self.unavailable
    }
}

fn limit(value: Option<i32>, default: u32) -> Option<u32> {
    match value {
        Some(NO_LIMIT) => None,
        Some(n) => u32::try_from(n).ok(),
        None => Some(default),
    }
}

/// Resolves `maxSurge` and `maxUnavailable` as upstream does: surge percentages round up and unavailable percentages
/// round down. If both are 0, `maxUnavailable` becomes 1 so that the rollout can progress.
fn fenceposts(rolling: Option<&RollingUpdateDeployment>, replicas: i32) -> (i32, i32) {
    let quarter = IntOrString::String("25%".to_owned());
    let surge = rolling.and_then(|r| r.max_surge.as_ref()).unwrap_or(&quarter);
    let unavailable = rolling.and_then(|r| r.max_unavailable.as_ref()).unwrap_or(&quarter);
    let (surge, unavailable) = (int_or_percent(surge, replicas, 99), int_or_percent(unavailable, replicas, 0));
    if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
}

/// Resolves a number or a percentage of `replicas`. `round` is added in hundredths before truncating: 0 rounds down and
/// 99 rounds up. Invalid values count as 0.
pub fn int_or_percent(value: &IntOrString, replicas: i32, round: i64) -> i32 {
    match value {
        IntOrString::Int(n) => (*n).max(0),
        IntOrString::String(text) => {
            let percent = text.strip_suffix('%').and_then(|n| n.parse::<u32>().ok()).unwrap_or(0);
            let share = (i64::from(percent) * i64::from(replicas) + round) / 100;
            i32::try_from(share).unwrap_or(i32::MAX)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn params_of(spec: &Value) -> DeploymentParams {
        let mut full = json!({"selector": {}, "template": {}});
        full.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        DeploymentParams::of(&serde_json::from_value(full).unwrap())
    }

    #[test]
    fn surge_rounds_up_and_unavailable_down() {
        let cases = [
            (4, json!("25%"), json!("25%"), (1, 1)),
            (3, json!("25%"), json!("25%"), (1, 0)),
            (10, json!("25%"), json!("25%"), (3, 2)),
            (1, json!("25%"), json!("25%"), (1, 0)),
            (5, json!(2), json!("50%"), (2, 2)),
            (5, json!("0%"), json!("10%"), (0, 1)),
            (5, json!(0), json!(0), (0, 1)),
            (3, json!("100%"), json!(7), (3, 3)),
            (0, json!("25%"), json!("25%"), (0, 0)),
        ];
        for (replicas, surge, unavailable, expected) in cases {
            let w = params_of(&json!({"replicas": replicas, "strategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}}));
            assert_eq!((w.surge, w.unavailable), expected, "{replicas} {surge} {unavailable}");
        }
    }

    #[test]
    fn recreate_has_no_surge_or_unavailable() {
        let w = params_of(&json!({"replicas": 4, "strategy": {"type": "Recreate"}}));
        assert_eq!((w.rolling, w.surge, w.unavailable), (false, 0, 0));
    }

    #[test]
    fn exactly_one_workload_has_no_surge() {
        for (replicas, unavailable) in [(0, 0), (1, 1), (10, 2)] {
            let mut w = params_of(&json!({"replicas": replicas}));
            w.disable_surge();
            assert_eq!((w.surge, w.unavailable), (0, unavailable), "{replicas}");
        }
        let mut w = params_of(&json!({"replicas": 4, "strategy": {"type": "Recreate"}}));
        w.disable_surge();
        assert_eq!((w.surge, w.unavailable), (0, 0));
    }

    #[test]
    fn missing_fields_get_upstream_defaults() {
        let w = params_of(&json!({}));
        assert_eq!((w.replicas, w.rolling, w.surge, w.unavailable), (1, true, 1, 0));
        assert_eq!((w.deadline, w.history), (Some(Duration::from_secs(600)), Some(10)));
        let w = params_of(&json!({"progressDeadlineSeconds": i32::MAX, "revisionHistoryLimit": 0}));
        assert_eq!((w.deadline, w.history), (None, Some(0)));
    }
}
