//! Waits until services have started or are healthy, and fails as soon as one cannot.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use serde_json::Value;

use skein_app::symptoms::{Ending, Exit, Symptom, has_completed};
use skein_compose::Project;
use skein_compose::load::units;
use skein_compose::model::Model;
use skein_object::cause::scheduler;
use skein_object::container_options::docker::Behaviour;
use skein_object::keys;
use skein_object::text::{count, printable, quote, string};
use skein_object::typed::{Condition, Object, Pod, Service, Workload};
use skein_update_policy::rollback::UPDATE_BLOCKED;

use super::namespace::Namespace;
use super::objects::SERVICE;
use super::snapshot::{Container, Snapshot, is_observed};
use super::watch::Watch;
use super::{objects, refusals, report};

/// Minimum time between two lists of the scheduler's Events.
const EVENTS_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a fault must last if it can also be a race between controllers.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The time for which a container without a health check must run. A watch also sees the start of one that exits at once.
const MIN_RUNNING_TIME: Duration = Duration::from_millis(500);

/// The time for which a pod may be unschedulable because of its claims.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// The time that a container gets to pass its image's health check, whose settings only the node knows.
const IMAGE_HEALTH_TIMEOUT: Duration = Duration::from_secs(600);

/// The time for which the API may be unreachable.
pub const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time after which the reason of a wait is printed.
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);

/// The state that a service has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// Its containers have started once.
    Started,
    /// Its containers run and pass their health checks, or have exited with 0.
    Healthy,
    /// Its containers have exited with 0.
    Completed,
}

/// A service to wait for.
pub struct Awaited {
    /// The service's name.
    pub service: String,
    /// The state that it has to reach.
    pub goal: Goal,
    /// The `start_period` of its health check.
    pub start_period: Duration,
}

/// The state of a service, measured against its goal.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It has reached the goal, in this state.
    Done(&'static str),
    /// It is on its way.
    Pending(String),
    /// It has failed if this lasts for the given time.
    Failing(String, Duration),
    /// As `Failing`, since a container has exited. Its logs may say why.
    Exited(String, Duration),
}

/// Returns the goals of `services`: at least `goal`, and more if another of them depends on it.
pub fn goals(project: Option<&Project>, services: &[String], goal: Goal) -> Vec<Awaited> {
    let model = project.map_or(Model::of(&Value::Null), Project::view);
    let awaited = |service: &String| {
        let dependents = model.services().iter().filter(|(name, _)| services.iter().any(|it| it == name));
        let entries = dependents.filter_map(|(_, spec)| spec.depends_on().get(service));
        let required = entries.filter(|entry| entry.required() != Some(false));
        let goals = required.map(|entry| match entry.condition() {
            "service_healthy" => Goal::Healthy,
            "service_completed_successfully" => Goal::Completed,
            _ => Goal::Started,
        });
        let start_period = units::duration(string(model.service(service).healthcheck().start_period()));
        Awaited {
            service: service.clone(),
            goal: goals.fold(goal, Goal::max),
            start_period: start_period.unwrap_or_default(),
        }
    };
    services.iter().map(awaited).collect()
}

/// Waits until all services have reached their goals. A service that has no workload is skipped.
///
/// # Errors
/// Fails with the reason if one cannot, or if `timeout` passes.
pub async fn until(namespace: &Namespace<'_>, awaited: &[Awaited], timeout: Option<Duration>) -> anyhow::Result<()> {
    let (start, mut history, mut reached) = (Instant::now(), History::default(), Duration::ZERO);
    let mut watch = Watch::new(namespace, &Snapshot::KINDS);
    let (mut events, mut events_due) = (Vec::new(), Duration::ZERO);
    loop {
        let open = match watch.read().await.map(Snapshot::of) {
            Ok(snapshot) => {
                reached = start.elapsed();
                if reached >= events_due
                    && let Some(listed) = snapshot.scheduling_events(namespace).await
                {
                    (events, events_due) = (listed, reached + EVENTS_INTERVAL);
                    history.refusals = refusals::ask(namespace, &snapshot).await;
                }
                history.review(namespace, &Snapshot { events: events.clone(), ..snapshot }, awaited, reached)?
            }
            Err(error) if start.elapsed() > reached + OUTAGE_TIMEOUT => return Err(error),
            Err(error) => vec![format!("{error:#}")],
        };
        match timeout {
            _ if open.is_empty() => return Ok(()),
            Some(timeout) if start.elapsed() >= timeout => {
                bail!("timed out after {} s: {}", timeout.as_secs(), printable(&open.join("; ")))
            }
            _ => watch.changed().await,
        }
    }
}

