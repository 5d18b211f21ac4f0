//! Keeps listeners and the firewall as the routes have them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::Stream;
use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use skein_base::transport::Protocol;
use skein_io::Calls;
use skein_io::iptables::FirewallError;
use skein_routing::Routes;
use skein_routing::machine::Machine;
use skein_routing::policy::{Doors, Shut};
use skein_routing::routes::Listen;

use crate::firewall::{Firewall, Rules, Shortcut};

use super::access::{Access, v4};
use super::exit::Exit;
use super::namespace::Namespace;
use super::shared::{Config, Shared, lock};
use super::sockets::{Lent, Sockets, is_own};
use super::{tcp, udp};

/// How often the host's firewall is looked after.
const FIREWALL: Duration = Duration::from_secs(30);
/// When a port that could not be opened is tried again for the first time, and only then complained of: a child process
/// that is just being started may still have a copy of the socket that was open there before.
const RETRY_FIRST: Duration = Duration::from_millis(50);
/// How often it is told that Services on demand have clients.
const DEMAND: Duration = Duration::from_secs(1);

/// What of the routes is not in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Troubles {
    /// Places that cannot be opened, and why.
    pub closed: Vec<(Listen, String)>,
    /// Why there is no firewall.
    pub firewall: Option<String>,
    /// Backends that the gateway has refused to dial: a message for each [`Rule::source`](skein_routing::http::Rule).
    #[serde(default)]
    pub refused: BTreeMap<String, String>,
}

/// The proxy: carries connections from where the routes say to whom they say.
pub struct Proxy {
    namespace: Namespace,
    routes: watch::Receiver<Arc<Routes>>,
    shared: Arc<Shared>,
    sockets: Arc<Sockets>,
    firewall: Option<Firewall>,
    doors: Doors,
    has_stand_ins: bool,
    open: BTreeMap<Listen, Open>,
    /// Ports that could not be opened, how often, and why.
    failing: BTreeMap<Listen, (u32, String)>,
    applied: watch::Sender<(Arc<Routes>, Troubles)>,
    /// The pods that the firewall has to block, and those that it does.
    fenced: watch::Receiver<BTreeSet<Ipv4Addr>>,
    blocked: watch::Sender<BTreeSet<Ipv4Addr>>,
}

struct Open {
    /// Where its socket is.
    bound: SocketAddrV4,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Makes a proxy that listens in `namespace` and on the host, and reaches pods of other nodes by `calls`.
    pub fn new(
        config: Config,
        namespace: Namespace,
        routes: watch::Receiver<Arc<Routes>>,
        calls: Arc<dyn Calls>,
    ) -> Self {
        let access = Access::new(config.pods, config.own_pods, Some(namespace.config.host_address()), routes.clone());
        let access = access.with_services(namespace.service_range());
        Self {
            namespace,
            routes,
            shared: Arc::new(Shared::new(config, calls, Arc::new(access))),
            sockets: Arc::default(),
            firewall: None,
            doors: Doors::default(),
            has_stand_ins: false,
            open: BTreeMap::new(),
            failing: BTreeMap::new(),
            applied: watch::Sender::default(),
            fenced: watch::channel(BTreeSet::new()).1,
            blocked: watch::Sender::default(),
        }
    }

    /// Has it write the firewall too, and keep its sockets where a successor finds them.
    pub async fn with(self, firewall: Firewall, sockets: Arc<Sockets>) -> Self {
        let lent = self.namespace.lend_stand_ins().await;
        let has_stand_ins =
            lent.inspect_err(|error| tracing::warn!(%error, "pods do not see which pod calls them")).is_ok();
        // Clients come before the table is written, and find the predecessor's.
        self.shared.access.stands_in.store(has_stand_ins, Ordering::Relaxed);
        Self { firewall: Some(firewall), sockets, has_stand_ins, ..self }
    }

    /// Has the firewall block the pods in `fenced`. Returns those that it blocks in fact.
    pub fn fence(&mut self, fenced: watch::Receiver<BTreeSet<Ipv4Addr>>) -> watch::Receiver<BTreeSet<Ipv4Addr>> {
        self.fenced = fenced;
        self.blocked.subscribe()
    }

    /// Makes what serves other nodes by the same policies.
    pub fn exit(&self) -> Exit {
        Exit::by(self.shared.config.clone(), Arc::clone(&self.shared.access))
    }

    /// Tells which routes are in force.
    pub fn applied(&self) -> watch::Receiver<(Arc<Routes>, Troubles)> {
        self.applied.subscribe()
    }

