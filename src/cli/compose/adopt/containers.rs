//! The containers that Compose made for a project on the caller's Docker: finding, stopping and starting them.

use std::io;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use skein_base::time::Wall;
use skein_compose::model::Service;
use skein_deploy::compose::docker::{Image, Inspected, Listed};
use skein_object::text::{items, quote, string};
use skein_object::typed::Metadata;
use skein_runtime::docker::local::others::{self, NUMBER, SERVICE};
use skein_runtime::docker::local::{LocalDocker, escape, guard};

pub use skein_runtime::docker::local::others::PROJECT;

const ONE_OFF: &str = "com.docker.compose.oneoff";

/// Time for which a start is retried, since the cluster may still hold a published port.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest wait for a restarted container to become healthy before those that depend on it are started.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A container of a service, as it was inspected.
#[derive(Clone, Debug)]
pub struct Container(pub Value);

/// Lists the containers, running or not, that match one filter of Docker's.
pub async fn list(docker: &LocalDocker, filter: &str, value: &str) -> io::Result<Vec<Value>> {
    let filters = escape(&json!({filter: [value]}).to_string());
    Ok(items(&docker.get(&format!("/containers/json?all=1&filters={filters}")).await?.unwrap_or_default()).to_vec())
}

/// Finds the containers of a project's services, each service's first replica first.
pub async fn find(docker: &LocalDocker, project: &str) -> io::Result<Vec<Container>> {
    let mut found: Vec<Container> = Vec::new();
    for listed in list(docker, "label", &format!("{PROJECT}={project}")).await?.iter().map(Listed::of) {
        let is_service = match listed.labels().get(ONE_OFF) {
            // A pod's image can have any of Compose's labels.
            _ if is_of_pod(listed) => false,
            Some(one_off) => one_off.eq_ignore_ascii_case("false"),
            // Any container of an image that Compose built inherits the project's label.
            None => {
                let image = docker.image(listed.image_id()).await?.unwrap_or_default();
                Image::of(&image).config().labels().get(PROJECT) != Some(project)
            }
        };
        if is_service && let Some(inspected) = docker.get(&format!("/containers/{}/json", listed.id())).await? {
            let container = Container(inspected);
            found.insert(found.partition_point(|other| other.rank() <= container.rank()), container);
        }
    }
    Ok(found)
}

/// Whether one of `containers` was started after the first of `claims` was created.
pub fn has_started_since<'a>(containers: &[Container], claims: impl IntoIterator<Item = &'a Value>) -> bool {
    let created = claims.into_iter().filter_map(|claim| Metadata::of_object(claim).creation_timestamp()).min();
    let mut starts = containers.iter().filter_map(|it| it.view().state().started_at().parse::<jiff::Timestamp>().ok());
    created.is_some_and(|created| starts.any(|start| Wall::from_secs(start.as_second()) > created))
}

/// Whether an agent has created a listed container.
pub fn is_of_pod(listed: Listed<'_>) -> bool {
    others::Listed::of(listed.json()).is_of_pod()
}

/// Returns the name of a listed container.
pub fn name(listed: Listed<'_>) -> &str {
    others::Listed::of(listed.json()).name()
}

