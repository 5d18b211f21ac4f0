//! The data side of `up`: fills new claims, and with `--adopt` takes a project over from the caller's Docker.
//!
//! ```text
//! check -> push the images -> stop the containers -> copy -> up, guard and wait
//!                             on failure: down, delete the copies, start the containers again
//! ```
//!
//! Docker's containers and volumes are only stopped and read, so they remain the way back.

pub mod containers;
mod drift;
pub mod group;
pub mod guard;
mod hostnames;
pub mod neighbours;
pub mod pins;
mod plan;
mod resolver;
mod stack;
mod survey;
mod volumes;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use hyper::Method;
use serde_json::Value;
use tokio::signal::unix::{Signal, SignalKind, signal};

use skein_app::border;
use skein_client::Client;
use skein_compose::Project;
use skein_compose::convert::{Conversion, Remembered};
use skein_compose::model::Service;
use skein_deploy::compose::import::{Claims, say};
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::{adopted, objects, pushed, record, report, source};
use skein_io::task;
use skein_object::text::quote;
use skein_object::typed::ObjectList;
use skein_runtime::docker::local::{LocalDocker, escape};

use super::build;
use containers::Container;
use group::Group;
use plan::Copy;
use survey::Image;
use volumes::Reader;

/// Timeout for removing the project from the cluster after a failure. The old containers wait for it.
const DOWN_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for withdrawing the guard from the cluster after that.
const LIFT_TIMEOUT: Duration = Duration::from_secs(20);

/// The project as it exists on the caller's Docker. Without `--adopt`, it has only the names for the guard.
#[derive(Default)]
pub struct Adoption {
    is_wanted: bool,
    /// Whether the volumes are a Swarm stack's.
    is_stack: bool,
    project: String,
    /// The model's services.
    services: Value,
    /// The containers of the enabled services. Each group depends only on earlier ones.
    stages: Vec<Vec<Container>>,
    images: Vec<Image>,
    /// The container names that the guard holds.
    names: BTreeSet<String>,
    /// The services' host names, unless those of an earlier adoption stay.
    hostnames: Option<Value>,
}

/// The surroundings of an adoption.
pub struct Site<'a> {
    pub namespace: &'a Namespace<'a>,
    /// Its object from before the command.
    pub before: Option<&'a Value>,
    pub docker: &'a LocalDocker,
    /// This machine's node.
    pub node: Option<&'a str>,
    pub group: &'a Group,
}

/// Looks at the project on the caller's Docker, and adds to `project` the volumes, images and host names that it has to keep.
/// `contents` are the objects in its namespace.
pub async fn inspect(
    client: &Client,
    docker: &LocalDocker,
    project: &mut Project,
    contents: &[Value],
    is_wanted: bool,
) -> anyhow::Result<Adoption> {
    let claims: Vec<_> = contents.iter().filter(|it| objects::kind(it) == objects::CLAIM.1).cloned().collect();
    adopted::add_adopted_volumes(project, &claims);
    if !is_wanted {
        adopted::add_adopted_hostnames(project, contents);
        let is_down = !contents.iter().any(objects::is_workload);
        survey::check_unadopted(docker, project, &claims, is_down).await?;
        return Ok(Adoption { names: guard::names(project, &[]), ..Adoption::default() });
    }
    stack::check_removed(project, &stack::tasks(docker, &project.name).await?)?;
    let volumes = volumes::of_project(docker, &project.name).await?;
    let found = find_containers(docker, project, &volumes).await?;
    let is_stack = stack::warn_of_volumes(&volumes);
    ensure!(
        found.is_empty() || pushed::may_push(client).await?,
        "--adopt pushes the containers' images, which needs cluster-wide rights: ask an administrator, or run \
         `docker compose down` first to adopt only the named volumes"
    );
    drift::check_sources(docker, project, !found.is_empty()).await?;
    survey::add_undeclared_volumes(project, &found);
    resolver::warn(project);
    let mut images = Vec::new();
    for (index, container) in found.iter().enumerate() {
        if !found[..index].iter().any(|earlier| earlier.service() == container.service()) {
            drift::check(docker, project, container, &found).await?;
            if survey::needs_image(container, contents) {
                images.push(survey::image(client, docker, project, container).await?);
            }
        }
    }
    let hostnames = hostnames::find(project, &found, contents);
    adopted::add_hostnames(project, &hostnames.clone().unwrap_or_else(|| record::read(contents, adopted::HOSTNAMES)));
    let names = guard::names(project, &found);
    let of_stage = |stage: &Vec<&str>| found.iter().filter(|it| stage.contains(&it.service())).cloned().collect();
    let stages = build::order::stages(project.view().services()).iter().map(of_stage).collect();
    let services = project.view().services().json().clone();
    Ok(Adoption { is_wanted, is_stack, project: project.name.clone(), services, stages, images, names, hostnames })
}

