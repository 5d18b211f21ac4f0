//! The node's pod network: a dedicated bridge and one veth pair per pod.
//!
//! The host end of a veth gets its final name last, so a port with that name proves that the pod's network is complete.
//! The bridge and ports outlive the agent, so running pods are adopted without interruption.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::linux::fs::MetadataExt;

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpSocket, TcpStream};

use skein_base::ids::Uid;
use skein_io::iptables::allow_forwarding;

use super::error::{NetworkError, refused};
use super::netlink::{Netlink, controller_of, name_of};

/// The pod network of one node.
#[derive(Clone, Debug)]
pub struct Network {
    bridge: String,
    pods: Ipv4Net,
}

impl Network {
    /// Describes a network: this node's `pods` on `bridge`.
    pub fn new(bridge: String, pods: Ipv4Net) -> Self {
        Self { bridge, pods }
    }

    /// The bridge's own address, which is the pods' gateway: the first of the range.
    pub fn gateway(&self) -> Ipv4Addr {
        self.pods.hosts().next().unwrap_or(self.pods.addr())
    }

    /// Ensures that the bridge is up with its address, that IP forwarding is on, and that the firewall accepts pod
    /// traffic. Docker sets the FORWARD policy to DROP on every start, so this runs after each connect.
    pub async fn ensure(&self) -> Result<(), NetworkError> {
        enable_ip_forwarding()?;
        self.ensure_bridge(&Netlink::open()?).await?;
        Ok(allow_forwarding(&self.bridge).await?)
    }

    /// Reattaches the ports of `pods` whose bridge was deleted externally.
    pub async fn repair(&self, pods: &[Uid]) -> Result<(), NetworkError> {
        let netlink = Netlink::open()?;
        let ours: BTreeSet<String> = pods.iter().map(|uid| port_name(*uid)).collect();
        for link in netlink.links().await? {
            if name_of(&link).is_some_and(|name| ours.contains(name)) && controller_of(&link).is_none() {
                let bridge = self.ensure_bridge(&netlink).await?;
                netlink.attach(link.header.index, bridge).await?;
                netlink.set_up(link.header.index).await?;
            }
        }
        Ok(())
    }

    /// Connects the pod `uid`, whose namespaces process `pid` holds, and assigns its address. Removes leftovers of an
    /// earlier attempt first.
    pub async fn plug(&self, uid: Uid, pid: u32, address: Ipv4Addr) -> Result<(), NetworkError> {
        let namespace = namespace_of(pid)?;
        let netlink = Netlink::open()?;
        let bridge = match netlink.index(&self.bridge).await? {
            Some(bridge) => bridge,
            None => self.ensure_bridge(&netlink).await?,
        };
        let (unfinished, port) = (unfinished_name(uid), port_name(uid));
        for name in [&unfinished, &port] {
            netlink.delete(name).await?;
        }
        netlink.add_pair(&unfinished, &namespace, &mac_of(address)).await?;
        let gateway = self.gateway();
        let prefix_len = self.pods.prefix_len();
        configure_inside(namespace, address, prefix_len, gateway).await?;
        let index = netlink.index(&unfinished).await?.ok_or(NetworkError::NoNamespace(pid))?;
        netlink.attach(index, bridge).await?;
        netlink.rename_and_set_up(index, &port).await
    }

    /// Removes the pod's veth, if it exists.
    pub async fn unplug(&self, uid: Uid) -> Result<(), NetworkError> {
        let netlink = Netlink::open()?;
        netlink.delete(&unfinished_name(uid)).await?;
        netlink.delete(&port_name(uid)).await
    }

    /// Returns the names of all complete ports.
    pub async fn ports(&self) -> Result<Ports, NetworkError> {
        let links = Netlink::open()?.links().await?;
        Ok(Ports(links.iter().filter_map(name_of).filter(|name| is_port(name)).map(str::to_owned).collect()))
    }

    async fn ensure_bridge(&self, netlink: &Netlink) -> Result<u32, NetworkError> {
        let index = match netlink.index(&self.bridge).await? {
            Some(index) => index,
            None => netlink.add_bridge(&self.bridge, &mac_of(self.gateway())).await?,
        };
        netlink.set_only_address(index, self.gateway(), self.pods.prefix_len()).await?;
        netlink.enable_netfilter(&self.bridge).await?;
        netlink.set_up(index).await?;
        Ok(index)
    }
}

/// The names of all complete pod ports.
#[derive(Clone, Debug, Default)]
pub struct Ports(BTreeSet<String>);

impl Ports {
    /// Whether the pod's network is complete.
    pub fn has(&self, uid: Uid) -> bool {
        self.0.contains(&port_name(uid))
    }
}

/// Removes a node's bridge and its firewall rules. The pod CIDR may soon be reassigned to another node.
pub async fn remove_bridge(name: &str) {
    skein_io::iptables::revoke_forwarding(name).await.ok();
    if let Err(error) = async { Netlink::open()?.delete(name).await }.await {
        tracing::warn!(%error, "failed to remove the pod bridge; it remains until the next boot");
    }
}

/// Returns a pod's port name. Interface names are limited to 15 characters, so it uses 48 bits of the UID.
fn port_name(uid: Uid) -> String {
    format!("sk{}", hex::encode(&uid.0[..6]))
}

fn unfinished_name(uid: Uid) -> String {
    format!("st{}", hex::encode(&uid.0[..6]))
}

