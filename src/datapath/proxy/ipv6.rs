//! The second, IPv6-only socket of a port on all of the host's addresses. A failure there leaves IPv4 alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use skein_base::transport::Protocol;
use skein_routing::port_claims::remedy;
use skein_topology::listen::Listen;

use super::host_ports::HostPorts;
use super::namespace::BACKLOG;
use super::server::spawn_listener;
use super::shared::{Shared, lock};
use super::sockets::{SharedFd, Sockets};

/// Time after which a port in use counts as another program's. A socket of our own may linger in a child process.
const TAKEN_AFTER: Duration = Duration::from_secs(2);

/// The listeners on IPv6.
#[derive(Default)]
pub(super) struct Ipv6Listeners {
    open: BTreeMap<Listen, JoinHandle<()>>,
    /// The ports that fail to open, with the time of the first failure and the latest error.
    failing: BTreeMap<Listen, (Instant, String)>,
    /// The ports that stay closed because a host program had them first.
    refused: BTreeSet<Listen>,
}

impl Ipv6Listeners {
    /// Opens the `wanted` ports and closes all others.
    pub async fn sync(
        &mut self,
        wanted: &BTreeSet<Listen>,
        sockets: &Sockets,
        shared: &Arc<Shared>,
        mut host_ports: Option<&mut HostPorts>,
    ) {
        for listen in Vec::from_iter(self.open.keys().copied().filter(|listen| !wanted.contains(listen))) {
            let Some(socket) = self.close(listen, sockets).await else { continue };
            // A child process that is just starting may hold a copy, which would keep it listening.
            SockRef::from(&socket).shutdown(Shutdown::Both).ok();
            host_ports.iter_mut().for_each(|host_ports| host_ports.add_own(&socket));
        }
        let is_refused = |listen: &Listen| host_ports.as_ref().is_some_and(|it| it.is_refused_on_ipv6(*listen));
        self.refused = wanted.iter().copied().filter(is_refused).collect();
        self.failing.retain(|listen, _| wanted.contains(listen) && !self.refused.contains(listen));
        for &listen in wanted {
            if self.refused.contains(&listen) {
                continue;
            }
            if let Some(is_open) = self.open(listen, sockets, shared) {
                host_ports.iter_mut().for_each(|host_ports| host_ports.record_ipv6(listen, is_open));
            }
        }
        lock(&sockets.inherited_ipv6).clear();
    }

    /// Returns whether the port is open or else another program's, or `None` if neither is known.
    fn open(&mut self, listen: Listen, sockets: &Sockets, shared: &Arc<Shared>) -> Option<bool> {
        if self.open.contains_key(&listen) {
            return Some(true);
        }
        let socket = lock(&sockets.inherited_ipv6).remove(&listen).map_or_else(|| bind(listen), Ok);
        match socket.and_then(|socket| spawn_listener(socket, listen, false, Arc::clone(shared))) {
            Ok((socket, task)) => {
                lock(&sockets.open_ipv6).insert(listen, socket);
                self.open.insert(listen, task);
                self.failing.remove(&listen);
                Some(true)
            }
            // The kernel has no IPv6.
            Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => None,
            Err(error) => {
                let since = self.failing.get(&listen).map_or_else(Instant::now, |(since, _)| *since);
                self.failing.insert(listen, (since, error.to_string()));
                (error.kind() == io::ErrorKind::AddrInUse && since.elapsed() > TAKEN_AFTER).then_some(false)
            }
        }
    }

    /// Stops accepting, and leaves the sockets to a successor that has them.
    pub async fn stop(&mut self, sockets: &Sockets) {
        while let Some(listen) = self.open.keys().next().copied() {
            self.close(listen, sockets).await;
        }
    }

    async fn close(&mut self, listen: Listen, sockets: &Sockets) -> Option<SharedFd> {
        let task = self.open.remove(&listen)?;
        task.abort();
        task.await.ok();
        lock(&sockets.open_ipv6).remove(&listen)
    }

    /// Returns whether a port is to be tried again.
    pub fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }

    /// Lists the ports that are wanted but closed, with the reason.
    pub fn closed(&self) -> Vec<(Listen, String)> {
        let failing = self.failing.iter().filter(|(_, (since, _))| since.elapsed() > TAKEN_AFTER);
        let refused = self.refused.iter().map(|listen| {
            let remedy = remedy("Service or Gateway", *listen);
            (*listen, format!("a program of the host had it first; once that has given it up, {remedy}"))
        });
        failing.map(|(listen, (_, why))| (*listen, why.clone())).chain(refused).collect()
    }
}

fn bind(listen: Listen) -> io::Result<OwnedFd> {
    let (protocol, at) = listen.parts();
    let is_tcp = protocol == Protocol::Tcp;
    let socket = Socket::new(Domain::IPV6, if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    socket.set_only_v6(true)?;
    // A reopened TCP port may still have old connections. With UDP, the option would share the port.
    socket.set_reuse_address(is_tcp)?;
    socket.set_nonblocking(true)?;
    if !is_tcp {
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, at.port())).into())?;
    if is_tcp {
        socket.listen(BACKLOG)?;
    }
    Ok(socket.into())
}