/// Waits until the published ports of `services` have addresses. If one gets none, that is an error for
/// [`Goal::Healthy`], and otherwise a warning.
///
/// # Errors
/// Fails with the cluster's reason, such as a port that a node's own program has.
pub async fn for_ports(namespace: &Namespace<'_>, services: &[String], goal: Goal) -> anyhow::Result<()> {
    let (start, workloads) = (Instant::now(), namespace.list(&objects::WORKLOADS).await?);
    let is_selected = |object: &Value| {
        workloads.iter().any(|workload| objects::belongs_to(object, workload) && objects::runs_any(workload, services))
    };
    let mut watch = Watch::new(namespace, &[SERVICE]);
    loop {
        let mut open = watch.read().await?;
        let is_open =
            |it: Service<'_>| it.spec().kind() == "LoadBalancer" && it.status().load_balancer().ingress().is_empty();
        open.retain(|it| is_open(Service::of(it)));
        let Some(service) = open.iter().find(|service| is_selected(service)) else { return Ok(()) };
        if start.elapsed() > 2 * SETTLE_TIME {
            let reason = Object::of(service).condition(keys::LOAD_BALANCER).map(Condition::message);
            let text =
                format!("{} is not published: {}", objects::title(service), reason.unwrap_or("it has no address"));
            ensure!(goal == Goal::Started, "{}", printable(&text));
            report::warn(&text);
            return Ok(());
        }
        watch.changed().await;
    }
}

/// The news about the awaited services.
#[derive(Default)]
struct History {
    /// The latest state of each: its text, the time when it began, and whether it has been printed.
    states: BTreeMap<String, (String, Duration, bool)>,
    /// The server's words on the workloads that fit on no node, by uid.
    refusals: BTreeMap<String, String>,
}

impl History {
    /// Prints the news, and returns a sentence for each service that has not reached its goal.
    fn review(
        &mut self,
        namespace: &Namespace<'_>,
        snapshot: &Snapshot,
        awaited: &[Awaited],
        now: Duration,
    ) -> anyhow::Result<Vec<String>> {
        let mut open = Vec::new();
        for awaited @ Awaited { service, .. } in awaited {
            let Some(&workload) = snapshot.workloads_of(std::slice::from_ref(service)).first() else { continue };
            let verdict = judge(snapshot, workload, awaited);
            let has_logs = matches!(verdict, Verdict::Exited(..));
            match verdict {
                Verdict::Done(state @ "running") => {
                    if self.observe(service, state, now, MIN_RUNNING_TIME) < MIN_RUNNING_TIME {
                        open.push(format!("service {service:?} has only just started"));
                    }
                }
                Verdict::Done(state) => drop(self.observe(service, state, now, Duration::ZERO)),
                Verdict::Pending(reason) => {
                    self.observe(service, &reason, now, EXPLAIN_AFTER);
                    open.push(format!("service {service:?} {reason}"));
                }
                Verdict::Failing(reason, limit) | Verdict::Exited(reason, limit) => {
                    let age =
                        self.observe(service, &reason, now, limit.saturating_add(EXPLAIN_AFTER).min(CLAIM_TIMEOUT));
                    let refusal = self.refusals.get(objects::uid(workload));
                    let reason =
                        refusal.filter(|_| !has_logs && refusals::is_refused(snapshot, workload)).unwrap_or(&reason);
                    if age >= limit {
                        return Err(failure(namespace, workload, service, reason, has_logs));
                    }
                    open.push(format!("service {service:?} {reason}"));
                }
            }
        }
        crate::board::redraw();
        Ok(open)
    }

