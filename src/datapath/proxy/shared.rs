//! State shared by all listeners: limits, routes and balancers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_base::time::Mono;
use skein_io::Calls;
use skein_routing::Routes;
use skein_topology::listen::Listen;

use super::access::Access;
use super::http::Gateway;
use super::target::{Pick, Target, now};

/// Minimum interval between log messages of the same kind.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits and timeouts of the proxy.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Config {
    /// This node's name. Endpoints on other nodes are reached through those nodes.
    pub node: String,
    /// The cluster's pod CIDR. Addresses outside it are dialled directly, whatever their node.
    pub pods: Ipv4Net,
    /// This node's pod CIDR.
    pub own_pods: Ipv4Net,
    /// Maximum concurrent TCP connections, each using two file descriptors. Further clients wait to be accepted. One
    /// client may use seven eighths of the limit; its further connections are reset.
    pub connections: usize,
    /// Maximum concurrent UDP flows, each using one file descriptor. At the limit, the oldest are evicted.
    pub flows: usize,
    /// Maximum concurrent connections and flows from other nodes, each using one file descriptor. Further calls are
    /// refused.
    pub exits: usize,
    /// Time to wait for an endpoint before dialling another in parallel.
    #[serde(rename = "patience")]
    pub hedge_delay: Duration,
    /// Total time allowed for connecting a client to any endpoint.
    #[serde(rename = "give_up")]
    pub dial_timeout: Duration,
    /// Idle timeout of a UDP flow.
    pub udp_idle: Duration,
    /// Retry interval for a port that failed to open.
    pub retry: Duration,
    /// Time that connections get to finish when the proxy stops.
    pub drain: Duration,
    /// Maximum time that a client waits for a workload to scale up from zero.
    pub wake: Duration,
    /// Path of the gateway's access log.
    pub access_log: Option<PathBuf>,
    /// The agent's TCP ports, which nothing else may use on a node's address.
    pub reserved: Vec<u16>,
    /// The file that records who has had which port of the host. Without it, host programs are not watched.
    pub ports_file: Option<PathBuf>,
    /// Whether ports may answer on IPv6.
    #[serde(default)]
    pub allows_ipv6: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            node: String::new(),
            pods: Ipv4Net::new_assert(Ipv4Addr::new(10, 240, 0, 0), 12),
            own_pods: Ipv4Net::new_assert(Ipv4Addr::new(10, 240, 0, 0), 24),
            connections: 16_384,
            flows: 2_048,
            exits: 16_384,
            hedge_delay: Duration::from_millis(250),
            dial_timeout: Duration::from_secs(5),
            udp_idle: Duration::from_secs(60),
            retry: Duration::from_secs(5),
            drain: Duration::from_secs(5),
            wake: Duration::from_secs(120),
            access_log: None,
            reserved: Vec::new(),
            ports_file: None,
            allows_ipv6: false,
        }
    }
}

/// State shared by all listeners.
pub(super) struct Shared {
    pub(super) config: Config,
    /// Opens streams to other nodes.
    pub(super) calls: Arc<dyn Calls>,
    /// Open connections.
    pub(super) tasks: TaskTracker,
    /// Cancelled to abort all connections.
    pub(super) abort: CancellationToken,
    /// Cancelled to close idle connections.
    pub(super) stopping: CancellationToken,
    pub(super) log_limiter: LogLimiter,
    pub(super) access: Arc<Access>,
    pub(super) gateway: Gateway,
    /// Notified when a scale-to-zero Service gets a client.
    pub(super) demand: Notify,
    /// The listeners whose clients the firewall sends straight to pods; `None` without a working firewall.
    pub(super) in_kernel: Mutex<Option<BTreeSet<Listen>>>,
    /// The target of each listener, created for its first client.
    targets: Mutex<BTreeMap<Listen, Arc<Target>>>,
    connections: Arc<Semaphore>,
    /// Connection count per client address.
    clients: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    flows: Arc<Semaphore>,
}

