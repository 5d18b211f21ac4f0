//! Follows the updates of services that roll back. Their pods alone mislead: after a rollback they are healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_app::loss::Loss;
use skein_base::order::Order as _;
use skein_client::Client;
use skein_insight::rollback::Progress;
use skein_object::text::{self, printable};
use skein_update_policy::rollback::{Failure, Phase, Policy};

use super::namespace::Namespace;
use super::plan::{self, Action, Plan};
use super::snapshot::Snapshot;
use super::views::Version;
use super::wait::{self, Awaited, OUTAGE_TIMEOUT, SETTLE_TIME, Verdict};
use super::{held, lifecycle, objects, report};
use crate::rollback::{BLOCKED_TIMEOUT, POLL_INTERVAL, Subject, describe, loss_of_undo};
use crate::speech;

/// The time that the cluster gets to roll back a service which `up` would already call failed.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time that the old pods get to become ready after a rollback.
const RETURN_TIMEOUT: Duration = Duration::from_mins(2);
/// The time after which a blocked new workload counts as failed. Its condition cannot be that of a former spec.
const NEW_BLOCKED_TIMEOUT: Duration = Duration::from_secs(2);

/// The update of one workload.
pub struct Update<'a> {
    subject: Subject<'a>,
    /// The workload's services.
    pub services: Vec<String>,
    /// The workload's path in the API, if `up` creates it.
    created: Option<String>,
    /// The progress before `up` changed anything, or at the last rollback that it has reported.
    pub before: Progress,
    /// The writes that go if `up` takes back a new image.
    pub loss: Option<Loss>,
    /// Whether the data without a checkpoint has been named.
    has_warned: bool,
    /// The version that `up` has applied.
    applied: Option<String>,
    /// The present state, and the time since which it has lasted.
    state: (String, Instant),
}

/// Returns whether an object is a workload that has opted in to rollbacks.
pub fn rolls_back(object: &Value) -> bool {
    objects::is_workload(object) && objects::kind(object) != "Job" && matches!(Policy::of(object), Ok(Some(_)))
}

/// Returns whether a restart of `workload` may take its update back with the data, or wait for the verdict.
pub async fn is_unsettled(namespace: &Namespace<'_>, workload: &Value) -> bool {
    let is_open = |now: Progress| now.warning.is_some() || now.phase == Phase::Watching && now.blocked.is_some();
    rolls_back(workload) && progress(&subject(namespace, workload)).await.map_or(true, is_open)
}

/// Returns the acknowledged writes that a restart of `workload` gives up. Warns if it restores data that has none.
///
/// # Errors
/// Fails if the server cannot tell.
pub async fn loss_of_restart(namespace: &Namespace<'_>, workload: &Value) -> anyhow::Result<Option<Loss>> {
    let Some(template) = lifecycle::restarted_template(workload).filter(|_| rolls_back(workload)) else {
        return Ok(None);
    };
    let subject = subject(namespace, workload);
    let context = || format!("cannot tell whether a restart of {} gives up writes", subject.object);
    Ok(loss_of_undo(&subject.object, &progress(&subject).await.with_context(context)?, &template))
}

/// A server that is not Skein's rolls nothing back.
async fn progress(subject: &Subject<'_>) -> anyhow::Result<Progress> {
    if is_skein(subject.client).await? { subject.progress().await } else { Ok(Progress::default()) }
}

/// Whether the server is Skein's.
pub(super) async fn is_skein(client: &Client) -> anyhow::Result<bool> {
    Ok(Version::of(&client.get("/version").await?).git_version().contains("skein"))
}

fn subject<'a>(namespace: &'a Namespace<'_>, workload: &Value) -> Subject<'a> {
    Subject { client: namespace.client, object: objects::title(workload), namespace: &namespace.name }
}

