//! Leaves this machine's Docker so that a plain `docker compose up -d` finds all the data.
//!
//! Compose finds an anonymous volume only through a container: when it recreates one, it passes on the volumes at the
//! paths that the files or the image declare (`buildContainerMountOptions` in its `pkg/compose/create.go`). So a service
//! that has no suitable old container gets a *placeholder* with Compose's labels, which is never started.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use hyper::Method;
use serde_json::{Value, json};

use skein_compose::model::Service;
use skein_deploy::compose::docker::{Info, Volume as InspectedVolume};
use skein_deploy::compose::report;
use skein_object::text::{quote, string};
use skein_object::typed::Entries;
use skein_runtime::docker::local::escape;
use skein_runtime::docker::local::others::{NUMBER, SERVICE};

use super::Context;
use super::claims::User;
use super::plan::Plan;
use crate::compose::adopt::containers::{self, Container, PROJECT};

/// Compose ignores a container without this label, and recreates one with a wrong value.
const CONFIG_HASH: &str = "com.docker.compose.config-hash";
const PLACEHOLDER_HASH: &str = "ejected";

skein_object::views! {
    /// The parts of the daemon's description, an image or a container that only this file reads.
    struct Details {
        "DockerRootDir" => root_dir: &'a str,
        "Config" => config: Declared<'a>,
        "NetworkSettings" => network_settings: Attachments<'a>,
    }

    /// The volumes that an image declares.
    struct Declared {
        "Volumes" => volumes: Entries<'a, &'a Value>,
    }

    /// The networks of a container.
    struct Attachments {
        "Networks" => networks: Entries<'a, Attachment<'a>>,
    }

    /// One of them.
    struct Attachment {
        "NetworkID" => id: &'a str,
    }
}

/// One replica of a service, as Compose counts them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub service: String,
    pub number: u64,
}

impl Slot {
    pub fn of(container: &Container) -> Self {
        let number = container.view().config().labels().get(NUMBER).and_then(|it| it.parse().ok());
        Self { service: container.service().to_owned(), number: number.unwrap_or(1) }
    }
}

/// Returns Docker's directory of volumes. Fails unless this process sees there what a container would.
pub async fn volumes_dir(cx: &Context<'_>) -> anyhow::Result<PathBuf> {
    let info = cx.docker.get("/info").await?.unwrap_or_default();
    let root = Path::new(Details::of(&info).root_dir());
    ensure!(cx.docker.socket().is_some() && root.is_dir(), "DOCKER_HOST names a Docker of another machine: unset it");
    let maps_users = Info::of(&info).security_options().any(|it| it == "name=userns" || it == "name=rootless");
    ensure!(!maps_users, "this Docker maps user IDs, so its containers could not use the files");
    Ok(root.join("volumes"))
}

/// Inspects a volume.
pub async fn volume(cx: &Context<'_>, name: &str) -> anyhow::Result<Option<Value>> {
    Ok(cx.docker.get(&format!("/volumes/{}", escape(name))).await?)
}

/// Returns the directory with a volume's files, if Docker has the volume.
pub async fn directory(cx: &Context<'_>, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let Some(found) = volume(cx, name).await? else { return Ok(None) };
    let found = InspectedVolume::of(&found);
    let is_bind =
        found.options().get("o").is_some_and(|it| it.split(',').any(|flag| flag == "bind" || flag == "rbind"));
    match (found.driver(), found.options().get("device")) {
        ("local", None) if found.options().is_empty() => Ok(Some(found.mountpoint().into())),
        ("local", Some(device)) if is_bind => Ok(Some(device.into())),
        _ => bail!("the Docker volume {name:?} has a driver or options, and only a plain one can be filled: remove it"),
    }
}

/// Creates the volumes that Docker lacks.
pub async fn create_volumes(cx: &Context<'_>, plan: &Plan) -> anyhow::Result<()> {
    for volume in plan.volumes().filter(|it| plan.new_volumes.contains(&it.name)) {
        let body = json!({"Name": volume.name, "Labels": volume.labels});
        let created = cx.docker.send(Method::POST, "/volumes/create", &body).await;
        created.with_context(|| format!("failed to create the volume {:?}", volume.name))?;
    }
    Ok(())
}

/// Removes those of them that have stayed empty, since they would pass for the project's data.
pub async fn remove_new_volumes(cx: &Context<'_>, plan: &Plan) {
    for name in &plan.new_volumes {
        let dir = directory(cx, name).await.ok().flatten();
        if dir.and_then(|it| it.read_dir().ok()).is_some_and(|mut entries| entries.next().is_none()) {
            cx.docker.send(Method::DELETE, &format!("/volumes/{}", escape(name)), &Value::Null).await.ok();
        }
    }
}

