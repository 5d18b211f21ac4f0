//! Trunks: connections between the data paths of two members, which go on when either's agent ends.
//!
//! One is HTTP/2 in the mesh's TLS, dialled at the mesh's port when there is something to carry, and used by who has dialled it.
//! A call is a request with its JSON in the header `call`; the two bodies are the stream.
//!
//! The mesh's port is the agent's, so a node without an agent cannot be dialled. Its data path dials *reverse trunks* instead:
//! the dialler is the HTTP/2 server, and the other end uses the connection as if it had dialled it. A request without a call
//! says that the other end is being replaced, and that its successor needs a reverse trunk too.

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, Shared, select_ok};
use h2::client::SendRequest;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use skein_base::ids::NodeId;
use skein_io::{Call, Stream};

use super::tls::{Tls, peer_of};
use super::{Directory, identity, limits};

use stream::Bodies;

/// A record of TLS's handshake begins so; libp2p's negotiation never does.
pub(super) const FIRST_BYTE: u8 = 0x16;
const PROTOCOL: &[u8] = b"skein-trunk/1";
const REVERSE_PROTOCOL: &[u8] = b"skein-trunk-reverse/1";
/// What one stream may have under way, which is what a client costs that does not read.
const WINDOW: u32 = 1 << 20;
/// As much as HTTP/2 allows, so that such clients hold up no others.
const ALL_WINDOWS: u32 = (1 << 31) - 1;
const FRAME: u32 = 128 << 10;
const STREAMS: u32 = 32_768;
/// A trunk ends when the far kernel has confirmed nothing for so long.
const SILENCE: Duration = Duration::from_secs(3);
/// How long calls wait for a trunk that is being dialled.
const WAIT: Duration = Duration::from_millis(200);

type Dialled = Shared<BoxFuture<'static, Option<SendRequest<Bytes>>>>;
type DialledStream = tokio_rustls::client::TlsStream<BufReader<TcpStream>>;
/// The number of open trunks by which each member can be called.
type OpenTrunks = watch::Sender<BTreeMap<NodeId, usize>>;

/// All trunks of a node.
pub struct Trunks {
    client: TlsConnector,
    reverse_client: TlsConnector,
    server: TlsAcceptor,
    open: OpenTrunks,
    directory: watch::Sender<Arc<Directory>>,
    dialled: Mutex<BTreeMap<String, Trunk>>,
    handshakes: Semaphore,
}

#[derive(Clone)]
struct Trunk {
    since: Instant,
    /// Nobody waits for a node that was not reached the last time.
    wait: Duration,
    sender: Dialled,
    /// For a reverse trunk, the task that releases it when this process retires.
    _release: Option<Arc<AbortOnDropHandle<Option<()>>>>,
}

impl Trunks {
    /// Proves to be `key`.
    ///
    /// # Errors
    /// The key cannot certify itself.
    pub fn new(key: &ed25519_dalek::SigningKey) -> io::Result<Self> {
        let Tls { mut client, mut server } = Tls::new(&identity::keypair(key))?;
        Arc::make_mut(&mut client).alpn_protocols = vec![PROTOCOL.to_vec()];
        let mut reverse_client = Arc::clone(&client);
        Arc::make_mut(&mut reverse_client).alpn_protocols = vec![REVERSE_PROTOCOL.to_vec()];
        Arc::make_mut(&mut server).alpn_protocols = vec![PROTOCOL.to_vec(), REVERSE_PROTOCOL.to_vec()];
        let (directory, dialled) = Default::default();
        Ok(Self {
            client: client.into(),
            reverse_client: reverse_client.into(),
            server: server.into(),
            open: OpenTrunks::default(),
            directory,
            dialled,
            handshakes: Semaphore::new(limits::PENDING),
        })
    }

    /// Sets who the other members are.
    pub fn set_directory(&self, directory: Arc<Directory>) {
        self.directory.send_replace(directory);
    }

