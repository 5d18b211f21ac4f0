//! The border with Docker: the guard of an adopted project, and other containers that can write to a project's folders
//! or have lost it from their network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use skein_object::kinds::{CONFIG_MAP, DAEMON_SET, DEPLOYMENT, JOB, NAMESPACE, NODE, POD};
use skein_object::typed::{Data, Metadata, Pod, PodVolume};
use skein_object::{Key, keys};
use skein_state::storage;
use skein_state::store::{Change, Entry, Snapshot};

use crate::place::Place;
use crate::project::{HOST_PATHS, RECORD, Remembered};

/// The entry of a project's record that lists the [`Writer::id`]s which are no longer reported, as a JSON object's keys.
pub const ACKNOWLEDGED: &str = "acknowledged";
/// Maximum number of writers that a node reports, so that the report fits into a worker's write.
const MAX_WRITERS: usize = 24;
/// Length limit of each text in a report.
const MAX_TEXT_CHARS: usize = 200;

/// The value of [`keys::COMPOSE_GUARD`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Guard {
    /// The node whose Docker ran the project.
    pub node: String,
    /// The names that Docker Compose gives to its containers.
    pub names: BTreeSet<String>,
    /// The networks of Docker's that they were on.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub networks: BTreeSet<String>,
}

/// A container outside the cluster that could write to a project's folder, or is on a network that the project has left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    /// The project's namespace.
    pub namespace: String,
    /// The host path that the project writes to.
    pub path: String,
    /// That network, in place of a path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub network: String,
    /// The container's name.
    pub container: String,
    /// The identity that the container shares with its successors, such as its image.
    pub identity: String,
    /// Whether it ran when the node last looked.
    pub is_running: bool,
}

/// The duties of one node at the border.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The projects that were adopted from its Docker and are in the cluster, with their [`Guard::names`].
    pub guards: BTreeMap<String, BTreeSet<String>>,
    /// The host paths that its pods can write to, by project.
    pub folders: BTreeSet<Folder>,
    /// The namespaces of those adopted projects, each with a network that it has left.
    pub networks: BTreeSet<(String, String)>,
    /// Its report, without the writers that no longer belong there.
    pub reported: Vec<Writer>,
    /// Whether a namespace that the node does not know is gone.
    pub is_complete: bool,
}

/// A host path that a project's pod can write to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder {
    /// The project's namespace.
    pub namespace: String,
    /// The project's exact name.
    pub project: String,
    /// The path.
    pub path: String,
}

impl Duties {
    /// Reads the duties of `node`. `namespace_of` returns the namespace in which a project runs.
    pub fn of(view: &Snapshot, node: &str, namespace_of: fn(&str) -> String) -> Self {
        let guarded = view.list(&NAMESPACE, None).filter(|it| it.mentions(keys::COMPOSE_GUARD));
        let mut networks = BTreeSet::new();
        let guards = guarded.filter_map(|namespace| {
            let guard: Guard = serde_json::from_str(&annotation(namespace, keys::COMPOSE_GUARD)?).ok()?;
            let project = annotation(namespace, keys::COMPOSE_PROJECT)?;
            // Whoever may patch the Namespace could name any project on the node's Docker.
            let is_own = namespace_of(&project) == namespace.key.name;
            let is_due = is_own && guard.node == node && has_services(view, &namespace.key.name);
            networks.extend(guard.networks.into_iter().filter(|_| is_due).map(|it| (namespace.key.name.clone(), it)));
            is_due.then_some((project, guard.names))
        });
        let guards = guards.collect();
        let pods = view.on_node(node).filter(|it| *it.key.kind == POD && is_service(it) && it.mentions("hostPath"));
        let folders = pods.flat_map(|pod| folders(view, pod));
        let reported = view.get(&Key::cluster(&NODE, node)).map(|it| open_writers(view, it)).unwrap_or_default();
        Self { guards, folders: folders.collect(), networks, reported, is_complete: view.is_complete() }
    }

    /// Whether nothing that happens on Docker matters.
    pub fn is_empty(&self) -> bool {
        self.guards.is_empty() && self.folders.is_empty() && !self.reported.iter().any(|it| it.is_running)
    }
}

impl Writer {
    /// Describes a running container that can write to `folder`.
    pub fn new(folder: &Folder, container: &str, identity: &str) -> Self {
        Self { path: short(&folder.path), ..Self::running(&folder.namespace, container, identity) }
    }

    /// Describes a running container on a `network` that the project in `namespace` has left.
    pub fn cut_off(namespace: &str, network: &str, container: &str, identity: &str) -> Self {
        Self { network: short(network), ..Self::running(namespace, container, identity) }
    }

    fn running(namespace: &str, container: &str, identity: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            container: short(container),
            identity: short(identity),
            is_running: true,
            ..Self::default()
        }
    }

    /// Returns whether it has lost the project from its network, and writes to nothing.
    pub fn is_cut_off(&self) -> bool {
        !self.network.is_empty()
    }

    /// Returns the key under which it is acknowledged.
    pub fn id(&self) -> String {
        format!("{} {}{}", self.identity, self.path, self.network)
    }
}