/// Lists a container's volumes whose names Docker has made up, each with its path.
pub fn anonymous_volumes(container: &Container) -> impl Iterator<Item = (&str, &str)> {
    container.volumes().filter(|(name, _)| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Lists the anonymous volumes that each container needs, by path.
fn needed(plan: &Plan) -> BTreeMap<&Slot, BTreeMap<&str, &str>> {
    let mut needed = BTreeMap::<_, BTreeMap<_, _>>::new();
    for volume in plan.volumes() {
        if let User::Container(slot, target) = &volume.user {
            needed.entry(slot).or_default().insert(target.as_str(), volume.name.as_str());
        }
    }
    needed
}

/// Selects the `old` containers that lack a volume, or cannot start because their network has been pruned.
pub async fn outdated(cx: &Context<'_>, plan: &Plan, old: Vec<Container>) -> anyhow::Result<Vec<Container>> {
    let needed = needed(plan);
    let mut outdated = Vec::new();
    for container in old.into_iter().filter(|it| plan.project.view().services().contains(it.service())) {
        let mut volumes = needed.get(&Slot::of(&container)).into_iter().flat_map(BTreeMap::values);
        let mut is_usable = volumes.all(|name| container.volumes().any(|(own, _)| own == *name));
        let networks = Details::of(&container.0).network_settings().networks();
        for id in networks.iter().map(|(_, it)| it.id()).filter(|id| !id.is_empty()) {
            is_usable &= cx.docker.get(&format!("/networks/{}", escape(id))).await?.is_some();
        }
        outdated.extend((!is_usable).then_some(container));
    }
    Ok(outdated)
}

/// Fails if Compose would start a service without one of its anonymous volumes. The images have been fetched.
pub async fn check_inheritance(cx: &Context<'_>, plan: &Plan) -> anyhow::Result<()> {
    for (Slot { service, .. }, volumes) in needed(plan) {
        let image = image_of(cx, plan, service).await?.1;
        let declared = Details::of(&image).config().volumes();
        let spec = plan.project.view().service(service);
        for (target, name) in volumes {
            if declared.contains(target) || spec.volumes().any(|it| Path::new(it.target()) == Path::new(target)) {
                continue;
            }
            // Compose compares the texts, so a volume such as `/data/` never matches.
            ensure!(
                !declared.keys().any(|it| Path::new("/").join(it) == Path::new(target)),
                "Compose would not find the volume that the image of {service:?} declares: add {target:?} to the service's \
                 `volumes`, and run this again"
            );
            report::warn(&format!(
                "the image of {service:?} no longer has a volume at {target:?}, so its data is only in the volume {name}"
            ));
        }
    }
    Ok(())
}

/// Returns a name of the image that a service gets, and that image.
async fn image_of<'a>(cx: &Context<'_>, plan: &'a Plan, service: &str) -> anyhow::Result<(&'a str, Value)> {
    let image = plan.images.iter().find(|it| it.service == service).context("every service has an image")?;
    let found = cx.docker.image(&image.marker).await?;
    let advice = || {
        format!("the volumes of {service:?} need its image: run `docker pull {}`, or build it", quote(&image.wanted))
    };
    Ok((&image.marker, found.with_context(advice)?))
}

/// Gives Compose the containers and the external networks that it needs.
pub async fn prepare(cx: &Context<'_>, plan: &Plan) -> anyhow::Result<()> {
    for container in &plan.outdated {
        cx.docker.send(Method::DELETE, &format!("/containers/{}", container.id()), &Value::Null).await?;
    }
    let old = containers::find(&cx.docker, &plan.project.name).await?;
    for (slot, volumes) in needed(plan) {
        if !old.iter().any(|it| Slot::of(it) == *slot) {
            let created = create_placeholder(cx, plan, slot, &volumes).await;
            created.with_context(|| format!("failed to create a container with the volumes of {:?}", slot.service))?;
        }
    }
    // An adoption has turned restarts off, and Compose does not look at that.
    for container in old.iter().filter(|it| it.view().config().labels().get(CONFIG_HASH) != Some(PLACEHOLDER_HASH)) {
        if let Some(policy) = restart_policy(plan.project.service(container.service())) {
            let path = format!("/containers/{}/update", container.id());
            cx.docker.send(Method::POST, &path, &json!({"RestartPolicy": policy})).await?;
        }
    }
    for (key, network) in plan.project.view().networks().iter().filter(|(_, network)| network.external()) {
        let name = network.name().unwrap_or(key);
        if cx.docker.get(&format!("/networks/{}", escape(name))).await?.is_none() {
            cx.docker.send(Method::POST, "/networks/create", &json!({"Name": name})).await?;
            report::progress(&format!("created the external network {name}"));
        }
    }
    Ok(())
}

async fn create_placeholder(
    cx: &Context<'_>,
    plan: &Plan,
    slot: &Slot,
    volumes: &BTreeMap<&str, &str>,
) -> anyhow::Result<()> {
    let Slot { service, number } = slot;
    let labels = json!({
        PROJECT: plan.project.name,
        SERVICE: service,
        "com.docker.compose.oneoff": "False",
        CONFIG_HASH: PLACEHOLDER_HASH,
        NUMBER: number.to_string(),
    });
    let mount =
        |(target, name)| json!({"Type": "volume", "Source": name, "Target": target, "VolumeOptions": {"NoCopy": true}});
    let host = json!({"Mounts": Value::from_iter(volumes.iter().map(mount)), "NetworkMode": "none"});
    let image = image_of(cx, plan, service).await?.0;
    // A Start button must not run the image without its settings, so this command does not exist.
    let body = json!({"Image": image, "Entrypoint": ["/run-docker-compose-up"], "Labels": labels, "HostConfig": host});
    let name = format!("{}-{service}-{number}-ejected", plan.project.name);
    cx.docker.send(Method::POST, &format!("/containers/create?name={}", escape(&name)), &body).await?;
    Ok(())
}

/// Returns the policy that Compose gives a service's containers, if the files name one.
fn restart_policy(spec: Service<'_>) -> Option<Value> {
    let deployed = spec.deploy().restart_policy();
    let (name, retries) = match deployed.condition().unwrap_or_default() {
        "" => string(spec.restart())
            .split_once(':')
            .map_or((string(spec.restart()), 0), |(name, count)| (name, count.parse().unwrap_or(0))),
        "any" => ("always", 0),
        "none" => ("no", 0),
        other => (other, deployed.max_attempts().as_u64().unwrap_or(0)),
    };
    (!name.is_empty()).then(|| json!({"Name": name, "MaximumRetryCount": retries}))
}
