//! Serves the API and the web UI on the IPv6 address of a host that has no IPv4 address.
//!
//! Other hosts keep these ports closed on IPv6: one that is behind NAT for IPv4 is often public for IPv6.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use skein_api::{Relay, Relays};

use crate::agent::metrics::kubelet_port::forward;
use crate::agent::peer::address_book::AddressBook;

use super::open_files::FileBudgets;

/// Delay before a failed bind or accept is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Forwards one port of the IPv6 address to the same port on the loopback address.
pub struct Ipv6Port {
    /// This node's name.
    pub node: String,
    /// The port.
    pub port: u16,
    /// Returns whether this agent listens on the port. Another program's must not be exposed.
    pub is_open: Box<dyn Fn() -> bool + Send + Sync>,
    /// Passes each client's address to the server, whose limits and timeouts then apply.
    pub relays: Relays,
}

impl Ipv6Port {
    /// Follows [`AddressBook::only_ipv6`] until the future is dropped.
    pub async fn run(self, mut book: watch::Receiver<AddressBook>) {
        let mut clients = JoinSet::new();
        loop {
            let address = book.borrow().only_ipv6();
            tokio::select! {
                Some(()) = self.serve(address, &mut clients) => {}
                changed = book.wait_for(|book| book.only_ipv6() != address) => if changed.is_err() { return },
            }
        }
    }

    /// Returns only if there is no address.
    async fn serve(&self, address: Option<IpAddr>, clients: &mut JoinSet<std::io::Result<()>>) -> Option<()> {
        let listener = self.bind(address?).await;
        // A forwarded connection takes three file descriptors.
        let (server, max_clients) = (SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.port), FileBudgets::now().api / 3);
        loop {
            let Ok((client, from)) = listener.accept().await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            while clients.try_join_next().is_some() {}
            if clients.len() < max_clients {
                let relay = Relay { worker: self.node.clone(), address: Some(from.ip()) };
                clients.spawn(forward(client, server, self.relays.clone(), relay));
            }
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
