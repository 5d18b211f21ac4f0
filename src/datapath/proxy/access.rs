//! Client identity for outgoing dials: enforces NetworkPolicies and preserves the client's source address.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use ipnet::Ipv4Net;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::watch;

use skein_base::transport::Protocol;
use skein_routing::Routes;

use crate::firewall::{Carrier, stand_in};

/// A client of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Client {
    pub from: SocketAddrV4,
    /// The address that the client dialled.
    pub to: SocketAddrV4,
    /// The address by which policies identify the client.
    pub identity: Ipv4Addr,
    /// The real addresses of an IPv6 client, for which `from` and `to` only stand in.
    pub ipv6: Option<Ipv6Client>,
}

/// The two ends of an IPv6 client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ipv6Client {
    pub from: SocketAddrV6,
    pub to: Ipv6Addr,
}

impl Client {
    /// Returns the client's real address.
    pub fn address(&self) -> IpAddr {
        self.ipv6.map_or(IpAddr::V4(*self.from.ip()), |ipv6| IpAddr::V6(*ipv6.from.ip()))
    }
}

/// The node that makes a call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller<'a> {
    /// Its name, if it is known.
    pub name: Option<&'a str>,
    /// Whether it is known not to be a worker.
    pub is_trusted: bool,
}

/// The client on whose behalf a pod is dialled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    /// The address by which policies identify it.
    pub identity: Ipv4Addr,
    /// The address that the pod sees, if it sees a client's at all.
    pub shown: Ipv4Addr,
}

impl From<Ipv4Addr> for Origin {
    fn from(identity: Ipv4Addr) -> Self {
        Self { identity, shown: identity }
    }
}

#[derive(Debug)]
pub(super) struct Access {
    pub routes_rx: watch::Receiver<Arc<Routes>>,
    /// Whether the firewall translates stand-in addresses to pod addresses.
    pub use_stand_ins: AtomicBool,
    /// Whether the firewall translates the [`Carrier`]'s addresses to those of clients.
    pub use_carrier: AtomicBool,
    /// The addresses of this host, of which its Node lists only one.
    pub own_addresses: ArcSwap<BTreeSet<Ipv4Addr>>,
    pods: Ipv4Net,
    own_pods: Ipv4Net,
    services: Option<Ipv4Net>,
    /// The host's address on the link to the proxy's namespace.
    link: Option<Ipv4Addr>,
}

impl Access {
    pub fn new(
        pods: Ipv4Net,
        own_pods: Ipv4Net,
        link: Option<Ipv4Addr>,
        routes_rx: watch::Receiver<Arc<Routes>>,
    ) -> Self {
        Self {
            routes_rx,
            use_stand_ins: AtomicBool::new(false),
            use_carrier: AtomicBool::new(false),
            own_addresses: ArcSwap::default(),
            pods,
            own_pods,
            services: None,
            link,
        }
    }

    /// Sets the range of ClusterIPs.
    pub fn with_services(self, services: Ipv4Net) -> Self {
        Self { services: Some(services), ..self }
    }

    pub fn is_pod(&self, address: Ipv4Addr) -> bool {
        self.pods.contains(&address)
    }

    pub fn is_cluster_ip(&self, address: Ipv4Addr) -> bool {
        self.services.is_some_and(|services| services.contains(&address))
    }

    /// Returns the identity that policies see when the node `caller` claims to act for `claimed`. A node may speak for
    /// its own pods, its gateway and external clients. Any other claim becomes anonymous, like calls from older agents.
    pub fn verified_client(&self, caller: Option<&str>, claimed: Ipv4Addr) -> Ipv4Addr {
        let is_callers = caller.is_some() && self.routes_rx.borrow().node_of(claimed) == caller;
        let is_foreign = self.is_pod(claimed) && !is_callers || self.is_cluster_ip(claimed);
        if is_foreign { Ipv4Addr::UNSPECIFIED } else { claimed }
    }

