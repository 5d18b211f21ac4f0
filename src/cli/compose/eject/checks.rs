//! The reasons to refuse an `eject`, apart from room and images.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_app::project::Remembered;
use skein_backup_engine::cluster::has_leader;
use skein_compose::Project;
use skein_deploy::compose::docker::{Listed, Volume as Inspected};
use skein_deploy::compose::snapshot::Snapshot;
use skein_deploy::compose::target::Survey;
use skein_deploy::compose::{objects, record};
use skein_kubelet::action::labels::POD_NAMESPACE;
use skein_object::text::quote;
use skein_object::typed::{Claim, Metadata, Node, ObjectList, Pod, Workload};

use super::data::Copy;
use super::plan::Plan;
use super::{Context, docker, sources};
use crate::compose::adopt::containers::{self, PROJECT};

/// Fails unless the cluster, as `now` shows it, can stop all of the project and hand out its newest data.
pub async fn cluster(cx: &Context<'_>, now: &Survey, project: &Project) -> anyhow::Result<()> {
    let client = cx.namespace.client;
    ensure!(
        has_leader(client).await?,
        "the cluster has no leader, so it may not know where the newest data is: see `agent status`"
    );
    sources::check(cx, now).await?;
    let is_up = |name: &str| now.nodes.iter().any(|it| objects::name(it) == name && Node::of(it).is_ready());
    for pod in now.snapshot.pods.iter().filter(|pod| !Pod::of(pod).is_finished()) {
        let name = objects::name(pod);
        if let Some(node) = objects::node_of(pod).filter(|node| !is_up(node)) {
            bail!(
                "node {node} is down, and may still run {name}: bring it back, or run `agent remove {}`",
                quote(node)
            );
        }
        let is_service = objects::service_label(pod).is_some() && objects::owner(pod).is_some();
        ensure!(is_service, "{name} runs beside the services, as after `agent compose run`: stop it first");
    }
    for service in now.snapshot.services() {
        ensure!(
            project.view().services().contains(&service),
            "the service {service:?} runs in the cluster, and the files do not have it: use the flags of `agent compose \
             up`, or run that with --remove-orphans"
        );
    }
    ensure!(
        versions(&now.snapshot) == versions(&cx.survey.snapshot),
        "the project has changed since the plan was made"
    );
    ensure!(
        claim_ids(&now.contents) == claim_ids(&cx.survey.contents),
        "the volumes have changed since the plan was made"
    );
    host_paths(cx, project)
}

fn versions(snapshot: &Snapshot) -> Vec<(&str, &Value)> {
    snapshot.workloads.iter().map(|it| (objects::uid(it), objects::template(it))).collect()
}

fn claim_ids(contents: &[Value]) -> Vec<(&str, &str)> {
    let claims = contents.iter().filter(|it| objects::kind(it) == objects::CLAIM.1 && !objects::is_deleting(it));
    claims.map(|it| (objects::uid(it), Claim::of(it).spec().volume_name())).collect()
}

/// Fails unless Docker will mount the very folders that the services write to in place.
fn host_paths(cx: &Context<'_>, project: &Project) -> anyhow::Result<()> {
    let remembered = record::read(&cx.survey.contents, record::HOST_PATHS);
    for (service, spec) in project.view().services().iter() {
        let entry = Remembered::of(&remembered[service]);
        let node = entry.node();
        for (target, path) in entry.mounts().iter().filter_map(|(target, it)| Some((target, it.path()?))) {
            let Some(mount) = spec.volumes().find(|it| Path::new(it.target()) == Path::new(target)) else { continue };
            ensure!(
                node == cx.node,
                "service {service:?} mounts {path:?} on node {node}: run `eject` there, or first `agent protect`, which \
                 turns it into a volume"
            );
            let source = mount.source();
            ensure!(
                mount.kind() != "bind" || real(Path::new(source)) == real(Path::new(path)),
                "service {service:?} uses {path:?}, where the files have {source:?}: use the directory and the variables \
                 of `agent compose up` (`sudo -E` keeps HOME)"
            );
        }
    }
    Ok(())
}

/// Fails if anything of the project can still write, or has a claim that the plan lacks.
pub async fn stopped(cx: &Context<'_>) -> anyhow::Result<()> {
    let now = Snapshot::read(&cx.namespace).await?;
    if let Some(pod) = now.pods.iter().find(|pod| !Pod::of(pod).is_finished()) {
        bail!("{} has not stopped on node {}", objects::name(pod), objects::node_of(pod).unwrap_or("unknown"));
    }
    if let Some(started) = now.workloads.iter().find(|it| !objects::is_stopped(it) && !Workload::of(it).is_finished()) {
        bail!("something has started {} again", objects::name(started));
    }
    let claims = cx.namespace.list(&[objects::CLAIM]).await?;
    ensure!(claim_ids(&claims) == claim_ids(&cx.survey.contents), "the volumes have changed since the plan was made");
    Ok(())
}

