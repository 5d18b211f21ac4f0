//! Looks at the caller's Docker before a project is converted, and adds to the model what only its containers show.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;

use skein_base::image::Reference;
use skein_client::Client;
use skein_compose::Project;
use skein_compose::convert::names::image_name;
use skein_compose::model::Service;
use skein_deploy::compose::adopted::{self, add_volume};
use skein_deploy::compose::docker;
use skein_deploy::compose::import::say;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::{objects, pushed, record};
use skein_runtime::docker::local::LocalDocker;

use super::containers::{self, Container};
use super::{stack, volumes};
use crate::image::origin;

/// The longest that an `up` without `--adopt` waits for a Docker that it may not need.
pub(super) const GLANCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The entry of a project's record that maps the IDs of the adopted containers to the times of their last starts.
const ADOPTED_RUNS: &str = "adopted-runs";

/// An image that ran.
#[derive(Debug, PartialEq, Eq)]
pub struct Image {
    /// The name that the cluster runs it under.
    pub name: String,
    /// Its ID on the caller's Docker, if the name has yet to be given to it.
    pub untagged: Option<String>,
}

/// Refuses an `up` without `--adopt` that would run the project twice, or wait for ever.
/// `is_down` says that the cluster has none of its services, so that nothing has kept Docker from running it.
pub async fn check_unadopted(
    docker: &LocalDocker,
    project: &Project,
    claims: &[Value],
    is_down: bool,
) -> anyhow::Result<()> {
    let (name, hint) = (&project.name, "`agent compose up --adopt`");
    adopted::check_complete(project, claims)?;
    let glance = async {
        tokio::join!(containers::find(docker, name), volumes::of_project(docker, name), stack::tasks(docker, name))
    };
    let Ok((Ok(found), Ok(volumes), Ok(tasks))) = tokio::time::timeout(GLANCE_TIMEOUT, glance).await else {
        return Ok(());
    };
    stack::check_beside(project, &tasks)?;
    if let Some(running) = found.iter().find(|it| it.is_running() && project.view().services().contains(it.service())) {
        bail!(
            "project {name:?} runs on this machine's Docker (container {}): take it over with its data with {hint}, \
             or stop it first",
            running.name()
        );
    }
    if claims.is_empty() && !volumes.is_empty() {
        say(&format!("warning: this machine's Docker has volumes of project {name:?}, which only {hint} copies"));
    }
    let finding = match containers::has_started_since(&found, claims) {
        true => Some("has run"),
        // The containers that would tell are gone.
        false => (found.is_empty() && !volumes.is_empty()).then_some("may have run"),
    };
    if let Some(finding) = finding.filter(|_| is_down && !claims.is_empty()) {
        say(&format!(
            "warning: this machine's Docker {finding} project {name:?} since it was copied to the cluster. It starts on \
             the cluster's volumes, without what was written to Docker's. To go on with Docker's instead: `agent compose \
             down -v`, then {hint}"
        ));
    }
    Ok(())
}

/// Adds the containers' volumes that the files do not mention, such as those that an image declares.
pub fn add_undeclared_volumes(project: &mut Project, containers: &[Container]) {
    for container in containers {
        let inherits = !project.view().service(container.service()).volumes_from().is_empty();
        for (name, target) in container.volumes() {
            let others = containers.iter().filter(|other| other.service() != container.service());
            if !(inherits && others.flat_map(Container::volumes).any(|(other, _)| other == name)) && is_anonymous(name)
            {
                add_volume(project, container.service(), target);
            }
        }
    }
}

/// Whether Docker has made up the name of a volume.
pub fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Records that the cluster has taken over from the `stopped` containers. [`needs_image`] has to know that after a `down`.
pub async fn record_runs(namespace: &Namespace<'_>, stopped: &[Container]) -> anyhow::Result<()> {
    let runs = Value::from_iter(stopped.iter().map(|it| (it.id(), it.view().state().started_at())));
    record::write(namespace, ADOPTED_RUNS, &runs).await
}

/// Whether the cluster is to run a container's image. A service that the cluster has run since may have been updated, and
/// the old image might not read its data. `contents` are the objects in the project's namespace.
pub fn needs_image(container: &Container, contents: &[Value]) -> bool {
    let mut members = contents.iter().filter(|it| objects::is_workload(it)).flat_map(objects::members);
    let deployed = members.find(|(_, service)| service == container.service());
    // An interrupted adoption may have given it a name with the image's ID, which it keeps.
    let short_id = format!("{:.12}", container.view().image().trim_start_matches("sha256:"));
    let was_taken_over = record::read(contents, ADOPTED_RUNS)[container.id()] == container.view().state().started_at();
    container.is_running() || deployed.map_or(!was_taken_over, |(spec, _)| spec.image().contains(&short_id))
}

