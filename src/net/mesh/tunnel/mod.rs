//! Tunnel connections between the data paths of two members, which keep working when either agent exits.
//!
//! A tunnel connection is HTTP/2 inside the mesh's TLS. It is dialed on demand at the mesh port, and carries the
//! dialer's calls. A call is a request with its JSON in the `call` header, and the request and response bodies form the
//! stream.
//!
//! The agent owns the mesh port, so a node without an agent cannot be dialed. Its data path dials *reverse tunnels*
//! instead: the dialer is the HTTP/2 server, and the other end uses the connection as if it had dialed. A request
//! without a `call` header means that the other end is being replaced, and that its successor needs a reverse tunnel
//! too.

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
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

use stream::H2Stream;

/// The first byte of a TLS handshake record. libp2p's negotiation never starts with it.
pub(super) const FIRST_BYTE: u8 = 0x16;
const PROTOCOL: &[u8] = b"skein-trunk/1";
const REVERSE_PROTOCOL: &[u8] = b"skein-trunk-reverse/1";
/// The flow control window of one stream, which bounds the memory used by a client that does not read.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The connection's flow control window: the HTTP/2 maximum, so that stalled clients do not block others.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
const MAX_FRAME_BYTES: u32 = 128 << 10;
const MAX_STREAMS: u32 = 32_768;
/// Time without a TCP acknowledgement after which a tunnel connection is closed.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that calls wait for a tunnel connection that is being dialed.
const DIAL_WAIT: Duration = Duration::from_millis(200);

type Dialled = Shared<BoxFuture<'static, Option<SendRequest<Bytes>>>>;
type DialledStream = tokio_rustls::client::TlsStream<BufReader<TcpStream>>;
/// The number of open tunnel connections over which each member can be called.
type OpenTunnelConns = watch::Sender<BTreeMap<NodeId, usize>>;

/// All tunnel connections of a node.
pub struct TunnelConns {
    client: TlsConnector,
    reverse_client: TlsConnector,
    server: TlsAcceptor,
    open: OpenTunnelConns,
    directory: watch::Sender<Arc<Directory>>,
    dialled: Mutex<BTreeMap<String, TunnelConn>>,
    handshakes: Semaphore,
}

#[derive(Clone)]
struct TunnelConn {
    since: Instant,
    /// Maximum time for calls to wait. Zero if the last dial of this node failed.
    wait: Duration,
    sender: Dialled,
    /// For a reverse tunnel, the task that releases it when this process retires.
    _release: Option<Arc<AbortOnDropHandle<Option<()>>>>,
}

