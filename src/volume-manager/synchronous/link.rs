//! Opens the link between a primary helper and its replica's.
//!
//! Over a mesh stream the primary sends an [`Offer`], and the replica's node answers with a [`Ticket`] or a refusal. The
//! primary then connects to that node's mesh port and shows the ticket, so that the link needs neither agent. One more
//! byte on the stream says whether that has worked. Otherwise both agents relay the link through the stream.

use std::collections::BTreeMap;
use std::io::{self, Error};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use minicbor::{Decode, Encode};
use rustix::net::{RecvFlags, sockopt};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use skein_io::task;
use skein_io::{LINK_FIRST_BYTE, Stream, VolumeOp};
use skein_object::NoteType::Warning;
use skein_object::{Key as ObjectKey, keys, kinds, typed};
use skein_state::storage::{Claim, Volume, VolumeBinding, synchronous};
use skein_volume_blockdev::link::Key;
use skein_volume_blockdev::{VolumeFile, ext4, has_room};
use skein_volume_mirror::Header;

use crate::checkpoint::CheckpointDir;
use crate::manager::VolumeManager;
use crate::replication::Replica;
use crate::run_detached;
use crate::transfer::answer;
use crate::volume_dir::VolumeDir;

use super::helper;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time and the interval of TCP's keepalive, which finds a dead node while the volume is idle.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
const RELAY_BUFFER_BYTES: usize = 64 << 10;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

type Token = [u8; 16];

/// The state of the primary's file.
#[derive(Clone, Copy, Encode, Decode)]
pub struct Offer {
    #[n(0)]
    pub pair: u64,
    #[n(1)]
    pub epoch: u64,
    /// Whether the replica would be unusable until it has caught up. Builds of level 10 do not say.
    #[n(2)]
    pub is_alone: Option<bool>,
    /// The most bytes that the replica would have to save in order to catch up.
    #[n(3)]
    pub suspect_bytes: Option<u64>,
}

#[derive(Encode, Decode)]
struct Ticket {
    #[n(0)]
    token: Token,
    #[n(1)]
    key: Key,
}

/// The connections that this node expects on its mesh port.
#[derive(Default)]
pub struct PendingLinks(Mutex<BTreeMap<Token, oneshot::Sender<TcpStream>>>);

impl PendingLinks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Token, oneshot::Sender<TcpStream>>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, waiter| !waiter.is_closed());
        all
    }
}

/// Returns whether a connection, whose first byte has arrived, is a link.
pub fn is_link(socket: &TcpStream) -> bool {
    let mut first = [0];
    rustix::net::recv(socket, &mut first[..], RecvFlags::PEEK | RecvFlags::DONTWAIT).is_ok()
        && first == [LINK_FIRST_BYTE]
}

impl VolumeManager {
    /// Takes a connection for which [`is_link`] holds. Without a ticket it is closed.
    pub fn accept_link(self: &Arc<Self>, mut socket: TcpStream) {
        if self.pending_links.lock().is_empty() {
            return;
        }
        let manager = Arc::clone(self);
        task::spawn(timeout(CONNECT_TIMEOUT, async move {
            let mut shown = [0; 1 + size_of::<Token>()];
            socket.read_exact(&mut shown).await.ok()?;
            let waiter = manager.pending_links.lock().remove(&shown[1..])?;
            socket.write_u8(1).await.ok()?;
            waiter.send(socket).ok()
        }));
    }

    /// Opens a link to the replica on `node`.
    pub(super) async fn open_link(
        &self,
        binding: &VolumeBinding,
        node: &str,
        offer: Offer,
    ) -> io::Result<(OwnedFd, Key)> {
        let open = async {
            let mut stream = self.call(binding, node, VolumeOp::Link).await?;
            write(&mut stream, &offer).await?;
            let Ticket { token, key } = read::<Result<_, String>>(&mut stream).await?.map_err(Error::other)?;
            let direct = timeout(CONNECT_TIMEOUT, self.connect(node, token)).await.ok().flatten();
            write(&mut stream, &direct.is_some()).await?;
            // The answer also keeps this end from closing the stream too early.
            read::<Result<bool, String>>(&mut stream).await?.map_err(Error::other)?;
            Ok((direct.map_or_else(|| relayed(stream), direct_socket)?, key))
        };
        timeout(HANDSHAKE_TIMEOUT, open).await?
    }

