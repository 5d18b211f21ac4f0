//! Takes off a host all that its node has had Docker make.

use std::path::Path;

use super::client::Client;
use super::error::Error;
use super::{Config, body, images, mounts, remove_bridge};

/// Removes the node's containers and their bridge, and then what [`clear_up`] does.
///
/// # Errors
/// One sentence: something is still mounted, or, unless `anyway`, Docker does not do it.
pub async fn vacate(config: &Config, anyway: bool) -> Result<(), String> {
    let removed = remove_containers(config).await;
    removed.or_else(|error| if anyway { Ok(()) } else { Err(format!("pods cannot be removed: {error}")) })?;
    remove_bridge(&config.bridge).await;
    clear_up(&config.socket, &config.folder).await
}

/// Removes what outlives a node's pods: the images that were pulled for them, if Docker answers, and their mounts.
///
/// # Errors
/// One sentence: something is still mounted.
pub async fn clear_up(socket: &Path, folder: &Path) -> Result<(), String> {
    if let Ok(client) = Client::connect(socket).await {
        let pulled = std::fs::read_dir(folder.join("pulled")).into_iter().flatten().flatten();
        for image in pulled.filter_map(|file| file.file_name().into_string().ok()).chain([images::pause()]) {
            // Refused if a container of somebody else is made of it.
            client.remove_image(&image).await.ok();
        }
    }
    let Ok(pods) = folder.join("pods").canonicalize() else { return Ok(()) };
    mounts::unmount_below(&pods).map_err(|error| error.to_string())
}

async fn remove_containers(config: &Config) -> Result<(), Error> {
    let client = Client::connect(&config.socket).await?;
    // The newest come first, so containers go before their sandboxes.
    for id in client.list(&[body::node_label(&config.node)]).await?.into_iter().filter_map(|found| found.id) {
        client.remove(&id).await?;
    }
    Ok(())
}