impl TunnelConns {
    /// Creates an empty pool that authenticates with `key`.
    ///
    /// # Errors
    /// Fails if a certificate cannot be generated for the key.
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
            open: OpenTunnelConns::default(),
            directory,
            dialled,
            handshakes: Semaphore::new(limits::MAX_HANDSHAKES),
        })
    }

    /// Sets the other members.
    pub fn set_directory(&self, directory: Arc<Directory>) {
        self.directory.send_replace(directory);
    }

    /// Returns a member's name.
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.directory.borrow().get(&node).map(|peer| peer.name.clone())
    }

    /// Waits until the set of members with an open tunnel connection differs from `known`, and returns their names.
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

    /// Calls a node. Returns `None` if there is currently no tunnel connection to it.
    pub async fn call(&self, node: &str, call: &Call) -> Option<Stream> {
        // The remote process may be retiring, in which case its successor takes the second attempt.
        for _ in 0..2 {
            let TunnelConn { since, wait, sender, .. } = self.tunnel_conn(node)?;
            let request = hyper::Request::post("https://trunk/")
                .header("call", serde_json::to_string(call).ok()?)
                .body(())
                .ok()?;
            let Ok((response, out)) = timeout_at(since + wait, sender).await.ok()??.send_request(request, false) else {
                continue;
            };
            match response.await {
                Ok(response) => return Some(Box::new(H2Stream::of_caller(response.into_body(), out))),
                // The peer dropped the call. Callers expect a stream that ends immediately in that case.
                Err(error) if error.is_reset() => return Some(Box::new(tokio::io::duplex(1).0)),
                Err(error) => tracing::debug!(node, %error, "a tunnel connection closed"),
            }
        }
        None
    }

    /// Resolves when `node` stops being a member. Its tunnel connections and all their streams are then closed.
    fn removed(&self, node: NodeId) -> impl Future<Output = ()> + Send + use<> {
        let mut directory = self.directory.subscribe();
        async move { drop(directory.wait_for(|members| !members.contains_key(&node)).await) }
    }

    fn tunnel_conn(&self, node: &str) -> Option<TunnelConn> {
        let mut all = self.dialled.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = match all.get(node).map(|tunnel_conn| (tunnel_conn, tunnel_conn.sender.peek())) {
            Some((_, Some(Some(sender)))) if matches!(sender.clone().ready().now_or_never(), Some(Err(_))) => DIAL_WAIT,
            Some((tunnel_conn, Some(None))) if tunnel_conn.since.elapsed() > limits::REDIAL_INTERVAL => Duration::ZERO,
            Some((tunnel_conn, _)) => return Some(tunnel_conn.clone()),
            None => DIAL_WAIT,
        };
        let (id, addresses) = self.find(node)?;
        let dials = addresses.into_iter().map(|address| {
            let (tls, removed, open) = (self.client.clone(), self.removed(id), self.open.clone());
            async move { start_client(dial(tls, address, id).await?, id, removed, open).await }.boxed()
        });
        let sender =
            timeout(limits::DIAL_TIMEOUT, select_ok(dials)).map(|dialled| Some(dialled.ok()?.ok()?.0)).boxed().shared();
        tokio::spawn(sender.clone());
        all.insert(node.to_owned(), TunnelConn { since: Instant::now(), wait, sender, _release: None });
        all.get(node).cloned()
    }

    /// Returns a member's id and at least one address.
    fn find(&self, node: &str) -> Option<(NodeId, Vec<String>)> {
        let directory = self.directory.borrow();
        let (id, peer) = directory.iter().find(|(_, peer)| peer.name == node)?;
        let own = peer.addresses.iter().take(limits::MAX_ADDRESSES).map(ToString::to_string);
        let all: Vec<_> = own.chain(peer.advertised.iter().take(limits::MAX_ADVERTISED).cloned()).collect();
        (!all.is_empty()).then_some((*id, all))
    }

    /// Serves a tunnel connection dialed by a member. After `leaving` is cancelled, it stays open until its calls
    /// finish. A reverse tunnel is instead kept for calls to that member, and this returns immediately.
    ///
    /// # Errors
    /// Fails if the peer is not a member or the connection breaks.
    pub async fn serve(
        &self,
        socket: TcpStream,
        leaving: &CancellationToken,
        on_call: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let is_member = |node: &NodeId| self.directory.borrow().contains_key(node);
        let handshake = async {
            let _permit = self.handshakes.try_acquire().map_err(io::Error::other)?;
            let mut stream = self.server.accept(tuned(socket)?).await?;
            let from = finish_handshake(stream.get_mut().1).filter(is_member).ok_or(io::ErrorKind::PermissionDenied)?;
            if stream.get_ref().1.alpn_protocol() == Some(REVERSE_PROTOCOL) {
                self.adopt(from, start_client(stream, from, self.removed(from), self.open.clone()).await?, leaving);
                return Ok(None);
            }
            io::Result::Ok(Some((from, start_server(stream).await?)))
        };
        let Some((from, connection)) = timeout(limits::DIAL_TIMEOUT, handshake).await?? else { return Ok(()) };
        self.accept(from, connection, leaving, &CancellationToken::new(), on_call).await
    }

    /// Dials a reverse tunnel to a member and serves it like [`Self::serve`]. Cancels `released` when the member needs
    /// another.
    ///
    /// # Errors
    /// Fails if the member cannot be dialed or the connection breaks.
    pub async fn offer(
        &self,
        node: &str,
        leaving: &CancellationToken,
        released: &CancellationToken,
        on_call: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let (id, addresses) = self.find(node).ok_or(io::ErrorKind::NotFound)?;
        let dials = addresses.into_iter().map(|address| dial(self.reverse_client.clone(), address, id).boxed());
        let handshake = async {
            let (stream, _) = select_ok(dials).await?;
            start_server(stream).await
        };
        let connection = timeout(limits::DIAL_TIMEOUT, handshake).await??;
        self.accept(id, connection, leaving, released, on_call).await
    }

    /// Uses a reverse tunnel for all further calls to a member.
    fn adopt(&self, node: NodeId, sender: SendRequest<Bytes>, leaving: &CancellationToken) {
        let Some(name) = self.name_of(node) else { return };
        let (mut own, leaving) = (sender.clone(), leaving.clone());
        let sender: Dialled = std::future::ready(Some(sender)).boxed().shared();
        let release = async move {
            leaving.cancelled().await;
            let (response, _out) =
                own.send_request(hyper::Request::post("https://trunk/").body(()).ok()?, true).ok()?;
            response.await.ok().map(drop)
        };
        let release = Some(Arc::new(AbortOnDropHandle::new(tokio::spawn(release))));
        let tunnel_conn = TunnelConn { since: Instant::now(), wait: DIAL_WAIT, sender, _release: release };
        self.dialled.lock().unwrap_or_else(PoisonError::into_inner).insert(name, tunnel_conn);
    }

    async fn accept(
        &self,
        from: NodeId,
        mut connection: h2::server::Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
        leaving: &CancellationToken,
        released: &CancellationToken,
        on_call: impl Fn(NodeId, Call, Stream),
    ) -> io::Result<()> {
        let (mut left, mut has_left) = (std::pin::pin!(leaving.cancelled()), false);
        let mut removed = std::pin::pin!(self.removed(from));
        loop {
            tokio::select! {
                biased;
                () = &mut removed => return Ok(()),
                next = connection.accept() => {
                    let Some(next) = next else { return Ok(()) };
                    let (request, response) = next.map_err(io::Error::other)?;
                    match request.headers().get("call").map(|call| serde_json::from_slice(call.as_bytes())) {
                        Some(Ok(call)) => on_call(from, call, Box::new(H2Stream::of_callee(request.into_body(), response))),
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

async fn dial(tls: TlsConnector, address: String, expected: NodeId) -> io::Result<DialledStream> {
    let mut stream = tls.connect(Ipv4Addr::UNSPECIFIED.into(), tuned(TcpStream::connect(address).await?)?).await?;
    finish_handshake(stream.get_mut().1).filter(|node| *node == expected).ok_or(io::ErrorKind::PermissionDenied)?;
    Ok(stream)
}

async fn start_server<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> io::Result<h2::server::Connection<S, Bytes>> {
    let mut settings = h2::server::Builder::new();
    settings
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES);
    settings.max_concurrent_streams(MAX_STREAMS).max_header_list_size(limits::MAX_CALL_HEADER_BYTES as u32);
    // Clients that reset connections by the thousand must not close the shared tunnel connection.
    settings.max_pending_accept_reset_streams(MAX_STREAMS as usize).max_local_error_reset_streams(None);
    settings.handshake(stream).await.map_err(io::Error::other)
}

async fn start_client(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    node: NodeId,
    removed: impl Future<Output = ()> + Send + 'static,
    open: OpenTunnelConns,
) -> io::Result<SendRequest<Bytes>> {
    let mut settings = h2::client::Builder::new();
    settings
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES);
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
    // Only a response proves that the peer accepts this node as a member.
    pings.ping(h2::Ping::opaque()).await.map_err(io::Error::other)?;
    Ok(sender)
}

/// Returns the authenticated peer, and raises the TLS buffer limit so that a whole frame can be written at once.
fn finish_handshake<Side>(connection: &mut rustls::ConnectionCommon<Side>) -> Option<NodeId> {
    connection.set_buffer_limit(Some(2 * MAX_FRAME_BYTES as usize));
    identity::node_of(&peer_of(connection.peer_certificates()?.first()?).ok()?)
}

fn tuned(socket: TcpStream) -> io::Result<BufReader<TcpStream>> {
    let raw = SockRef::from(&socket);
    raw.set_tcp_nodelay(true)?;
    raw.set_tcp_notsent_lowat(limits::MAX_UNSENT_BYTES)?;
    raw.set_tcp_user_timeout(Some(ACK_TIMEOUT))?;
    raw.set_tcp_keepalive(&TcpKeepalive::new().with_time(ACK_TIMEOUT / 3).with_interval(ACK_TIMEOUT / 3))?;
    // rustls reads 4 KiB at a time.
    Ok(BufReader::with_capacity(MAX_FRAME_BYTES as usize, socket))
}