fn is_port(name: &str) -> bool {
    name.len() == 14 && name.strip_prefix("sk").is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// Derives a locally administered MAC address from the IP address, so that neighbours' ARP caches stay valid when an IP
/// is reused.
fn mac_of(address: Ipv4Addr) -> Vec<u8> {
    [&[0x0a, 0x58], address.octets().as_slice()].concat()
}

fn enable_ip_forwarding() -> Result<(), NetworkError> {
    let path = "/proc/sys/net/ipv4/ip_forward";
    let failed = |e: io::Error| refused("enable IP forwarding", super::error::reason(&e));
    if std::fs::read_to_string(path).map_err(failed)?.trim() != "1" {
        std::fs::write(path, "1").map_err(failed)?;
    }
    Ok(())
}

/// Opens a process's network namespace, refusing the host's. The PID of a dead sandbox may have been reused by a host
/// process, and the host's namespace must never be configured as a pod's.
fn namespace_of(pid: u32) -> Result<OwnedFd, NetworkError> {
    let none = |_| NetworkError::NoNamespace(pid);
    let theirs = File::open(format!("/proc/{pid}/ns/net")).map_err(none)?;
    let ours = File::open("/proc/thread-self/ns/net").map_err(none)?;
    let id = |file: &File| file.metadata().map(|m| (m.st_dev(), m.st_ino())).map_err(none);
    if id(&theirs)? == id(&ours)? {
        return Err(NetworkError::NoNamespace(pid));
    }
    Ok(theirs.into())
}

/// Opens a process's network namespace for port forwarding. The host's namespace is allowed here.
pub fn namespace_to_dial(pid: u32) -> Result<OwnedFd, NetworkError> {
    File::open(format!("/proc/{pid}/ns/net")).map(Into::into).map_err(|_| NetworkError::NoNamespace(pid))
}

/// Opens a TCP connection from within a network namespace. A socket stays in the namespace in which it was created.
///
/// # Errors
/// Fails if the connection fails or the namespace cannot be entered.
pub async fn dial_within(namespace: &OwnedFd, at: SocketAddr) -> io::Result<TcpStream> {
    let namespace = namespace.try_clone()?;
    let (socket_tx, socket_rx) = tokio::sync::oneshot::channel();
    let inside = move || -> io::Result<TcpSocket> {
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        let socket = socket2::Socket::new(socket2::Domain::for_address(at), socket2::Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        Ok(TcpSocket::from_std_stream(socket.into()))
    };
    std::thread::Builder::new().name("pod-dial".into()).spawn(move || {
        let _ = socket_tx.send(inside());
    })?;
    let socket = socket_rx.await.map_err(|_| io::Error::other("the thread died"))??;
    socket.connect(at).await
}

/// Configures the pod's end of the veth. Namespaces are per thread, so a short-lived thread enters it.
async fn configure_inside(
    namespace: OwnedFd,
    address: Ipv4Addr,
    prefix_len: u8,
    gateway: Ipv4Addr,
) -> Result<(), NetworkError> {
    let (done_tx, done) = tokio::sync::oneshot::channel();
    let inside = move || -> Result<(), NetworkError> {
        let failed = |e: io::Error| refused("enter the pod's network namespace", super::error::reason(&e));
        setns(&namespace, CloneFlags::CLONE_NEWNET).map_err(|e| failed(e.into()))?;
        // Pods have no IPv6 addresses, and no pod may become an IPv6 router for the others. The write fails on kernels
        // without IPv6.
        let _ = std::fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "1");
        let local = tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(failed)?;
        local.block_on(async {
            let netlink = Netlink::open()?;
            let missing = |what: &str| refused(what, "no such device");
            let lo = netlink.index("lo").await?.ok_or_else(|| missing("bring up lo"))?;
            netlink.set_up(lo).await?;
            let eth0 = netlink.index("eth0").await?.ok_or_else(|| missing("bring up eth0"))?;
            netlink.set_only_address(eth0, address, prefix_len).await?;
            netlink.set_up(eth0).await?;
            netlink.add_default_route(gateway).await
        })
    };
    let thread = std::thread::Builder::new().name("pod-network".into()).spawn(move || {
        let _ = done_tx.send(inside());
    });
    thread.map_err(|e| refused("start a thread", super::error::reason(&e)))?;
    done.await.unwrap_or_else(|_| Err(refused("configure the pod's network", "the thread died")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_names_fit_and_are_recognized() {
        let uid = Uid::derived(&[b"a"]);
        let (port, unfinished) = (port_name(uid), unfinished_name(uid));
        assert!(port.len() < 16 && unfinished.len() < 16);
        assert!(is_port(&port) && !is_port(&unfinished));
        for foreign in ["sk0", "skein0", "docker0", "skbridge-abcde", "veth0123456789"] {
            assert!(!is_port(foreign), "{foreign}");
        }
        assert!(Ports(BTreeSet::from([port])).has(uid));
    }

    #[test]
    fn a_mac_is_local_and_follows_the_address() {
        assert_eq!(mac_of(Ipv4Addr::new(10, 240, 0, 5)), [0x0a, 0x58, 10, 240, 0, 5]);
    }

    #[test]
    fn host_namespace_is_never_used_for_a_pod() {
        let own = std::process::id();
        assert!(matches!(namespace_of(own), Err(NetworkError::NoNamespace(pid)) if pid == own));
        assert!(matches!(namespace_of(u32::MAX), Err(NetworkError::NoNamespace(_))));
    }

    #[test]
    fn the_gateway_is_the_ranges_first_address() {
        let net = |text: &str| text.parse().unwrap();
        let network = Network::new("b".into(), net("10.240.3.0/24"));
        assert_eq!(network.gateway(), Ipv4Addr::new(10, 240, 3, 1));
    }
}
