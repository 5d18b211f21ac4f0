//! Checks that new containers can start before `up` or `restart` removes running ones.
//!
//! The server decides, in [`skein_insight::preflight`]. A change that removes no running container is never refused, so
//! `stop` is the way around the check.

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::future::join_all;
use hyper::{Method, StatusCode};
use serde_json::Value;

use skein_client::JSON;
use skein_insight::preflight::{self, Answer, Question, Trial};
use skein_object::typed::Pod;

use super::namespace::Namespace;
use super::plan::{self, Action, Plan};
use super::snapshot::{Container, Poll, Snapshot};
use super::wait::SETTLE_TIME;
use super::{objects, report};

/// The time after which a job leaves a pull that has not failed to the service's own pod. The browser waits 6 minutes in all.
const JOB_PULL_TIMEOUT: Duration = Duration::from_mins(3);
/// The interval at which a pull is said to be under way.
const PROGRESS_INTERVAL: Duration = Duration::from_mins(1);
/// The number of failed requests in a row after which the outcome of a pull is unknown.
const MAX_FAILED_POLLS: u32 = 30;

/// The interval at which a refusal is checked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the check that writes: the images that nodes have yet to fetch.
#[must_use = "the images are not checked yet"]
#[derive(Default)]
pub struct Images {
    trials: Vec<Trial>,
    question: Question,
}

/// The limit on the wait for a pull.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// None, as under Docker. The user can interrupt a command.
    Command,
    /// [`JOB_PULL_TIMEOUT`].
    Job,
}

/// Checks a restart of `workloads`. Only pods that pull are written.
///
/// # Errors
/// Fails with a sentence for the user if a new container could not start.
pub async fn restart(namespace: &Namespace<'_>, snapshot: &Snapshot, workloads: &[&Value]) -> anyhow::Result<()> {
    ask(namespace, starting_in_restart(snapshot, workloads), Vec::new())
        .await?
        .fetch(namespace, Patience::Command)
        .await
}

/// Returns those of the restarting `workloads` whose new pods have to start, as they will be.
pub fn starting_in_restart(snapshot: &Snapshot, workloads: &[&Value]) -> Vec<Value> {
    let (mut starting, idle): (Vec<_>, Vec<_>) = workloads.iter().copied().partition(|it| runs(snapshot, it));
    add_awaited(&mut starting, idle);
    let mut starting = Vec::from_iter(starting.into_iter().cloned());
    // A stopped dependency has no replicas until the restart gives them back.
    for stopped in starting.iter_mut().filter(|it| objects::is_stopped(it)) {
        stopped["spec"]["replicas"] = 1.into();
    }
    starting
}

/// Checks that the new pods of `plan` would find a node. Nothing is written.
///
/// # Errors
/// As [`restart`].
pub(super) async fn up(namespace: &Namespace<'_>, snapshot: &Snapshot, plan: &Plan<'_>) -> anyhow::Result<Images> {
    let mut leaving = Vec::from_iter(plan.obsolete.iter().copied().filter(|it| objects::is_workload(it)));
    // A new service may be one of those under another name.
    let may_be_renamed = leaving.iter().any(|it| runs(snapshot, it));
    let (mut needed, mut idle) = (Vec::new(), Vec::new());
    for step in plan.steps.iter().filter(|it| objects::is_workload(it.wanted)) {
        let is_running = step.existing.is_some_and(|it| runs(snapshot, it));
        match step.action {
            Action::Keep | Action::Update if !step.existing.is_some_and(objects::is_stopped) => {}
            Action::Create if may_be_renamed => needed.push(step.wanted.clone()),
            Action::Recreate | Action::Restart if is_running => {
                // Fields that others have set stay, and may decide where the pod fits.
                let applied = plan::dry_run(namespace, step.wanted).await?.unwrap_or_else(|_| step.wanted.clone());
                if step.action == Action::Restart || !runs_already(snapshot, &applied) {
                    needed.push(applied);
                }
            }
            Action::Replace if is_running => needed.push(step.wanted.clone()),
            _ => idle.push(step.wanted),
        }
    }
    let mut starting = Vec::from_iter(&needed);
    add_awaited(&mut starting, idle);
    leaving.retain(|_| may_be_renamed);
    ask(namespace, starting.into_iter().cloned().collect(), leaving.into_iter().cloned().collect()).await
}

fn runs(snapshot: &Snapshot, workload: &Value) -> bool {
    snapshot.containers(workload).iter().any(Container::is_running)
}

