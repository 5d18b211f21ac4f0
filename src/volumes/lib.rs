//! This node's part in volumes: does on its disk what `storage::chores` says, makes rounds for copies, snapshots and backups, and mounts
//! what pods are to have, of its own disk, NFS servers and CSI drivers.
//!
//! ```text
//! snapshots -> keeper -> a tender for each volume that is here or is to be -> shelf (folders), transfer (rounds) -> changes, notes
//! runtime -> mounter -> shelf, nfs, csi
//! ```
//!
//! Whoever works on a volume's folders holds its lock. Nothing is remembered that a restart could lose: the folders' names say all.

#![allow(clippy::disallowed_methods)]

pub mod backup;

mod csi;
mod keeper;
mod locks;
mod mounter;
mod nfs;
mod quota;
pub mod replication;
mod rounds;
mod shelf;
mod tender;
mod transfer;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

pub use keeper::Keeper;
pub use mounter::Mounter;

/// What a machine's owner says about volumes.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's name.
    pub node: String,
    /// Where volumes are kept.
    pub folder: PathBuf,
    /// Bytes a second that all rounds together may send; 0 for no limit.
    pub bandwidth: u64,
    /// Where CSI drivers expect a kubelet's files.
    pub kubelet: PathBuf,
    /// Where `agent backup` asks for volumes.
    pub socket: PathBuf,
}

/// Does work on files in a thread of its own, for which an agent that stops does not wait: it may take hours.
fn apart<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let (answer, answered) = tokio::sync::oneshot::channel();
    let spawned = std::thread::Builder::new().name("volumes".into()).spawn(move || drop(answer.send(work())));
    async move {
        spawned?;
        answered.await.map_err(|_| io::Error::other("work on a volume's files was lost"))?
    }
}