/// A slot in the connection limit, released on drop.
pub(super) struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    clients: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    from: IpAddr,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut clients = lock(&self.clients);
        if let Entry::Occupied(mut count) = clients.entry(self.from) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl Shared {
    pub(super) fn new(config: Config, calls: Arc<dyn Calls>, access: Arc<Access>) -> Self {
        let (connections, flows) = (Semaphore::new(config.connections), Semaphore::new(config.flows));
        Self {
            gateway: Gateway::new(config.access_log.clone()),
            config,
            calls,
            access,
            stopping: CancellationToken::new(),
            demand: Notify::new(),
            in_kernel: Mutex::default(),
            targets: Mutex::default(),
            tasks: TaskTracker::new(),
            abort: CancellationToken::new(),
            log_limiter: LogLimiter::default(),
            connections: Arc::new(connections),
            clients: Arc::default(),
            flows: Arc::new(flows),
        }
    }

    /// Returns the target of `listen`, updated to the current routes.
    pub(super) fn target(&self, listen: Listen) -> Option<Arc<Target>> {
        // Locked throughout, or a thread that has read older routes could bring removed endpoints back.
        let mut targets = lock(&self.targets);
        let routes = self.access.routes_rx.borrow();
        let backends = routes.backends(listen)?;
        let target =
            Arc::clone(targets.entry(listen).or_insert_with(|| Arc::new(Target::new(listen, Arc::clone(backends)))));
        if backends.on_demand && !target.set_requested(true) {
            self.demand.notify_one();
        }
        target.replace(backends);
        Some(target)
    }

    /// Updates all targets, for the benefit of flows that hold one.
    pub(super) fn update_targets(&self, routes: &Routes) {
        lock(&self.targets).retain(|listen, target| {
            let backends = routes.backends(*listen);
            target.replace(&backends.cloned().unwrap_or_default());
            backends.is_some()
        });
    }

    /// Returns the scale-to-zero Services that have a client, or had one since the last call.
    pub(super) fn in_demand(&self) -> BTreeSet<(String, String)> {
        let targets = lock(&self.targets);
        let used = targets
            .values()
            .filter(|target| target.backends().on_demand && (target.set_requested(false) || target.is_busy()));
        used.map(|target| target.backends())
            .map(|backends| (backends.owner().0.to_owned(), backends.owner().1.to_owned()))
            .collect()
    }

    /// Returns the node through which an endpoint is reached, or `None` if it is dialled directly.
    pub(super) fn remote_node<'a>(&self, pick: &'a Pick) -> Option<&'a str> {
        let node = pick.node.as_deref()?;
        (node != self.config.node && self.config.pods.contains(pick.address.ip())).then_some(node)
    }

    /// Returns the time by which an endpoint off the LAN may take longer to accept. That covers a new tunnel
    /// connection, or a retransmission.
    pub(super) fn latency_allowance(&self, pick: &Pick) -> Duration {
        self.remote_node(pick).map_or(Duration::ZERO, |node| self.calls.round_trip(node) * 6)
    }

    /// Returns whether a client has reached its connection limit. One eighth of the total is always left for others.
    pub(super) fn is_at_limit(&self, from: IpAddr) -> bool {
        let spare = self.config.connections / 8;
        let limit = self.config.connections - spare;
        let at_limit = spare > 0 && self.clients().get(&from).is_some_and(|count| *count >= limit);
        if at_limit {
            self.log_limiter.log("client", || tracing::warn!(%from, limit, "one client has too many connections"));
        }
        at_limit
    }

    /// Waits for a connection slot. Returns `None` if the proxy has stopped.
    pub(super) async fn connection(&self, from: IpAddr, service: impl FnOnce() -> String) -> Option<ConnectionPermit> {
        if self.connections.available_permits() == 0 {
            let (service, limit) = (service(), self.config.connections);
            self.log_limiter
                .log("connections", || tracing::warn!(service, limit, "too many connections: clients have to wait"));
        }
        let permit = Arc::clone(&self.connections).acquire_owned().await.ok()?;
        *self.clients().entry(from).or_default() += 1;
        Some(ConnectionPermit { _permit: permit, clients: Arc::clone(&self.clients), from })
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        lock(&self.clients)
    }

    /// Acquires a flow slot for a listener that already has `held` flows. Each listener leaves an eighth of what it
    /// could take to the others, since none can evict another's flows.
    pub(super) fn flow(&self, held: usize) -> Option<OwnedSemaphorePermit> {
        let is_within_share = held < 7 * self.flows.available_permits();
        Arc::clone(&self.flows).try_acquire_owned().ok().filter(|_| is_within_share)
    }
}

/// Rate-limits log messages, for errors that can occur thousands of times per second.
#[derive(Debug, Default)]
pub(super) struct LogLimiter {
    /// The time until which each kind of message is suppressed.
    muted_until: Mutex<BTreeMap<&'static str, Mono>>,
}

impl LogLimiter {
    /// Calls `log` unless a message of this `kind` was logged recently.
    pub(super) fn log(&self, kind: &'static str, log: impl FnOnce()) {
        let now = now();
        let mut muted_until = lock(&self.muted_until);
        let until = muted_until.entry(kind).or_default();
        if *until <= now {
            *until = now + LOG_INTERVAL;
            drop(muted_until);
            log();
        }
    }
}

/// Locks `mutex`, ignoring poisoning: the proxy's shared state is consistent after every step.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
