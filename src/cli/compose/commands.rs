//! The commands that are one step of `up` or its reverse: `down`, `stop`, `start`, `restart` and `pull`.

use anyhow::ensure;
use serde_json::Value;

use skein_app::loss::Operation;
use skein_app::replica_volumes::Fate;
use skein_compose::Project;
use skein_compose::convert::Target;
use skein_deploy::compose::down::{self, Removal};
use skein_deploy::compose::lifecycle::{self, await_removal, restart, seconds, stop};
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::pull::{self, is_pullable};
use skein_deploy::compose::selection::Selection;
use skein_deploy::compose::snapshot::Snapshot;
use skein_deploy::compose::target::Survey;
use skein_deploy::compose::wait::{self, Goal};
use skein_deploy::compose::{
    edits, objects, preflight, remember, replica_volumes, report, rerun, sidecars, source, updates,
};
use skein_object::typed::Workload;

use super::adopt::{guard, pins};
use super::args::{Down, Pull, Restart, Start, Stop};
use super::session::{Session, local_node};

/// Docker keeps a container through `stop` and `restart`, so its users do not expect this.
const NEW_CONTAINERS: &str =
    "note: unlike Docker, this removes the containers, so files outside volumes and folders are lost";

/// Removes services. Without `project`, all services in the namespace count as the project's.
pub async fn run_down(
    session: &Session,
    namespace: &Namespace<'_>,
    project: Option<&Project>,
    args: &Down,
) -> anyhow::Result<()> {
    if args.rmi.is_some() {
        report::warn(
            "--rmi has no effect: nodes delete unused images by themselves; `agent image rm` removes pushed ones",
        );
    }
    let survey = Survey::read(namespace).await?;
    let target = Target { local_node: local_node(&survey.nodes, &session.data_dir), ..Target::default() };
    let docker = session.docker(&target);
    if survey.namespace.is_none() {
        report::progress(&format!("project {:?} has nothing to remove", namespace.project));
        if !session.dry_run {
            guard::lift_after_down(namespace, None, &docker).await?;
        }
        return Ok(());
    }
    remember::warn_of_source(&survey.contents);
    let Down { stop, volumes, remove_orphans, .. } = args;
    let flags = down::Flags {
        services: stop.services.clone(),
        timeout: stop.timeout,
        volumes: *volumes,
        remove_orphans: *remove_orphans,
        keeps_namespace: false,
    };
    let removal = Removal::plan(namespace, &survey, project.map(|it| (it, &session.options)), flags).await?;
    if session.dry_run {
        crate::prompt::show(&removal.losses());
        removal.show();
        return Ok(());
    }
    removal.apply(&crate::prompt::consent(removal.operation(), &removal.losses(), args.yes)?).await?;
    guard::lift_after_down(namespace, survey.namespace.as_ref(), &docker).await
}

/// Runs `stop`.
pub async fn run_stop(namespace: &Namespace<'_>, project: Option<&Project>, args: &Stop) -> anyhow::Result<()> {
    let snapshot = Snapshot::read(namespace).await?;
    let services = snapshot.select(&args.stop.services, project)?;
    let workloads = snapshot.workloads_of(&services);
    workloads.iter().try_for_each(|workload| sidecars::check_stop(workload, &services))?;
    remember::warn_if_from_source(namespace).await;
    mention_stopped_containers(&snapshot, &workloads);
    let losses = replica_volumes::losses(&workloads, &snapshot.pods, Fate::Stopped);
    crate::prompt::consent(Operation::ReplaceReplicas, &losses, args.yes)?;
    stop(namespace, workloads, args.stop.timeout).await
}

/// Runs `start`.
pub async fn run_start(
    session: &Session,
    namespace: &Namespace<'_>,
    project: Option<&Project>,
    args: &Start,
) -> anyhow::Result<()> {
    let snapshot = Snapshot::read(namespace).await?;
    let services = snapshot.select(&args.services, project)?;
    let keeps_pods = rerun::is_supported(namespace).await?;
    let mut workloads = Vec::new();
    let mut staying = Vec::new();
    for workload in start_order(namespace, &snapshot, &services)? {
        let has_exited = snapshot.containers(workload).iter().any(|container| container.has_exited());
        let is_settled = async || !updates::is_unsettled(namespace, workload).await;
        if objects::is_stopped(workload) {
            workloads.push(workload);
        } else if keeps_pods && !rerun::existing(&snapshot, workload).is_empty() {
            if !rerun::exited(&snapshot, workload).is_empty() && is_settled().await {
                staying.push(workload);
            }
        } else if has_exited && is_settled().await {
            workloads.push(workload);
        }
    }
    // One replica that has exited has the running ones replaced too.
    let losses = replica_volumes::losses(&workloads, &snapshot.pods, Fate::Replaced);
    crate::prompt::consent(Operation::ReplaceReplicas, &losses, args.yes)?;
    mention_new_containers(&snapshot, &workloads);
    edits::restart::send(namespace, &session.options, project, &[&workloads[..], &staying[..]].concat()).await?;
    for workload in workloads {
        restart(namespace, workload).await?;
    }
    let exited = Vec::from_iter(staying.into_iter().flat_map(|workload| rerun::exited(&snapshot, workload)));
    rerun::start(namespace, &exited).await?;
    let goals = wait::goals(project, &services, if args.wait.wait { Goal::Healthy } else { Goal::Started });
    wait::until(namespace, &goals, seconds(args.wait.wait_timeout)).await
}

