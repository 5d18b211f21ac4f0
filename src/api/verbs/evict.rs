//! The eviction subresource: deletes a pod if its disruption budget allows that.
//!
//! An eviction spends the budget by adding an entry to its ledger (`object::disruption`), a Lease that a quorum
//! decides. If two nodes evict concurrently, one of them sees the other's entry. Without a leader no budget can be
//! spent, but a pod without a budget is still deleted.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use skein_object::decode::{self, DecodeError, FieldValidation, Target};
use skein_object::disruption::{self, Disruption, Ledger};
use skein_object::{Key, Selector, kinds, schema};
use skein_state::store::{Change, Entry, Precondition, Rejected, Snapshot};

use crate::admission::dynamic::Action;
use crate::serving::clock::now;
use crate::serving::state::{Api, Call};
use crate::serving::status::{self, Status};
use crate::{serving::body, serving::respond};

use super::commit::{attempts, pause};
use super::delete;

const EVICTION: Action = Action { subresource: "eviction", group: "policy", kind: "Eviction" };

/// Message for a denied eviction.
const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// Evicts a pod.
///
/// # Errors
/// 404 if it does not exist, 429 if its budget allows no disruption now, 500 if it has several budgets, 503 without a
/// leader.
pub async fn evict(api: &Api, key: &Key, call: Call) -> Result<Response<Body>, Status> {
    let bytes = body::read(&call.head.headers, call.body).await?;
    let eviction = read(key, &bytes, &body::media_type(&call.head.headers))?;
    let dry_run = delete::Options::of(&eviction["deleteOptions"], &call.params)?.dry_run;
    let admitted = api.admit_action(EVICTION, key, &call.identity, dry_run, &eviction).await?;
    let mut options = delete::Options::of(&admitted.object["deleteOptions"], &call.params)?;
    options.dry_run = dry_run;
    let mut snapshots = api.handle.snapshots();
    for attempt in attempts() {
        let snapshot = snapshots.borrow_and_update().clone();
        let pod = snapshot.get(key).ok_or_else(|| Status::not_found(key))?;
        options.check_preconditions(pod)?;
        let spent = match budget(&snapshot, pod)? {
            Some(budget) if !may_bypass_budget(pod, budget) => {
                spend(api, &snapshot, pod, budget, options.dry_run).await
            }
            _ => Ok(()),
        };
        match spent {
            Ok(()) => {
                let marked = if options.dry_run { None } else { mark_disrupted(api, pod).await? };
                let options = marked.map_or_else(|| options.clone(), |marked| options.after(&marked));
                let (_, warnings) = delete::commit(api, key, &options, &call.identity).await?;
                let created = respond::with_type(StatusCode::CREATED, "application/json", status::created());
                return Ok(respond::warn(created, &[admitted.warnings, warnings].concat()));
            }
            // A concurrent eviction used this budget.
            Err(SpendError::Retry) => pause(&mut snapshots, attempt).await,
            Err(SpendError::Failed(status)) => return Err(status),
        }
    }
    Err(Status::modified(key))
}

/// Sets the pod's `DisruptionTarget` condition, which a Job's failure policy may match. Returns the updated pod.
async fn mark_disrupted(api: &Api, pod: &Entry) -> Result<Option<Arc<Entry>>, Status> {
    let Some(status) = Disruption::Eviction.updated_status(&pod.value(), now()) else { return Ok(None) };
    let change = Change::Status { key: pod.key.clone(), status, when: Precondition::same(pod) };
    Ok(Some(api.handle.commit(change, false).await?.entry))
}

fn read(key: &Key, bytes: &[u8], media: &str) -> Result<Value, Status> {
    let shape = schema::definition("io.k8s.api.policy.v1.Eviction").expect("the schema defines Eviction");
    let target = Target { group: "policy", version: "v1", kind: "Eviction", shape };
    let read = |target: Target| decode::decode(&target, bytes, media, FieldValidation::Ignore);
    // Upstream still takes `policy/v1beta1` here, which has the same fields.
    let read = read(target).or_else(|error| read(Target { version: "v1beta1", ..target }).map_err(|_| error));
    let mut eviction = read.map_err(|bad| match bad {
        DecodeError::Content(why) => Status::bad_request(why),
        DecodeError::MediaType(why) => Status::unsupported_media_type(why),
    })?;
    let named = |field: &str| eviction.object["metadata"][field].as_str().unwrap_or_default();
    if named("name") != key.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    if !["", key.namespace.as_str()].contains(&named("namespace")) {
        let why = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(why));
    }
    eviction.object["apiVersion"] = target.api_version().into();
    Ok(eviction.object)
}

