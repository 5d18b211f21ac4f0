//! TCP proxying: accepts, dispatches and forwards connections.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use nix::libc::{SOCK_CLOEXEC, SOCK_NONBLOCK};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use skein_base::transport::Protocol;
use skein_topology::listen::Listen;

use super::access::Client;
use super::dial::{Server, call, dial, is_shortage};
use super::dispatch::{Disposition, dispatch};
use super::http;
use super::relay::reset;
use super::shared::{ConnectionPermit, Shared};
use super::socket_options::prepare;

/// Delay before accepting again when out of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections for `listen` or, if that is `None`, those redirected on their way to another node's pod.
#[inline(never)]
pub(super) fn spawn(listener: Arc<AsyncFd<File>>, listen: Option<Listen>, shared: Arc<Shared>) -> JoinHandle<()> {
    crate::task::spawn(serve(listener, listen, shared))
}

async fn serve(listener: Arc<AsyncFd<File>>, listen: Option<Listen>, shared: Arc<Shared>) {
    // Accepted sockets inherit these options, which saves five system calls per connection.
    prepare(&listener);
    let name = || listen.map_or_else(|| "pods of other nodes".into(), |listen| listen.to_string());
    loop {
        let (stream, from) = match listener.async_io(Interest::READABLE, accept).await {
            Ok(accepted) => accepted,
            Err(error) if is_shortage(&error) || error.kind() == io::ErrorKind::InvalidInput => {
                shared
                    .log_limiter
                    .log("shortage", || tracing::warn!(place = name(), %error, "failed to accept a connection"));
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
            // Other accept(2) errors concern a single connection, which is already gone.
            Err(_) => continue,
        };
        if shared.is_at_limit(limited_as(from)) {
            TcpStream::from_std(stream).iter().for_each(reset);
            continue;
        }
        // At the limit, further clients wait in the kernel's backlog.
        let Some(permit) = shared.connection(limited_as(from), name).await else { return };
        log_early_end(from, start(stream, from, listen, permit, &shared));
    }
}

/// Returns the address that a client's connections count against. One IPv6 host can use its whole /64.
fn limited_as(from: SocketAddr) -> IpAddr {
    match from.ip() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Accepts a socket without registering it, since its event loop is not chosen yet.
fn accept(listener: &File) -> io::Result<(std::net::TcpStream, SocketAddr)> {
    let (socket, from) = SockRef::from(listener).accept4(SOCK_CLOEXEC | SOCK_NONBLOCK)?;
    Ok((socket.into(), from.as_socket().ok_or(io::ErrorKind::InvalidData)?))
}

fn log_early_end(from: SocketAddr, outcome: io::Result<()>) {
    if let Err(error) = outcome {
        tracing::debug!(%from, %error, "connection ended early");
    }
}

/// Spawns the task of a connection.
fn start(
    stream: std::net::TcpStream,
    from: SocketAddr,
    listen: Option<Listen>,
    permit: ConnectionPermit,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let to = match listen {
        None => SockRef::from(&stream).original_dst_v4()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?,
        Some(Listen::Node { .. }) => stream.local_addr()?,
        Some(listen) => listen.parts().1.into(),
    };
    let client = shared.access.client(from, to);
    let (disposition, inner) = (listen.and_then(|listen| dispatch(shared, listen, client)), Arc::clone(shared));
    if let (Some(listen), &Some(Disposition::Web(tls))) = (listen, &disposition) {
        let placement = shared.gateway.loops.place();
        let runtime = placement.runtime.clone();
        let task = async move {
            // The future is large, and spawning would copy it several times.
            let serving = Box::pin(http::serve(stream, client, listen, tls, placement.index, &inner));
            tokio::select! {
                biased;
                served = serving => log_early_end(from, served),
                () = skein_io::when_woken(inner.abort.cancelled()) => {}
            }
            drop((permit, placement));
        };
        shared.tasks.spawn_on(task, &runtime);
    } else {
        let stream = TcpStream::from_std(stream)?;
        shared.tasks.spawn(async move {
            log_early_end(from, forward(stream, client, listen, disposition, &inner).await);
            drop(permit);
        });
    }
    Ok(())
}

/// Serves a connection that is not for the gateway.
async fn forward(
    mut stream: TcpStream,
    client: Client,
    listen: Option<Listen>,
    disposition: Option<Disposition>,
    shared: &Shared,
) -> io::Result<()> {
    let service = match disposition {
        // Boxed, or every connection's future would be as large as this one.
        Some(Disposition::Health(backends)) => return Box::pin(http::health(stream, &backends)).await,
        Some(Disposition::Service(target, client)) => Some((target, client)),
        Some(Disposition::Web(_)) | None => None,
    };
    let forwarding = async {
        let (_pick, server) = match service {
            Some((target, client)) => {
                dial(&target, client, shared, None).await.map(|(pick, server)| (Some(pick), server))?
            }
            None if listen.is_none() => (None, to_pod(client.identity, client.to, shared).await?),
            None => return Err(io::ErrorKind::PermissionDenied.into()),
        };
        server.forward(&mut stream).await
    };
    let ended =
        shared.abort.run_until_cancelled(forwarding).await.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()));
    ended.inspect_err(|_| reset(&stream))
}

async fn to_pod(identity: std::net::Ipv4Addr, to: SocketAddrV4, shared: &Shared) -> io::Result<Server> {
    let node = shared.access.routes().node_of(*to.ip()).map(str::to_owned);
    // Traffic for a local pod arrives here only while the bridge is missing. Dialling it would loop back here.
    let node = node.filter(|node| *node != shared.config.node && !shared.config.own_pods.contains(to.ip()));
    let node = node.ok_or_else(|| io::Error::other(format!("{to} is not a pod on another node")))?;
    timeout(shared.config.dial_timeout, call(shared, &node, Protocol::Tcp, identity, to)).await?.map(Server::Remote)
}
