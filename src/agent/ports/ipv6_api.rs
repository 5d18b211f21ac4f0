//! Serves the API and the web UI on the IPv6 address of a host that has no IPv4 address.
//!
//! Other hosts keep these ports closed on IPv6: one that is behind NAT for IPv4 is often public for IPv6.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use skein_api::{ClientFilter, ConnLimiter, Relay, Relays};
use skein_host::address_book::AddressBook;

use crate::ports::kubelet_port::forward;

/// Delay before a failed bind or accept is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Forwards one port of the IPv6 address to the same port on the loopback address.
pub struct Ipv6Port {
    /// This node's name.
    pub node: String,
    /// The port.
    pub port: u16,
    /// Maximum number of connections. Those that have not authenticated make room for new ones.
    pub max_clients: usize,
    /// Returns whether this agent listens on the port. Another program's must not be exposed.
    pub is_open: Box<dyn Fn() -> bool + Send + Sync>,
    /// Passes each client's address to the server, whose timeouts then apply.
    pub relays: Relays,
    /// Chooses the clients.
    pub admits: ClientFilter,
}

impl Ipv6Port {
    /// Follows [`AddressBook::only_ipv6`] until the future is dropped.
    pub async fn run(self, mut book: watch::Receiver<AddressBook>) {
        let (limiter, mut clients) = (ConnLimiter::new(self.max_clients), JoinSet::new());
        loop {
            let address = book.borrow().only_ipv6();
            tokio::select! {
                Some(()) = self.serve(address, &limiter, &mut clients) => {}
                changed = book.wait_for(|book| book.only_ipv6() != address) => if changed.is_err() { return },
            }
        }
    }

    /// Returns only if there is no address.
    async fn serve(
        &self,
        address: Option<IpAddr>,
        limiter: &Arc<ConnLimiter>,
        clients: &mut JoinSet<()>,
    ) -> Option<()> {
        let listener = self.bind(address?).await;
        let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.port);
        loop {
            let Ok((client, from)) = listener.accept().await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            if !(self.admits)(&client) {
                continue;
            }
            while clients.try_join_next().is_some() {}
            let relay = Relay { worker: self.node.clone(), address: Some(from.ip()) };
            let permit = limiter.admit(from.ip());
            let forwarding = forward(client, server, self.relays.clone(), relay, Some(Arc::clone(&permit)));
            clients.spawn(async move { drop(permit.ended.run_until_cancelled(forwarding).await) });
            // Evicted connections hold their file descriptors until they have closed.
            timeout(RETRY_INTERVAL, limiter.wait_for_evicted()).await.ok();
        }
    }

    async fn bind(&self, address: IpAddr) -> TcpListener {
        while !(self.is_open)() {
            sleep(RETRY_INTERVAL).await;
        }
        let mut has_warned = false;
        loop {
            match TcpListener::bind((address, self.port)).await {
                Ok(listener) => return listener,
                Err(_) if has_warned => {}
                Err(error) => tracing::warn!("failed to listen on [{address}]:{}: {error}; will retry", self.port),
            }
            has_warned = true;
            sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn idle_clients_make_room_and_authenticated_ones_stay() {
        let (server, relays) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Relays::default());
        let (address, port) = (IpAddr::from([127, 0, 0, 2]), server.local_addr().unwrap().port());
        let forwarder = Ipv6Port {
            node: "n1".into(),
            port,
            max_clients: 4,
            is_open: Box::new(|| true),
            relays: relays.clone(),
            admits: Arc::new(|_| true),
        };
        let (limiter, mut tasks) = (ConnLimiter::new(forwarder.max_clients), JoinSet::new());
        let connect = async || (TcpStream::connect((address, port)).await.unwrap(), server.accept().await.unwrap());
        let clients = async {
            let (mut known, (mut served, source)) = connect().await;
            relays.permit(&source).unwrap().promote();
            let mut idle = Vec::new();
            for _ in 0..10 {
                idle.push(connect().await);
            }
            assert!(idle[0].0.read_u8().await.is_err());
            served.write_u8(7).await.unwrap();
            assert_eq!(known.read_u8().await.unwrap(), 7);
        };
        tokio::select! {
            biased;
            _ = forwarder.serve(Some(address), &limiter, &mut tasks) => unreachable!(),
            done = timeout(Duration::from_secs(20), clients) => done.unwrap(),
        }
    }
}