    /// Names the Services on demand that have clients: at once, and then every second.
    pub fn demand(&self) -> impl Stream<Item = BTreeSet<(String, String)>> + use<> {
        futures_util::stream::unfold((Arc::clone(&self.shared), false), async |(shared, busy)| {
            if busy {
                sleep(DEMAND).await;
            } else {
                shared.demand.notified().await;
            }
            let services = shared.in_demand();
            let busy = !services.is_empty();
            Some((services, (shared, busy)))
        })
    }

    /// Works until `shutdown`, or until nobody sends routes any more; then lets connections finish for a while.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut look = Instant::now() + FIREWALL;
        loop {
            let routes = Arc::clone(&self.routes.borrow_and_update());
            self.apply(routes).await;
            let retry = self.retry();
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                () = sleep_until(look) => {
                    self.look_around().await;
                    look = Instant::now() + FIREWALL;
                }
                changed = self.routes.changed() => if changed.is_err() { break },
                Ok(()) = self.fenced.changed() => {}
                () = sleep(retry), if !self.failing.is_empty() => {}
                () = self.shared.gateway.refusals.added.notified() => {}
            }
        }
        self.finish().await;
    }

    fn retry(&self) -> Duration {
        let is_new = self.failing.values().any(|(attempts, _)| *attempts == 1);
        if is_new { RETRY_FIRST } else { self.shared.config.retry }
    }

    async fn look_around(&mut self) {
        // That iptables is missing was said when the namespace was opened.
        if let Err(error @ FirewallError::Refused { .. }) = self.namespace.permit().await {
            tracing::warn!(%error, "pods may not reach virtual addresses");
        }
        if let Some(firewall) = &mut self.firewall {
            firewall.doubt().await;
        }
        self.shared.gateway.tidy(&self.shared.access.routes().web);
    }

    /// Closes what is not wanted any more first: its port may be wanted by another.
    async fn apply(&mut self, routes: Arc<Routes>) {
        self.shared.follow(&routes);
        let redirected = Listen::Virtual { protocol: Protocol::Tcp, address: self.namespace.redirected() };
        let wanted: BTreeSet<_> = routes.places().chain([redirected]).collect();
        let own = routes.machine.address;
        let has_moved = |listen: &Listen, at: Ipv4Addr| {
            matches!(listen, Listen::Node { .. }) && !at.is_unspecified() && Some(at) != own
        };
        let unwanted = self.open.iter().filter(|(listen, open)| {
            !wanted.contains(listen) || has_moved(listen, *open.bound.ip()) || is_foreign_host_port(**listen, &routes)
        });
        for listen in unwanted.map(|(listen, _)| *listen).collect::<Vec<_>>() {
            // Closing alone would leave it listening while a child process that is just being started has a copy of it.
            self.close(listen).await.map(|socket| SockRef::from(&socket).shutdown(Shutdown::Both));
        }
        self.failing.retain(|listen, _| wanted.contains(listen));
        for listen in wanted {
            if !self.open.contains_key(&listen) {
                self.open(listen, &routes, listen == redirected).await;
            }
        }
        lock(&self.sockets.inherited).clear();
        let firewall = self.write_firewall(&routes).await.err();
        let firewall =
            firewall.map(|why| format!("NetworkPolicies and addresses of the LAN are not in force here: {why}"));
        if let Some(why) = firewall.as_ref().filter(|_| firewall != self.applied.borrow().1.firewall) {
            tracing::warn!("{why}");
        }
        let closed = self
            .failing
            .iter()
            .filter(|(_, (attempts, _))| *attempts > 1)
            .map(|(listen, (_, why))| (*listen, why.clone()));
        let refused = self.shared.gateway.refusals.current();
        self.applied.send_replace((routes, Troubles { closed: closed.collect(), firewall, refused }));
    }

    async fn write_firewall(&mut self, routes: &Arc<Routes>) -> Result<(), String> {
        let shortcuts =
            self.open.iter().filter_map(|(listen, open)| self.shortcut(routes, *listen, open.bound)).collect();
        let shut = self.shut(routes).await;
        let fenced = self.fenced.borrow_and_update().clone();
        let Some(firewall) = &mut self.firewall else { return Ok(()) };
        // With other nodes' pods in the rules the table would be written again for each that starts.
        let (lan, policy) = (routes.lan().into_keys().collect(), Arc::new(routes.policy.near()));
        let nodes = routes.machine.addresses.clone();
        let outcome = firewall.apply(Rules { shortcuts, lan, nodes, policy, shut, fenced: fenced.clone() }).await;
        if outcome.is_ok() && *self.blocked.borrow() != fenced {
            self.blocked.send_replace(fenced);
        }
        self.shared.access.stands_in.store(self.has_stand_ins && outcome.is_ok(), Ordering::Relaxed);
        outcome
    }

    /// Trying every pod on every Service can take long, so it is done beside the threads that carry traffic.
    async fn shut(&mut self, routes: &Arc<Routes>) -> Shut {
        let (mut doors, routes) = (std::mem::take(&mut self.doors), Arc::clone(routes));
        if routes.policy.guarded.is_none() {
            return Shut::new();
        }
        let (shut, doors) =
            tokio::task::spawn_blocking(move || (doors.follow(&routes), doors)).await.unwrap_or_default();
        self.doors = doors;
        shut
    }

    /// Only a place that is open has one, so that no port is taken from a program of the host.
    fn shortcut(&self, routes: &Routes, listen: Listen, bound: SocketAddrV4) -> Option<(Listen, Shortcut)> {
        let backends = routes.backends(listen);
        let to = match (backends.filter(|backends| backends.suits_kernel(self.shared.config.own_pods)), listen) {
            (Some(backends), _) => backends.endpoints.iter().map(|endpoint| endpoint.address).collect(),
            (None, Listen::Outer { address, .. }) if address != bound => vec![bound],
            (None, _) => return None,
        };
        let place = match listen {
            Listen::Node { protocol, port } => Listen::outside(protocol, Some(*bound.ip()), port),
            other => other,
        };
        let sticky = backends.is_some_and(|backends| backends.affinity_seconds.is_some());
        Some((place, Shortcut { to, sticky, sources: backends.and_then(|backends| backends.sources.clone()) }))
    }

    async fn open(&mut self, listen: Listen, routes: &Routes, redirected: bool) {
        let service = routes.backends(listen).map_or("gateway", |backends| &backends.service);
        match self.bind(listen, routes, redirected).await {
            Ok(open) => {
                if self.failing.remove(&listen).is_some_and(|(attempts, _)| attempts > 1) {
                    tracing::info!(service, "{listen} is open now");
                }
                self.open.insert(listen, open);
            }
            Err(error) => {
                let (attempts, _) = self.failing.entry(listen).or_insert((0, error.to_string()));
                *attempts = attempts.saturating_add(1);
                if *attempts == 2 {
                    tracing::warn!(service, "{listen} cannot be opened: {error}; it is tried again");
                }
            }
        }
    }

    async fn bind(&self, listen: Listen, routes: &Routes, redirected: bool) -> io::Result<Open> {
        if is_foreign_host_port(listen, routes) {
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "the hostIP is not an address of this node"));
        }
        if self.is_reserved(listen, &routes.machine) {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "it is the agent's"));
        }
        let own = routes.machine.address;
        let (socket, shared) = (self.sockets.bind(&self.namespace, listen, own).await?, Arc::clone(&self.shared));
        let bound = v4(SockRef::from(&socket).local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?);
        let (lent, task): (Lent, _) = match listen.parts().0 {
            Protocol::Tcp => {
                let listener = Arc::new(TcpListener::from_std(socket.into())?);
                (listener.clone(), tokio::spawn(tcp::serve(listener, Some(listen).filter(|_| !redirected), shared)))
            }
            Protocol::Udp => {
                let socket = Arc::new(UdpSocket::from_std(socket.into())?);
                (socket.clone(), tokio::spawn(udp::serve(socket, listen, shared)))
            }
        };
        lock(&self.sockets.open).insert(listen, lent);
        Ok(Open { bound, task })
    }

    /// The agent's ports are free while it restarts, and it could not come back if they were taken then. At another node's address they
    /// would be taken from that node's agent.
    fn is_reserved(&self, listen: Listen, machine: &Machine) -> bool {
        let (protocol, at) = listen.parts();
        protocol == Protocol::Tcp
            && self.shared.config.reserved.contains(&at.port())
            && (at.ip().is_unspecified() || machine.addresses.contains(at.ip()) || is_own(*at.ip()))
    }

    /// Stops accepting at a place; what was accepted goes on.
    async fn close(&mut self, listen: Listen) -> Option<Lent> {
        let Open { task, .. } = self.open.remove(&listen)?;
        task.abort();
        task.await.ok();
        lock(&self.sockets.open).remove(&listen)
    }

    async fn finish(mut self) {
        while let Some(listen) = self.open.keys().next().copied() {
            self.close(listen).await;
        }
        self.shared.stopping.cancel();
        self.shared.tasks.close();
        let open = self.shared.tasks.len();
        if timeout(self.shared.config.drain, self.shared.tasks.wait()).await.is_err() {
            tracing::info!(open, left = self.shared.tasks.len(), "connections are cut off");
            self.shared.cut.cancel();
            self.shared.tasks.wait().await;
        }
    }
}

/// Tells whether a place is a `hostPort` at an address that this host does not have. Opening it would divert what the host and
/// its pods send to that address.
fn is_foreign_host_port(listen: Listen, routes: &Routes) -> bool {
    matches!(listen, Listen::Outer { address, .. } if routes.host_port(listen).is_some() && !is_own(*address.ip()))
}
