//! Runs the real controllers on a sandbox, with the admission that the leader applies to their changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use skein_app::quorum::Authority;
use skein_base::time::{Mono, Now};
use skein_control::controllers::{self, Controller, MAX_DEPENDENTS_PER_PLAN};
use skein_object::cause::Failure;
use skein_object::pod_security::Rules;
use skein_object::typed::{Object, Workload};
use skein_object::{Key, kinds, write};
use skein_state::storage;
use skein_state::store::{Change, Rejected, Snapshot, WatchEvent};

use crate::what_if::sandbox::Sandbox;
use crate::what_if::scenario::ScenarioError;
use crate::what_if::server::ApiServer;

/// Maximum virtual time of a simulation.
const MAX_WAIT: Duration = Duration::from_secs(24 * 3_600);
/// Maximum total size of the pods that one reconcile may plan, in bytes.
const MAX_PLAN_BYTES: usize = 16 << 20;
/// Number of times in a row that a key may ask for a later reconcile without changing anything.
const MAX_IDLE_WAITS: u8 = 5;
/// The controllers that follow the calendar or the load, and not the scenario.
const SKIPPED: [Controller; 2] = [Controller::CronJob, Controller::HorizontalPodAutoscaler];

type Work = (Controller, Key);

/// The work queue of the controllers.
#[derive(Debug, Default)]
pub struct Controllers {
    /// The keys to reconcile. A Deployment sorts before its ReplicaSets, as the leader requires.
    due: BTreeSet<Work>,
    /// The keys that wait for a time.
    timers: BTreeMap<Work, Mono>,
    idle_waits: BTreeMap<Work, u8>,
    /// The first refused object of each key's last plan, and the reason.
    pub refused: BTreeMap<Work, (Key, Failure)>,
    /// Whether an object has released its quota since the last retry of refused plans.
    has_freed_quota: bool,
}

impl Controllers {
    /// Queues the keys that `event` concerns.
    pub fn notice(&mut self, event: &WatchEvent, view: &Snapshot) {
        let affected = controllers::affected(event, view).into_iter();
        self.due.extend(affected.filter(|(controller, _)| !SKIPPED.contains(controller)));
        let key = event.key();
        let is_limit = [&kinds::RESOURCE_QUOTA, &kinds::LIMIT_RANGE, &kinds::NAMESPACE].contains(&key.kind);
        let spec = |side: &Option<Arc<skein_state::store::Entry>>| {
            side.as_ref().map(|entry| (Object::of(&entry.value()).spec().clone(), Arc::clone(&entry.labels)))
        };
        if is_limit && event.old.is_some() && spec(&event.old) != spec(&event.new) {
            // The leader retries refused creations with a backoff, and so notices a raised limit.
            let namespace = if *key.kind == kinds::NAMESPACE { &key.name } else { &key.namespace };
            for (controller, kind) in [
                (Controller::ReplicaSet, &kinds::REPLICA_SET),
                (Controller::StatefulSet, &kinds::STATEFUL_SET),
                (Controller::DaemonSet, &kinds::DAEMON_SET),
                (Controller::Job, &kinds::JOB),
            ] {
                self.due.extend(view.list(kind, Some(namespace)).map(|set| (controller, set.key.clone())));
            }
        }
        self.has_freed_quota |= event.new.is_none();
    }

    /// Reconciles one key. Returns whether any was due.
    pub fn run(
        &mut self,
        sandbox: &mut Sandbox,
        server: &mut dyn ApiServer,
        authority: Authority,
    ) -> Result<bool, ScenarioError> {
        let Some(work) = self.due.pop_first() else { return Ok(false) };
        check_plan_size(sandbox.view(), &work)?;
        let reconcile = if authority == Authority::Leader {
            controllers::reconcile_without_advice
        } else {
            controllers::reconcile_as_caretaker
        };
        let plan = reconcile(work.0, sandbox.view(), &work.1, sandbox.now);
        let revision = sandbox.view().revision();
        self.refused.remove(&work);
        for change in plan.changes {
            let key = change.key().clone();
            // The pods of one plan come from one template.
            let is_doomed = matches!(change, Change::Create { .. })
                && self
                    .refused
                    .get(&work)
                    .is_some_and(|(first, _)| *first.kind == kinds::POD && first.kind == key.kind);
            if !is_doomed
                && !sandbox.is_full()
                && let Err(why) = apply(sandbox, server, work.0, change)
            {
                self.refused.entry(work.clone()).or_insert((key, why));
            }
        }
        let has_changed = sandbox.view().revision() != revision;
        self.set_timer(sandbox, &work, plan.requeue, has_changed);
        if has_changed {
            self.due.insert(work);
        }
        Ok(true)
    }

    /// Queues the refused plans again if they may succeed by now. Returns whether there are any.
    pub fn retry_refused(&mut self) -> bool {
        if std::mem::take(&mut self.has_freed_quota) {
            self.due.extend(self.refused.keys().cloned());
            return !self.refused.is_empty();
        }
        false
    }