/// Whether the running pods have the template of `workload`, as when the files take back an update that never started.
fn runs_already(snapshot: &Snapshot, workload: &Value) -> bool {
    let new = Pod::of(objects::template(workload));
    let has_template = |revision: &Value| {
        let old = Pod::of(objects::template(revision));
        old.spec() == new.spec() && old.metadata().annotations().json() == new.metadata().annotations().json()
    };
    snapshot.containers(workload).iter().filter(|it| it.is_running()).all(|container| {
        snapshot.revisions.iter().any(|it| Some(objects::uid(it)) == objects::owner(container.pod) && has_template(it))
    })
}

/// Adds those of the `idle` workloads that `starting` ones wait for. Whether the others start takes nothing down.
fn add_awaited<'a>(starting: &mut Vec<&'a Value>, mut idle: Vec<&'a Value>) {
    let mut next = 0;
    while let Some(&workload) = starting.get(next) {
        starting.extend(idle.extract_if(.., |other| objects::waits_for(workload, other)));
        next += 1;
    }
}

/// Asks the server. Like the wait that follows a change, it bears with an obstacle for [`SETTLE_TIME`].
async fn ask(namespace: &Namespace<'_>, starting: Vec<Value>, leaving: Vec<Value>) -> anyhow::Result<Images> {
    if starting.is_empty() {
        return Ok(Images::default());
    }
    let question = Question { namespace: namespace.name.clone(), starting, leaving };
    let body = serde_json::to_vec(&question)?;
    let client = namespace.client;
    let poll = Poll::start();
    loop {
        let answer: Answer = match client.raw(Method::POST, preflight::PATH, JSON, body.clone().into()).await? {
            (status, body) if status.is_success() => serde_json::from_slice(&body)?,
            // An older server lacks the path, and forbids an unknown one to most users.
            (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _) => Answer::default(),
            (status, body) => {
                return Err(client.refusal(status, &body))
                    .context("cannot tell whether the new containers would start");
            }
        };
        match answer.refusal {
            None => return Ok(Images { trials: answer.trials, question }),
            Some(refusal) if poll.elapsed() >= SETTLE_TIME => bail!(refusal),
            Some(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

impl Images {
    /// Has the nodes fetch the images.
    ///
    /// # Errors
    /// Fails with the node's message if it cannot get one, or if a new pod no longer fits afterwards.
    pub async fn fetch(self, namespace: &Namespace<'_>, patience: Patience) -> anyhow::Result<()> {
        if self.trials.is_empty() {
            return Ok(());
        }
        let poll = Poll::start();
        // Each trial runs to its end, where it deletes its pod.
        for outcome in join_all(self.trials.iter().map(|trial| run(namespace, trial, &poll, patience))).await {
            outcome?;
        }
        // The images may have filled a disk.
        ask(namespace, self.question.starting, self.question.leaving).await.map(drop)
    }
}

async fn run(namespace: &Namespace<'_>, trial: &Trial, poll: &Poll, patience: Patience) -> anyhow::Result<()> {
    report::progress(&format!("fetching {} before any container is removed", trial.image));
    let mut first_failure = None;
    for node in &trial.nodes {
        match try_on(namespace, trial, node, poll, patience).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(message)) => first_failure = first_failure.or(Some(message)),
            // A quota may have no room for one more pod, and yet for the one that replaces another.
            Err(error) => {
                report::warn(&format!("cannot tell whether service {:?} gets its image: {error:#}", trial.service));
                return Ok(());
            }
        }
    }
    first_failure.map_or(Ok(()), |message| bail!(trial.refusal(&message)))
}

async fn try_on(
    namespace: &Namespace<'_>,
    trial: &Trial,
    node: &str,
    poll: &Poll,
    patience: Patience,
) -> anyhow::Result<Result<(), String>> {
    let pods = objects::collection("v1", &namespace.name, "pods");
    let pod = namespace.client.send(Method::POST, &pods, &trial.pod(&namespace.name, node)).await?;
    let outcome = async {
        let mut failures = 0;
        let mut next_progress = poll.elapsed() + PROGRESS_INTERVAL;
        while patience == Patience::Command || poll.elapsed() < JOB_PULL_TIMEOUT {
            poll.tick().await;
            match namespace.client.get(&objects::path(&pod)).await.map(|pod| preflight::outcome(&pod)) {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => failures = 0,
                Err(_) if failures < MAX_FAILED_POLLS => failures += 1,
                Err(error) => return Err(error),
            }
            if poll.elapsed() >= next_progress {
                next_progress += PROGRESS_INTERVAL;
                report::progress(&format!("node {node} is still fetching {}", trial.image));
            }
        }
        bail!("node {node} is still fetching it")
    };
    let outcome = outcome.await;
    if let Err(error) = namespace.delete(&pod, None).await {
        report::warn(&format!("{error:#}"));
    }
    outcome
}
