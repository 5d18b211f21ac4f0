//! The containers that share a Docker network with a project, and would lose it by its adoption.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use skein_app::project::is_project_name;
use skein_compose::load::Options;
use skein_deploy::compose::docker::Listed;
use skein_deploy::compose::import::say;
use skein_object::text::printable;
use skein_runtime::docker::local::LocalDocker;

use super::containers::{self, Container, PROJECT};

const WORKING_DIR: &str = "com.docker.compose.project.working_dir";
const CONFIG_FILES: &str = "com.docker.compose.project.config_files";
const ENV_FILES: &str = "com.docker.compose.project.environment_file";
/// The networks on which containers do not find each other by name.
const BUILT_IN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

/// Warns of the running containers that lose `adopted`, apart from those of the projects that are adopted `together`.
pub async fn warn(docker: &LocalDocker, adopted: &[Container], together: &[String]) -> io::Result<()> {
    let all = containers::list(docker, "status", "running").await?;
    let all = all.iter().map(Listed::of).filter(|it| !containers::is_of_pod(*it));
    let (own, mut others): (Vec<_>, Vec<_>) = all.partition(|it| adopted.iter().any(|own| own.id() == it.id()));
    others.retain(|other| !project_of(*other).is_some_and(|name| together.iter().any(|it| it == name)));
    let mut is_cut = false;
    for network in BTreeSet::from_iter(own.iter().flat_map(|it| networks(*it))) {
        let on_it = |all: &[Listed<'_>]| names(all.iter().copied().filter(|it| networks(*it).any(|it| it == network)));
        if !on_it(&others).is_empty() {
            is_cut = true;
            let text = format!("on network {network}, {} will be cut off from {}", on_it(&others), on_it(&own));
            say(&format!("warning: {}, which the adoption takes out of Docker's networks", printable(&text)));
        }
    }
    for owner in &own {
        let guests = names(others.iter().copied().filter(|it| is_inside(*it, *owner)));
        if !guests.is_empty() {
            say(&printable(&format!("warning: {guests} will lose the network of {}", containers::name(*owner))));
        }
    }
    let mut projects = connected(own.clone(), &others);
    projects.retain(|name| own.iter().all(|it| project_of(*it) != Some(name)));
    if is_cut && !projects.is_empty() {
        let flags = Vec::from_iter(projects.iter().map(|name| format!("--with {name}")));
        say(&format!("note: to keep them connected, adopt their projects together: add {}", flags.join(" ")));
    }
    Ok(())
}

/// Lists the projects that `reached` lead to through shared networks, since each adopted one cuts off its own neighbours.
fn connected<'a>(mut reached: Vec<Listed<'a>>, others: &[Listed<'a>]) -> BTreeSet<&'a str> {
    let mut projects = BTreeSet::new();
    while let Some(next) = reached.pop() {
        let is_neighbour = |other: &&Listed<'_>| networks(**other).any(|name| networks(next).any(|it| it == name));
        for project in others.iter().filter(is_neighbour).filter_map(|it| project_of(*it)) {
            if projects.insert(project) {
                reached.extend(others.iter().filter(|it| project_of(**it) == Some(project)));
            }
        }
    }
    projects
}

/// Returns the options that load another project from the files that Docker Compose has noted on its containers.
pub async fn options(docker: &LocalDocker, project: &str, own: &Options) -> anyhow::Result<Options> {
    let found = containers::find(docker, project).await?;
    let first = found.first().with_context(|| format!("--with: this machine's Docker has no project {project:?}"))?;
    let label = |key: &str| first.view().config().labels().get(key).unwrap_or_default();
    let working_dir = PathBuf::from(label(WORKING_DIR));
    let paths = |key| Vec::from_iter(label(key).split(',').filter(|it| !it.is_empty()).map(|it| working_dir.join(it)));
    let files = paths(CONFIG_FILES);
    ensure!(
        working_dir.is_absolute() && !files.is_empty() && files.iter().all(|file| file.is_file()),
        "--with: Docker has project {project:?} from {}, which this command cannot read: adopt it from its own directory",
        Value::from(label(CONFIG_FILES))
    );
    let mut environment = own.environment.clone();
    // These choose the first project's files and profiles.
    environment.retain(|name, _| !name.starts_with("COMPOSE_"));
    Ok(Options {
        files,
        env_files: paths(ENV_FILES),
        project_name: Some(project.to_owned()),
        project_dir: Some(working_dir.clone()),
        working_dir: working_dir.clone(),
        environment,
        ..Options::default()
    })
}

/// Lists the networks on which other containers can have found `containers` by name.
pub fn networks_of(containers: &[Container]) -> BTreeSet<String> {
    let all = containers.iter().flat_map(|it| it.view().network_settings().networks().iter());
    all.map(|(name, _)| name).filter(|it| !BUILT_IN_NETWORKS.contains(it)).map(str::to_owned).collect()
}

fn networks(container: Listed<'_>) -> impl Iterator<Item = &str> {
    container.network_settings().networks().iter().map(|(name, _)| name).filter(|it| !BUILT_IN_NETWORKS.contains(it))
}

/// Whether `guest` has `network_mode: container:` of `owner`.
fn is_inside(guest: Listed<'_>, owner: Listed<'_>) -> bool {
    let mode = guest.host_config().network_mode().strip_prefix("container:");
    mode.is_some_and(|it| it == owner.id() || it == containers::name(owner))
}

fn project_of(container: Listed<'_>) -> Option<&str> {
    container.labels().get(PROJECT).filter(|name| is_project_name(name))
}

fn names<'a>(containers: impl Iterator<Item = Listed<'a>>) -> String {
    Vec::from_iter(BTreeSet::from_iter(containers.map(containers::name))).join(", ")
}
