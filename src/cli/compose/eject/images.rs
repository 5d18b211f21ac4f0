//! Gives this machine's Docker the image that each service ran, under the name that the files have for it.
//!
//! An image first gets a *marker*, a name that nothing else uses. So a failure changes no name of the user's, and a run
//! after an interruption knows the image although no container shows it any more.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use hyper::Method;
use serde_json::{Value, json};

use skein_backup_engine::image::Verified;
use skein_base::image::{Reference, familiar};
use skein_compose::Project;
use skein_compose::convert::Conversion;
use skein_deploy::compose::docker::Image as Inspected;
use skein_deploy::compose::objects;
use skein_deploy::progress::Progress;
use skein_image_transfer::{self as transfer, Access, Holder, LocalClient, Sighting, archive, canonical};
use skein_io::task;
use skein_object::text::{items, quote};
use skein_object::typed::{List, Node, Pod};
use skein_runtime::docker::local::{escape, others};
use skein_update_policy::images::identity::Identity;
use skein_update_policy::images::updated_images;

use super::Context;
use crate::compose::adopt::containers;

/// The registry in the markers' names.
const MARKERS: &str = "ejected.skein.invalid";
/// Timeout for asking the nodes about a name.
const SURVEY_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout for the transfer of one image.
const TRANSFER_TIMEOUT: Duration = Duration::from_hours(6);

skein_object::views! {
    /// An image in Docker's list.
    struct Listed {
        "RepoTags" => tags: List<'a, &'a str>,
    }
}

/// The image of one service.
pub struct Image {
    pub service: String,
    /// Its name in the files.
    pub wanted: String,
    pub marker: String,
    source: Source,
    /// Whether the service is deployed, and no container shows which image it would run here.
    is_guessed: bool,
}

enum Source {
    /// This machine's Docker has it under this ID.
    Local(String),
    /// The cluster's catalog has it under this name.
    Pushed(String, transfer::Image),
    /// A node's Docker has it under this name.
    Node(String, Holder),
    /// Compose has to pull or build it.
    Missing,
}

/// The image that a container runs.
struct Ran {
    /// The name in its pod.
    name: String,
    node: String,
    /// Docker's ID on its node, and its digests.
    ids: Vec<String>,
}

/// Finds the image of each service. Fails if Docker would start another version on its data.
pub async fn find(cx: &Context<'_>, project: &Project, conversion: &Conversion) -> anyhow::Result<Vec<Image>> {
    let mut images: Vec<Image> = Vec::new();
    let mut names = Vec::<(&String, Vec<String>)>::new();
    for (service, converted) in &conversion.services {
        let wanted = skein_compose::convert::names::image_name(&project.name, service, project.service(service));
        let marker = format!("{MARKERS}/{}:{}", cx.namespace.name, converted.container);
        let deployed = deployed_name(cx, service);
        if let Some(deployed) = deployed.as_ref().filter(|it| !stands_for(it, &wanted)) {
            bail!(
                "service {service:?} runs {deployed}, and Docker would start {wanted} on its data: set `image` to the \
                 former, or run `agent compose up -d` first"
            );
        }
        let ran = ran(cx, service);
        let earlier = local_id(cx, &marker).await?;
        let is_guessed = deployed.is_some() && ran.is_none() && earlier.is_none();
        let source = match (&ran, earlier) {
            (Some(ran), _) => locate(cx, ran, &wanted).await.with_context(|| format!("service {service:?}"))?,
            (None, Some(id)) => Source::Local(id),
            (None, None) => by_name(cx, deployed.as_ref().unwrap_or(&wanted)).await?,
        };
        let namesake = images.iter().find(|it| canonical(&it.wanted) == canonical(&wanted));
        if let Some((ran, other)) = ran.as_ref().zip(namesake) {
            let differs = |(name, ids): &(&String, Vec<String>)| {
                **name == other.service && !ids.iter().any(|id| ran.ids.contains(id))
            };
            ensure!(
                !names.iter().any(differs),
                "the services {:?} and {service:?} run different images, and Docker has only one {wanted}: run `agent compose \
                 up -d --pull always` first",
                other.service
            );
        }
        names.extend(ran.map(|it| (service, it.ids)));
        images.push(Image { service: service.clone(), wanted, marker, source, is_guessed });
    }
    // An image that ran has the last word on a name.
    let (seen, mut ordered): (Vec<_>, Vec<_>) =
        images.into_iter().partition(|it| names.iter().any(|(name, _)| **name == it.service));
    ordered.extend(seen);
    Ok(ordered)
}

