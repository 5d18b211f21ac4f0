//! Keeps Docker from starting a Compose project that the cluster has adopted.
//!
//! Docker Compose finds a service's containers by their labels, and has three ways to start one:
//!
//! | it | which fails since |
//! |---|---|
//! | starts the old container, as a Start button does | that has a limit on processes which the kernel refuses |
//! | creates a new one, if the old one is gone | another container has the name |
//! | replaces the old one, by first creating `ID_NAME` | another container has that name too |
//!
//! Docker's error about the limit explains nothing, so the old container is also connected to a network that does not
//! exist, and whose name is the explanation. Docker looks for networks before it applies limits.
//!
//! The old containers keep their labels, layers and volumes, so they remain the way back and `docker compose down -v`
//! frees them. The holders of the names have none of Compose's labels, so that leaves them alone.

use std::collections::BTreeSet;
use std::io;

use hyper::Method;
use serde_json::{Value, json};

use skein_kubelet::action::labels;
use skein_object::keys;
use skein_object::text::items;
use skein_object::typed::Entries;

use super::others::{Listed, NUMBER, PROJECT, SERVICE};
use super::{LocalDocker, escape};

/// The end of an old container's name while it is guarded.
pub const SUFFIX: &str = "-moved-to-skein";
/// The image of the holders, which has no files.
const IMAGE: &str = "guard.skein.invalid/empty:1";
/// The command of a holder. `docker ps` shows its start, and Docker quotes it when it fails to find such a program.
const COMMAND: &str = "Skein runs this project now: use agent compose";
/// The missing network. Docker accepts any name for a container that is stopped (`ConnectToNetwork` in moby).
const NETWORK: &str = "Skein-runs-this-project-now--use-agent-compose";
/// The amount added to a container's limit on processes. Linux refuses one above 2^22 (`pids_max_write`), and the sum
/// still tells the original.
const REFUSED_LIMIT: u64 = 1_000_000_000_000;

skein_object::views! {
    /// An inspected container.
    struct Inspected {
        "HostConfig" => host_config: HostConfig<'a>,
        "NetworkSettings" => network_settings: NetworkSettings<'a>,
    }

    /// Its connections.
    struct NetworkSettings {
        "Networks" => networks: Entries<'a, &'a Value>,
    }

    /// Its limits.
    struct HostConfig {
        "PidsLimit" => pids_limit: u64,
    }
}

/// The guard of one project.
pub struct Guard<'a> {
    /// The project's exact name.
    pub project: &'a str,
    /// Its namespace, whose pods may take a name from its holder.
    pub namespace: &'a str,
    /// The node whose agent looks after the guard; empty if there is none.
    pub node: &'a str,
    /// The names that Docker Compose gives to the project's containers.
    pub names: &'a BTreeSet<String>,
}

impl Guard<'_> {
    /// Adds whatever the guard lacks. Running containers, and those of others, are left alone.
    ///
    /// # Errors
    /// Returns the first failure, after it has tried the rest.
    pub async fn raise(&self, docker: &LocalDocker) -> io::Result<()> {
        let all = list(docker, &json!({})).await?;
        let all = Vec::from_iter(all.iter().map(Listed::of));
        let mut taken = BTreeSet::from_iter(all.iter().map(|it| it.name()));
        let mut wanted = self.names.clone();
        let mut outcome = Ok(());
        for old in all.iter().filter(|it| is_of(**it, self.project) && !it.is_running()) {
            let name = old.name().strip_suffix(SUFFIX).unwrap_or(old.name());
            if !self.names.contains(name) {
                continue;
            }
            if name == old.name() {
                outcome = outcome.and(rename(docker, old.id(), &format!("{name}{SUFFIX}")).await);
                taken.remove(name);
            }
            outcome = outcome.and(block(docker, *old).await);
            // The guard holds without it, and Podman refuses a network that it does not know.
            explain(docker, old.id()).await.ok();
            // An older Compose has joined the name with underscores.
            let label = |key| old.labels().get(key).unwrap_or_default();
            let usual = format!("{}-{}-{}", self.project, label(SERVICE), label(NUMBER));
            let successors = [name, &usual].into_iter().filter(|it| self.names.contains(*it));
            wanted.extend(successors.map(|name| format!("{:.12}_{name}", old.id())));
        }
        for name in wanted.iter().filter(|name| !taken.contains(name.as_str())) {
            outcome = outcome.and(self.hold(docker, name).await);
        }
        for spare in all.iter().filter(|it| is_holder(**it, self.project) && !wanted.contains(it.name())) {
            outcome = outcome.and(remove(docker, spare.id()).await);
        }
        outcome
    }

    async fn hold(&self, docker: &LocalDocker, name: &str) -> io::Result<()> {
        if docker.image(IMAGE).await?.is_none() {
            docker.send(Method::POST, &format!("/images/create?fromSrc=-&repo={IMAGE}"), &Value::Null).await?;
        }
        let labels =
            json!({keys::GUARD: self.project, keys::GUARD_NODE: self.node, labels::POD_NAMESPACE: self.namespace});
        let body = json!({"Image": IMAGE, "Cmd": [COMMAND], "Labels": labels, "HostConfig": {"NetworkMode": "none"}});
        docker.send(Method::POST, &format!("/containers/create?name={}", escape(name)), &body).await.map(drop)
    }
}

