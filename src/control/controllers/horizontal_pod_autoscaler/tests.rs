//! Tests of the replica calculation, against upstream's expected results, and of scaling behavior.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscalerBehavior, MetricSpec};
use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_base::time::{Mono, Now, Wall};
use skein_object::fit::Resources;
use skein_object::kinds::{HORIZONTAL_POD_AUTOSCALER, POD};
use skein_object::{Key, Quantity};
use skein_state::store::Entry;

use super::behavior::ScaleHistory;
use super::status::StatusBuilder;
use super::usage::{Pods, propose};
use super::{CollectedMetrics, PodUsage};

fn at(seconds: u64) -> Now {
    let wall = Wall::from_secs(1_763_900_000 + i64::try_from(seconds).unwrap());
    Now { mono: Mono(Duration::from_secs(seconds)), wall }
}

/// Builds a pod that requests one core and 1Gi and started `age` seconds ago.
fn pod(n: usize, phase: &str, ready: bool, age: u64) -> Arc<Entry> {
    let start = at(10_000 - age).wall;
    let since = (start + Duration::from_secs(5)).to_string();
    let name = format!("web-{n}");
    let object = json!({
        "metadata": {"name": name, "namespace": "shop", "uid": Uid::derived(&[name.as_bytes()])},
        "spec": {"containers": [{"name": "web", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]},
        "status": {"phase": phase, "startTime": start.to_string(),
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }, "lastTransitionTime": since}]},
    });
    Arc::new(Entry::of(Key::new(&POD, "shop", name), Revision(1), &object))
}

fn measured(millis: &[i64]) -> CollectedMetrics {
    let use_of = |(n, millis): (usize, &i64)| {
        let used = Resources::from([
            ("cpu".to_owned(), Quantity::millis(*millis)),
            ("memory".to_owned(), Quantity::binary(*millis << 20)),
        ]);
        let containers = BTreeMap::from([("web".to_owned(), used)]);
        let measured = PodUsage { at: at(10_000).wall, window: Duration::from_secs(10), containers };
        (("shop".to_owned(), format!("web-{n}")), measured)
    };
    CollectedMetrics { pods: millis.iter().enumerate().map(use_of).collect(), ..CollectedMetrics::default() }
}

fn metric(name: &str, target: &Value) -> MetricSpec {
    serde_json::from_value(json!({"type": "Resource", "resource": {"name": name, "target": target}})).unwrap()
}

/// Computes replicas for `pods`, one letter each: `r`eady, `u`nready, `f`ailed, `p`ending, `h`ot (only just ready).
fn calculate(pods: &str, used: &[i64], metric: &MetricSpec, current: i32) -> Result<(i32, Value), String> {
    let pods = pods.chars().enumerate().map(|(n, letter)| match letter {
        'r' => pod(n, "Running", true, 3_600),
        'u' => pod(n, "Running", false, 3_600),
        'f' => pod(n, "Failed", false, 3_600),
        'p' => pod(n, "Pending", false, 3),
        _ => pod(n, "Running", true, 8),
    });
    let (pods, measured): (Vec<_>, _) = (pods.collect(), measured(used));
    let found =
        propose(metric, &Pods::of(pods.iter(), &measured, at(10_000)), current).map_err(|(_, why)| why.message)?;
    Ok((found.replicas, found.status["resource"]["current"].clone()))
}

/// Pods, their usage, `[target, current replicas, expected replicas, expected utilization]`, and a description.
type Case = (&'static str, &'static [i64], [i32; 4], &'static str);

#[test]
fn replica_counts_match_upstream() {
    const TABLE: &[Case] = &[
        ("rrr", &[300, 500, 700], [30, 3, 5, 50], "scale up"),
        ("urr", &[300, 500, 700], [30, 3, 4, 60], "an unready one counts as idle"),
        ("hrr", &[300, 500, 700], [30, 3, 4, 60], "so does one measured during startup"),
        ("ruu", &[400, 500, 700], [30, 3, 3, 40], "no scaling once unready pods are counted"),
        ("rrff", &[500, 700], [30, 2, 4, 60], "failed pods are ignored"),
        ("rrrrr", &[100, 300, 500, 250, 250], [50, 5, 3, 28], "fewer"),
        ("rr", &[1_000], [100, 2, 2, 100], "on target"),
        ("rr", &[1_900], [100, 2, 2, 190], "the other may be idle"),
        ("rr", &[600], [100, 2, 2, 60], "the other may be busy"),
        ("rrr", &[320, 300, 310], [30, 3, 3, 31], "within a tenth"),
    ];
    for (pods, used, [target, current, replicas, share], why) in TABLE {
        let metric = metric("cpu", &json!({"type": "Utilization", "averageUtilization": target}));
        let (found, current_value) = calculate(pods, used, &metric, *current).unwrap();
        assert_eq!((found, &current_value["averageUtilization"]), (*replicas, &json!(share)), "{why}");
    }
}

#[test]
fn average_value_target_scales() {
    let amount = metric("memory", &json!({"type": "AverageValue", "averageValue": "100Mi"}));
    let (replicas, current_value) = calculate("rr", &[200, 300], &amount, 2).unwrap();
    assert_eq!((replicas, &current_value), (5, &json!({"averageValue": "262144k"})));
    assert_eq!(calculate("hh", &[200, 300], &amount, 2).unwrap().0, 5, "memory used during startup counts");
}

#[test]
fn a_finished_pod_without_requests_is_ignored() {
    let object = json!({"metadata": {"name": "migrate", "namespace": "shop", "uid": Uid([7; 16])},
        "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Succeeded"}});
    let finished = Arc::new(Entry::of(Key::new(&POD, "shop", "migrate"), Revision(1), &object));
    let (pods, measured) = ([pod(0, "Running", true, 3_600), finished], measured(&[1_000]));
    let share = metric("cpu", &json!({"type": "Utilization", "averageUtilization": 50}));
    assert_eq!(propose(&share, &Pods::of(pods.iter(), &measured, at(10_000)), 1).unwrap().replicas, 2);
}