    /// Returns the origin of a call to `to` for which `caller` names the client `claimed`. Apps trust the nodes'
    /// addresses, so a worker that names another node's appears as itself. So does one that names no client, which
    /// would appear as this host's bridge.
    pub fn origin(&self, caller: Caller<'_>, claimed: Ipv4Addr, protocol: Protocol, to: SocketAddrV4) -> Origin {
        let identity = self.verified_client(caller.name, claimed);
        let routes = self.routes();
        let is_of_node = routes.machine.addresses.contains(&identity)
            || identity.is_link_local()
            || is_special(identity)
            || self.own_addresses.load().contains(&identity);
        let is_refused = identity != claimed || is_of_node && !caller.is_trusted;
        if !is_refused || !routes.policy.is_published(protocol, to) {
            return identity.into();
        }
        let range = routes.pod_ranges.iter().find(|(_, node)| Some(node.as_str()) == caller.name);
        Origin { identity, shown: range.map_or(Ipv4Addr::UNSPECIFIED, |(range, _)| range.network()) }
    }

    pub fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes_rx.borrow())
    }

    /// Identifies the client of a connection from `from` to `to`.
    pub fn client(&self, from: SocketAddr, to: SocketAddr) -> Client {
        if let (SocketAddr::V6(from), SocketAddr::V6(to)) = (from, to) {
            return self.ipv6_client(from, to);
        }
        let (from, to) = (v4(from), v4(to));
        let address = *from.ip();
        let is_host = address.is_loopback()
            || [Some(*to.ip()), self.link, self.own_pods.hosts().next(), self.routes_rx.borrow().machine.address]
                .contains(&Some(address));
        Client { from, to, identity: if is_host { self.own_pods.network() } else { address }, ipv6: None }
    }

    fn ipv6_client(&self, from: SocketAddrV6, to: SocketAddrV6) -> Client {
        let stand_in = self.carrier().stand_in(*from.ip());
        let is_host = from.ip().is_loopback() || from.ip() == to.ip();
        let own = self.routes_rx.borrow().machine.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        Client {
            from: SocketAddrV4::new(stand_in, from.port()),
            to: SocketAddrV4::new(own, to.port()),
            identity: if is_host { self.own_pods.network() } else { stand_in },
            ipv6: Some(Ipv6Client { from, to: *to.ip() }),
        }
    }

    fn carrier(&self) -> Carrier {
        Carrier::beside(self.pods, self.services.unwrap_or(self.pods))
    }

    pub fn check(&self, protocol: Protocol, identity: Ipv4Addr, to: SocketAddrV4) -> io::Result<()> {
        let allowed = self.routes_rx.borrow().policy.allows(protocol, identity, to);
        if allowed { Ok(()) } else { Err(io::Error::new(io::ErrorKind::PermissionDenied, "denied by a NetworkPolicy")) }
    }

    /// Returns the address to bind to so that `to` sees `client`, and the socket's priority if it needs one.
    fn source(&self, protocol: Protocol, client: Ipv4Addr, to: SocketAddrV4) -> Option<(Ipv4Addr, Option<i32>)> {
        if self.is_pod(client) {
            let between_pods = self.is_pod(*to.ip()) && client != self.own_pods.network() && client != *to.ip();
            return (between_pods && self.use_stand_ins.load(Ordering::Relaxed)).then(|| (stand_in(client), None));
        }
        let is_shown = !is_special(client)
            && self.use_carrier.load(Ordering::Relaxed)
            && self.routes_rx.borrow().policy.is_published(protocol, to);
        is_shown.then(|| self.carrier().encode(client))
    }

    pub async fn tcp(&self, origin: Origin, to: SocketAddrV4) -> io::Result<TcpStream> {
        self.check(Protocol::Tcp, origin.identity, to)?;
        let socket = TcpSocket::new_v4()?;
        if let Some((source, priority)) = self.source(Protocol::Tcp, origin.shown, to) {
            if let Some(priority) = priority {
                setsockopt(&socket, sockopt::Priority, &priority)?;
            }
            // Deferring the port choice to connect time lets the same port be reused for other pods.
            setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
            socket.bind((source, 0).into())?;
        }
        socket.connect(to.into()).await
    }

    /// Creates a UDP socket connected to `to`.
    pub async fn udp(&self, origin: Origin, to: SocketAddrV4) -> io::Result<UdpSocket> {
        self.check(Protocol::Udp, origin.identity, to)?;
        let (source, priority) = self.source(Protocol::Udp, origin.shown, to).unwrap_or((Ipv4Addr::UNSPECIFIED, None));
        let socket = UdpSocket::bind((source, 0)).await?;
        if let Some(priority) = priority {
            setsockopt(&socket, sockopt::Priority, &priority)?;
        }
        socket.connect(to).await?;
        Ok(socket)
    }
}