    /// Records a state, prints it once it is older than `print_after`, and returns its age.
    fn observe(&mut self, service: &str, state: &str, now: Duration, print_after: Duration) -> Duration {
        let (known, since, printed) = self.states.entry(service.to_owned()).or_default();
        if known != state {
            (*known, *since, *printed) = (state.to_owned(), now, false);
        }
        let age = now.saturating_sub(*since);
        if !*printed && age >= print_after {
            report::state(&[service.to_owned()], state);
            *printed = true;
        }
        age
    }
}

fn failure(namespace: &Namespace<'_>, workload: &Value, service: &str, reason: &str, has_logs: bool) -> anyhow::Error {
    let logs = format!("agent compose -p {} logs {}", quote(&namespace.project), quote(service));
    let why = format!("agent why {} -n {}", objects::title(workload), namespace.name);
    let command = if has_logs { logs } else { why };
    anyhow!("service {service:?} {}; see `{command}`", printable(reason))
}

/// Judges one service of a workload.
pub fn judge(snapshot: &Snapshot, workload: &Value, awaited: &Awaited) -> Verdict {
    let mut containers = snapshot.containers(workload);
    containers.retain(|container| container.service == awaited.service);
    let is_job = objects::kind(workload) == "Job";
    let old: Vec<_> = containers.extract_if(.., |container| !snapshot.is_current(container.pod, workload)).collect();
    if is_job {
        return judge_job(workload, containers.last(), awaited);
    }
    if objects::is_asleep(workload) {
        return Verdict::Done("asleep");
    }
    if let Some(verdict) = judge_under_load(workload, &containers, &old, awaited) {
        return verdict;
    }
    let wanted =
        Workload::of(workload).spec().replicas().or(Workload::of(workload).status().desired_number_scheduled());
    let mut verdicts: Vec<_> = containers.iter().map(|container| judge_container(container, awaited)).collect();
    if let Some(refusal) = true_condition(workload, "ReplicaFailure") {
        verdicts.push(Verdict::Failing(format!("cannot get a pod: {}", refusal.message()), SETTLE_TIME));
    } else if (containers.len() as u64) < wanted.unwrap_or_default() || !is_observed(workload) {
        verdicts.push(match true_condition(workload, UPDATE_BLOCKED) {
            Some(it) => Verdict::Failing(format!("is not updated. {}", it.message()), 2 * SETTLE_TIME),
            None => judge_shortfall(&containers, &old),
        });
    }
    let severity = |verdict: &Verdict| match verdict {
        Verdict::Done(_) => (0, Duration::ZERO),
        Verdict::Pending(_) => (1, Duration::ZERO),
        Verdict::Failing(_, limit) | Verdict::Exited(_, limit) => (2, Duration::MAX - *limit),
    };
    verdicts.into_iter().max_by_key(severity).unwrap_or(Verdict::Done("has no replicas"))
}

