//! Follows the updates of services that roll back. Their pods alone mislead: after a rollback they are healthy.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::Value;

use skein_insight::rollback::Progress;
use skein_insight::text::printable;
use skein_updates::rollback::{Phase, Policy};

use crate::rollback::{BLOCKED_TIMEOUT, POLL_INTERVAL, Subject, describe, warn_of_undo};

use super::namespace::Namespace;
use super::plan::{self, Action, Plan};
use super::snapshot::Snapshot;
use super::views::Version;
use super::wait::{self, Awaited, OUTAGE_TIMEOUT, SETTLE_TIME, Verdict};
use super::{objects, report};

/// The time that the cluster gets to roll back a service which `up` would already call failed.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(15);

/// The update of one workload.
pub struct Update<'a> {
    subject: Subject<'a>,
    /// The workload's services.
    services: Vec<String>,
    /// The progress before `up` changed anything, or at the last rollback that it has reported.
    before: Progress,
    /// Whether `up` takes back a new image, and with it writes.
    pub gives_up_writes: bool,
    /// Whether the data without a checkpoint has been named.
    has_warned: bool,
    /// The version that `up` has applied.
    applied: Option<String>,
    /// The present state, and the time since which it has lasted.
    state: (String, Instant),
}

/// Notes the state of the existing workloads of `plan` that roll back, before it is applied, and warns of writes that
/// it gives up.
pub async fn survey<'a>(namespace: &'a Namespace<'_>, plan: &Plan<'_>) -> anyhow::Result<Vec<Update<'a>>> {
    let rolls_back = |it: &Value| objects::is_workload(it) && matches!(Policy::of(it), Ok(Some(_)));
    let (client, mut updates) = (namespace.client, Vec::new());
    for step in plan.steps.iter().filter(|it| it.action != Action::Replace && objects::kind(it.wanted) != "Job") {
        if !step.existing.is_some_and(|existing| rolls_back(existing) || rolls_back(step.wanted)) {
            continue;
        }
        if updates.is_empty() && !Version::of(&client.get("/version").await?).git_version().contains("skein") {
            break;
        }
        let subject = Subject { client, object: objects::title(step.wanted), namespace: &namespace.name };
        let services = objects::members(step.wanted).into_iter().map(|member| member.1).collect();
        let before = subject.progress().await?;
        let mut gives_up_writes = false;
        if before.warning.is_some() && step.action == Action::Recreate {
            let template = plan::applied_template(namespace, step.wanted).await?;
            gives_up_writes = template.is_some_and(|it| warn_of_undo(&subject.object, &before, &it));
        }
        let state = (String::new(), Instant::now());
        updates.push(Update { subject, services, before, gives_up_writes, has_warned: false, applied: None, state });
    }
    Ok(updates)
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
        for update in &mut *updates {
            let now = match update.subject.progress().await {
                Ok(now) => now,
                Err(error) if is_late || reached.elapsed() > OUTAGE_TIMEOUT => return Err(error),
                Err(_) => {
                    is_done = false;
                    continue;
                }
            };
            reached = Instant::now();
            update.check_outcome(&now)?;
            update.warn_of_uncovered(&now);
            if !now.is_settled() {
                let age = update.observe(namespace, &now, goals).await?;
                ensure!(!is_late || now.is_on_trial(), "timed out: {} {}", update.subject.object, update.state.0);
                is_done &= now.is_on_trial() && (is_late || !to_the_end && age >= SETTLE_TIME);
            }
        }
        if is_done {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Update<'_> {
    fn warn_of_uncovered(&mut self, now: &Progress) {
        if !now.uncovered.is_empty() && !std::mem::replace(&mut self.has_warned, true) {
            let (service, data) = (self.services.join(", "), now.uncovered.join(", "));
            report::warn(&printable(&format!("a rollback of service {service:?} would not restore {data}")));
        }
    }

    fn check_outcome(&mut self, now: &Progress) -> anyhow::Result<()> {
        let applied = self.applied.get_or_insert_with(|| now.wanted.clone());
        let Some(failure) = now.failure_since(&self.before) else { return Ok(()) };
        eprintln!("{}: {}", self.subject.object, describe(failure));
        // An `up` that replaces a watched version withdraws it, which is no failure of its own.
        if !failure.is_manual || failure.version == *applied {
            let outcome = if failure.not_reverted.is_some() { "failed" } else { "was rolled back" };
            bail!("the update of service {:?} {outcome}; see `{}`", self.services.join(", "), self.subject.why());
        }
        self.before = now.clone();
        Ok(())
    }

    /// Prints the state if it is new, and returns its age. Fails once a fault has lasted.
    async fn observe(
        &mut self,
        namespace: &Namespace<'_>,
        now: &Progress,
        goals: &[Awaited],
    ) -> anyhow::Result<Duration> {
        let fault = match &now.blocked {
            Some(why) => Some((format!("is not updated. {why}"), BLOCKED_TIMEOUT)),
            None if now.phase == Phase::Watching && !now.is_on_trial() => self.fault(namespace, goals).await,
            None => None,
        };
        let (state, limit) = fault.unwrap_or_else(|| (now.activity(), Duration::MAX));
        let (state, service) = (printable(&state), self.services.join(", "));
        if state != self.state.0 {
            if limit == Duration::MAX && now.phase != Phase::Idle {
                report::progress(&format!("{service} {state}"));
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
            Some((format!("{reason}, and is rolled back at its deadline"), limit.saturating_add(VERDICT_TIMEOUT)))
        })
    }
}
