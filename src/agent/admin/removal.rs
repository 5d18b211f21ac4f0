//! Removal of this machine from its cluster: detects it, then deletes all cluster data except volumes.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use skein_auth::trust::TrustState;
use skein_base::ids::NodeId;
use skein_host::{replace_file, reserved_ports};
use skein_io::safe_fs::ignore_not_found;
use skein_io::{Call, Stream};
use skein_mesh::{Directory, Mesh, Peer, resolve};
use skein_node::Input;
use skein_node::message::Message;
use skein_pki::admin_kubeconfig;
use skein_pki::node_dir::REMOVAL_FILE;

use crate::bootstrap::join_handshake;

/// Name prefixes of the files in the data directory that belong to the cluster.
const CLUSTER_FILE_PREFIXES: [&str; 13] = [
    reserved_ports::UI_FILE,
    reserved_ports::KUBELET_FILE,
    reserved_ports::HISTORY_FILE,
    "identity",
    "vote",
    "registers",
    "certificates",
    "kubeconfig",
    "addresses",
    "displaced-",
    "damage",
    crate::driver::grant_file::FILE,
    skein_web::LOGINS_FILE,
];
/// Interval between removal queries to disconnected members, and the timeout of each.
const QUERY_INTERVAL: Duration = Duration::from_secs(3);

/// Asks disconnected members, round-robin, whether this node has been removed. They never connect to a removed node on
/// their own.
pub(crate) async fn poll(mesh: Mesh, directory: watch::Receiver<Arc<Directory>>, node: mpsc::Sender<Input>) {
    for attempt in 0_usize.. {
        // The wait ends on a full second, when other checks wake the process anyway.
        let second = Duration::from_secs(1);
        sleep(QUERY_INTERVAL - second + skein_io::poll::delay(second)).await;
        let members = Arc::clone(&directory.borrow());
        let disconnected: Vec<_> = members.iter().filter(|(id, _)| !mesh.is_up(id)).collect();
        let Some(&(&from, peer)) = disconnected.get(attempt % disconnected.len().max(1)) else { continue };
        let Some(stream) = call(&mesh, from, peer).await else { continue };
        if let Ok(Ok(records)) = timeout(QUERY_INTERVAL, join_handshake::read_removal(stream)).await
            && !records.is_empty()
        {
            node.send(Input::Received { from, messages: vec![Message::Members(records)] }).await.ok();
        }
    }
}

/// Calls a member at all of its addresses at once, since an unreachable one would use up the time for the others.
async fn call(mesh: &Mesh, id: NodeId, peer: &Peer) -> Option<Stream> {
    let (mut addresses, _) = timeout(QUERY_INTERVAL, resolve(&peer.advertised)).await.unwrap_or_default();
    addresses.extend(peer.addresses.iter().copied().map(SocketAddr::V4));
    addresses.extend(peer.mapped.iter().chain(&peer.observed));
    let mut calls = FuturesUnordered::new();
    for address in addresses.chunks(1) {
        calls.push(mesh.call_address(address, Some(id), Call::Join, QUERY_INTERVAL));
    }
    loop {
        if let Ok((_, stream)) = calls.next().await? {
            return Some(stream);
        }
    }
}

/// Returns the removal message if node `me` has been removed.
pub(crate) fn message(trust_state: &TrustState, me: &NodeId) -> Option<String> {
    let (member, removal) = trust_state.members.removal(me)?;
    let by = trust_state.members.current_or_removed(&removal.by).map_or("its leader", |leader| &leader.name);
    Some(format!(
        "node {} was removed from its cluster at {} by {by}: to rejoin, run `agent join` with a new token",
        member.name, removal.at
    ))
}

/// Durably writes the removal message, then deletes the cluster's keys and state.
pub(crate) fn wipe(dir: &Path, message: &str) -> anyhow::Result<()> {
    let wiped = || {
        replace_file(&dir.join(REMOVAL_FILE), message.as_bytes())?;
        std::fs::File::open(dir.join(REMOVAL_FILE))?.sync_all()?;
        std::fs::File::open(dir)?.sync_all()?;
        ignore_not_found(std::fs::remove_dir_all(dir.join("log")))?;
        ignore_not_found(std::fs::remove_dir_all(dir.join(skein_runtime::docker::ARCHIVE_DIR)))?;
        ignore_not_found(std::fs::remove_file(admin_kubeconfig::volatile_path(dir)))?;
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if CLUSTER_FILE_PREFIXES
                .iter()
                .any(|name| entry.file_name().as_encoded_bytes().starts_with(name.as_bytes()))
                && (entry.file_type()?.is_file() || entry.file_name() == "kubeconfig")
            {
                std::fs::remove_file(entry.path())?;
            }
        }
        std::fs::File::open(dir)?.sync_all()
    };
    wiped().with_context(|| format!("{message}; failed to delete its keys in {}", dir.display()))
}