/// Returns the budget that covers a pod, or `None` if there is none or the pod is not running.
fn budget<'a>(snapshot: &'a Snapshot, pod: &'a Entry) -> Result<Option<&'a Arc<Entry>>, Status> {
    let runs = !pod.terminating && !matches!(pod.phase.as_deref(), Some("Pending" | "Succeeded" | "Failed"));
    if !runs {
        return Ok(None);
    }
    let covers = |budget: &&Arc<Entry>| {
        // Only the selector is parsed, so that no status of a client's can hide the budget.
        let selector = serde_json::from_value::<LabelSelector>(budget.value()["spec"]["selector"].take()).ok();
        selector.is_some_and(|s| Selector::of_typed(&s).is_ok_and(|s| s.matches(&pod.labels)))
    };
    let candidates = snapshot.selecting(&kinds::POD_DISRUPTION_BUDGET, &pod.key.namespace, &pod.labels);
    let mut budgets = candidates.into_iter().filter(covers);
    let (first, second) = (budgets.next(), budgets.next());
    if second.is_some() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(Status::not_supported(why));
    }
    Ok(first)
}

/// Returns whether an unready pod may be evicted without spending the budget.
fn may_bypass_budget(pod: &Entry, budget: &Entry) -> bool {
    let conditions = pod.typed::<Pod>().and_then(|pod| pod.status?.conditions).unwrap_or_default();
    if conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True") {
        return false;
    }
    let budget = budget.value();
    let count = |name: &str| budget["status"][name].as_i64().unwrap_or_default();
    let enough = count("currentHealthy") >= count("desiredHealthy") && count("desiredHealthy") > 0;
    enough || budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
}

/// The reason why the budget could not be spent.
enum SpendError {
    /// The ledger changed concurrently. Retry.
    Retry,
    Failed(Status),
}

impl From<Rejected> for SpendError {
    fn from(rejected: Rejected) -> Self {
        match rejected {
            Rejected::Stale { .. } | Rejected::AlreadyExists { .. } => Self::Retry,
            other => Self::Failed(other.into()),
        }
    }
}

/// Adds the pod to the budget's ledger, if the budget allows a disruption.
async fn spend(api: &Api, snapshot: &Snapshot, pod: &Entry, budget: &Entry, dry_run: bool) -> Result<(), SpendError> {
    let at = disruption::key(&budget.key);
    let lease = snapshot.get(&at);
    let mut ledger = lease.map(|lease| disruption::entries(&lease.value(), now())).unwrap_or_default();
    let object = budget.value();
    if let Some(why) = denial_reason(&object, &ledger) {
        return Err(SpendError::Failed(Status::too_many_requests(REFUSED, "DisruptionBudget", why)));
    }
    ledger.insert(pod.key.name.clone(), now().to_string());
    let object = disruption::to_lease(&object, &at, lease.map(|lease| lease.value()), &ledger);
    let change = match lease {
        Some(lease) => Change::Update { key: at, object, when: Precondition::unchanged(lease) },
        None => Change::Create { key: at, object },
    };
    api.handle.commit(change, dry_run).await?;
    Ok(())
}

/// Returns the reason why a budget allows no disruption now, if any.
fn denial_reason(budget: &Value, ledger: &Ledger) -> Option<String> {
    let (name, status) = (budget["metadata"]["name"].as_str().unwrap_or_default(), &budget["status"]);
    let count = |name: &str| status[name].as_i64().unwrap_or_default();
    if count("observedGeneration") < budget["metadata"]["generation"].as_i64().unwrap_or(1) {
        return Some(format!("The disruption budget {name} is still being processed by the server."));
    }
    let unknown = disruption::unaccounted(status, ledger);
    if ledger.len() < disruption::MAX_LEDGER_ENTRIES
        && count("disruptionsAllowed") > i64::try_from(unknown).unwrap_or(i64::MAX)
    {
        return None;
    }
    let failed = status["conditions"].as_array().into_iter().flatten().find(|c| c["reason"] == "SyncFailed");
    Some(match failed.and_then(|condition| condition["message"].as_str()) {
        Some(why) => {
            format!("The disruption budget {name} does not allow evicting pods currently because it failed sync: {why}")
        }
        None => {
            let (needed, healthy) = (count("desiredHealthy"), count("currentHealthy"));
            format!("The disruption budget {name} needs {needed} healthy pods and has {healthy} currently")
        }
    })
}
