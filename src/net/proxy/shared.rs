//! What all listeners share: limits, routes, and the choices made so far.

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
use skein_routing::routes::Listen;

use super::access::Access;
use super::http::Gateway;
use super::target::{Pick, Target, now};

/// For how long a complaint of one kind is not made again.
const QUIET: Duration = Duration::from_secs(10);

/// Limits and patience of the proxy.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Config {
    /// This node's name: endpoints of other nodes are reached through their agents.
    pub node: String,
    /// The pods of all nodes. What is not in it is dialled directly, whatever node it is on.
    pub pods: Ipv4Net,
    /// The pods of this node.
    pub own_pods: Ipv4Net,
    /// How many TCP connections may be open at once; each takes two files. Beyond, clients wait to be accepted. One client
    /// may have seven eighths of them; beyond, its connections are reset.
    pub connections: usize,
    /// How many UDP flows there may be at once; each takes one file. Beyond, the oldest give way.
    pub flows: usize,
    /// How many connections and flows from other nodes' agents there may be at once; each takes one file. Beyond, calls
    /// are refused.
    pub exits: usize,
    /// How long an endpoint may be silent before another one is dialled beside it.
    pub patience: Duration,
    /// How long a client waits in all before it is told that no endpoint answers.
    pub give_up: Duration,
    /// How long a UDP flow may be silent before it ends.
    pub udp_idle: Duration,
    /// How often a port that cannot be opened is tried again.
    pub retry: Duration,
    /// How long connections may take to finish when the proxy stops.
    pub drain: Duration,
    /// How long a client waits for a workload that sleeps.
    pub wake: Duration,
    /// Where the gateway notes requests.
    pub access_log: Option<PathBuf>,
    /// The agent's ports of TCP, which nothing else gets on a node's address.
    pub reserved: Vec<u16>,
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
            patience: Duration::from_millis(250),
            give_up: Duration::from_secs(5),
            udp_idle: Duration::from_secs(60),
            retry: Duration::from_secs(5),
            drain: Duration::from_secs(5),
            wake: Duration::from_secs(120),
            access_log: None,
            reserved: Vec::new(),
        }
    }
}

/// What all listeners share.
pub(super) struct Shared {
    pub(super) config: Config,
    /// Leads to other nodes' agents.
    pub(super) calls: Arc<dyn Calls>,
    /// Open connections.
    pub(super) tasks: TaskTracker,
    /// Cancelled when connections have to end.
    pub(super) cut: CancellationToken,
    /// Cancelled when connections that are idle may.
    pub(super) stopping: CancellationToken,
    pub(super) complaints: Complaints,
    pub(super) access: Arc<Access>,
    pub(super) gateway: Gateway,
    /// Told when a Service gets a client that runs on demand.
    pub(super) demand: Notify,
    /// Made when the first client comes.
    targets: Mutex<BTreeMap<Listen, Arc<Target>>>,
    connections: Arc<Semaphore>,
    /// How many of them each client's address has.
    clients: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    flows: Arc<Semaphore>,
}

/// Room for a connection, which is free again when this is dropped.
pub(super) struct Room {
    _permit: OwnedSemaphorePermit,
    clients: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    from: IpAddr,
}

impl Drop for Room {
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
            targets: Mutex::default(),
            tasks: TaskTracker::new(),
            cut: CancellationToken::new(),
            complaints: Complaints::default(),
            connections: Arc::new(connections),
            clients: Arc::default(),
            flows: Arc::new(flows),
        }
    }

    /// Returns where the clients of a place go, as the routes have it now.
    pub(super) fn target(&self, listen: Listen) -> Option<Arc<Target>> {
        let backends = Arc::clone(self.access.routes().backends(listen)?);
        let target = Arc::clone(
            lock(&self.targets).entry(listen).or_insert_with(|| Arc::new(Target::new(listen, Arc::clone(&backends)))),
        );
        if backends.on_demand && !target.set_asked(true) {
            self.demand.notify_one();
        }
        target.replace(backends);
        Some(target)
    }

    /// Brings all targets up to date, for the flows that hold one.
    pub(super) fn follow(&self, routes: &Routes) {
        lock(&self.targets).retain(|listen, target| {
            let backends = routes.backends(*listen);
            target.replace(backends.cloned().unwrap_or_default());
            backends.is_some()
        });
    }

    /// Lists the Services on demand that have a client, or had one since the last call.
    pub(super) fn in_demand(&self) -> BTreeSet<(String, String)> {
        let targets = lock(&self.targets);
        let used = targets
            .values()
            .filter(|target| target.backends().on_demand && (target.set_asked(false) || target.is_busy()));
        used.map(|target| target.backends())
            .map(|backends| (backends.owner().0.to_owned(), backends.owner().1.to_owned()))
            .collect()
    }

    /// The node whose agent leads to an endpoint; `None` for one that is dialled directly.
    pub(super) fn far<'a>(&self, pick: &'a Pick) -> Option<&'a str> {
        let node = pick.node.as_deref()?;
        (node != self.config.node && self.config.pods.contains(pick.address.ip())).then_some(node)
    }

    /// Whether a client has as many connections as one may have: an eighth is always left for others.
    pub(super) fn has_enough(&self, from: IpAddr) -> bool {
        let spare = self.config.connections / 8;
        let most = self.config.connections - spare;
        let enough = spare > 0 && self.clients().get(&from).is_some_and(|count| *count >= most);
        if enough {
            self.complaints.say("client", || tracing::warn!(%from, most, "one client has too many connections"));
        }
        enough
    }

    /// Waits for room for one more connection. `None` when the proxy has stopped.
    pub(super) async fn connection(&self, from: IpAddr, service: impl FnOnce() -> String) -> Option<Room> {
        if self.connections.available_permits() == 0 {
            let (service, limit) = (service(), self.config.connections);
            self.complaints
                .say("connections", || tracing::warn!(service, limit, "too many connections: clients have to wait"));
        }
        let permit = Arc::clone(&self.connections).acquire_owned().await.ok()?;
        *self.clients().entry(from).or_default() += 1;
        Some(Room { _permit: permit, clients: Arc::clone(&self.clients), from })
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        lock(&self.clients)
    }

    /// Room for one more flow of a listener that `has` so many. Each leaves an eighth of what it could have to the others, since none
    /// can end another's flows.
    pub(super) fn flow(&self, has: usize) -> Option<OwnedSemaphorePermit> {
        let is_modest = has < 7 * self.flows.available_permits();
        Arc::clone(&self.flows).try_acquire_owned().ok().filter(|_| is_modest)
    }
}

/// Keeps the log readable while something goes wrong thousands of times a second.
#[derive(Debug, Default)]
pub(super) struct Complaints {
    /// Until when nothing more is said, by kind.
    quiet: Mutex<BTreeMap<&'static str, Mono>>,
}

impl Complaints {
    /// Makes a complaint unless one of its kind has just been made.
    pub(super) fn say(&self, kind: &'static str, complaint: impl FnOnce()) {
        let now = now();
        let mut quiet = lock(&self.quiet);
        let until = quiet.entry(kind).or_default();
        if *until <= now {
            *until = now + QUIET;
            drop(quiet);
            complaint();
        }
    }
}

/// What is behind the proxy's locks is whole after every step, also if a caller has panicked.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
