//! Forwards the kubelet's usual port to the API's, because the Prometheus operator ignores the port that a Node names.
//!
//! A firewall that guards the API's port may not know this one, so clients with a public address are refused unless
//! they are pods or members.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use skein_api::{ClientFilter, ConnPermit, Relay, Relays};
use skein_config::Config;

/// Maximum number of open connections. The API closes idle ones.
const MAX_CONNECTIONS: usize = 64;
/// Maximum number of open connections from one address.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 8;
/// Delay before the next accept after one has failed.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// Returns the task that serves the port. It ends at once if the port is turned off or taken.
pub fn serve(config: &Config, relays: Relays, admits: ClientFilter) -> impl Future<Output = ()> + use<> {
    let (listen, port, node) = (config.listen, config.kubelet_port, config.node_name.clone());
    let api = SocketAddrV4::new(if listen.is_unspecified() { Ipv4Addr::LOCALHOST } else { listen }, config.api_port);
    async move {
        let Some(listener) = bind(listen, port, api.port()).await else { return };
        let (mut clients, mut open) = (JoinSet::new(), Vec::<(Ipv4Addr, AbortHandle)>::new());
        loop {
            let Ok((client, SocketAddr::V4(from))) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            while clients.try_join_next().is_some() {}
            open.retain(|(_, task)| !task.is_finished());
            if admits(&client) {
                if let Some(index) = evicted(&open, *from.ip()) {
                    open.remove(index).1.abort();
                }
                let relay = Relay { worker: node.clone(), address: Some(IpAddr::V4(*from.ip())) };
                open.push((*from.ip(), clients.spawn(forward(client, api, relays.clone(), relay, None))));
            }
        }
    }
}

/// Picks the connection in `open`, oldest first, that must make room for one from `client`: the client's oldest if it
/// is at its limit, or else, if the port is full, the oldest of the address with the most.
fn evicted<T>(open: &[(Ipv4Addr, T)], client: Ipv4Addr) -> Option<usize> {
    let count = |address| open.iter().filter(|(other, _)| *other == address).count();
    if count(client) >= MAX_CONNECTIONS_PER_ADDRESS {
        return open.iter().position(|(address, _)| *address == client);
    }
    if open.len() < MAX_CONNECTIONS {
        return None;
    }
    (0..open.len()).min_by_key(|&index| Reverse(count(open[index].0)))
}

async fn bind(address: Ipv4Addr, port: u16, api_port: u16) -> Option<TcpListener> {
    if port == 0 || port == api_port {
        return None;
    }
    let warn = |error: &io::Error| {
        tracing::warn!(
            "failed to listen on port {port}: {error}; the Prometheus operator cannot scrape this node \
             (--kubelet-port 0 turns the port off)"
        );
    };
    TcpListener::bind((address, port)).await.inspect_err(warn).ok()
}

/// Connects `client` to the API, which learns its address and any `permit` from `relays`.
pub(crate) async fn forward(
    mut client: TcpStream,
    api: SocketAddrV4,
    relays: Relays,
    relay: Relay,
    permit: Option<Arc<ConnPermit>>,
) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((*api.ip(), 0).into())?;
    let _registered = relays.register_admitted(socket.local_addr()?, relay, permit);
    let mut server = socket.connect(api.into()).await?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    // A client that has vanished never closes its half, so the end of either direction frees the connection.
    tokio::select! {
        done = tokio::io::copy(&mut from_client, &mut to_server) => done.map(drop),
        done = tokio::io::copy(&mut from_server, &mut to_client) => done.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_with_the_most_connections_makes_room() {
        let host = |number| Ipv4Addr::new(10, 0, 0, number);
        let mut open = vec![(host(1), ())];
        open.extend([(host(2), ()); MAX_CONNECTIONS_PER_ADDRESS]);
        assert_eq!((evicted(&open, host(1)), evicted(&open, host(2))), (None, Some(1)));
        open.extend((3..=255).map(|number| (host(number), ())).take(MAX_CONNECTIONS - open.len()));
        assert_eq!((evicted(&open, host(1)), evicted(&open, host(200))), (Some(1), Some(1)));
    }
}