/// Calls a service that scales on load done once its least number of replicas is, and no old one is left. Those that
/// the load has added may be starting, or may find no room.
fn judge_under_load(
    workload: &Value,
    current: &[Container<'_>],
    old: &[Container<'_>],
    awaited: &Awaited,
) -> Option<Verdict> {
    let least = usize::try_from(*Workload::of(workload).replica_range()?.start()).ok()?;
    let verdicts = Vec::from_iter(current.iter().map(|container| judge_container(container, awaited)));
    let has_exit = verdicts.iter().any(|it| matches!(it, Verdict::Exited(..)));
    let is_settled = !has_exit && is_observed(workload) && old.iter().all(|it| objects::is_deleting(it.pod));
    verdicts.into_iter().filter(|it| is_settled && matches!(it, Verdict::Done(_))).nth(least.checked_sub(1)?)
}

/// Explains why a workload has too few pods, given the containers of its `current` pods and of its other ones.
fn judge_shortfall(current: &[Container<'_>], old: &[Container<'_>]) -> Verdict {
    if let Some(Container { pod, .. }) = old.iter().find(|container| objects::is_lost(container.pod)) {
        let (node, namespace) =
            (Pod::of(pod).spec().node_name().unwrap_or_default(), Pod::of(pod).metadata().namespace());
        let remedy = format!("kubectl delete {} -n {namespace} --force", objects::title(pod));
        let reason = format!("waits for its pod on the lost node {node} to stop; if that is off, run `{remedy}`");
        return Verdict::Failing(reason, 2 * SETTLE_TIME);
    }
    // A rolling update stops no old container before a new one is ready.
    if old.iter().any(|it| it.is_running() && !objects::is_deleting(it.pod))
        && let Some(new) = current.iter().find(|it| it.is_running() && !it.status.ready())
    {
        return Verdict::Pending(format!("keeps its old containers while the new one {}", unreadiness(new)));
    }
    Verdict::Pending(match old.iter().filter(|container| container.is_running()).count() {
        0 => "waits for its pods".into(),
        running => format!("waits for {} to stop", count(running, "old container")),
    })
}

/// Says what a running container lacks to be ready.
fn unreadiness(container: &Container<'_>) -> String {
    let ports = behaviour(container).awaited_ports.remove(container.spec.name()).unwrap_or_default();
    if ports.is_empty() {
        return "does not pass its health check".into();
    }
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(" or ");
    format!("does not listen on port {ports}, or fails the health check of its image")
}

/// Describes an exit. The status does not say whether the node has caused it.
fn describe_exit(container: &Container<'_>, exit: &Exit<'_>) -> String {
    let is_supervised = behaviour(container).restart_unhealthy.is_some_and(|it| it.contains_key(container.spec.name()));
    let looks_stopped = matches!(exit.ending, Ending::Success | Ending::Killed);
    let cause = if is_supervised && looks_stopped { ", probably stopped for failing its health check" } else { "" };
    format!("exited {}{cause}", exit.describe())
}

fn behaviour(container: &Container<'_>) -> Behaviour {
    serde_json::from_value(objects::json_annotation(container.pod, keys::DOCKER)).unwrap_or_default()
}

fn true_condition<'a>(workload: &'a Value, kind: &str) -> Option<Condition<'a>> {
    Workload::of(workload).condition(kind).filter(|condition| condition.is_true())
}

fn judge_job(job: &Value, latest: Option<&Container<'_>>, awaited: &Awaited) -> Verdict {
    if true_condition(job, "Complete").is_some() {
        return Verdict::Done("completed");
    }
    let verdict = latest.map(|container| judge_container(container, awaited));
    match (verdict, true_condition(job, "Failed")) {
        (Some(verdict @ (Verdict::Failing(..) | Verdict::Exited(..))), Some(_)) => verdict,
        (Some(verdict @ Verdict::Done(_)), _) if awaited.goal == Goal::Started => verdict,
        (_, Some(failed)) => Verdict::Failing(format!("failed: {}", failed.message()), Duration::ZERO),
        // The Job may try again.
        (Some(Verdict::Exited(reason, _)), None) => Verdict::Pending(reason),
        (Some(verdict), None) => verdict,
        (None, None) => Verdict::Failing("cannot get a pod".into(), CLAIM_TIMEOUT),
    }
}

fn judge_container(container: &Container<'_>, awaited: &Awaited) -> Verdict {
    if let Some(verdict) = judge_start(container) {
        return verdict;
    }
    let exit = Exit::of(Pod::of(container.pod), container.status);
    let is_ready = container.status.ready();
    match awaited.goal {
        _ if container.has_exited() && has_completed(container.status) => Verdict::Done("completed"),
        Goal::Started => Verdict::Done("started"),
        _ if let Some(exit) = exit.filter(|_| !container.is_running()) => {
            let reason = describe_exit(container, &exit);
            // A service may exit once or twice while the ones that it calls are starting.
            let is_final = container.has_exited() || container.status.restart_count() >= 2;
            Verdict::Exited(reason, if is_final { Duration::ZERO } else { SETTLE_TIME })
        }
        Goal::Completed => Verdict::Pending("has not completed yet".into()),
        Goal::Healthy if container.spec.readiness_probe().is_none() && is_ready => Verdict::Done("running"),
        Goal::Healthy if is_ready => Verdict::Done("healthy"),
        Goal::Healthy => Verdict::Failing(unreadiness(container), health_timeout(container, awaited)),
    }
}