/// Notes the state of the workloads of `plan` that roll back, before it is applied, and the writes that it gives up.
pub async fn survey<'a>(namespace: &'a Namespace<'_>, plan: &Plan<'_>) -> anyhow::Result<Vec<Update<'a>>> {
    let (client, mut updates) = (namespace.client, Vec::new());
    for step in &plan.steps {
        let existing = step.existing.filter(|_| step.action != Action::Replace);
        if !rolls_back(step.wanted) && !existing.is_some_and(rolls_back) {
            continue;
        }
        if updates.is_empty() && !is_skein(client).await? {
            break;
        }
        let subject = subject(namespace, step.wanted);
        let before = if existing.is_some() { subject.progress().await? } else { Progress::default() };
        let template = match step.action {
            Action::Recreate if before.warning.is_some() => plan::applied_template(namespace, step.wanted).await?,
            Action::Restart => existing.and_then(lifecycle::restarted_template),
            _ => None,
        };
        let loss = template.and_then(|it| loss_of_undo(&subject.object, &before, &it));
        updates.push(Update {
            subject,
            services: services(step.wanted),
            created: existing.is_none().then(|| objects::path(step.wanted)),
            before,
            loss,
            has_warned: false,
            applied: None,
            state: (String::new(), Instant::now()),
        });
    }
    Ok(updates)
}

/// Names the services that `plan` creates again, and that will not start the images which their names stand for.
pub(super) async fn report_held(namespace: &Namespace<'_>, plan: &Plan<'_>) -> anyhow::Result<()> {
    let created = Vec::from_iter(plan.steps.iter().filter(|step| step.existing.is_none() && rolls_back(step.wanted)));
    if created.is_empty() {
        return Ok(());
    }
    let records = held::records(namespace).await?;
    let kept = created.iter().filter(|step| held::is_held(&records, step.wanted));
    let kept = Vec::from_iter(kept.flat_map(|step| services(step.wanted)));
    if !kept.is_empty() {
        report::note(&held::describe(&kept));
    }
    Ok(())
}

/// Names the workloads among `doomed` whose update has no verdict yet. `claims` are those that stay.
pub async fn report_open(namespace: &Namespace<'_>, doomed: &[&Value], claims: &[&Value]) {
    for workload in doomed.iter().filter(|object| rolls_back(object)) {
        if claims.iter().any(|claim| objects::uses(workload, claim))
            && subject(namespace, workload).progress().await.is_ok_and(|now| now.phase == Phase::Watching)
        {
            let has_checkpoint = matches!(Policy::of(workload), Ok(Some(Policy { with_data: true, .. })));
            let kept = if has_checkpoint { "; its checkpoint is kept for the next `up`" } else { "" };
            let service = services(workload).join(", ");
            report::note(&format!("the update of service {service:?} is still watched or undecided{kept}"));
        }
    }
}

fn services(workload: &Value) -> Vec<String> {
    objects::members(workload).into_iter().map(|member| member.1).collect()
}

