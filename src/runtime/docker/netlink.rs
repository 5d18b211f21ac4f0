//! Netlink operations on interfaces, addresses and routes.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use futures_util::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use skein_io::task;

use super::error::{NetworkError, reason, refused};

/// A netlink connection in the network namespace of the thread that opened it.
pub struct Netlink {
    handle: Handle,
    connection: tokio::task::JoinHandle<()>,
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Netlink {
    /// Opens a socket in the namespace of this thread.
    pub fn open() -> Result<Self, NetworkError> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(|e| refused("open a netlink socket", reason(&e)))?;
        Ok(Self { handle, connection: task::spawn(connection) })
    }

    /// Lists all interfaces.
    pub async fn links(&self) -> Result<Vec<LinkMessage>, NetworkError> {
        self.handle.link().get().execute().try_collect().await.map_err(failed("list interfaces"))
    }

    /// Returns an interface's index, if there is one of that name.
    pub async fn index(&self, name: &str) -> Result<Option<u32>, NetworkError> {
        match self.handle.link().get().match_name(name.into()).execute().try_next().await {
            Ok(link) => Ok(link.map(|l| l.header.index)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(failed(format!("look for interface {name}"))(error)),
        }
    }

    /// Deletes an interface, if there is one of that name.
    pub async fn delete(&self, name: &str) -> Result<(), NetworkError> {
        let Some(index) = self.index(name).await? else { return Ok(()) };
        match self.handle.link().del(index).execute().await {
            Err(error) if !is_absent(&error) => Err(failed(format!("delete interface {name}"))(error)),
            _ => Ok(()),
        }
    }

    /// Creates a bridge, brings it up and returns its index.
    pub async fn add_bridge(&self, name: &str, mac: &[u8]) -> Result<u32, NetworkError> {
        // With an explicit MAC address, the bridge does not inherit those of its ports as they come and go.
        let bridge = LinkBridge::new(name).address(mac.to_vec()).up().build();
        self.handle.link().add(bridge).execute().await.map_err(failed(format!("create bridge {name}")))?;
        self.index(name).await?.ok_or_else(|| refused(format!("create bridge {name}"), "it is missing after creation"))
    }

    /// Passes the bridge's internal traffic through netfilter, regardless of the host's setting for other bridges.
    pub async fn enable_netfilter(&self, name: &str) -> Result<(), NetworkError> {
        let bridge = LinkBridge::new(name).nf_call_iptables(true).nf_call_ip6tables(true).build();
        self.handle.link().change(bridge).execute().await.map_err(failed(format!("enable netfilter on bridge {name}")))
    }

    /// Creates a veth pair: `name` in this namespace, and `eth0` with address `mac` in `namespace`.
    pub async fn add_pair(&self, name: &str, namespace: &OwnedFd, mac: &[u8]) -> Result<(), NetworkError> {
        let inside = LinkUnspec::new_with_name("eth0").address(mac.to_vec()).setns_by_fd(namespace.as_raw_fd()).build();
        let pair: LinkMessageBuilder<LinkVeth> =
            LinkVeth::new(name, "eth0").set_info_data(InfoData::Veth(InfoVeth::Peer(inside)));
        let request = self.handle.link().add(pair.build());
        request.execute().await.map_err(failed(format!("create interface {name}")))
    }

    /// Attaches a port to the bridge in hairpin mode, so that a pod can reach itself through an address that routes
    /// back to it.
    pub async fn attach(&self, index: u32, bridge: u32) -> Result<(), NetworkError> {
        let attach = LinkUnspec::new_with_index(index).controller(bridge).build();
        self.handle.link().change(attach).execute().await.map_err(failed("attach a pod to the bridge"))?;
        let port = LinkBridgePort::new(index).hairpin(true).build();
        self.handle.link().set_port(port).execute().await.map_err(failed("set up a bridge port"))
    }

    /// Renames an interface that is down and brings it up.
    pub async fn rename_and_set_up(&self, index: u32, name: &str) -> Result<(), NetworkError> {
        let rename = LinkUnspec::new_with_index(index).name(name.into()).up().build();
        self.handle.link().change(rename).execute().await.map_err(failed(format!("bring up interface {name}")))
    }

    /// Brings an interface up.
    pub async fn set_up(&self, index: u32) -> Result<(), NetworkError> {
        let up = LinkUnspec::new_with_index(index).up().build();
        self.handle.link().change(up).execute().await.map_err(failed("bring up an interface"))
    }

    /// Sets this IPv4 address on an interface and removes all others.
    pub async fn set_only_address(&self, index: u32, address: Ipv4Addr, length: u8) -> Result<(), NetworkError> {
        let addresses = self.handle.address();
        let mut existing = addresses.get().set_link_index_filter(index).execute();
        let mut found = false;
        while let Some(message) = existing.try_next().await.map_err(failed("list addresses"))? {
            if message.header.family != AddressFamily::Inet {
                continue;
            }
            let same = message.header.prefix_len == length
                && message.attributes.contains(&AddressAttribute::Local(IpAddr::V4(address)));
            found |= same;
            if !same {
                addresses.del(message).execute().await.map_err(failed("remove an address"))?;
            }
        }
        if found {
            return Ok(());
        }
        let add = addresses.add(index, IpAddr::V4(address), length);
        add.execute().await.map_err(failed(format!("set address {address}/{length}")))
    }

    /// Adds a default route via `gateway`.
    pub async fn add_default_route(&self, gateway: Ipv4Addr) -> Result<(), NetworkError> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new().gateway(gateway).build();
        self.handle.route().add(route).execute().await.map_err(failed(format!("add a default route via {gateway}")))
    }
}

fn failed(what: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
    let what = what.into();
    move |error| {
        let reason = match &error {
            rtnetlink::Error::NetlinkError(message) => reason(&message.to_io()),
            other => other.to_string(),
        };
        refused(what, reason)
    }
}

/// Returns whether the error is `ENODEV` (no such interface).
fn is_absent(error: &rtnetlink::Error) -> bool {
    const ENODEV: i32 = 19;
    matches!(error, rtnetlink::Error::NetlinkError(m) if m.to_io().raw_os_error() == Some(ENODEV))
}

/// Returns an interface's name.
pub fn name_of(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|a| match a {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

/// Returns the bridge that an interface is a port of.
pub fn controller_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|a| match a {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}
