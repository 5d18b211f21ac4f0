//! The containers on a Docker that belong to no pod, and the host paths that they can write to.

use std::io;
use std::path::PathBuf;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use serde_json::{Value, json};

use skein_kubelet::action::labels;
use skein_object::text::items;
use skein_object::typed::{Entries, List, StringMap};

use super::{LocalDocker, escape};

/// Compose's label with the project's name.
pub const PROJECT: &str = "com.docker.compose.project";
/// Compose's label with the service's name.
pub const SERVICE: &str = "com.docker.compose.service";
/// Compose's label with the replica's number.
pub const NUMBER: &str = "com.docker.compose.container-number";

skein_object::views! {
    /// A container in a list.
    pub struct Listed {
        "Id" => id: &'a str,
        "Image" => image: &'a str,
        "Command" => command: &'a str,
        "State" => state: &'a str,
        "Names" => names: List<'a, &'a str>,
        "Labels" => labels: StringMap<'a>,
        "Mounts" => mounts: List<'a, Mount<'a>>,
        "NetworkSettings" => network_settings: NetworkSettings<'a>,
    }

    /// The networks of a container.
    pub struct NetworkSettings {
        "Networks" => networks: Entries<'a, &'a Value>,
    }

    /// A mount of a container.
    pub struct Mount {
        "Type" => kind: &'a str,
        "Name" => name: &'a str,
        "Source" => source: &'a str,
        "RW" => is_writable: Option<bool>,
    }

    /// A volume.
    struct Volume {
        "Options" => options: StringMap<'a>,
    }

    /// An event.
    struct Event {
        "Actor" => actor: Actor<'a>,
    }

    /// The container of an [`Event`].
    struct Actor {
        "Attributes" => attributes: StringMap<'a>,
    }
}

impl<'a> Listed<'a> {
    /// Returns the container's own name. Its other names are those of links, which have a second slash.
    pub fn name(self) -> &'a str {
        self.names().map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/')).unwrap_or_default()
    }

    /// Whether the container is running, paused or about to be restarted.
    pub fn is_running(self) -> bool {
        ["running", "paused", "restarting"].contains(&self.state())
    }

    /// Whether the container is on the network of this name.
    pub fn is_on(self, network: &str) -> bool {
        self.network_settings().networks().iter().any(|(name, _)| name == network)
    }

    /// Whether an agent has created the container. An image that was committed from a pod passes on the pod's labels,
    /// but not its name.
    pub fn is_of_pod(self) -> bool {
        is_of_pod(self.name(), self.labels()) || self.labels().get(labels::NODE).is_some() && self.has_chosen_name()
    }

    fn has_chosen_name(self) -> bool {
        self.labels().get(labels::CHOSEN_NAME) == Some(self.name())
    }
}

fn is_of_pod(name: &str, labels: StringMap<'_>) -> bool {
    let has_uid = labels.get(labels::POD_UID).is_some_and(|uid| name.contains(&format!("_{uid}_")));
    labels.get(labels::NODE).is_some() && (name.starts_with("k8s_") && has_uid || name.starts_with("skein_seed_"))
}

/// A running container that belongs to no pod.
pub struct Other {
    /// Its entry in Docker's list.
    pub listed: Value,
    /// The host paths that it can write to.
    pub paths: Vec<PathBuf>,
}

/// Lists the running containers that belong to no pod.
///
/// # Errors
/// Fails if Docker does not answer.
pub async fn running(docker: &LocalDocker) -> io::Result<Vec<Other>> {
    let all = docker.get("/containers/json").await?.unwrap_or_default();
    let mut others = Vec::new();
    for listed in items(&all).iter().filter(|it| !Listed::of(it).is_of_pod()) {
        let mut paths = Vec::new();
        for mount in Listed::of(listed).mounts().filter(|it| it.is_writable() != Some(false)) {
            paths.push(PathBuf::from(mount.source()));
            if mount.kind() == "volume" {
                // A volume can stand for any directory.
                let volume = docker.get(&format!("/volumes/{}", escape(mount.name()))).await?.unwrap_or_default();
                paths.extend(Volume::of(&volume).options().get("device").map(PathBuf::from));
            }
        }
        paths.retain(|path| path.is_absolute());
        others.push(Other { listed: listed.clone(), paths });
    }
    Ok(others)
}

/// Yields whenever such a container starts, ends, goes or changes its name, until the connection breaks.
///
/// # Errors
/// Fails if Docker does not answer.
pub async fn changes(docker: &LocalDocker) -> io::Result<BoxStream<'static, ()>> {
    let filters = json!({"type": ["container"], "event": ["start", "die", "destroy", "remove", "rename"]});
    let chunks = docker.download(&format!("/events?filters={}", escape(&filters.to_string()))).await?;
    let chunks = chunks.take_while(|chunk| std::future::ready(chunk.is_ok()));
    // A chunk that is not exactly one event counts as a change.
    let is_of_other = |chunk: &[u8]| {
        let event: Value = serde_json::from_slice(chunk).unwrap_or_default();
        let attributes = Event::of(&event).actor().attributes();
        !is_of_pod(attributes.get("name").unwrap_or_default(), attributes)
            || attributes.get(labels::CHOSEN_NAME).is_some()
    };
    Ok(chunks.filter(move |chunk| std::future::ready(chunk.as_ref().is_ok_and(|it| is_of_other(it)))).map(drop).boxed())
}