/// Returns whether no packet can have this source. The gateway and anonymous callers are in 0.0.0.0/8.
fn is_special(address: Ipv4Addr) -> bool {
    address.octets()[0] == 0 || address.is_loopback() || address.is_multicast() || address.is_broadcast()
}

/// Converts the address of an IPv4 socket.
pub(super) fn v4(address: SocketAddr) -> SocketAddrV4 {
    match address {
        SocketAddr::V4(address) => address,
        SocketAddr::V6(address) => SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port()),
    }
}

#[cfg(test)]
mod tests {
    use skein_routing::machine::Machine;
    use skein_routing::policy::{GATEWAY, Policy};

    use super::*;

    /// Returns the address that a port of a pod on n1 sees when n2 calls for `claimed`. Only port 80 is published.
    fn seen(is_trusted: bool, claimed: &str, port: u16) -> String {
        let range = |text: &str| text.parse::<Ipv4Net>().unwrap();
        let pod = |port| SocketAddrV4::new(Ipv4Addr::new(10, 240, 1, 3), port);
        let routes = Routes {
            policy: Arc::new(Policy { published: Some([(Protocol::Tcp, pod(80))].into()), ..Policy::default() }),
            machine: Arc::new(Machine { addresses: [[192, 0, 2, 3].into()].into(), ..Machine::default() }),
            pod_ranges: [1, 2, 3].map(|n| (range(&format!("10.240.{n}.0/24")), format!("n{n}"))).into(),
            ..Routes::default()
        };
        let access = Access::new(range("10.240.0.0/12"), range("10.240.1.0/24"), None, watch::channel(routes.into()).1);
        let access = access.with_services(range("10.96.0.0/16"));
        access.use_stand_ins.store(true, Ordering::Relaxed);
        access.use_carrier.store(true, Ordering::Relaxed);
        access.own_addresses.store(Arc::new([[172, 17, 0, 1].into()].into()));
        let caller = Caller { name: Some("n2"), is_trusted };
        let origin = access.origin(caller, claimed.parse().unwrap(), Protocol::Tcp, pod(port));
        let Some((source, priority)) = access.source(Protocol::Tcp, origin.shown, pod(port)) else {
            return "bridge".into();
        };
        let [_, b, c, d] = source.octets();
        Ipv4Addr::new(priority.map_or(10, |it| it.to_le_bytes()[0]), b, c, d).to_string()
    }

    #[test]
    fn only_a_published_port_sees_an_outside_client() {
        for is_trusted in [true, false] {
            assert_eq!([80, 81].map(|port| seen(is_trusted, "203.0.113.5", port)), ["203.0.113.5", "bridge"]);
            assert_eq!([80, 81].map(|port| seen(is_trusted, "10.240.2.9", port)), ["10.240.2.9"; 2]);
        }
    }

    #[test]
    fn only_a_trusted_node_appears_as_the_bridge_of_a_published_port() {
        for special in [&GATEWAY.to_string(), "0.0.0.0", "127.0.0.1", "224.0.0.1", "255.255.255.255"] {
            assert_eq!(seen(true, special, 80), "bridge", "{special}");
            assert_eq!([80, 81].map(|port| seen(false, special, port)), ["10.240.2.0", "bridge"], "{special}");
        }
    }

    #[test]
    fn a_worker_that_names_another_node_or_its_pods_appears_as_itself() {
        for claimed in ["192.0.2.3", "172.17.0.1", "169.254.7.1", "10.240.3.9", "10.240.1.1", "10.96.0.10"] {
            assert_eq!([80, 81].map(|port| seen(false, claimed, port)), ["10.240.2.0", "bridge"], "{claimed}");
        }
        assert_eq!(seen(true, "192.0.2.3", 80), "192.0.2.3");
    }
}