/// Warns of the other Compose projects on this Docker whose next `up` would change their image.
pub async fn displaced(cx: &Context<'_>, images: &[Image]) -> io::Result<Vec<String>> {
    let mut warnings = BTreeSet::new();
    for Image { wanted, source, .. } in images.iter().filter(|it| !it.wanted.contains('@')) {
        let Some(present) = local_id(cx, wanted).await? else { continue };
        if matches!(source, Source::Missing) || matches!(source, Source::Local(id) if *id == present) {
            continue;
        }
        for listed in containers::list(&cx.docker, "ancestor", &present).await? {
            let container = others::Listed::of(&listed);
            let has_name = canonical(container.image()) == canonical(wanted) && !container.is_of_pod();
            let project = container.labels().get(others::PROJECT).filter(|it| has_name && *it != cx.namespace.project);
            warnings.extend(project.map(|project| {
                format!("Docker's project {project:?} also uses {wanted}, and gets this one's version at its next `up`")
            }));
        }
    }
    Ok(Vec::from_iter(warnings))
}

/// Returns the name that new containers of a service would get, with the choice of an image update.
fn deployed_name(cx: &Context<'_>, service: &str) -> Option<String> {
    cx.survey.snapshot.workloads.iter().find_map(|workload| {
        let declared = objects::members(workload).into_iter().find(|member| member.1 == service)?.0.image();
        let chosen = updated_images(objects::template(workload)).into_iter().find(|(name, _)| *name == declared);
        Some(chosen.map_or_else(|| declared.to_owned(), |(_, name)| name))
    })
}

/// Whether a `deployed` name is the `wanted` one, or one that the cluster has given to an image of that name.
fn stands_for(deployed: &str, wanted: &str) -> bool {
    let deployed = Reference::parse(deployed);
    let wanted = Reference::parse(wanted);
    let is_tag = |tag: &str| {
        tag.starts_with("adopted-")
            || wanted.tag.is_some_and(|own| tag == own || tag.starts_with(&format!("{own}-skein-")))
    };
    let is_version = match wanted.digest {
        Some(digest) => deployed.digest == Some(digest),
        None => deployed.tag.is_none_or(is_tag),
    };
    familiar(deployed.repository) == familiar(wanted.repository) && is_version
}

/// Returns the image of a service's container, if one has started on a node of this machine's architecture.
fn ran(cx: &Context<'_>, service: &str) -> Option<Ran> {
    let architecture = |name: &str| {
        let node = cx.survey.nodes.iter().find(|it| objects::name(it) == name)?;
        Some(Node::of(node).status().node_info().architecture())
    };
    cx.survey.snapshot.containers_of(&[service.to_owned()]).into_iter().find_map(|container| {
        let pod = Pod::of(container.pod);
        let id = Some(container.status.image_id()).filter(|id| !id.is_empty())?;
        let name = pod.spec().containers().find(|it| it.name() == container.spec.name())?.image().to_owned();
        let ids = Identity::of(pod, id).names(id).map(str::to_owned).collect();
        let node = pod.spec().node_name()?.to_owned();
        (architecture(&node) == architecture(&cx.node)).then_some(Ran { name, node, ids })
    })
}

async fn local_id(cx: &Context<'_>, name: &str) -> io::Result<Option<String>> {
    Ok(cx.docker.image(name).await?.and_then(|image| Inspected::of(&image).id().map(str::to_owned)))
}