    async fn connect(&self, node: &str, token: Token) -> Option<TcpStream> {
        let node = self.handle.snapshot().get(&ObjectKey::cluster(&kinds::NODE, node))?.value();
        let address: SocketAddr = typed::Metadata::of_object(&node).annotation(keys::MESH_ADDRESS)?.parse().ok()?;
        let mut socket = TcpStream::connect(address).await.ok()?;
        socket.write_all(&[&[LINK_FIRST_BYTE][..], &token].concat()).await.ok()?;
        (socket.read_u8().await.ok()? == 1).then_some(socket)
    }

    /// Serves [`VolumeOp::Link`], or says why not. The caller holds the volume's lock.
    pub(crate) async fn serve_link(&self, binding: Result<VolumeBinding, &str>, mut stream: Stream) -> io::Result<()> {
        let offer = timeout(HANDSHAKE_TIMEOUT, read(&mut stream)).await??;
        let prepared = async { self.prepare_file(&binding.map_err(Error::other)?, offer).await };
        let (file, dir) = match prepared.await {
            Ok(found) => found,
            Err(why) => return answer(stream, &frame(&Err::<Ticket, _>(why.to_string()))).await.and(Err(why)),
        };
        let ((token, key), (waiter, arrival)) = (rand::random(), oneshot::channel());
        self.pending_links.lock().insert(token, waiter);
        let open = async {
            write(&mut stream, &Ok::<_, String>(Ticket { token, key })).await?;
            let direct = if read(&mut stream).await? { Some(arrival.await.map_err(Error::other)?) } else { None };
            write(&mut stream, &Ok::<_, String>(true)).await.map(|()| direct)
        };
        let Some(direct) = timeout(HANDSHAKE_TIMEOUT, open).await?? else {
            return helper::start_replica(&file, &dir, relayed(stream)?, &key).map(drop);
        };
        helper::start_replica(&file, &dir, direct_socket(direct)?, &key)?;
        answer(stream, &[]).await
    }

    /// Returns the replica's file and the volume's directory. That file is a seed or a checkpoint of the offered pair if
    /// there is one, and is created if need be.
    async fn prepare_file(&self, binding: &VolumeBinding, offer: Offer) -> io::Result<(PathBuf, VolumeDir)> {
        self.check_support(binding).await?;
        self.end_link(binding, Some(offer)).await?;
        let replica = self.prepare_linked_replica(binding).await?;
        let dir = self.volume_dir(&binding.volume)?;
        let binding = binding.clone();
        run_detached(move || {
            replica.use_seed(offer.pair)?;
            CheckpointDir(dir.clone()).become_replica(&binding, offer.pair)?;
            let file = replica.prepare_file()?;
            if offer.is_alone == Some(true) {
                check_room(&file, offer)?;
            }
            Ok((file, dir))
        })
        .await
    }

    /// Fails unless this node may and can keep the volume's synchronous replica.
    pub(super) async fn check_support(&self, binding: &VolumeBinding) -> io::Result<()> {
        // Otherwise a worker could have this kernel mount a file system of its making.
        let view = self.handle.snapshot();
        if !binding.claim.and_then(|uid| Claim::by_uid(&view, uid)).is_some_and(|it| synchronous::is_wanted(&view, &it))
        {
            return Err(Error::other("the claim does not ask for a synchronous replica"));
        }
        drop(view);
        run_detached(|| Ok(ext4::missing_support())).await?.map_or(Ok(()), |why| Err(Error::other(why)))
    }

    pub(super) async fn prepare_linked_replica(&self, binding: &VolumeBinding) -> io::Result<Replica> {
        let uid = Volume::named(&self.handle.snapshot(), &binding.volume).map(|volume| volume.entry.uid);
        self.prepare_replica(binding, self.volume_dir(&binding.volume)?, uid).await
    }

