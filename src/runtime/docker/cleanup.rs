//! Removes everything that a node has created through Docker from the host.

use std::cmp::Reverse;
use std::path::Path;

use skein_base::order::Order as _;

use super::client::Client;
use super::error::Error;
use super::local::{LocalDocker, guard};
use super::pulled::PulledImages;
use super::sandbox::is_sandbox;
use super::{Config, body, host_paths, images, kept, log_links, mounts, parent_cgroup, remove_bridge};

/// Removes the node's containers and their bridge, then calls [`remove_leftovers`].
///
/// # Errors
/// Returns a one-line message if something is still mounted or, unless `force` is set, if Docker fails to remove the
/// containers.
pub async fn remove_all(config: &Config, force: bool) -> Result<(), String> {
    let removed = remove_containers(config).await;
    removed.or_else(|error| if force { Ok(()) } else { Err(format!("failed to remove pods: {error}")) })?;
    remove_bridge(&config.bridge).await;
    remove_leftovers(&config.socket, &config.dir).await
}

/// Removes what outlives a node's pods: their mounts, log links and slices and, if Docker responds, the images pulled for them
/// and the guards of adopted projects.
///
/// # Errors
/// Returns a one-line message if something is still mounted.
pub async fn remove_leftovers(socket: &Path, dir: &Path) -> Result<(), String> {
    log_links::remove_all(dir);
    let docker = LocalDocker::at(socket);
    for project in guard::projects(&docker, None).await.unwrap_or_default() {
        let lifted = guard::lift(&docker, &project).await;
        lifted.map_err(|error| format!("failed to let Docker start project {project:?} again: {error}"))?;
    }
    if let Ok(client) = Client::connect(socket).await {
        kept::remove_tags(&client).await;
        let pulled = PulledImages::of(dir);
        // An image stays if another user's container uses it.
        for id in pulled.ids() {
            pulled.remove(&client, &id).await.ok();
        }
        // Each version that has run here has imported its own.
        let listed = client.images().await.unwrap_or_default();
        let tags = listed.iter().flat_map(|image| &image.repo_tags).map(String::as_str);
        for name in images::pause_names(tags) {
            client.remove_image(name).await.ok();
        }
    }
    for pod in std::fs::read_dir(dir.join("pods")).into_iter().flatten().flatten() {
        if let Ok(uid) = pod.file_name().to_string_lossy().parse() {
            parent_cgroup::remove_of_pod(uid).await;
        }
    }
    parent_cgroup::remove_of_all().await;
    host_paths::remove_shared_mounts(dir);
    let Ok(pods) = dir.join("pods").canonicalize() else { return Ok(()) };
    mounts::unmount_below(&pods).map_err(|error| error.to_string())
}

/// Kills and removes the node's containers.
///
/// # Errors
/// Returns the first error, after it has tried them all.
pub async fn remove_containers(config: &Config) -> Result<(), Error> {
    let client = Client::connect(&config.socket).await?;
    let mut all = client.list(&[body::node_label(&config.node)]).await?;
    // A container goes before those whose namespaces it has joined.
    all.order_by_key(|found| (is_sandbox(found), Reverse(found.created)));
    let mut outcome = Ok(());
    for id in all.into_iter().filter_map(|found| found.id) {
        let removed = client.remove(&id).await;
        outcome = outcome.and(removed);
    }
    outcome
}
