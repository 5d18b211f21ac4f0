//! The command's side of the [guard](skein_runtime::docker::local::guard) that keeps Docker from starting an adopted
//! project, and of the reports about other containers that can write to its folders.
//!
//! The Namespace tells a node's agent which names to hold. The agent repairs the guard after a prune, and lifts it
//! when the project has left the cluster. The command does both too, so that they are done when it returns.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use skein_app::border::{self, ACKNOWLEDGED};
use skein_compose::Project;
use skein_deploy::compose::import::say;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::{objects, record};
use skein_object::keys;
use skein_object::text::{items, printable};
use skein_runtime::docker::local::{LocalDocker, guard};

use super::containers::Container;

/// Number of attempts to change Docker, where the agent may be making the same changes.
const MAX_ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Lists the names that the project's `containers` have, and those that Docker Compose would give to new ones.
pub(super) fn names(project: &Project, containers: &[Container]) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(containers.iter().map(|it| it.original_name().to_owned()));
    for (service, spec) in project.view().services().iter() {
        let numbers = containers.iter().filter(|it| it.service() == service).map(Container::number).chain([1]);
        let usual = |number: u32| format!("{}-{service}-{}", project.name, number.max(1));
        names.extend(numbers.map(|number| spec.container_name().map_or_else(|| usual(number), str::to_owned)));
    }
    names
}

/// Asks the agent of the guard's node to keep it while the project has services. Returns whether the user may.
pub(super) async fn announce(namespace: &Namespace<'_>, guard: &border::Guard) -> anyhow::Result<bool> {
    let is_allowed = namespace.allows("patch").await?;
    if is_allowed {
        annotate(namespace, serde_json::to_string(guard)?.into()).await?;
    }
    Ok(is_allowed)
}

/// Adds `names` to the guard of an adopted project, so that it covers the services that were added or renamed since.
/// `object` is the project's Namespace.
pub(super) async fn extend(namespace: &Namespace<'_>, object: Option<&Value>, names: &BTreeSet<String>) {
    let stored = object.and_then(|it| objects::annotation(it, keys::COMPOSE_GUARD));
    let guard = stored.and_then(|it| serde_json::from_str::<border::Guard>(it).ok());
    let Some(mut guard) = guard.filter(|it| !names.is_subset(&it.names)) else { return };
    guard.names.extend(names.iter().cloned());
    if !matches!(announce(namespace, &guard).await, Ok(true)) {
        say(&format!(
            "warning: failed to change namespace {}, so the Docker of {} can still start the project's new services",
            namespace.name, guard.node
        ));
    }
}

/// Raises the guard, which the agent of `node` then keeps. A failure is reported, since the project runs in any case.
pub(super) async fn raise(
    namespace: &Namespace<'_>,
    docker: &LocalDocker,
    node: Option<&str>,
    names: &BTreeSet<String>,
) {
    let project = &namespace.project;
    let guard = guard::Guard { project, namespace: &namespace.name, node: node.unwrap_or_default(), names };
    match retry(async || guard.raise(docker).await).await {
        Err(error) => say(&format!(
            "warning: do not start project {project} with Docker, since two instances can damage its data: {error}"
        )),
        Ok(()) if node.is_none() => say(&format!(
            "note: Docker refuses to start project {project} until `agent compose down` on this machine. No agent \
             looks after that here, so `docker container prune` ends it too"
        )),
        Ok(()) => say(&format!("Docker refuses to start project {project} while it is in the cluster")),
    }
}

/// Lets this machine's Docker start the project again, whatever the cluster still has of it. It starts nothing.
///
/// # Errors
/// Fails if the cluster or Docker refuses. It can be repeated.
pub async fn lift(namespace: &Namespace<'_>, docker: &LocalDocker) -> anyhow::Result<()> {
    if namespace.object().await?.is_some_and(|it| objects::annotation(&it, keys::COMPOSE_GUARD).is_some()) {
        annotate(namespace, Value::Null).await?;
    }
    lift_here(docker, &namespace.project).await.map(drop)
}

/// Lifts the guard on `docker`, but lets the agent raise it again at the project's next `up`.
pub(super) async fn lift_here(docker: &LocalDocker, project: &str) -> anyhow::Result<bool> {
    let lifted = retry(async || guard::lift(docker, project).await).await;
    lifted.with_context(|| format!("failed to let Docker start project {project:?} again"))
}

/// Lifts the guard of a project that `down` has left without services, and warns of Docker's old data. The machine
/// need not have a Docker. `before` is the project's Namespace from before the command.
pub async fn lift_after_down(
    namespace: &Namespace<'_>,
    before: Option<&Value>,
    docker: &LocalDocker,
) -> anyhow::Result<()> {
    let glance = tokio::time::timeout(super::survey::GLANCE_TIMEOUT, guard::projects(docker, None)).await;
    let is_guarded = matches!(glance, Ok(Ok(projects)) if projects.contains(&namespace.project));
    // An agent may have lifted it already, or on another machine.
    let was_guarded = before.is_some_and(|it| objects::annotation(it, keys::COMPOSE_GUARD).is_some());
    if !(is_guarded || was_guarded) || namespace.list(&objects::WORKLOADS).await?.iter().any(objects::is_managed) {
        return Ok(());
    }
    if is_guarded {
        lift_here(docker, &namespace.project).await?;
    }
    let project = &namespace.project;
    if namespace.list(&[objects::CLAIM]).await?.iter().all(objects::is_deleting) {
        say(&format!("Docker can start project {project} again, with its volumes as they were adopted"));
    } else {
        say(&format!(
            "warning: Docker can start project {project} again, but with its volumes as they were adopted. For the \
             present data, run `agent compose eject` first"
        ));
    }
    Ok(())
}

/// Runs `acknowledge`.
pub async fn acknowledge(namespace: &Namespace<'_>) -> anyhow::Result<()> {
    let nodes = namespace.client.get("/api/v1/nodes").await?;
    let mut writers = Vec::from_iter(items(&nodes["items"]).iter().flat_map(border::writers));
    writers.retain(|writer| writer.namespace == namespace.name);
    if writers.is_empty() {
        say(&format!("no other container is reported for the folders of project {}", namespace.project));
        return Ok(());
    }
    let mut acknowledged = record::read(&namespace.contents().await?, ACKNOWLEDGED);
    for writer in &writers {
        acknowledged[writer.id()] = true.into();
    }
    record::write(namespace, ACKNOWLEDGED, &acknowledged).await?;
    for writer in &writers {
        let fact = match writer.is_cut_off() {
            true => format!("cannot reach the project on network {}", writer.network),
            false => format!("can write to {}", writer.path),
        };
        say(&printable(&format!("acknowledged that {} {fact}", writer.container)));
    }
    Ok(())
}

async fn annotate(namespace: &Namespace<'_>, value: Value) -> anyhow::Result<()> {
    let object = namespace.object().await?.with_context(|| format!("namespace {} is gone", namespace.name))?;
    namespace.patch(&object, &json!({"metadata": {"annotations": {keys::COMPOSE_GUARD: value}}})).await
}

async fn retry<T>(attempt: impl AsyncFn() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt().await {
            Err(error) if error.kind() == io::ErrorKind::Other => tokio::time::sleep(RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
    attempt().await
}