impl Container {
    pub fn view(&self) -> Inspected<'_> {
        Inspected::of(&self.0)
    }

    pub fn id(&self) -> &str {
        self.view().id()
    }

    pub fn name(&self) -> &str {
        self.view().name().trim_start_matches('/')
    }

    /// Returns the name that it has without the guard.
    pub fn original_name(&self) -> &str {
        self.name().trim_end_matches(guard::SUFFIX)
    }

    pub fn service(&self) -> &str {
        self.view().config().labels().get(SERVICE).unwrap_or_default()
    }

    /// Returns whether the container is running, paused or about to be restarted.
    pub fn is_running(&self) -> bool {
        self.view().state().running()
    }

    /// Lists the volumes, each as its name and its path in the container.
    pub fn volumes(&self) -> impl Iterator<Item = (&str, &str)> {
        let volumes = self.view().mounts().filter(|mount| mount.kind() == "volume");
        volumes.map(|mount| (mount.name(), mount.destination()))
    }

    fn rank(&self) -> (bool, u32) {
        (!self.is_running(), self.number())
    }

    /// Returns the replica's number.
    pub fn number(&self) -> u32 {
        self.view().config().labels().get(NUMBER).unwrap_or_default().parse().unwrap_or_default()
    }

    /// Returns the restart policy, as `docker update` takes it, if it starts a stopped container at boot.
    pub fn boot_policy(&self) -> Option<String> {
        let policy = self.view().host_config().restart_policy();
        match (policy.name(), policy.maximum_retry_count()) {
            (name @ ("always" | "on-failure"), 0) => Some(name.to_owned()),
            ("on-failure", retries) => Some(format!("on-failure:{retries}")),
            _ => None,
        }
    }

    /// Stops the container, with its own signal and grace period, so that it stays stopped after a reboot.
    async fn stop(&self, docker: &LocalDocker) -> anyhow::Result<()> {
        let stopped = async {
            self.post(docker, "stop", &Value::Null).await?;
            self.set_boot_policy(docker, &json!({"Name": "no"})).await
        };
        stopped.await.with_context(|| format!("failed to stop the container {}", self.name()))
    }

    /// Puts the container back into the state in which it was inspected.
    async fn restore(&self, docker: &LocalDocker) -> anyhow::Result<()> {
        let policy = self.set_boot_policy(docker, self.view().host_config().restart_policy().json()).await;
        let started = if self.is_running() { self.start(docker).await } else { Ok(()) };
        started.and(policy).with_context(|| format!("failed to start the container {} again", self.name()))
    }

    async fn start(&self, docker: &LocalDocker) -> io::Result<()> {
        let since = Instant::now();
        while let Err(error) = self.post(docker, "start", &Value::Null).await {
            if since.elapsed() > START_TIMEOUT {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        let path = format!("/containers/{}/json", self.id());
        let is_starting = |state: Value| Inspected::of(&state).state().health().status() == "starting";
        while since.elapsed() < HEALTH_TIMEOUT && docker.get(&path).await?.is_some_and(is_starting) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn set_boot_policy(&self, docker: &LocalDocker, policy: &Value) -> io::Result<()> {
        if self.boot_policy().is_none() {
            return Ok(());
        }
        self.post(docker, "update", &json!({"RestartPolicy": policy})).await
    }

    async fn post(&self, docker: &LocalDocker, action: &str, body: &Value) -> io::Result<()> {
        docker.send(Method::POST, &format!("/containers/{}/{action}", self.id()), body).await.map(drop)
    }
}

/// Stops the containers, the last stage first.
pub async fn stop(docker: &LocalDocker, stages: &[Vec<Container>]) -> anyhow::Result<()> {
    for stage in stages.iter().rev() {
        join_all(stage.iter().map(|container| container.stop(docker))).await.into_iter().try_for_each(|done| done)?;
    }
    Ok(())
}

/// Undoes [`stop`] for as many containers as possible, and returns the failures.
pub async fn restore(docker: &LocalDocker, stages: &[Vec<Container>]) -> Vec<anyhow::Error> {
    let mut failures = Vec::new();
    for stage in stages {
        let restored = join_all(stage.iter().map(|container| container.restore(docker))).await;
        failures.extend(restored.into_iter().filter_map(Result::err));
    }
    failures
}

/// Returns the commands that undo [`stop`]. If no container was running, as after an interrupted adoption, all are
/// started, with the restart policies of `services`.
pub fn restore_commands(stages: &[Vec<Container>], services: &Value) -> Vec<String> {
    let all = || stages.iter().flatten();
    let was_stopped = !all().any(Container::is_running);
    let mut commands = Vec::new();
    for container in all() {
        let declared = string(Service::of(&services[container.service()]).restart());
        let is_lost = was_stopped && (declared == "always" || declared.starts_with("on-failure"));
        if let Some(policy) = container.boot_policy().or(is_lost.then(|| declared.to_owned())) {
            commands.push(format!("docker update --restart {} {}", quote(&policy), quote(container.original_name())));
        }
    }
    let names: Vec<String> =
        all().filter(|it| was_stopped || it.is_running()).map(|it| quote(it.original_name())).collect();
    commands.extend((!names.is_empty()).then(|| format!("docker start {}", names.join(" "))));
    commands
}

#[cfg(test)]
mod tests {
    use skein_kubelet::action::labels;

    use super::*;

    #[test]
    fn labels_alone_do_not_make_a_container_a_pods() {
        for (name, expected) in
            [("/k8s_db_db-1_shop_u1_0", true), ("/skein_seed_db_u2", true), ("/shop-db-1", false), ("/k8s_db_1", false)]
        {
            let listed = json!({"Names": [name], "Labels": {labels::NODE: "n1", labels::POD_UID: "u1"}});
            assert_eq!(is_of_pod(Listed::of(&listed)), expected, "{name}");
        }
    }
}