/// Gives a project's names back to its old containers, and lets them start. Returns whether it was guarded.
///
/// # Errors
/// Fails if Docker refuses, as it may while an agent does the same. It can be repeated.
pub async fn lift(docker: &LocalDocker, project: &str) -> io::Result<bool> {
    let all = list(docker, &json!({})).await?;
    let all = Vec::from_iter(all.iter().map(Listed::of));
    let old = Vec::from_iter(all.iter().filter(|it| is_of(**it, project) && it.name().ends_with(SUFFIX)));
    let holders = Vec::from_iter(all.iter().filter(|it| is_holder(**it, project)));
    // One may be blocked under its own name, if renaming it has failed.
    for container in all.iter().filter(|it| is_of(**it, project) && !it.is_running()) {
        if let Some(original) = pids_limit(docker, container.id()).await?.checked_sub(REFUSED_LIMIT) {
            // To some versions, 0 means no change.
            set_pids_limit(docker, container.id(), if original == 0 { json!(-1) } else { json!(original) }).await?;
        }
        if networks(docker, container.id()).await?.iter().any(|it| it == NETWORK) {
            change_network(docker, container.id(), "disconnect").await?;
        }
    }
    for holder in &holders {
        remove(docker, holder.id()).await?;
    }
    for container in &old {
        let name = container.name().trim_end_matches(SUFFIX);
        if !all.iter().any(|other| other.name() == name && !is_holder(*other, project)) {
            rename(docker, container.id(), name).await?;
        }
    }
    if !holders.is_empty() {
        // Docker refuses while another project's holders use it.
        docker.send(Method::DELETE, &format!("/images/{IMAGE}"), &Value::Null).await.ok();
    }
    Ok(!old.is_empty() || !holders.is_empty())
}

/// Lists the projects that have holders which `node` looks after, or any holders with `None`.
///
/// # Errors
/// Fails if Docker does not answer.
pub async fn projects(docker: &LocalDocker, node: Option<&str>) -> io::Result<BTreeSet<String>> {
    let label = node.map_or_else(|| keys::GUARD.to_owned(), |node| format!("{}={node}", keys::GUARD_NODE));
    let holders = list(docker, &json!({"label": [label]})).await?;
    Ok(holders.iter().filter_map(|it| Listed::of(it).labels().get(keys::GUARD)).map(str::to_owned).collect())
}

async fn list(docker: &LocalDocker, filters: &Value) -> io::Result<Vec<Value>> {
    let path = format!("/containers/json?all=1&filters={}", escape(&filters.to_string()));
    Ok(items(&docker.get(&path).await?.unwrap_or_default()).to_vec())
}

fn is_of(container: Listed<'_>, project: &str) -> bool {
    container.labels().get(PROJECT) == Some(project) && !container.is_of_pod()
}

/// Any image can pass on the label, but only a holder has never run.
fn is_holder(container: Listed<'_>, project: &str) -> bool {
    container.labels().get(keys::GUARD) == Some(project)
        && container.state() == "created"
        && container.command().contains("Skein")
}

async fn block(docker: &LocalDocker, container: Listed<'_>) -> io::Result<()> {
    let limit = pids_limit(docker, container.id()).await?;
    if limit >= REFUSED_LIMIT {
        return Ok(());
    }
    set_pids_limit(docker, container.id(), json!(REFUSED_LIMIT + limit)).await?;
    if pids_limit(docker, container.id()).await? < REFUSED_LIMIT {
        let message = format!("this Docker cannot limit processes, so {} can still be started", container.name());
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    Ok(())
}

/// Connects a container to [`NETWORK`], unless it uses another container's networks and can have none of its own.
async fn explain(docker: &LocalDocker, id: &str) -> io::Result<()> {
    let present = networks(docker, id).await?;
    if present.is_empty() || present.iter().any(|it| it == NETWORK) {
        return Ok(());
    }
    change_network(docker, id, "connect").await
}

async fn networks(docker: &LocalDocker, id: &str) -> io::Result<Vec<String>> {
    let inspected = docker.get(&format!("/containers/{id}/json")).await?.unwrap_or_default();
    Ok(Inspected::of(&inspected).network_settings().networks().keys().map(str::to_owned).collect())
}

async fn change_network(docker: &LocalDocker, id: &str, action: &str) -> io::Result<()> {
    docker.send(Method::POST, &format!("/networks/{NETWORK}/{action}"), &json!({"Container": id})).await.map(drop)
}

/// Returns a container's limit on processes, which is 0 if it has none or is gone.
async fn pids_limit(docker: &LocalDocker, id: &str) -> io::Result<u64> {
    let inspected = docker.get(&format!("/containers/{id}/json")).await?.unwrap_or_default();
    Ok(Inspected::of(&inspected).host_config().pids_limit())
}

async fn set_pids_limit(docker: &LocalDocker, id: &str, limit: Value) -> io::Result<()> {
    docker.send(Method::POST, &format!("/containers/{id}/update"), &json!({"PidsLimit": limit})).await.map(drop)
}

async fn rename(docker: &LocalDocker, id: &str, name: &str) -> io::Result<()> {
    docker.send(Method::POST, &format!("/containers/{id}/rename?name={}", escape(name)), &Value::Null).await.map(drop)
}

async fn remove(docker: &LocalDocker, id: &str) -> io::Result<()> {
    docker.send(Method::DELETE, &format!("/containers/{id}"), &Value::Null).await.map(drop)
}