/// Judges a container that has not been able to start. Returns `None` if it has.
pub fn judge_start(container: &Container<'_>) -> Option<Verdict> {
    if let Some((message, reasons)) = container.unschedulable() {
        let limit = if reasons.contains(&scheduler::Reason::ClaimUnbound) { CLAIM_TIMEOUT } else { SETTLE_TIME };
        return Some(Verdict::Failing(format!("fits on no node: {message}"), limit));
    }
    if container.is_running() {
        return None;
    }
    let symptom = Symptom::of(Pod::of(container.pod), container.status);
    if matches!(symptom, Some(Symptom::Starting(_)))
        && let Some(verdict) = judge_hook(container)
    {
        return Some(verdict);
    }
    judge_symptom(symptom, container.spec.image())
}

/// Judges the `pre_start` hook that a container waits for.
fn judge_hook(container: &Container<'_>) -> Option<Verdict> {
    let (hook, symptom) = container.awaited_hook()?;
    let title = format!("the pre_start hook {}", hook.name());
    match symptom {
        Symptom::Unready => Some(Verdict::Pending(format!("waits for {title}"))),
        Symptom::Exited(exit) if exit.is_crash() && exit.ending != Ending::StartError => {
            Some(Verdict::Failing(format!("cannot start: {title} exited {}", exit.describe()), Duration::ZERO))
        }
        _ => {
            let spec = Pod::of(container.pod).spec().init_containers().find(|it| it.name() == hook.name());
            judge_symptom(Some(symptom), spec.map_or("", |it| it.image()))
        }
    }
}

/// Judges a container of `image` that does not run. Returns `None` if it has run.
fn judge_symptom(symptom: Option<Symptom<'_>>, image: &str) -> Option<Verdict> {
    let cannot_start = |message: &str, limit| Verdict::Failing(format!("cannot start: {message}"), limit);
    Some(match symptom {
        Some(Symptom::PullFailure(message)) => {
            Verdict::Failing(format!("cannot get its image {image:?}: {message}"), Duration::ZERO)
        }
        Some(Symptom::ConfigError(message) | Symptom::DependencyFailed(message)) => cannot_start(message, SETTLE_TIME),
        Some(Symptom::LacksImageVolumes(message)) => cannot_start(message, CLAIM_TIMEOUT),
        Some(Symptom::Exited(exit)) if exit.ending == Ending::StartError => cannot_start(exit.message, Duration::ZERO),
        Some(Symptom::Exited(_)) => return None,
        // A pod on a lost node may still claim to run.
        Some(Symptom::Starting("") | Symptom::Blocked("") | Symptom::Unready) | None => {
            Verdict::Pending("waits for its image, its volumes or its node".into())
        }
        Some(Symptom::Starting(message) | Symptom::Blocked(message)) => Verdict::Pending(format!("is {message}")),
    })
}

/// Returns the time after which Docker would call a container unhealthy.
fn health_timeout(container: &Container<'_>, awaited: &Awaited) -> Duration {
    let Some(probe) = container.spec.readiness_probe() else { return IMAGE_HEALTH_TIMEOUT };
    let number = |field: Option<i64>| field.map_or(1, i64::unsigned_abs);
    let seconds = number(probe.period_seconds()).saturating_mul(number(probe.failure_threshold()).saturating_add(1));
    awaited.start_period.saturating_add(Duration::from_secs(seconds)).saturating_add(SETTLE_TIME)
}
