//! Disruption controller: counts the pods of a PodDisruptionBudget and reports how many may be evicted.
//!
//! Evictions recorded in the ledger (`object::disruption`) count as done. The status lists them in `disruptedPods`, so
//! readers know which ones its numbers include. As upstream, an entry that a client adds there counts too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudgetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Deserialize;
use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_object::disruption::{self, Ledger};
use skein_object::{Key, Selector, kinds};
use skein_state::store::{Change, Entry, Precondition, Snapshot, WatchEvent};

use super::{Plan, pod};

const ALLOWED: &str = "DisruptionAllowed";

/// Updates the status of the budget at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(spec) = spec_of(entry) else { return Plan::default() };
    // A missing selector selects nothing; an empty one selects everything.
    let selector = spec.selector.as_ref().and_then(|selector| Selector::of_typed(selector).ok());
    let selector = selector.unwrap_or_else(Selector::nothing);
    let pods = view.selected(&kinds::POD, Some(&key.namespace), &selector);
    let old = entry.value();
    let mut disrupted = listed_disruptions(&old["status"], &pods, now);
    let lease = view.get(&disruption::key(key)).map(|lease| lease.value());
    disrupted.extend(lease.map(|lease| disruption::entries(&lease, now.wall)).unwrap_or_default());

    let mut plan = Plan::default();
    for left in disrupted.values().filter_map(|at| disruption::remaining_micros(at, now.wall)) {
        plan.requeue_after(Duration::from_micros(left));
    }
    let mut status = counts(&old, expected_and_desired(view, &spec, &pods), healthy(&pods, &disrupted), now);
    status["observedGeneration"] = old["metadata"]["generation"].clone();
    match status.as_object_mut() {
        Some(status) if disrupted.is_empty() => drop(status.remove("disruptedPods")),
        _ => status["disruptedPods"] = json!(disrupted),
    }
    if status != old["status"] {
        plan.changes.push(Change::Status { key: key.clone(), status, when: Precondition::same(entry) });
    }
    plan
}

/// Reads only a budget's spec, so that no status of a client's can keep it from being corrected.
fn spec_of(budget: &Entry) -> Option<PodDisruptionBudgetSpec> {
    #[derive(Deserialize)]
    struct Budget {
        spec: Option<PodDisruptionBudgetSpec>,
    }
    Some(budget.typed::<Budget>()?.spec.unwrap_or_default())
}

/// Returns the unexpired entries of `disruptedPods` whose pods still wait for their deletion.
fn listed_disruptions(status: &Value, pods: &[&Arc<Entry>], now: Now) -> Ledger {
    let listed = |pod: &&Arc<Entry>| {
        let at = status["disruptedPods"][&pod.key.name].as_str().filter(|_| !pod.terminating)?;
        disruption::remaining_micros(at, now.wall).map(|_| (pod.key.name.clone(), at.to_owned()))
    };
    pods.iter().filter_map(listed).into_map()
}

fn healthy(pods: &[&Arc<Entry>], disrupted: &Ledger) -> i32 {
    let is_healthy = |pod: &&&Arc<Entry>| {
        let counts = !pod.terminating && !pod.is_finished() && !disrupted.contains_key(&pod.key.name);
        counts && pod.typed::<Pod>().is_some_and(|pod| pod::ready_since(&pod).is_some())
    };
    number(pods.iter().filter(is_healthy).count())
}

/// Builds the counts and conditions of a status. If the expected number of pods is unknown, no disruption is allowed.
fn counts(budget: &Value, wanted: Result<(i32, i32), String>, healthy: i32, now: Now) -> Value {
    match wanted {
        Ok((expected, desired)) => {
            let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
            let (value, reason) = if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
            json!({"currentHealthy": healthy, "desiredHealthy": desired, "expectedPods": expected,
                "disruptionsAllowed": allowed, "conditions": conditions(budget, value, reason, "", now)})
        }
        Err(why) => {
            let mut status = budget["status"].clone();
            status["disruptionsAllowed"] = 0.into();
            status["conditions"] = conditions(budget, "False", "SyncFailed", &why, now);
            status
        }
    }
}

/// Returns the budgets that select the pod, before or after the event.
pub fn budgets_of_pod(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    event.old.iter().chain(&event.new).flat_map(|pod| budgets_selecting(view, pod)).collect()
}

/// Returns the budget whose ledger changed.
pub fn budgets_of_ledger(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let key = event.key();
    if !disruption::is_ledger(key) {
        return Vec::new();
    }
    let budgets = view.list(&kinds::POD_DISRUPTION_BUDGET, Some(&key.namespace)).map(|budget| &budget.key);
    budgets.filter(|budget| disruption::key(budget) == *key).cloned().collect()
}