    /// Returns a member's name.
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.directory.borrow().get(&node).map(|peer| peer.name.clone())
    }

    /// Waits until the members to which a trunk is open are others than `known`, and returns their names.
    pub async fn connected(&self, known: Option<&BTreeSet<String>>) -> BTreeSet<String> {
        let mut open = self.open.subscribe();
        loop {
            let nodes: Vec<NodeId> = open.borrow_and_update().keys().copied().collect();
            let names: BTreeSet<String> = nodes.into_iter().filter_map(|node| self.name_of(node)).collect();
            if known != Some(&names) {
                return names;
            }
            open.changed().await.ok();
        }
    }

    /// Calls a node; `None` if there is no trunk to it just now.
    pub async fn call(&self, node: &str, call: &Call) -> Option<Stream> {
        // The far process may be leaving just now, and its successor takes the second try.
        for _ in 0..2 {
            let Trunk { since, wait, sender, .. } = self.trunk(node)?;
            let request = hyper::Request::post("https://trunk/")
                .header("call", serde_json::to_string(call).ok()?)
                .body(())
                .ok()?;
            let Ok((answer, out)) = timeout_at(since + wait, sender).await.ok()??.send_request(request, false) else {
                continue;
            };
            match answer.await {
                Ok(answer) => return Some(Box::new(Bodies::of_caller(answer.into_body(), out))),
                // It was dropped there, which a caller learns from a stream that ends at once.
                Err(error) if error.is_reset() => return Some(Box::new(tokio::io::duplex(1).0)),
                Err(error) => tracing::debug!(node, %error, "a trunk has ended"),
            }
        }
        None
    }

    /// Returns when a node is a member no more. Its trunks end then, with all that they carry.
    fn removed(&self, node: NodeId) -> impl Future<Output = ()> + Send + use<> {
        let mut directory = self.directory.subscribe();
        async move { drop(directory.wait_for(|members| !members.contains_key(&node)).await) }
    }

    fn trunk(&self, node: &str) -> Option<Trunk> {
        let mut all = self.dialled.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = match all.get(node).map(|trunk| (trunk, trunk.sender.peek())) {
            Some((_, Some(Some(sender)))) if matches!(sender.clone().ready().now_or_never(), Some(Err(_))) => WAIT,
            Some((trunk, Some(None))) if trunk.since.elapsed() > limits::REDIAL => Duration::ZERO,
            Some((trunk, _)) => return Some(trunk.clone()),
            None => WAIT,
        };
        let (id, addresses) = self.find(node)?;
        let dials = addresses.into_iter().map(|address| {
            let (tls, removed, open) = (self.client.clone(), self.removed(id), self.open.clone());
            async move { start_client(dial(tls, address, id).await?, id, removed, open).await }.boxed()
        });
        let sender = timeout(limits::DIAL_PATIENCE, select_ok(dials))
            .map(|dialled| Some(dialled.ok()?.ok()?.0))
            .boxed()
            .shared();
        tokio::spawn(sender.clone());
        all.insert(node.to_owned(), Trunk { since: Instant::now(), wait, sender, _release: None });
        all.get(node).cloned()
    }

    /// Returns a member's id and at least one address.
    fn find(&self, node: &str) -> Option<(NodeId, Vec<SocketAddrV4>)> {
        let directory = self.directory.borrow();
        let (id, peer) = directory.iter().find(|(_, peer)| peer.name == node && !peer.addresses.is_empty())?;
        Some((*id, peer.addresses.iter().take(limits::ADDRESSES).copied().collect()))
    }

    /// Serves a trunk that a member has dialled. After `leaving` it lasts until its calls have ended. A reverse trunk is kept
    /// for calls to that member, and this returns at once.
    ///
    /// # Errors
    /// It is no member's, or has broken.
    pub async fn serve(
        &self,
        socket: TcpStream,
        leaving: &CancellationToken,
        callee: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let is_member = |node: &NodeId| self.directory.borrow().contains_key(node);
        let shaken = async {
            let _room = self.handshakes.try_acquire().map_err(io::Error::other)?;
            let mut stream = self.server.accept(tuned(socket)?).await?;
            let from = proven(stream.get_mut().1).filter(is_member).ok_or(io::ErrorKind::PermissionDenied)?;
            if stream.get_ref().1.alpn_protocol() == Some(REVERSE_PROTOCOL) {
                self.adopt(from, start_client(stream, from, self.removed(from), self.open.clone()).await?, leaving);
                return Ok(None);
            }
            io::Result::Ok(Some((from, start_server(stream).await?)))
        };
        let Some((from, connection)) = timeout(limits::DIAL_PATIENCE, shaken).await?? else { return Ok(()) };
        self.accept(from, connection, leaving, &CancellationToken::new(), callee).await
    }

    /// Dials a reverse trunk to a member and serves it like [`Trunks::serve`]. Cancels `released` when the member needs another.
    ///
    /// # Errors
    /// The member cannot be dialled, or the trunk has broken.
    pub async fn offer(
        &self,
        node: &str,
        leaving: &CancellationToken,
        released: &CancellationToken,
        callee: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let (id, addresses) = self.find(node).ok_or(io::ErrorKind::NotFound)?;
        let dials = addresses.into_iter().map(|address| dial(self.reverse_client.clone(), address, id).boxed());
        let shaken = async {
            let (stream, _) = select_ok(dials).await?;
            start_server(stream).await
        };
        let connection = timeout(limits::DIAL_PATIENCE, shaken).await??;
        self.accept(id, connection, leaving, released, callee).await
    }

    /// Uses a reverse trunk for all further calls to a member.
    fn adopt(&self, node: NodeId, sender: SendRequest<Bytes>, leaving: &CancellationToken) {
        let Some(name) = self.name_of(node) else { return };
        let (mut own, leaving) = (sender.clone(), leaving.clone());
        let sender: Dialled = std::future::ready(Some(sender)).boxed().shared();
        let release = async move {
            leaving.cancelled().await;
            let (answer, _out) = own.send_request(hyper::Request::post("https://trunk/").body(()).ok()?, true).ok()?;
            answer.await.ok().map(drop)
        };
        let release = Some(Arc::new(AbortOnDropHandle::new(tokio::spawn(release))));
        let trunk = Trunk { since: Instant::now(), wait: WAIT, sender, _release: release };
        self.dialled.lock().unwrap_or_else(PoisonError::into_inner).insert(name, trunk);
    }

    async fn accept(
        &self,
        from: NodeId,
        mut connection: h2::server::Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        leaving: &CancellationToken,
        released: &CancellationToken,
        callee: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let (mut left, mut has_left) = (std::pin::pin!(leaving.cancelled()), false);
        let mut removed = std::pin::pin!(self.removed(from));
        loop {
            tokio::select! {
                biased;
                () = &mut removed => return Ok(()),
                next = connection.accept() => {
                    let Some(next) = next else { return Ok(()) };
                    let (request, answer) = next.map_err(io::Error::other)?;
                    match request.headers().get("call").map(|call| serde_json::from_slice(call.as_bytes())) {
                        Some(Ok(call)) => callee(from, call, Box::new(Bodies::of_callee(request.into_body(), answer))),
                        Some(Err(_)) => {}
                        None => released.cancel(),
                    }
                }
                () = &mut left, if !has_left => {
                    has_left = true;
                    connection.graceful_shutdown();
                }
            }
        }
    }
}