fn short(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// Lists the writers that a Node reports.
pub fn writers(node: &serde_json::Value) -> Vec<Writer> {
    let report = Metadata::of_object(node).annotation(keys::OTHER_WRITERS);
    let mut all: Vec<Writer> = report.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    all.truncate(MAX_WRITERS);
    all
}

/// Lists those of them that nobody has acknowledged.
pub fn open_writers(view: &Snapshot, node: &Entry) -> Vec<Writer> {
    let mut all = if node.mentions(keys::OTHER_WRITERS) { writers(&node.value()) } else { Vec::new() };
    all.retain(|writer| is_open(view, &node.key.name, writer));
    all
}

/// Returns the change that adds the `running` writers to the report of `node`; `None` if it is current. A writer stays
/// when it has ended, since it may have done its damage.
pub fn report(view: &Snapshot, node: &str, running: &[Writer]) -> Option<Change> {
    let entry = view.get(&Key::cluster(&NODE, node))?;
    let mut all = open_writers(view, entry);
    // These come last again, so that they never take the room of a real writer.
    all.retain(|it| !it.is_cut_off());
    for writer in &mut all {
        writer.is_running = false;
    }
    for writer in running.iter().filter(|it| is_open(view, node, it)) {
        match all.iter_mut().find(|it| it.namespace == writer.namespace && it.id() == writer.id()) {
            Some(known) => known.clone_from(writer),
            None => all.push(writer.clone()),
        }
    }
    all.truncate(MAX_WRITERS);
    let mut object = entry.value();
    if all == writers(&object) {
        return None;
    }
    let annotations = &mut object["metadata"]["annotations"];
    if all.is_empty() {
        annotations.as_object_mut()?.remove(keys::OTHER_WRITERS);
    } else {
        annotations[keys::OTHER_WRITERS] = serde_json::to_string(&all).ok()?.into();
    }
    Some(storage::update(entry, object))
}

/// Whether two paths of one machine have files in common.
pub fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Whether a writer is not acknowledged, and its project has to do with `node`. A worker could name any other.
fn is_open(view: &Snapshot, node: &str, writer: &Writer) -> bool {
    let record = view.get(&Key::new(&CONFIG_MAP, &writer.namespace, RECORD)).map(|it| it.value()).unwrap_or_default();
    let read = |entry: &str| -> serde_json::Map<String, serde_json::Value> {
        Data::of(&record).data().get(entry).and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
    };
    let was_adopted_here = || {
        let namespace = view.get(&Key::cluster(&NAMESPACE, &writer.namespace));
        let guard = namespace.and_then(|it| annotation(it, keys::COMPOSE_GUARD));
        guard.and_then(|it| serde_json::from_str::<Guard>(&it).ok()).is_some_and(|it| it.node == node)
    };
    let is_here = writer.is_cut_off() && was_adopted_here()
        || view.has_pods_on(node, &writer.namespace)
        || read(HOST_PATHS).values().any(|service| Remembered::of(service).node() == node);
    is_here && !read(ACKNOWLEDGED).contains_key(&writer.id())
}

/// Whether a project has workloads, stopped or not, or pods that are still ending.
fn has_services(view: &Snapshot, namespace: &str) -> bool {
    let kinds = [&DEPLOYMENT, &DAEMON_SET, &JOB, &POD];
    kinds.into_iter().any(|kind| view.list(kind, Some(namespace)).any(|it| is_service(it)))
}

fn is_service(entry: &Entry) -> bool {
    entry.labels.contains_key(keys::COMPOSE_SERVICE) && !(*entry.key.kind == POD && entry.is_finished())
}

fn folders(view: &Snapshot, pod: &Entry) -> Vec<Folder> {
    let namespace = &pod.key.namespace;
    let marked = view.get(&Key::cluster(&NAMESPACE, namespace)).and_then(|it| annotation(it, keys::COMPOSE_PROJECT));
    let project = marked.unwrap_or_else(|| namespace.clone());
    let object = pod.value();
    let spec = Pod::of(&object).spec();
    let is_written = |volume: &PodVolume<'_>| {
        let mut mounts = spec.init_containers().chain(spec.containers()).flat_map(|it| it.volume_mounts());
        mounts.any(|mount| mount.name() == volume.name() && !mount.read_only())
    };
    let places = spec.volumes().filter(is_written).filter_map(Place::of_pod_volume);
    let paths = places.filter_map(|place| place.host_path().map(str::to_owned));
    paths.map(|path| Folder { namespace: namespace.clone(), project: project.clone(), path }).collect()
}

fn annotation(entry: &Entry, key: &str) -> Option<String> {
    Metadata::of_object(&entry.value()).annotation(key).map(str::to_owned)
}
