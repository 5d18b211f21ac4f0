//! Backups of volumes: a folder with a copy of each, which later backups bring up to date.
//!
//! The command asks its machine's agent for a volume by a line on a socket that only root can open. The agent connects it with the
//! volume's home, and the command is the receiving end of a round.

use std::fs;
use std::io::{self, Error, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use futures_util::StreamExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixListener;

use crate::beneath::unless_gone;
use crate::copies::{Index, Replica, Round, nobody_writes};
use crate::handle::Errand;
use crate::kubelet::lasting::Share;
use crate::storage::Deed;

use super::keeper::{Keeper, LOOK};
use super::nfs::Visit;
use super::shelf::Shelf;
use super::transfer::refuse;

/// Where backups of volumes are.
pub struct Vault {
    /// The folder.
    pub folder: PathBuf,
    /// Two commands at once would mix their rounds.
    _lock: fs::File,
    _mounted: Option<Visit>,
}

impl Vault {
    /// Tells whether a user means one by this.
    pub fn is_at(place: &Path) -> bool {
        place.is_dir() || place.to_string_lossy().contains("://")
    }

    /// Opens a folder, which is made, or `nfs://SERVER/PATH`.
    pub fn open(place: &Path) -> io::Result<Self> {
        let mounted = match place.to_string_lossy().split_once("://") {
            None => None,
            Some(("nfs", rest)) => {
                let (server, path) = rest.split_once('/').unwrap_or((rest, ""));
                Some(Visit::begin(&Share { server: server.into(), path: format!("/{path}"), options: Vec::new() })?)
            }
            Some((other, _)) => {
                return Err(Error::other(format!("{other}:// is not supported: give a folder or nfs://SERVER/PATH")));
            }
        };
        let folder = mounted.as_ref().map_or(place, |visit| &visit.0).to_owned();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let lock = fs::File::open(&folder)?;
        if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(Error::other("another backup or restore is at work there"));
        }
        Ok(Self { folder, _lock: lock, _mounted: mounted })
    }

    fn copy(&self, volume: &str) -> io::Result<Replica> {
        Ok(Replica(Shelf::of(&self.folder, volume)?.0))
    }

    /// Brings the copy of a volume up to date, through the agent at `socket`.
    pub fn fetch(&self, socket: &Path, volume: &str) -> io::Result<()> {
        let mut stream = UnixStream::connect(socket)
            .map_err(|why| Error::other(format!("no agent that runs pods answers here: {why}")))?;
        writeln!(stream, "{volume}")?;
        self.copy(volume)?.receive(&stream)
    }

    /// Puts a volume among those of a node, which will take it. Returns whether the backup has it.
    pub fn restore(&self, volume: &str, volumes: &Path) -> io::Result<bool> {
        let (from, shelf) = (self.copy(volume)?, Shelf::of(volumes, volume)?);
        if from.state().is_none() {
            return Ok(false);
        }
        if !shelf.held()?.tenures.is_empty() {
            return Err(Error::other(format!("{} is there already: move it away", shelf.0.display())));
        }
        from.settle()?;
        let (to, index) = (shelf.begin_copy(None)?, Index::passing(&shelf.0)?);
        Round { folder: &from.data(), spool: &shelf.0, index: &index, freeze: &nobody_writes }.copy(&to)?;
        shelf.mark_restored().map(|()| true)
    }
}

/// Serves commands for ever.
pub(super) async fn serve(keeper: &Keeper) {
    let listener = match listen(&keeper.config.socket) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::warn!(%error, socket = ?keeper.config.socket, "volumes cannot be backed up from here");
        }
    };
    let commands = futures_util::stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let serve = async |accepted: io::Result<(tokio::net::UnixStream, _)>| match accepted {
        // The command is told why.
        Ok((stream, _)) => drop(connect(keeper, BufReader::new(stream)).await),
        Err(_) => tokio::time::sleep(LOOK).await,
    };
    commands.for_each_concurrent(4, serve).await;
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(socket.parent().unwrap_or(socket))?;
    unless_gone(fs::remove_file(socket))?;
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600)).map(|()| listener)
}

async fn connect(keeper: &Keeper, mut stream: BufReader<tokio::net::UnixStream>) -> io::Result<()> {
    let mut line = String::new();
    (&mut stream).take(256).read_line(&mut line).await?;
    let Some(deed) = Deed::of(&keeper.handle.snapshot(), line.trim_end()) else {
        return refuse(stream, "no leader has said yet where it is").await;
    };
    if deed.home == keeper.config.node {
        return keeper.serve(&deed.volume, (&deed.home, deed.tenure), Errand::Send, Box::new(stream)).await;
    }
    match keeper.call(&deed, &deed.home, Errand::Send).await {
        Ok(mut home) => tokio::io::copy_bidirectional(&mut stream, &mut home).await.map(drop),
        Err(why) => refuse(stream, &format!("node {} does not answer: {why}", deed.home)).await,
    }
}