    /// Stops the helper of a synchronous replica, which is about to be overwritten or deleted. It is set aside instead
    /// if the primary may lack some of its writes.
    pub(crate) async fn end_link(&self, binding: &VolumeBinding, offer: Option<Offer>) -> io::Result<()> {
        let (volume_dir, of, cluster) = (self.volume_dir(&binding.volume)?, binding.clone(), self.cluster);
        let kept = run_detached(move || {
            let Some(file) = volume_dir.replica().file() else { return Ok(None) };
            VolumeFile::stop_helper(&file)?;
            let is_contained = |header: &Header| {
                synchronous::contains(&of, header.generation)
                    && !header.is_alone
                    && volume_dir.belongs_to(cluster) != Some(false)
                    && offer.is_none_or(|offer| !header.is_ahead_of(offer.pair, offer.epoch))
            };
            match VolumeFile::header(&file) {
                Ok(header) if header.is_torn || is_contained(&header) => Ok(None),
                // A crash has interrupted its creation.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => std::fs::remove_file(file).map(|()| None),
                _ => volume_dir.set_file_aside(&file).map(Some),
            }
        });
        let Some(kept) = kept.await? else { return Ok(()) };
        self.changes.send_replace(());
        if let Some(claim) = binding.claim.and_then(|uid| Claim::by_uid(&self.handle.snapshot(), uid)) {
            let (me, kept) = (&self.config.node, kept.display());
            let message = format!(
                "The replica on node {me} may have writes that the volume lacks: it is kept there in {kept} until you delete it"
            );
            self.emit_event(&claim.entry, Warning, "NewerDataKept", message);
        }
        Ok(())
    }
}

/// Refuses a catch-up that could run out of room halfway, when the replica would be neither its old state nor the new.
fn check_room(file: &Path, offer: Offer) -> io::Result<()> {
    let header = VolumeFile::header(file)?;
    // A new replica has nothing to save, and a torn one has no state to lose.
    let is_whole = header.pair != 0 && !header.is_torn;
    let opened = std::fs::File::open(file)?;
    let stored = opened.metadata()?.blocks() * STAT_BLOCK_BYTES;
    let to_save = if is_whole { offer.suspect_bytes.unwrap_or(0).min(stored) } else { 0 };
    if has_room(&opened, to_save)? {
        return Ok(());
    }
    if !is_whole {
        return Err(Error::other("its disk has no room to catch up"));
    }
    let mib = to_save.div_ceil(1 << 20);
    let need = if mib == 0 { "to catch up".to_owned() } else { format!("to save the {mib} MiB that may differ") };
    Err(Error::other(format!("its disk has no room {need}, so the replica there stays as it is")))
}

fn direct_socket(socket: TcpStream) -> io::Result<OwnedFd> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES)?;
    // Keepalive rests while data is unacknowledged, as the last reply to a dead primary is, for a quarter of an hour.
    sockopt::set_tcp_user_timeout(&socket, (KEEPALIVE_INTERVAL * (KEEPALIVE_PROBES + 1)).as_millis() as u32)?;
    Ok(socket.into_std()?.into())
}

/// Returns a socket that is relayed through a stream, until either ends.
fn relayed(stream: Stream) -> io::Result<OwnedFd> {
    let (near, far) = UnixStream::pair()?;
    let ((from_near, to_near), (from_mesh, to_mesh)) = (near.into_split(), tokio::io::split(stream));
    task::spawn(async move {
        let mut from_near = tokio::io::BufReader::with_capacity(RELAY_BUFFER_BYTES, from_near);
        let mut from_mesh = tokio::io::BufReader::with_capacity(RELAY_BUFFER_BYTES, from_mesh);
        let (mut to_near, mut to_mesh) = (to_near, to_mesh);
        tokio::select! {
            _ = tokio::io::copy_buf(&mut from_near, &mut to_mesh) => {}
            _ = tokio::io::copy_buf(&mut from_mesh, &mut to_near) => {}
        }
    });
    Ok(far.into_std()?.into())
}

/// Returns a message in CBOR, after its length as two bytes, big-endian.
fn frame(message: &impl Encode<()>) -> Vec<u8> {
    let body = minicbor::to_vec(message).unwrap_or_default();
    [&(body.len() as u16).to_be_bytes()[..], &body].concat()
}

async fn write(stream: &mut Stream, message: &impl Encode<()>) -> io::Result<()> {
    stream.write_all(&frame(message)).await?;
    stream.flush().await
}

async fn read<T: for<'a> Decode<'a, ()>>(stream: &mut Stream) -> io::Result<T> {
    let mut body = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut body).await?;
    minicbor::decode(&body).map_err(|_| Error::other("the other node sent a corrupt or unexpected message"))
}