async fn dial(tls: TlsConnector, address: SocketAddrV4, expected: NodeId) -> io::Result<DialledStream> {
    let mut stream = tls.connect(Ipv4Addr::UNSPECIFIED.into(), tuned(TcpStream::connect(address).await?)?).await?;
    proven(stream.get_mut().1).filter(|node| *node == expected).ok_or(io::ErrorKind::PermissionDenied)?;
    Ok(stream)
}

async fn start_server<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> io::Result<h2::server::Connection<S, Bytes>> {
    let mut settings = h2::server::Builder::new();
    settings.initial_window_size(WINDOW).initial_connection_window_size(ALL_WINDOWS).max_frame_size(FRAME);
    settings.max_concurrent_streams(STREAMS).max_header_list_size(limits::CALL_HEAD as u32);
    // Clients that reset their connections by the thousand must not end everybody's trunk.
    settings.max_pending_accept_reset_streams(STREAMS as usize).max_local_error_reset_streams(None);
    settings.handshake(stream).await.map_err(io::Error::other)
}

async fn start_client(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    node: NodeId,
    removed: impl Future<Output = ()> + Send + 'static,
    open: OpenTrunks,
) -> io::Result<SendRequest<Bytes>> {
    let mut settings = h2::client::Builder::new();
    settings.initial_window_size(WINDOW).initial_connection_window_size(ALL_WINDOWS).max_frame_size(FRAME);
    let (sender, mut connection) =
        settings.max_local_error_reset_streams(None).handshake(stream).await.map_err(io::Error::other)?;
    let mut pings = connection.ping_pong().ok_or(io::ErrorKind::Other)?;
    open.send_modify(|open| *open.entry(node).or_default() += 1);
    tokio::spawn(futures_util::future::select(connection, Box::pin(removed)).map(move |_| {
        open.send_modify(|open| {
            open.entry(node).and_modify(|count| *count -= 1);
            open.retain(|_, count| *count > 0);
        });
    }));
    // Only an answer shows that the far side takes this one for a member.
    pings.ping(h2::Ping::opaque()).await.map_err(io::Error::other)?;
    Ok(sender)
}

/// Returns who is at the far end, and lets a whole frame be written at once.
fn proven<Side>(connection: &mut rustls::ConnectionCommon<Side>) -> Option<NodeId> {
    connection.set_buffer_limit(Some(2 * FRAME as usize));
    identity::node_of(&peer_of(connection.peer_certificates()?.first()?).ok()?)
}

fn tuned(socket: TcpStream) -> io::Result<BufReader<TcpStream>> {
    let raw = SockRef::from(&socket);
    raw.set_tcp_nodelay(true)?;
    raw.set_tcp_notsent_lowat(limits::UNSENT)?;
    raw.set_tcp_user_timeout(Some(SILENCE))?;
    raw.set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE / 3).with_interval(SILENCE / 3))?;
    // rustls reads 4 KiB at a time.
    Ok(BufReader::with_capacity(FRAME as usize, socket))
}