/// Returns the image that a container ran. If the service's name for it has come to mean another image, on this Docker
/// or in the cluster, the service gets a name that nothing else uses.
pub async fn image(
    client: &Client,
    docker: &LocalDocker,
    project: &mut Project,
    container: &Container,
) -> anyhow::Result<Image> {
    let (service, id) = (container.service(), container.view().image());
    let spec = &mut project.model["services"][service];
    let name = image_name(&project.name, service, Service::of(spec));
    if let Some(pinned) = registry_name(docker, &name, id).await? {
        say(&format!("warning: Docker cannot export {name}, so {service} runs {pinned} until the next `up`"));
        rename(spec, &pinned);
        return Ok(Image { name: pinned, untagged: None });
    }
    if let Some(current) = docker.image(&name).await?.filter(|image| docker::Image::of(image).id() == Some(id))
        && (name.contains('@') || !pushed::find(client, &name).await?.differs_from(&current))
    {
        return Ok(Image { name, untagged: None });
    }
    let gone = || format!("Docker no longer has the image of {}: run `docker compose up -d` first", container.name());
    docker.image(id).await?.with_context(gone)?;
    let alias = alias(&name, id);
    say(&format!("warning: {name} is not the image that {service} ran, so it runs {alias} until the next `up`"));
    rename(spec, &alias);
    Ok(Image { name: alias, untagged: Some(id.to_owned()) })
}

/// Returns the name with a digest under which the nodes can pull an image that cannot be pushed.
async fn registry_name(docker: &LocalDocker, name: &str, id: &str) -> anyhow::Result<Option<String>> {
    if name.contains('@') || !origin::is_incomplete(docker, id).await? {
        return Ok(None);
    }
    let Some(local) = docker.image(id).await? else { return Ok(None) };
    // Only the containerd store has incomplete images, and there an ID is the registry's digest.
    let pinned = format!("{}@{id}", Reference::parse(name).repository);
    Ok(origin::is_pulled(docker, name, &local).await?.then_some(pinned))
}

fn rename(service: &mut Value, image: &str) {
    service["image"] = image.into();
    if let Some(service) = service.as_object_mut() {
        service.retain(|key, _| key != "build" && key != "pull_policy");
    }
}

fn alias(name: &str, id: &str) -> String {
    let name = name.split('@').next().unwrap_or(name);
    let repository = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(head, _)| head);
    format!("{repository}:adopted-{:.12}", id.trim_start_matches("sha256:"))
}

#[cfg(test)]
mod tests {
    use skein_object::keys;

    use serde_json::json;

    use skein_deploy::compose::adopted::add_adopted_volumes;
    use skein_object::text::items;

    use super::*;

    fn container(service: &str, volumes: &[(String, &str)]) -> Container {
        let mount = |(name, path): &(String, &str)| json!({"Type": "volume", "Name": name, "Destination": path});
        let mounts: Value = volumes.iter().map(mount).collect();
        Container(json!({"Config": {"Labels": {"com.docker.compose.service": service}}, "Mounts": mounts}))
    }

    #[test]
    fn volumes_of_the_image_are_mounted_alike_at_every_up() {
        let db = json!({"volumes": [{"type": "volume", "target": "/own/"}], "tmpfs": ["/run:size=1m"]});
        let model = json!({"services": {"db": db, "backup": {"volumes_from": ["db"]}}});
        let mut first = Project { model, ..Project::default() };
        let mut second = first.clone();
        let mut mounts =
            [("a", "/z"), ("b", "/own"), ("c", "/run"), ("d", "/a")].map(|(n, at)| (n.repeat(64), at)).to_vec();
        mounts.push(("named".into(), "/old"));
        add_undeclared_volumes(&mut first, &["db", "backup", "orphan"].map(|service| container(service, &mounts)));
        let targets: Vec<_> = items(&first.model["services"]["db"]["volumes"]).iter().map(|it| &it["target"]).collect();
        assert_eq!(targets, ["/own/", "/a", "/z"]);
        let claim =
            |path| json!({"metadata": {"annotations": {keys::COMPOSE_ANONYMOUS: json!(["db", path]).to_string()}}});
        add_adopted_volumes(&mut second, &["/a", "/own", "/z"].map(claim));
        assert_eq!(second.model, first.model);
    }

    #[test]
    fn an_alias_replaces_the_tag_and_the_digest() {
        for (name, repository) in [("db:16", "db"), ("nas:5000/db", "nas:5000/db"), ("db:1@sha256:ff", "db")] {
            assert_eq!(alias(name, "sha256:0123456789abcdef"), format!("{repository}:adopted-0123456789ab"));
        }
    }
}