/// Waits until each new version has been ready for a moment or, with `to_the_end`, has passed its watch period.
///
/// # Errors
/// Fails if an update is rolled back or blocked, or if its pods are not ready within `timeout`.
pub async fn follow(
    namespace: &Namespace<'_>,
    updates: &mut [Update<'_>],
    goals: &[Awaited],
    to_the_end: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let (start, mut reached) = (Instant::now(), Instant::now());
    loop {
        let (is_late, mut is_done) = (timeout.is_some_and(|timeout| start.elapsed() >= timeout), true);
        let mut has_failed = false;
        for update in &mut *updates {
            let now = match update.read().await {
                Ok(now) => now,
                Err(error) if is_late || reached.elapsed() > OUTAGE_TIMEOUT => return Err(error),
                Err(_) => {
                    is_done = false;
                    continue;
                }
            };
            reached = Instant::now();
            if update.failure(&now).is_some() {
                has_failed = true;
                break;
            }
            update.warn_of_uncovered(&now);
            if !now.is_settled() {
                let age = update.observe(namespace, &now, goals).await?;
                ensure!(!is_late || now.is_on_trial(), "timed out: {} {}", update.subject.object, update.state.0);
                // Without a leader a new workload gets no record, and its pods start all the same.
                let is_unseen = update.created.is_some() && now.running.is_empty() && now.blocked.is_none();
                is_done &= now.is_on_trial() && (is_late || !to_the_end && age >= SETTLE_TIME)
                    || is_unseen && age >= SETTLE_TIME;
            }
        }
        if has_failed {
            let left = timeout.map_or(RETURN_TIMEOUT, |timeout| timeout.saturating_sub(start.elapsed()));
            bail!(await_old_versions(updates, left.min(RETURN_TIMEOUT)).await);
        }
        if is_done {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A failed update, and the last known progress of its workload.
struct Outcome {
    service: String,
    why: String,
    failure: Failure,
    now: Progress,
}

impl Outcome {
    fn is_returning(&self) -> bool {
        self.failure.not_reverted.is_none() && self.now.ready < self.now.replicas
    }
}

/// Prints each cause of a failure once, waits for the old pods, and returns the message that ends `up`.
async fn await_old_versions(updates: &mut [Update<'_>], timeout: Duration) -> String {
    let (start, mut outcomes, mut printed) = (Instant::now(), BTreeMap::new(), BTreeSet::new());
    loop {
        let mut is_open = false;
        for update in &mut *updates {
            let now = update.read().await.ok();
            is_open |= now.as_ref().is_none_or(|now| now.phase == Phase::Reverting);
            let Some((failure, now)) = now.and_then(|now| Some((update.failure(&now)?, now))) else { continue };
            report::failed(&update.services);
            let (service, why) = (update.services.join(", "), update.subject.why());
            outcomes.insert(update.subject.object.clone(), Outcome { service, why, failure, now });
        }
        // The members of a group share the cause, and the one at fault has the log.
        let mut by_log: Vec<_> = outcomes.iter().collect();
        by_log.order_by_key(|(_, it)| it.failure.log.is_empty());
        for (_, Outcome { failure, .. }) in by_log {
            if printed.insert(failure.cause.clone()) {
                let members = outcomes.iter().filter(|(_, it)| it.failure.cause == failure.cause);
                let members: Vec<_> = members.map(|(object, _)| object.as_str()).collect();
                speech::say(&format!("{}: {}", members.join(", "), describe(failure)));
            }
        }
        if !is_open && !outcomes.values().any(Outcome::is_returning) || start.elapsed() >= timeout {
            outcomes.values().flat_map(|it| &it.now.displaced_image).for_each(|limit| report::warn(limit));
            outcomes.values().flat_map(|it| &it.now.unreplicated).take(1).for_each(|limit| report::warn(limit));
            return summary(&outcomes.into_values().collect::<Vec<_>>());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn summary(outcomes: &[Outcome]) -> String {
    let Some(first) = outcomes.iter().find(|it| it.is_returning()).or(outcomes.first()) else {
        return "an update has failed; see `agent why`".into();
    };
    let mut clauses = Vec::new();
    for (is_reverted, verb) in [(true, "was rolled back"), (false, "failed")] {
        let found = outcomes.iter().filter(|it| it.failure.not_reverted.is_none() == is_reverted);
        let names: Vec<_> = found.map(|it| format!("{:?}", it.service)).collect();
        let plural = if names.len() == 1 { "" } else { "s" };
        clauses
            .extend((!names.is_empty()).then(|| format!("the update of service{plural} {} {verb}", names.join(", "))));
    }
    clauses.extend(outcomes.iter().filter(|it| it.is_returning()).map(|Outcome { service, now, .. }| {
        format!("the old version of {service:?} has only {} of {} pods ready", now.ready, now.replicas)
    }));
    format!("{}; see `{}`", clauses.join("; "), first.why)
}

impl Update<'_> {
    /// Reads the progress. A failure that a new workload has inherited with its record is no news.
    async fn read(&mut self) -> anyhow::Result<Progress> {
        let now = self.subject.progress().await?;
        if let Some((path, failure)) = self.created.as_ref().zip(now.failure_since(&self.before)) {
            let workload = self.subject.client.get(path).await?;
            let created = text::time(&workload["metadata"]["creationTimestamp"]);
            if Some(failure.at.wall()) < created {
                self.before = now.clone();
            }
        }
        Ok(now)
    }

    fn warn_of_uncovered(&mut self, now: &Progress) {
        if !now.uncovered.is_empty() && !std::mem::replace(&mut self.has_warned, true) {
            let (service, data) = (self.services.join(", "), now.uncovered.join(", "));
            report::warn(&printable(&format!("a rollback of service {service:?} would not restore {data}")));
        }
    }

    /// Returns the failure of the version that `up` has applied.
    fn failure(&mut self, now: &Progress) -> Option<Failure> {
        let applied = self.applied.get_or_insert_with(|| now.wanted.clone());
        let failure = now.failure_since(&self.before)?;
        // A rollback may also overwrite a template that only restarts the version which it takes back.
        if !failure.is_manual || failure.version == *applied || now.wanted != *applied {
            return Some(failure.clone());
        }
        // An `up` that replaces a watched version withdraws it, which is no failure of its own.
        speech::say(&format!("{}: {}", self.subject.object, describe(failure)));
        self.before = now.clone();
        None
    }

    /// Prints the state if it is new, and returns its age. Fails once a fault has lasted.
    async fn observe(
        &mut self,
        namespace: &Namespace<'_>,
        now: &Progress,
        goals: &[Awaited],
    ) -> anyhow::Result<Duration> {
        let fault = match &now.blocked {
            Some(why) if self.created.is_some() => {
                let state = if now.ready > 0 { "runs its previous version" } else { "is not started" };
                Some((format!("{state}. {why}"), NEW_BLOCKED_TIMEOUT))
            }
            Some(why) if now.phase == Phase::Watching && now.wanted == now.running => {
                Some((format!("has an update that waits for you. {why}"), BLOCKED_TIMEOUT))
            }
            Some(why) => Some((format!("is not updated. {why}"), BLOCKED_TIMEOUT)),
            None if now.phase == Phase::Watching && !now.is_on_trial() => self.fault(namespace, goals).await,
            None => None,
        };
        let (state, limit) = fault.unwrap_or_else(|| (now.activity(), Duration::MAX));
        let (state, service) = (printable(&state), self.services.join(", "));
        if state != self.state.0 {
            if limit == Duration::MAX && now.phase != Phase::Idle {
                report::state(&self.services, &state);
            }
            self.state = (state, Instant::now());
        }
        let age = self.state.1.elapsed();
        ensure!(age < limit, "service {service:?} {}; see `{}`", self.state.0, self.subject.why());
        Ok(age)
    }

    /// Finds a fault of the new pods, such as a missing image, and the time after which `up` gives up on it.
    async fn fault(&self, namespace: &Namespace<'_>, goals: &[Awaited]) -> Option<(String, Duration)> {
        let snapshot = Snapshot::read(namespace).await.ok()?;
        let workload = *snapshot.workloads_of(&self.services).first()?;
        goals.iter().filter(|it| self.services.contains(&it.service)).find_map(|it| {
            let (Verdict::Failing(reason, limit) | Verdict::Exited(reason, limit)) =
                wait::judge(&snapshot, workload, it)
            else {
                return None;
            };
            // The details change with each attempt, which would restart the clock.
            let reason = reason.split(": ").next().unwrap_or_default();
            Some((format!("{reason}, and is not rolled back so far"), limit.saturating_add(VERDICT_TIMEOUT)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_all_services_and_those_that_are_not_back() {
        let outcome = |service: &str, ready| Outcome {
            service: service.into(),
            why: format!("why {service}"),
            failure: Failure::default(),
            now: Progress { ready, replicas: 1, ..Progress::default() },
        };
        assert_eq!(summary(&[outcome("app", 1)]), r#"the update of service "app" was rolled back; see `why app`"#);
        assert_eq!(
            summary(&[outcome("app", 1), outcome("db", 0)]),
            "the update of services \"app\", \"db\" was rolled back; the old version of \"db\" has only 0 of 1 pods \
             ready; see `why db`"
        );
    }
}