/// Returns the containers of the enabled services, after checking that they can be adopted.
async fn find_containers(docker: &LocalDocker, project: &Project, volumes: &[Value]) -> anyhow::Result<Vec<Container>> {
    let (mut found, name) = (containers::find(docker, &project.name).await?, &project.name);
    let is_enabled = |container: &Container| project.view().services().contains(container.service());
    for other in found.iter().filter(|it| it.is_running() && !is_enabled(it)) {
        say(&format!("warning: the container {} belongs to no enabled service and keeps running", other.name()));
    }
    found.retain(is_enabled);
    if found.is_empty() && volumes.is_empty() {
        bail!("this machine's Docker has no container or volume of project {name:?}: if it has another name, use -p");
    }
    let mut absent = source::service_names(project);
    absent.retain(|service| found.iter().all(|it| it.service() != service));
    if !absent.is_empty() {
        say(&format!("warning: Docker has no container of {}, so only named volumes are copied", absent.join(", ")));
    }
    if let Some(fleeting) = found.iter().find(|it| it.view().host_config().auto_remove()) {
        bail!("Docker would delete the container {} when it stops, which leaves no way back", fleeting.name());
    }
    Ok(found)
}

impl Adoption {
    /// Warns of the containers that lose the project's, unless their projects are in `group`.
    pub async fn warn_of_neighbours(&self, docker: &LocalDocker, group: &Group) -> anyhow::Result<()> {
        if self.is_wanted {
            let others = Vec::from_iter(group.projects.iter().filter(|it| **it != self.project).cloned());
            neighbours::warn(docker, &self.stages.concat(), &others).await?;
        }
        Ok(())
    }

    /// Fails if a service would look for its host paths on another machine, unless the files choose that node.
    pub fn check_nodes(&self, project: &Project, host_paths: &Value, local_node: Option<&str>) -> anyhow::Result<()> {
        for (service, spec) in source::entries(&self.services) {
            let (entry, at) =
                (Remembered::of(&host_paths[service]), project.position(&["services", service, "volumes"]));
            let node = entry.node();
            for (_, mount) in entry.mounts().iter().filter(|_| local_node != Some(node)) {
                let text = format!(
                    "{at}: service {service:?} gets {} of node {node}, not this machine's",
                    Value::from(mount.path())
                );
                ensure!(
                    [Service::of(spec).settings(), project.view().settings()].iter().any(|it| it.node() == Some(node)),
                    "{text}: copy it with x-skein.volumes, or name the node that has the data with x-skein.node"
                );
                say(&format!("warning: {text}"));
            }
        }
        Ok(())
    }

    /// Prints the steps on Docker's side, for a dry run. Fails where the adoption would refuse the data.
    pub async fn show(&self, claims: &Claims<'_>, docker: &LocalDocker) -> anyhow::Result<()> {
        if !self.is_wanted {
            return Ok(());
        }
        let mut copies = plan::directories(claims).await?;
        self.check(claims, docker, &mut copies).await?;
        let running = self.stages.iter().rev().flatten().filter(|it| it.is_running());
        let mut lines = Vec::from_iter(self.pushed().map(|image| format!("image {} pushed", image.name)));
        lines.extend(running.map(|it| format!("Docker's container {} stopped", it.name())));
        lines.extend(copies.iter().map(|it| format!("{} copied into claim {}", it.source(), it.claim)));
        lines.push(format!("Docker kept from starting project {} while it is in the cluster", self.project));
        lines.iter().for_each(|line| report::progress(&format!("{line} (dry run)")));
        Ok(())
    }