async fn locate(cx: &Context<'_>, ran: &Ran, wanted: &str) -> anyhow::Result<Source> {
    for id in &ran.ids {
        if let Some(id) = local_id(cx, id).await? {
            return Ok(Source::Local(id));
        }
    }
    // A pushed image that a rollback holds a service to has a retained name.
    let agent = agent(cx, SURVEY_TIMEOUT);
    let mut retained = task::blocking(move || agent.pushed()).await?.context("failed to list the pushed images")?;
    retained.retain(|name| *name != canonical(wanted) && stands_for(name, wanted));
    for name in [canonical(&ran.name), canonical(wanted)].into_iter().chain(retained) {
        let Sighting { pushed, holders, .. } = sight(cx, &name).await?;
        if let Some((image, _)) = pushed.into_iter().find(|(it, _)| ran.ids.contains(&it.config.digest.to_string())) {
            return Ok(Source::Pushed(name, image));
        }
        let is_it = |it: &Holder| {
            ran.ids.contains(&it.held.id) || it.held.config.is_some_and(|it| ran.ids.contains(&it.to_string()))
        };
        if let Some(holder) = holders.into_iter().find(is_it)
            && let Some(source) = of_holder(cx, wanted, name, holder).await?
        {
            return Ok(source);
        }
    }
    bail!(
        "no node can send the image that it runs: run `eject` on node {}, get it with `docker pull {}`, or run \
         `agent compose stop` first to accept whichever image has that name",
        ran.node,
        quote(&ran.name)
    )
}

async fn by_name(cx: &Context<'_>, name: &str) -> anyhow::Result<Source> {
    let name = canonical(name);
    let Sighting { pushed, holders, architecture, .. } = sight(cx, &name).await?;
    let fits = |own: &str| architecture.as_deref() == Some(own);
    if let Some((image, _)) = pushed.into_iter().find(|(it, _)| fits(&it.platform.architecture)) {
        let local = local_id(cx, &image.config.digest.to_string()).await?;
        return Ok(local.map_or(Source::Pushed(name, image), Source::Local));
    }
    if let Some(holder) = holders.into_iter().find(|it| fits(&it.held.architecture))
        && let Some(source) = of_holder(cx, &name, name.clone(), holder).await?
    {
        return Ok(source);
    }
    Ok(local_id(cx, &name).await?.map_or(Source::Missing, Source::Local))
}

/// Returns the way to a node's image: this Docker's copy under `local_name`, or a transfer if the node may send it.
async fn of_holder(cx: &Context<'_>, local_name: &str, name: String, holder: Holder) -> io::Result<Option<Source>> {
    let local = cx.docker.image(local_name).await?.unwrap_or_default();
    let local = Inspected::of(&local);
    let is_same = local.root_fs().layers().eq(holder.held.layers.iter().map(ToString::to_string))
        && local.created().is_some_and(|it| it.0 == holder.held.created);
    if let Some(id) = local.id().filter(|_| is_same) {
        return Ok(Some(Source::Local(id.to_owned())));
    }
    Ok((holder.is_trusted && holder.held.access == Access::Public).then_some(Source::Node(name, holder)))
}

fn agent(cx: &Context<'_>, timeout: Duration) -> LocalClient {
    LocalClient { socket: skein_image_tasks::pushed::socket(&cx.session.data_dir), deadline: Instant::now() + timeout }
}

async fn sight(cx: &Context<'_>, name: &str) -> anyhow::Result<Sighting> {
    let agent = agent(cx, SURVEY_TIMEOUT);
    let asked = name.to_owned();
    let namespace = cx.namespace.name.clone();
    task::blocking(move || agent.find(&asked, &namespace))
        .await?
        .with_context(|| format!("failed to ask the nodes for {name}"))
}

impl Image {
    /// Returns the line for the plan.
    pub fn describe(&self) -> Option<String> {
        let from = match &self.source {
            Source::Local(_) => "which is here already".into(),
            Source::Pushed(..) => "copied from the cluster".into(),
            Source::Node(_, holder) => format!("copied from {}", holder.node),
            Source::Missing => return None,
        };
        Some(format!("give {} its image {}, {from}", self.service, self.wanted))
    }

