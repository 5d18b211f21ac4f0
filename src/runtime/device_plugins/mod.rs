//! The kubelet's side of the device plugin API (`v1beta1`): accepts registrations, and reports each plugin's devices.
//!
//! [`skein_kubelet::device_plugins`] decides which container gets which. Nothing runs here until the plugins' directory
//! exists or a pod mounts it.
//!
//! The runtime has the plugin allocate a container's devices before each start.

mod files;
mod plugin;
mod server;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::io::{self, Error};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use skein_io::task;
use skein_kubelet::action::{Observation, VolumeSource, VolumeSpec};
use skein_kubelet::device_plugins::{DeviceIds, PluginEvent, PreferenceQuery};
use skein_object::validation::names;

pub use files::{FOREIGN_CHECKPOINT, RESOURCES_FILE, SOCKET_DIR, remove_sockets};

use plugin::Plugin;
use server::{Call, Connection};
use wire::{Allocation, RegisterRequest};

/// The host path in the plugins' manifests. Upstream uses it whatever the kubelet's directory is.
const USUAL_DIR: &str = "/var/lib/kubelet/device-plugins";
/// Maximum number of connections to `kubelet.sock` that are served at once, and the time after which each is closed.
const MAX_CONNECTIONS: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay after a failure to accept a connection or to read the list of resources.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

type Task = AbortOnDropHandle<()>;

/// The device plugins of this node.
pub(crate) struct Registry {
    dir: PathBuf,
    resources_file: PathBuf,
    observations: mpsc::Sender<Observation>,
    server: Mutex<Option<Task>>,
    /// The latest plugin of each resource, with the task that watches it.
    plugins: Mutex<BTreeMap<String, (Plugin, Task)>>,
}

impl Registry {
    pub fn new(kubelet_dir: &Path, data_dir: &Path, observations: mpsc::Sender<Observation>) -> Arc<Self> {
        let (dir, resources_file) = (kubelet_dir.join(SOCKET_DIR), data_dir.join(RESOURCES_FILE));
        Arc::new(Self { dir, resources_file, observations, server: Mutex::default(), plugins: Mutex::default() })
    }

    /// Reports the resources that had a plugin before, and has their plugins register again. No pod may start before
    /// this returns, since the kubelet would take those resources for ones that are only counted.
    pub async fn start(self: &Arc<Self>) {
        let resources = loop {
            match files::read_resources(&self.resources_file) {
                Ok(resources) => break resources,
                Err(error) => tracing::error!(file = ?self.resources_file, %error, "failed to read; pods cannot start"),
            }
            sleep(RETRY_INTERVAL).await;
        };
        for resource in resources {
            if names::is_extended_resource(&resource) {
                self.report(resource, PluginEvent::Disconnected).await;
            }
        }
        // The kubelet of k3s may only be stopped, while its plugins run and its pods hold their devices.
        if self.dir.exists()
            && (self.resources_file.exists() || !self.dir.join(FOREIGN_CHECKPOINT).exists())
            && let Err(error) = self.listen().await
        {
            tracing::warn!("{error}");
        }
    }

    /// Closes `kubelet.sock` and the connections to all plugins.
    pub async fn stop(&self) {
        *self.server.lock().await = None;
        self.plugins.lock().await.clear();
    }

    /// Points host paths in [`USUAL_DIR`] to this node's directory, and listens there if a volume leads to it.
    pub async fn prepare_volumes(self: &Arc<Self>, volumes: &mut [VolumeSpec]) -> io::Result<()> {
        for volume in volumes {
            let VolumeSource::Host { path, .. } = &mut volume.source else { continue };
            if let Ok(below) = Path::new(path.as_str()).strip_prefix(USUAL_DIR) {
                *path = PathBuf::from_iter(self.dir.iter().chain(below)).display().to_string();
            }
            if Path::new(path.as_str()).starts_with(&self.dir) {
                self.listen().await?;
                // The next agent has to listen too, even if the pod's plugin has not registered by then.
                std::fs::File::options().create(true).append(true).open(&self.resources_file)?;
            }
        }
        Ok(())
    }

    /// Asks the plugin of `resource` which devices it prefers, and reports the outcome.
    pub async fn report_preferred(&self, resource: String, query: PreferenceQuery) {
        let answer = async { self.plugin(&resource).await?.preferred(query.clone()).await }.await;
        self.report(resource, PluginEvent::Preferred(query, answer.map_err(|error| error.to_string()))).await;
    }

    /// Has the plugin of `resource` prepare devices for the start of a container.
    pub async fn allocate(&self, resource: &str, ids: &DeviceIds) -> io::Result<Allocation> {
        self.plugin(resource).await?.allocate(ids).await
    }

    async fn plugin(&self, resource: &str) -> io::Result<Plugin> {
        let found = self.plugins.lock().await.get(resource).map(|(plugin, _)| plugin.clone());
        found.ok_or_else(|| Error::other(format!("no device plugin for {resource} is registered")))
    }

    async fn listen(self: &Arc<Self>) -> io::Result<()> {
        let mut server = self.server.lock().await;
        if server.is_none() || !self.dir.join(files::KUBELET_SOCKET).exists() {
            let failed = |why| Error::other(format!("failed to serve device plugins in {}: {why}", self.dir.display()));
            let listener = files::listen(&self.dir).await.map_err(failed)?;
            *server = Some(Task::new(task::spawn(Arc::clone(self).accept(listener))));
        }
        Ok(())
    }

    async fn accept(self: Arc<Self>, listener: UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok((socket, _)) => {
                    connections.spawn(timeout(CONNECTION_TIMEOUT, Arc::clone(&self).serve(socket)));
                }
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: UnixStream) -> io::Result<()> {
        let mut connection = Connection::accept(socket).await?;
        loop {
            let call = connection.receive().await?;
            let result = self.register(&call).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "failed to register a device plugin");
            }
            connection.respond(&call, result).await?;
        }
    }

    /// Registers a plugin, in place of any earlier one for its resource.
    async fn register(&self, call: &Call) -> io::Result<()> {
        let request = call.message().and_then(|bytes| RegisterRequest::decode(bytes).ok());
        let request = request.ok_or_else(|| Error::other("expected an uncompressed RegisterRequest"))?;
        let plugin = Plugin::connect(&self.dir, request).await?;
        let mut plugins = self.plugins.lock().await;
        let (file, resource) = (self.resources_file.clone(), plugin.resource.clone());
        let recorded = task::blocking(move || files::record_resource(&file, &resource)).await?;
        recorded.map_err(|why| Error::other(format!("failed to write {}: {why}", self.resources_file.display())))?;
        if let Some((_, watcher)) = plugins.remove(&plugin.resource) {
            // Its last report must not follow the first of its successor.
            watcher.abort();
            watcher.await.ok();
            self.report(plugin.resource.clone(), PluginEvent::Disconnected).await;
        }
        tracing::info!(resource = %plugin.resource, "registered a device plugin");
        let watcher = Task::new(task::spawn(plugin.clone().watch(self.observations.clone())));
        plugins.insert(plugin.resource.clone(), (plugin, watcher));
        Ok(())
    }

    async fn report(&self, resource: String, event: PluginEvent) {
        // The receiver is gone when the agent stops.
        self.observations.send(Observation::DevicePlugin { resource, event }).await.ok();
    }
}