/// Fails if setting Docker's data aside would take it from anything but the project's stopped containers.
pub async fn docker(cx: &Context<'_>, plan: &Plan, copies: &[Copy]) -> anyhow::Result<()> {
    let project = &cx.namespace.project;
    let own = containers::find(&cx.docker, project).await?;
    if let Some(running) = own.iter().find(|it| it.is_running()) {
        bail!("project {project:?} also runs on this machine's Docker (container {}): stop it there", running.name());
    }
    let is_own = |listed: &Listed<'_>| own.iter().any(|it| it.id() == listed.id());
    for name in plan.volumes().map(|it| &it.name) {
        let found = docker::volume(cx, name).await?.unwrap_or_default();
        if let Some(other) = Inspected::of(&found).labels().get(PROJECT).filter(|it| it != project) {
            bail!("the Docker volume {name:?} belongs to project {other:?}: give this project's volume another `name`");
        }
        let users = containers::list(&cx.docker, "volume", name).await?;
        if let Some(other) = users.iter().map(Listed::of).find(|it| !is_own(it)) {
            bail!(
                "the container {:?} also uses the Docker volume {name:?}, which would be replaced: remove it",
                title(other)
            );
        }
    }
    let is_projects_pod =
        |it: &Listed<'_>| containers::is_of_pod(*it) && it.labels().get(POD_NAMESPACE) == Some(&cx.namespace.name);
    let in_place = paths_in_use(cx).await?;
    let running = containers::list(&cx.docker, "status", "running").await?;
    for (index, Copy { destination, .. }) in copies.iter().enumerate() {
        let path = &destination.path;
        let uses = |it: &Listed<'_>| it.mounts().any(|mount| real(Path::new(mount.source())).starts_with(path));
        if let Some(other) = running.iter().map(Listed::of).find(|it| !is_projects_pod(it) && uses(it)) {
            bail!("the container {:?} also uses {path:?}, which would be replaced: stop it", title(other));
        }
        if let Some((used, user)) = in_place.iter().find(|(used, _)| used.starts_with(path)) {
            bail!("{user} uses {used:?} in place, and {path:?} would be replaced: stop it, or change that mount");
        }
        // `real` has resolved every link that leads somewhere.
        if let Some(link) = path.ancestors().find(|it| it.is_symlink()) {
            bail!("the symbolic link {link:?} leads nowhere: mount its disk, or remove it");
        }
        ensure!(
            !destination.has_mounts().with_context(|| format!("failed to look at {path:?}"))?,
            "a file system is mounted inside {path:?}, and would be set aside with the old data: unmount it"
        );
        let overlaps =
            |other: &&Copy| other.destination.path.starts_with(path) || path.starts_with(&other.destination.path);
        if let Some(other) = copies[..index].iter().find(overlaps) {
            bail!("two volumes would go to {path:?} and {:?}, which overlap", other.destination.path);
        }
        let data_dir = real(&cx.session.data_dir);
        ensure!(!data_dir.starts_with(path), "{path:?} would be replaced, and has the agent's own data");
        // A shell would stay in the renamed directory, and start the project on the old data.
        let mut needed = plan.project.files.iter().chain([&cx.session.options.working_dir]);
        ensure!(
            !needed.any(|it| real(it).starts_with(path)),
            "{path:?} would be replaced while it is in use: copy the Compose file to another directory, and run this \
             there with `--project-directory {}`",
            quote(&plan.project.dir.to_string_lossy())
        );
    }
    Ok(())
}

/// Lists the host paths of this node's pods and of the project's services, each with its user. Docker does not show them,
/// since a pod's container mounts a path of the agent's.
async fn paths_in_use(cx: &Context<'_>) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", objects::escape(&cx.node));
    let listed = cx.namespace.client.get(&path).await?;
    let pods = ObjectList::of(&listed).items().json().iter().filter(|pod| !Pod::of(pod).is_finished());
    let of_pod = |pod| format!("{} of {}", objects::name(pod), Metadata::of_object(pod).namespace());
    let services = cx.survey.snapshot.workloads.iter().map(|it| (objects::template(it), objects::title(it)));
    let mut paths = Vec::new();
    for (pod, user) in pods.map(|pod| (pod, of_pod(pod))).chain(services) {
        let used = Pod::of(pod).spec().volumes().filter_map(|volume| Some(volume.host_path()?.path()));
        paths.extend(used.map(|path| (real(Path::new(path)), user.clone())));
    }
    Ok(paths)
}

/// Fails if a project without services has `newer` data on this machine. Nothing has kept Docker from running it.
pub fn not_superseded(cx: &Context<'_>, copy: &Copy, newer: &Path) -> anyhow::Result<()> {
    ensure!(
        !cx.survey.snapshot.workloads.is_empty(),
        "{newer:?} is newer than the cluster's copy of {:?}. If Docker has run the project since the cluster did, go on \
         with Docker's data, without `eject`. To get the cluster's instead, move the contents of {:?} away",
        copy.title,
        copy.destination.path
    );
    Ok(())
}

fn title(container: Listed<'_>) -> &str {
    container.names().next().unwrap_or_default().trim_start_matches('/')
}

/// Resolves the symbolic links in as much of `path` as exists.
pub fn real(path: &Path) -> PathBuf {
    let resolve =
        |above: &Path| Some(above.canonicalize().ok()?.iter().chain(path.strip_prefix(above).ok()?).collect());
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}
