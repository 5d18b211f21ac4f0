//! TCP: accept, be led, copy.

use std::io;
use std::net::SocketAddrV4;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use skein_base::transport::Protocol;
use skein_routing::routes::Listen;

use super::access::v4;
use super::dial::{Server, call, dial, is_shortage};
use super::guide::{Want, want};
use super::http;
use super::relay::reset;
use super::shared::Shared;

/// How long to wait when the process or the machine is out of files or memory.
const SHORTAGE: Duration = Duration::from_millis(100);
/// A peer that is silent for so long is asked whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// How often it is asked, and after how many questions it is taken for gone.
const KEEPALIVE_PROBES: (Duration, u32) = (Duration::from_secs(10), 3);

/// Accepts connections to a place, or without one those that were redirected on their way to another node's pod.
pub(super) async fn serve(listener: Arc<TcpListener>, listen: Option<Listen>, shared: Arc<Shared>) {
    // What is accepted inherits it, which spares each connection five calls of the kernel.
    prepare(&listener);
    let name = || listen.map_or_else(|| "pods of other nodes".into(), |listen| listen.to_string());
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) if is_shortage(&error) || error.kind() == io::ErrorKind::InvalidInput => {
                shared
                    .complaints
                    .say("shortage", || tracing::warn!(place = name(), %error, "cannot accept connections just now"));
                sleep(SHORTAGE).await;
                continue;
            }
            // Other errors of accept(2) concern one connection, which is gone.
            Err(_) => continue,
        };
        if shared.has_enough(from.ip()) {
            reset(&stream);
            continue;
        }
        // At the limit the others wait in the kernel's queue.
        let Some(room) = shared.connection(from.ip(), name).await else { return };
        let inner = Arc::clone(&shared);
        shared.tasks.spawn(async move {
            if let Err(error) = connection(stream, v4(from), listen, &inner).await {
                tracing::debug!(%from, %error, "connection ended early");
            }
            drop(room);
        });
    }
}

async fn connection(
    mut stream: TcpStream,
    from: SocketAddrV4,
    listen: Option<Listen>,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let to = match listen {
        None => SockRef::from(&stream).original_dst_v4()?.as_socket_ipv4().ok_or(io::ErrorKind::InvalidInput)?,
        Some(Listen::Node { .. }) => v4(stream.local_addr()?),
        Some(listen) => listen.parts().1,
    };
    let client = shared.access.client(from, to);
    // What speaks HTTP is boxed, or every connection would be as large as it.
    let service = match listen.map(|listen| (listen, want(shared, listen, client))) {
        Some((listen, Some(Want::Web(tls)))) => {
            return shared
                .cut
                .run_until_cancelled(Box::pin(http::serve(stream, client, listen, tls, shared)))
                .await
                .unwrap_or(Ok(()));
        }
        Some((_, Some(Want::Health(backends)))) => return Box::pin(http::health(stream, &backends)).await,
        Some((_, Some(Want::Service(target, client)))) => Some((target, client)),
        Some((_, None)) | None => None,
    };
    let carried = async {
        let (_pick, server) = match service {
            Some((target, client)) => {
                dial(&target, client, shared, None).await.map(|(pick, server)| (Some(pick), server))?
            }
            None if listen.is_none() => (None, to_pod(client.who, to, shared).await?),
            None => return Err(io::ErrorKind::PermissionDenied.into()),
        };
        server.carry(&mut stream).await
    };
    let ended = shared.cut.run_until_cancelled(carried).await.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()));
    ended.inspect_err(|_| reset(&stream))
}

async fn to_pod(who: std::net::Ipv4Addr, to: SocketAddrV4, shared: &Shared) -> io::Result<Server> {
    let node = shared.access.routes().node_of(*to.ip()).map(str::to_owned);
    // A pod of this node comes here only while the bridge is away: dialling it would lead here again.
    let node = node.filter(|node| *node != shared.config.node && !shared.config.own_pods.contains(to.ip()));
    let node = node.ok_or_else(|| io::Error::other(format!("{to} is a pod of no other node")))?;
    timeout(shared.config.give_up, call(shared, &node, Protocol::Tcp, who, to)).await?.map(Server::Far)
}

/// Sets a socket up for being copied from and to.
pub(super) fn prepare(socket: &impl AsFd) {
    // Neither can fail on an open socket, and neither is worth losing a connection over.
    let socket = SockRef::from(socket);
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_keepalive(&keepalive());
}

fn keepalive() -> TcpKeepalive {
    let (interval, retries) = KEEPALIVE_PROBES;
    TcpKeepalive::new().with_time(KEEPALIVE).with_interval(interval).with_retries(retries)
}