    /// Fills the new claims and calls `apply`. An adoption then calls `wait`, which returns once the project is ready.
    /// If it fails, `down` has to remove the project's pods.
    pub async fn run(
        &self,
        site: &Site<'_>,
        conversion: &Conversion,
        apply: impl AsyncFnOnce() -> anyhow::Result<()>,
        wait: impl AsyncFnOnce() -> anyhow::Result<()>,
        down: impl AsyncFnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Site { namespace, docker, group, .. } = *site;
        let client = namespace.client;
        let (claims, reader) = (Claims { client, conversion }, Reader::new(docker, &conversion.namespace));
        let mut copies = plan::directories(&claims).await?;
        if !self.is_wanted {
            plan::execute(&claims, &reader, &copies, &[]).await?;
            guard::extend(namespace, site.before, &self.names).await;
            return apply().await;
        }
        let is_deployed = self.prepare(&claims, site, &mut copies).await?;
        group.prepared().await?;
        let take_over = async |stopped: Vec<Container>| {
            plan::execute(&claims, &reader, &copies, &stopped).await?;
            self.start(site, &stopped, apply).await?;
            wait().await?;
            survey::record_runs(namespace, &stopped).await?;
            group.healthy().await
        };
        let mut interrupts = Interrupts::listen()?;
        // A stop is not interrupted: Docker would finish it after the rollback.
        let outcome = match self.stop(docker).await {
            Err(error) => Err(error),
            Ok(stopped) => tokio::select! {
                done = take_over(stopped) => done,
                failure = group.failure() => failure,
                () = interrupts.next() => Err(anyhow!("interrupted")),
            },
        };
        if outcome.is_err() {
            group.fail(&self.project);
        }
        reader.close().await;
        match &outcome {
            Ok(()) => {
                say("note: `agent compose eject` hands the project back to Docker, with all that it has written");
                self.print_way_back("adopted. Docker keeps the stopped containers and their volumes");
            }
            Err(_) if is_deployed => {}
            Err(error) => self.roll_back(&claims, site, &copies, error, down).await,
        }
        interrupts.release();
        outcome
    }

    /// Checks that the data can be taken over, and adds Docker's volumes to `copies`. Returns whether the project is in
    /// the cluster.
    async fn check(&self, claims: &Claims<'_>, docker: &LocalDocker, copies: &mut Vec<Copy>) -> anyhow::Result<bool> {
        let (containers, namespace) = (self.stages.concat(), &claims.conversion.namespace);
        let pods = claims.client.get(&format!("/api/v1/namespaces/{namespace}/pods")).await?;
        let is_deployed = ObjectList::of(&pods).items().any(|pod| !pod.metadata().is_terminating());
        if containers.iter().any(Container::is_running) {
            if is_deployed {
                bail!("project {:?} already runs in the cluster too: run `agent compose down` first", self.project);
            }
            plan::check_directories(claims).await?;
        }
        copies.extend(plan::volumes(claims, docker, &self.project, &containers).await?);
        Ok(is_deployed)
    }

    /// Does everything that can fail while the containers still run. Returns whether the project is in the cluster.
    async fn prepare(&self, claims: &Claims<'_>, site: &Site<'_>, copies: &mut Vec<Copy>) -> anyhow::Result<bool> {
        let docker = site.docker;
        let is_deployed = self.check(claims, docker, copies).await?;
        for copy in copies {
            claims.place(&copy.claim).await?;
        }
        self.push_images(site.namespace, docker).await?;
        if let Some(hostnames) = &self.hostnames {
            record::write(site.namespace, adopted::HOSTNAMES, hostnames).await?;
        }
        Ok(is_deployed)
    }

    /// Applies the project, and keeps Docker from starting it too. The agent does that only for a project with services.
    async fn start(
        &self,
        site: &Site<'_>,
        stopped: &[Container],
        apply: impl AsyncFnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Site { namespace, docker, node, .. } = *site;
        let node = match node {
            Some(node) => {
                let networks = neighbours::networks_of(&self.stages.concat());
                let wanted = border::Guard { node: node.to_owned(), names: self.names.clone(), networks };
                guard::announce(namespace, &wanted).await?.then_some(node)
            }
            None => None,
        };
        self.check_still_stopped(docker, stopped).await?;
        apply().await?;
        guard::raise(namespace, docker, node, &self.names).await;
        self.check_still_stopped(docker, stopped).await
    }

    /// Fails if a container has run since the project was `stopped`, since the copies may lack its writes.
    async fn check_still_stopped(&self, docker: &LocalDocker, stopped: &[Container]) -> anyhow::Result<()> {
        let is_unchanged = |now: &Container| {
            let started_at = now.view().state().started_at();
            stopped.iter().any(|it| it.id() == now.id() && it.view().state().started_at() == started_at)
        };
        let mut found = containers::find(docker, &self.project).await?;
        found.retain(|it| self.names.contains(it.original_name()) && !is_unchanged(it));
        found.first().map_or(Ok(()), |it| bail!("something has started the container {} again", it.original_name()))
    }