    pub fn warning(&self) -> Option<String> {
        let Self { service, wanted, .. } = self;
        match self.source {
            _ if !self.is_guessed => None,
            Source::Missing => {
                Some(format!("no node can send {wanted}, so Docker will pull or build it for {service:?}"))
            }
            _ => Some(format!(
                "no container shows which image {service:?} ran, so it gets the one that {wanted} stands for in the cluster"
            )),
        }
    }

    /// Gets the image, and gives it its marker.
    pub async fn fetch(&self, cx: &Context<'_>) -> anyhow::Result<()> {
        let agent = agent(cx, TRANSFER_TIMEOUT);
        let marker = self.marker.clone();
        let _progress = Progress::start(&format!("copying the image {}", self.wanted));
        let loaded = match &self.source {
            Source::Missing => return Ok(()),
            Source::Local(id) => return tag(cx, id, &marker).await,
            Source::Pushed(name, image) => {
                let name = name.clone();
                let image = image.clone();
                task::blocking(move || load(&agent, &name, &image, &marker)).await?
            }
            Source::Node(name, holder) => {
                let name = name.clone();
                let holder = holder.clone();
                task::blocking(move || load(&agent, &name, &agent.describe(&name, &holder)?, &marker)).await?
            }
        };
        loaded.with_context(|| format!("failed to copy the image {}", self.wanted))?;
        ensure!(
            local_id(cx, &self.marker).await?.is_some(),
            "DOCKER_HOST names another Docker than this node's: unset it"
        );
        Ok(())
    }

    /// Gives the fetched image its name in the files. Only a pull can give a name with a digest.
    pub async fn name(&self, cx: &Context<'_>) -> anyhow::Result<()> {
        if matches!(self.source, Source::Missing) || self.wanted.contains('@') {
            return Ok(());
        }
        tag(cx, &self.marker, &self.wanted).await
    }
}

fn load(agent: &LocalClient, name: &str, image: &transfer::Image, marker: &str) -> io::Result<()> {
    agent.load(marker, image, &|out: &mut dyn Write| {
        for blob in image.distinct_blobs() {
            out.write_all(&archive::header(&blob))?;
            io::copy(&mut Verified::new(agent.read(name, image, blob)?, blob), out)?;
            out.write_all(&archive::padding(blob.size))?;
        }
        out.write_all(&archive::trailer(image, marker))
    })
}

async fn tag(cx: &Context<'_>, image: &str, name: &str) -> anyhow::Result<()> {
    let Reference { repository, tag, .. } = Reference::parse(name);
    let path =
        format!("/images/{}/tag?repo={}&tag={}", escape(image), escape(repository), escape(tag.unwrap_or("latest")));
    cx.docker
        .send(Method::POST, &path, &Value::Null)
        .await
        .map(drop)
        .with_context(|| format!("failed to name an image {name}"))
}

/// Removes the project's markers. One that stays does no harm.
pub async fn forget(cx: &Context<'_>) {
    let repository = format!("{MARKERS}/{}", cx.namespace.name);
    let filters = escape(&json!({"reference": [repository]}).to_string());
    let listed = cx.docker.get(&format!("/images/json?filters={filters}")).await.ok().flatten().unwrap_or_default();
    let names = items(&listed).iter().flat_map(|image| Listed::of(image).tags());
    for name in names.filter(|name| Reference::parse(name).repository == repository) {
        cx.docker.send(Method::DELETE, &format!("/images/{}?noprune=1", escape(name)), &Value::Null).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clusters_own_names_stand_for_the_one_in_the_files() {
        for deployed in
            ["docker.io/library/db:16", "db:16@sha256:aa", "db@sha256:aa", "db:adopted-01", "db:16-skein-0a"]
        {
            assert!(stands_for(deployed, "db:16"), "{deployed}");
        }
        for (deployed, wanted) in
            [("db:16.4@sha256:aa", "db:16"), ("db:16", "db"), ("other:16", "db:16"), ("db:16", "db:16@sha256:aa")]
        {
            assert!(!stands_for(deployed, wanted), "{deployed}");
        }
    }
}