#[test]
fn missing_metrics_are_reported() {
    let share = |name| metric(name, &json!({"type": "Utilization", "averageUtilization": 50}));
    let table = [
        (
            "",
            share("cpu"),
            "failed to get cpu utilization: no pods returned by selector while calculating replica count",
        ),
        (
            "pp",
            share("cpu"),
            "failed to get cpu utilization: did not receive metrics for targeted pods (pods might be unready)",
        ),
        (
            "r",
            share("gpu"),
            "failed to get gpu utilization: did not receive metrics for targeted pods (pods might be unready)",
        ),
    ];
    for (pods, metric, why) in table {
        assert_eq!(calculate(pods, &[1], &metric, 1).unwrap_err(), why);
    }
}

fn scaler() -> Entry {
    let object = json!({"metadata": {"name": "web", "namespace": "shop", "uid": Uid([1; 16])}});
    Entry::of(Key::new(&HORIZONTAL_POD_AUTOSCALER, "shop", "web"), Revision(1), &object)
}

/// Feeds in recommendations at the given seconds and returns the replica count after each.
fn replicas_over_time(behavior: &Value, mut current: i32, bounds: (i32, i32), wanted: &[(u64, i32)]) -> Vec<i32> {
    let behavior: Option<HorizontalPodAutoscalerBehavior> = serde_json::from_value(behavior.clone()).unwrap();
    let (mut history, entry, mut all) = (ScaleHistory::default(), scaler(), Vec::new());
    for (second, wanted) in wanted {
        let now = at(*second);
        let next = history.normalize(
            now.mono,
            behavior.as_ref(),
            current,
            *wanted,
            bounds,
            &mut StatusBuilder::of(&entry, now),
        );
        if next != current {
            history.record_change(now.mono, i64::from(next - current));
        }
        current = next;
        all.push(next);
    }
    all
}

#[test]
fn default_behavior_scales_up_at_once_and_down_after_five_minutes() {
    let none = Value::Null;
    assert_eq!(replicas_over_time(&none, 1, (1, 100), &[(0, 50), (10, 50), (15, 50), (30, 50)]), [5, 5, 10, 20]);
    assert_eq!(replicas_over_time(&none, 2, (1, 3), &[(0, 50)]), [3]);
    let quiet = [(0, 10), (10, 2), (299, 2), (310, 2), (311, 2), (400, 2)];
    assert_eq!(replicas_over_time(&none, 10, (1, 100), &quiet), [10, 10, 10, 2, 2, 2]);
    assert_eq!(replicas_over_time(&none, 10, (3, 100), &[(0, 2), (400, 2)]), [10, 3]);
}

#[test]
fn behavior_limits_scaling_rate() {
    let slow = json!({
        "scaleUp": {"stabilizationWindowSeconds": 30, "selectPolicy": "Min",
            "policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}, {"type": "Percent", "value": 100, "periodSeconds": 60}]},
        "scaleDown": {"stabilizationWindowSeconds": 0, "policies": [{"type": "Percent", "value": 10, "periodSeconds": 60}]},
    });
    let moments = [(0, 20), (20, 20), (30, 20), (40, 20), (100, 20), (110, 1), (120, 1), (180, 1)];
    assert_eq!(replicas_over_time(&slow, 10, (1, 100), &moments), [10, 10, 12, 12, 14, 10, 10, 9]);
    let never = json!({"scaleDown": {"selectPolicy": "Disabled", "stabilizationWindowSeconds": 0}});
    assert_eq!(replicas_over_time(&never, 10, (1, 100), &[(0, 1), (400, 1)]), [10, 10]);
}