    /// Lists the images that have to be pushed. A name with a digest can only mean the image that ran.
    fn pushed(&self) -> impl Iterator<Item = &Image> {
        self.images.iter().filter(|image| !image.name.contains('@'))
    }

    async fn push_images(&self, namespace: &Namespace<'_>, docker: &LocalDocker) -> anyhow::Result<()> {
        for Image { name, untagged } in self.pushed() {
            if let Some((id, (repository, tag))) = untagged.as_ref().zip(name.rsplit_once(':')) {
                let path = format!("/images/{id}/tag?repo={}&tag={tag}", escape(repository));
                docker.send(Method::POST, &path, &Value::Null).await?;
            }
            pins::push(namespace, docker, name).await?;
        }
        if !self.images.is_empty() {
            say("the cluster keeps the images that ran, until `agent compose pull` gets their registries' newest");
        }
        Ok(())
    }

    /// Stops the containers, and returns them as they are afterwards.
    async fn stop(&self, docker: &LocalDocker) -> anyhow::Result<Vec<Container>> {
        let before = self.stages.concat();
        let running: Vec<&str> = before.iter().filter(|it| it.is_running()).map(Container::name).collect();
        if !running.is_empty() {
            say(&format!("stopping {}", running.join(", ")));
        }
        containers::stop(docker, &self.stages).await?;
        let mut after = containers::find(docker, &self.project).await?;
        after.retain(|container| before.iter().any(|known| known.service() == container.service()));
        match after.iter().find(|container| container.is_running()) {
            Some(revived) => bail!("something has started the container {} again", revived.name()),
            None => Ok(after),
        }
    }

    async fn roll_back(
        &self,
        claims: &Claims<'_>,
        site: &Site<'_>,
        copies: &[Copy],
        error: &anyhow::Error,
        down: impl AsyncFnOnce() -> anyhow::Result<()>,
    ) {
        say(&format!("the adoption failed, so the project goes back to Docker: {error:#}"));
        let removed = async {
            down().await?;
            // The copies become stale as soon as the containers run.
            for copy in copies {
                claims.client.raw(Method::DELETE, &claims.path(&copy.claim), "application/json", "".into()).await?;
            }
            anyhow::Ok(())
        };
        if let Err(why) = tokio::time::timeout(DOWN_TIMEOUT, removed).await.unwrap_or_else(|late| Err(late.into())) {
            say(&format!("warning: pods may be left in the cluster; run `agent compose down`: {why:#}"));
        }
        let mut failures = Vec::new();
        // The cluster may be out of reach, and the old containers have to start all the same.
        if !matches!(tokio::time::timeout(LIFT_TIMEOUT, guard::lift(site.namespace, site.docker)).await, Ok(Ok(()))) {
            failures.extend(guard::lift_here(site.docker, &self.project).await.err());
        }
        failures.extend(containers::restore(site.docker, &self.stages).await);
        failures.iter().for_each(|failure| say(&format!("warning: {failure:#}")));
        if failures.is_empty() && self.stages.iter().flatten().any(Container::is_running) {
            say("the old containers are as they were before");
        } else {
            self.print_way_back("not running");
        }
    }

    fn print_way_back(&self, state: &str) {
        let mut commands = containers::restore_commands(&self.stages, &self.services);
        if commands.is_empty() && self.is_stack {
            commands.push(format!("docker stack deploy -c FILE {}", quote(&self.project)));
        } else if commands.is_empty() {
            commands.push(format!("docker compose -p {} up -d", quote(&self.project)));
        }
        say(&format!("project {} is {state}. To go back, without what the pods wrote to claims:", self.project));
        say(&format!("  agent compose -p {} down", quote(&self.project)));
        commands.iter().for_each(|command| say(&format!("  {command}")));
    }
}

/// The signals that end an adoption with a rollback: Ctrl-C, `kill`, and a lost terminal.
pub struct Interrupts([Signal; 3]);

impl Interrupts {
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?]))
    }

    pub async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }

    /// Lets a lost terminal end the process again, since tokio never removes a handler. An attached `up` handles the
    /// other signals itself.
    fn release(self) {
        let [.., mut hangup] = self.0;
        task::spawn(async move {
            hangup.recv().await;
            std::process::exit(129)
        });
    }
}