/// Runs `restart`.
pub async fn run_restart(
    session: &Session,
    namespace: &Namespace<'_>,
    project: Option<&Project>,
    args: &Restart,
) -> anyhow::Result<()> {
    let snapshot = Snapshot::read(namespace).await?;
    let mut services = snapshot.select(&args.stop.services, project)?;
    if let Some(project) = project.filter(|_| !args.no_deps) {
        source::add_restarting_dependents(project, &mut services);
    }
    let workloads = start_order(namespace, &snapshot, &services)?;
    snapshot.workloads_of(&services).iter().for_each(|workload| sidecars::warn(workload, &services, "restarts"));
    let mut losses = Vec::new();
    for workload in &workloads {
        losses.extend(updates::loss_of_restart(namespace, workload).await?);
    }
    // Earlier releases asked only about an update, so a script that captures the output must not wait for more.
    let operation = if losses.is_empty() { Operation::ReplaceReplicas } else { Operation::ComposeRestart };
    losses.extend(replica_volumes::losses(&workloads, &snapshot.pods, Fate::Replaced));
    crate::prompt::consent(operation, &losses, args.yes)?;
    preflight::restart(namespace, &snapshot, &workloads).await?;
    mention_new_containers(&snapshot, &workloads);
    edits::restart::send(namespace, &session.options, project, &workloads).await?;
    for workload in &workloads {
        restart(namespace, workload).await?;
        report::changed(workload, "restarted");
    }
    if args.stop.timeout.is_some() {
        let old = snapshot.pods.iter().filter(|pod| workloads.iter().any(|workload| objects::is_pod_of(pod, workload)));
        let old: Vec<_> = old.map(objects::uid).collect();
        await_removal(namespace, &|pod| old.contains(&objects::uid(pod)), args.stop.timeout).await?;
    }
    wait::until(namespace, &wait::goals(project, &services, Goal::Started), None).await
}

/// Says what goes with the containers of `workloads`, if they have any.
fn mention_new_containers(snapshot: &Snapshot, workloads: &[&Value]) {
    if workloads.iter().any(|workload| !objects::is_stopped(workload) && !snapshot.containers(workload).is_empty()) {
        report::progress(NEW_CONTAINERS);
    }
}

/// The same for a stop, which leaves the containers of a finished Job alone.
pub(super) fn mention_stopped_containers(snapshot: &Snapshot, workloads: &[&Value]) {
    let unfinished = workloads.iter().copied().filter(|workload| !Workload::of(workload).is_finished());
    mention_new_containers(snapshot, &Vec::from_iter(unfinished));
}

/// Returns the workloads of `services` and the stopped ones that they wait for, dependencies first.
fn start_order<'a>(
    namespace: &Namespace<'_>,
    snapshot: &'a Snapshot,
    services: &[String],
) -> anyhow::Result<Vec<&'a Value>> {
    let workloads = snapshot.workloads_of(services);
    ensure!(!workloads.is_empty(), "project {:?} has nothing to start: run `agent compose up`", namespace.project);
    lifecycle::start_order(snapshot, workloads)
}

/// Runs `pull`.
pub async fn run_pull(session: &Session, args: &Pull) -> anyhow::Result<()> {
    let mut selection = Selection::load(&session.options, &args.services, !args.include_deps)?;
    report::warnings(&selection.project.warnings);
    let Selection { project, services } = &mut selection;
    services.retain(|name| is_pullable(project, name));
    services.retain(|name| !args.ignore_buildable || project.view().service(name).build().is_none());
    let namespace = Namespace::new(&session.client, &project.name);
    let survey = Survey::read(&namespace).await?;
    let target = survey.target(&selection.project, local_node(&survey.nodes, &session.data_dir));
    let conversion = selection.convert(&target)?;
    let is_lenient = args.ignore_pull_failures;
    if args.policy.as_deref() == Some("missing") {
        return pull::images(&namespace, &survey, &selection, &conversion, "IfNotPresent", is_lenient).await;
    }
    pins::pull(&namespace, &session.docker(&target), &survey, &selection, &conversion, is_lenient).await
}