    /// Advances the clock to the next timer. Returns whether there is one.
    pub fn advance_clock(&mut self, sandbox: &mut Sandbox) -> bool {
        let Some(next) = self.timers.values().min().copied() else { return false };
        let wait = next.since(sandbox.now.mono);
        sandbox.now = Now { mono: sandbox.now.mono + wait, wall: sandbox.now.wall + wait };
        self.due.extend(self.timers.extract_if(.., |_, at| *at <= next).map(|(work, _)| work));
        true
    }

    fn set_timer(&mut self, sandbox: &Sandbox, work: &Work, wait: Option<Duration>, has_changed: bool) {
        let has_fired = self.timers.remove(work).is_none();
        if has_changed {
            self.idle_waits.remove(work);
        }
        let Some(wait) = wait.filter(|wait| sandbox.now.mono.0.saturating_add(*wait) <= MAX_WAIT) else { return };
        let idle_waits = self.idle_waits.entry(work.clone()).or_default();
        *idle_waits = idle_waits.saturating_add((has_fired && !has_changed).into());
        if *idle_waits <= MAX_IDLE_WAITS && !reaches_deadline(sandbox, &work.1, wait) {
            self.timers.insert(work.clone(), sandbox.now.mono + wait);
        }
    }
}

/// Fails if a reconcile could take too much memory. It builds all its pods before the sandbox sees the first.
fn check_plan_size(view: &Snapshot, (controller, key): &Work) -> Result<(), ScenarioError> {
    let Some(owner) = view.get(key).filter(|owner| owner.json.len() * MAX_DEPENDENTS_PER_PLAN > MAX_PLAN_BYTES) else {
        return Ok(());
    };
    let object = owner.value();
    let spec = Workload::of(&object).spec();
    let number = |number: Option<u64>| usize::try_from(number?).ok();
    let pods = match controller {
        Controller::ReplicaSet | Controller::ReplicationController | Controller::StatefulSet => number(spec.replicas()),
        Controller::Job => number(spec.parallelism()),
        Controller::DaemonSet => Some(view.list(&kinds::NODE, None).count()),
        _ => None,
    };
    let bytes = pods.unwrap_or(0).min(MAX_DEPENDENTS_PER_PLAN) * spec.json().to_string().len();
    if bytes > MAX_PLAN_BYTES { Err(ScenarioError::TooLarge(MAX_PLAN_BYTES >> 20)) } else { Ok(()) }
}

/// Returns whether a Job or a rollout would time out after `wait`. Simulated pods neither finish nor take time to
/// start, so that would say nothing about the real ones.
fn reaches_deadline(sandbox: &Sandbox, key: &Key, wait: Duration) -> bool {
    if *key.kind != kinds::JOB {
        return *key.kind == kinds::DEPLOYMENT;
    }
    let job = sandbox.view().get(key).map(|job| job.value()).unwrap_or_default();
    let job = Workload::of(&job);
    let deadline = job.status().start_time().zip(job.spec().active_deadline_seconds());
    deadline.is_some_and(|(start, seconds)| (sandbox.now.wall + wait).since(start).as_secs() + 1 >= seconds)
}

/// Commits a controller's change. Fails with the reason if a user would see it in an Event.
fn apply(sandbox: &mut Sandbox, server: &mut dyn ApiServer, by: Controller, change: Change) -> Result<(), Failure> {
    let change = match change {
        Change::Create { key, object } => admit(sandbox.view(), server, by, key, object)?,
        other => other,
    };
    match sandbox.commit(change) {
        Ok(_) | Err(Rejected::NotFound { .. } | Rejected::Stale { .. }) => Ok(()),
        Err(rejected) => Err(rejected.to_string().into()),
    }
}

fn admit(
    view: &Snapshot,
    server: &mut dyn ApiServer,
    by: Controller,
    key: Key,
    object: Value,
) -> Result<Change, Failure> {
    let mut object = write::create_value(key.kind, &key.namespace, object).map_err(|error| error.to_string())?.object;
    let forbidden = |key: &Key, why: Failure| why.context(&format!("pods {:?} is forbidden", key.name));
    if *key.kind == kinds::POD {
        skein_node::classify(view, &mut object).map_err(|why| forbidden(&key, why))?;
    }
    storage::admit(view, key.kind, &mut object);
    let change = server.review(view, controllers::account(by), Change::Create { key, object })?;
    if let Change::Create { key, object } = &change
        && *key.kind == kinds::POD
    {
        let labels = |name: &str| Some(Arc::clone(&view.get(&Key::cluster(&kinds::NAMESPACE, name))?.labels));
        let verdict = Rules::of(&key.namespace, labels).check_pod(object, &Value::Null, server.data_dir());
        verdict.refused.map_or(Ok(()), |why| Err(forbidden(key, why)))?;
    }
    Ok(change)
}
