//! TCP proxying: accepts, dispatches and forwards connections.

use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use skein_base::transport::Protocol;
use skein_routing::routes::Listen;

use super::access::v4;
use super::dial::{Server, call, dial, is_shortage};
use super::dispatch::{Disposition, dispatch};
use super::http;
use super::relay::reset;
use super::shared::Shared;
use super::socket_options::prepare;

/// Delay before accepting again when out of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections for `listen` or, if that is `None`, those redirected on their way to another node's pod.
pub(super) async fn serve(listener: Arc<TcpListener>, listen: Option<Listen>, shared: Arc<Shared>) {
    // Accepted sockets inherit these options, which saves five system calls per connection.
    prepare(&listener);
    let name = || listen.map_or_else(|| "pods of other nodes".into(), |listen| listen.to_string());
    loop {
        let (stream, from) = match listener.accept().await {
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
        if shared.is_at_limit(from.ip()) {
            reset(&stream);
            continue;
        }
        // At the limit, further clients wait in the kernel's backlog.
        let Some(permit) = shared.connection(from.ip(), name).await else { return };
        let inner = Arc::clone(&shared);
        shared.tasks.spawn(async move {
            if let Err(error) = connection(stream, v4(from), listen, &inner).await {
                tracing::debug!(%from, %error, "connection ended early");
            }
            drop(permit);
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
    // The HTTP futures are boxed, or every connection's future would be as large as they are.
    let service = match listen.map(|listen| (listen, dispatch(shared, listen, client))) {
        Some((listen, Some(Disposition::Web(tls)))) => {
            return shared
                .abort
                .run_until_cancelled(Box::pin(http::serve(stream, client, listen, tls, shared)))
                .await
                .unwrap_or(Ok(()));
        }
        Some((_, Some(Disposition::Health(backends)))) => return Box::pin(http::health(stream, &backends)).await,
        Some((_, Some(Disposition::Service(target, client)))) => Some((target, client)),
        Some((_, None)) | None => None,
    };
    let forwarding = async {
        let (_pick, server) = match service {
            Some((target, client)) => {
                dial(&target, client, shared, None).await.map(|(pick, server)| (Some(pick), server))?
            }
            None if listen.is_none() => (None, to_pod(client.identity, to, shared).await?),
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
