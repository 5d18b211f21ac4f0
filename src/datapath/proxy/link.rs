//! Manages links, addresses and routes through netlink.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

use futures_util::TryStreamExt;
use ipnet::Ipv4Net;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::route::{RouteScope, RouteType};
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

/// Timeout for the kernel to remove a deleted link.
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);
/// The routing table for the machine's own addresses (RT_TABLE_LOCAL).
const LOCAL_TABLE: u32 = 255;

/// A netlink connection to one network namespace.
pub(super) struct Links {
    handle: Handle,
}

impl Links {
    /// Connects to the namespace of the calling thread. Must be called within a tokio runtime.
    pub(super) fn connect() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        crate::task::spawn(connection);
        Ok(Self { handle })
    }

    /// Returns a link's index, or `None` if it does not exist.
    pub(super) async fn index(&self, name: &str) -> io::Result<Option<u32>> {
        let found = self.handle.link().get().match_name(name.into()).execute().try_next().await;
        match found.map_err(error) {
            Ok(link) => Ok(link.map(|l| l.header.index)),
            Err(e) if e.raw_os_error() == Some(nix::libc::ENODEV) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Deletes a link with its addresses, routes and peer, and waits until it is gone.
    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        let deadline = tokio::time::Instant::now() + DELETE_TIMEOUT;
        while let Some(index) = self.index(name).await? {
            match self.handle.link().del(index).execute().await.map_err(error) {
                Err(e) if e.raw_os_error() != Some(nix::libc::ENODEV) => return Err(e),
                _ if tokio::time::Instant::now() > deadline => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out deleting link {name}")));
                }
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
        Ok(())
    }

    /// Creates a veth pair: `name` in this namespace, and `peer` in the namespace that `elsewhere` refers to.
    pub(super) async fn add_pair(&self, name: &str, peer: &str, elsewhere: BorrowedFd<'_>) -> io::Result<()> {
        let peer_message =
            LinkMessageBuilder::<LinkUnspec>::new().name(peer.into()).setns_by_fd(elsewhere.as_raw_fd()).build();
        let pair = LinkVeth::new(name, peer).set_info_data(InfoData::Veth(InfoVeth::Peer(peer_message)));
        self.handle.link().add(pair.build()).execute().await.map_err(error)
    }

    /// Sets a link up and returns its index.
    pub(super) async fn up(&self, name: &str) -> io::Result<u32> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no link {name}"));
        let index = self.index(name).await?.ok_or_else(missing)?;
        self.handle.link().change(LinkUnspec::new_with_index(index).up().build()).execute().await.map_err(error)?;
        Ok(index)
    }

    /// Adds an address to a link.
    pub(super) async fn add_address(&self, index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
        let mut request = self.handle.address().add(index, IpAddr::V4(address), prefix);
        // rtnetlink makes a /32 its own broadcast address, and the kernel would route it as one.
        request.message_mut().attributes.retain(|it| *it != AddressAttribute::Broadcast(address));
        request.execute().await.map_err(error)
    }

    /// Routes `range` via `gateway`.
    pub(super) async fn route_via(&self, range: Ipv4Net, gateway: Ipv4Addr, index: u32) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(range.network(), range.prefix_len())
            .gateway(gateway)
            .output_interface(index);
        self.handle.route().add(route.build()).execute().await.map_err(error)
    }

    /// Rejects traffic to `range`. Uses a `prohibit` route because UDP sockets are not notified of `unreachable`.
    pub(super) async fn route_prohibit(&self, range: Ipv4Net) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(range.network(), range.prefix_len())
            .kind(RouteType::Prohibit);
        self.handle.route().add(route.build()).execute().await.map_err(error)
    }

    /// Treats all of `range` as local addresses.
    pub(super) async fn route_local(&self, range: Ipv4Net, index: u32) -> io::Result<()> {
        self.route_local_at(range, index, 0).await
    }

    /// Like [`Links::route_local`]. Routes for one range coexist if they differ in `metric`.
    pub(super) async fn route_local_at(&self, range: Ipv4Net, index: u32, metric: u32) -> io::Result<()> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(range.network(), range.prefix_len())
            .kind(RouteType::Local)
            .scope(RouteScope::Host)
            .table_id(LOCAL_TABLE)
            .priority(metric)
            .output_interface(index);
        self.handle.route().add(route.build()).replace().execute().await.map_err(error)
    }

    /// Adds or removes a route for `range` into a link. It has low priority, so the administrator's routes win.
    pub(super) async fn route_into(&self, range: Ipv4Net, index: u32, wanted: bool) -> io::Result<()> {
        const METRIC: u32 = 10_000;
        let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(range.network(), range.prefix_len());
        let (route, table) = (route.output_interface(index).priority(METRIC).build(), self.handle.route());
        if wanted { table.add(route).replace().execute().await } else { table.del(route).execute().await }
            .map_err(error)
    }
}

fn error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}