/// Returns the budgets that select the pods of a workload whose scale changed.
pub fn budgets_of_scaled(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let Some(scaled) = event.new.as_ref().or(event.old.as_ref()) else { return Vec::new() };
    let size = |side: &Option<Arc<Entry>>| side.as_ref().map(|scaled| replicas(scaled));
    // The sizes take two parses, on every change of a workload's status.
    let has_budgets = || view.list(&kinds::POD_DISRUPTION_BUDGET, None).next().is_some();
    if !scaled.key.kind.has(kinds::Subresource::Scale) || !has_budgets() || size(&event.old) == size(&event.new) {
        return Vec::new();
    }
    let below = view.owned_by(scaled.uid).map(|entry| entry.uid);
    let pods = below.chain([scaled.uid]).flat_map(|owner| view.controlled_by(owner, &kinds::POD));
    pods.flat_map(|pod| budgets_selecting(view, pod)).collect()
}

fn budgets_selecting(view: &Snapshot, pod: &Entry) -> Vec<Key> {
    let selects = |budget: &&Arc<Entry>| {
        let selector = spec_of(budget).and_then(|spec| spec.selector);
        selector.is_some_and(|s| Selector::of_typed(&s).is_ok_and(|s| s.matches(&pod.labels)))
    };
    let budgets = view.selecting(&kinds::POD_DISRUPTION_BUDGET, &pod.key.namespace, &pod.labels).into_iter();
    budgets.filter(selects).map(|budget| budget.key.clone()).collect()
}

/// Returns `spec.replicas`.
fn replicas(scaled: &Entry) -> Option<i64> {
    #[derive(Deserialize)]
    struct Scaled {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        replicas: Option<i64>,
    }
    scaled.typed::<Scaled>()?.spec.replicas
}

/// Returns the budget's `expectedPods` and `desiredHealthy`.
fn expected_and_desired(
    view: &Snapshot,
    spec: &PodDisruptionBudgetSpec,
    pods: &[&Arc<Entry>],
) -> Result<(i32, i32), String> {
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max_unavailable), _) => {
            let expected = scale(view, pods)?;
            Ok((expected, (expected - int_or_percent(max_unavailable, expected)).max(0)))
        }
        (None, Some(IntOrString::Int(min_available))) => Ok((number(pods.len()), *min_available)),
        (None, Some(min_available)) => {
            let expected = scale(view, pods)?;
            Ok((expected, int_or_percent(min_available, expected)))
        }
        (None, None) => Ok((number(pods.len()), 0)),
    }
}

/// Returns the sum of `spec.replicas` over the controllers of `pods`.
fn scale(view: &Snapshot, pods: &[&Arc<Entry>]) -> Result<i32, String> {
    let mut scales: BTreeMap<Uid, i32> = BTreeMap::new();
    for owner in pods.iter().filter_map(|pod| view.by_uid(pod.controller?)) {
        let above = owner.controller.and_then(|uid| view.by_uid(uid));
        let owner = above.filter(|above| *above.key.kind == kinds::DEPLOYMENT).unwrap_or(owner);
        if scales.contains_key(&owner.uid) {
            continue;
        }
        let kind = owner.key.kind;
        if !kind.has(kinds::Subresource::Scale) {
            return Err(format!("{kind} {:?} does not implement the scale subresource", owner.key.name));
        }
        let replicas = owner.value()["spec"]["replicas"].as_i64().unwrap_or(1);
        scales.insert(owner.uid, i32::try_from(replicas).unwrap_or(i32::MAX));
    }
    Ok(scales.values().fold(0, |sum, scale| sum.saturating_add(*scale)))
}

/// Resolves a number or a percentage of `total`, rounded up.
fn int_or_percent(amount: &IntOrString, total: i32) -> i32 {
    match amount {
        IntOrString::Int(number) => *number,
        IntOrString::String(text) => {
            let percent = text.strip_suffix('%').and_then(|n| n.parse::<i64>().ok()).unwrap_or(0);
            i32::try_from((percent * i64::from(total) + 99) / 100).unwrap_or(i32::MAX)
        }
    }
}

/// Returns the budget's conditions with `DisruptionAllowed` set, keeping its transition time if its status is unchanged.
fn conditions(budget: &Value, value: &str, reason: &str, message: &str, now: Now) -> Value {
    let mut all = budget["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let before = all.iter_mut().find(|c| c["type"] == ALLOWED);
    let since = before.as_ref().filter(|c| c["status"] == value).map(|c| c["lastTransitionTime"].clone());
    let allowed = json!({"type": ALLOWED, "status": value, "reason": reason, "message": message,
        "observedGeneration": budget["metadata"]["generation"],
        "lastTransitionTime": since.unwrap_or_else(|| now.wall.to_string().into())});
    match before {
        Some(before) => *before = allowed,
        None => all.push(allowed),
    }
    all.into()
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
