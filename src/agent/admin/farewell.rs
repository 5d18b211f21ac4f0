//! A machine that is removed: finds that out, and keeps nothing of the cluster but its volumes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use skein_auth::trust::Roll;
use skein_base::ids::NodeId;
use skein_io::Call;
use skein_io::safe_fs::unless_gone;
use skein_net::mesh::{Directory, Mesh};
use skein_node::Input;
use skein_node::message::Message;

use crate::agent::bootstrap::welcome;
use crate::agent::pki::access;
use crate::agent::replace_file;

/// The file with the sentence. Without it the next start would found a cluster.
pub const FILE: &str = "removed";
/// How the names of what is the cluster's begin, in the data folder.
const OF_THE_CLUSTER: [&str; 9] = [
    "identity",
    "vote",
    "registers",
    "certificates",
    "kubeconfig",
    "addresses",
    "displaced-",
    "damage",
    crate::agent::driver::grant_file::FILE,
];
/// How often one of the members is asked that are not connected, and how long it may take.
const ASKING: Duration = Duration::from_secs(3);

/// Asks members that are not connected whether this node is still one: they would not say so by themselves to who is none.
pub(crate) async fn ask(mesh: Mesh, directory: watch::Receiver<Arc<Directory>>, node: mpsc::Sender<Input>) {
    for turn in 0_usize.. {
        sleep(ASKING).await;
        let members = Arc::clone(&directory.borrow());
        let apart: Vec<_> = members.iter().filter(|(id, _)| !mesh.is_up(id)).collect();
        let Some(&(&from, peer)) = apart.get(turn % apart.len().max(1)) else { continue };
        let Ok((_, stream)) = mesh.call_stranger(&peer.addresses, Some(from), Call::Join, ASKING).await else {
            continue;
        };
        if let Ok(Ok(records)) = timeout(ASKING, welcome::removal(stream)).await
            && !records.is_empty()
        {
            node.send(Input::Received { from, messages: vec![Message::Members(records)] }).await.ok();
        }
    }
}

/// Says that a node is removed, if it is.
pub(crate) fn sentence(roll: &Roll, me: &NodeId) -> Option<String> {
    let (member, removal) = roll.members.removal(me)?;
    let by = roll.members.ever(&removal.by).map_or("its leader", |leader| &leader.name);
    Some(format!(
        "node {} was removed from its cluster at {} by {by}: to be a member again it needs `agent join` with a new token",
        member.name, removal.at
    ))
}

/// Reads that in a data folder.
pub fn read(folder: &Path) -> Option<String> {
    std::fs::read_to_string(folder.join(FILE)).ok()
}

/// Writes it there, and deletes keys and state.
pub(crate) fn wipe(folder: &Path, sentence: &str) -> anyhow::Result<()> {
    let wiped = || {
        replace_file(&folder.join(FILE), sentence.as_bytes())?;
        std::fs::File::open(folder.join(FILE))?.sync_all()?;
        std::fs::File::open(folder)?.sync_all()?;
        unless_gone(std::fs::remove_dir_all(folder.join("log")))?;
        unless_gone(std::fs::remove_file(access::volatile_path(folder)))?;
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            if OF_THE_CLUSTER.iter().any(|name| entry.file_name().as_encoded_bytes().starts_with(name.as_bytes()))
                && (entry.file_type()?.is_file() || entry.file_name() == "kubeconfig")
            {
                std::fs::remove_file(entry.path())?;
            }
        }
        std::fs::File::open(folder)?.sync_all()
    };
    wiped().with_context(|| format!("{sentence}; its keys in {} cannot be deleted", folder.display()))
}
